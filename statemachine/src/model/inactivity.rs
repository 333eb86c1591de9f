//! The reasons why a cluster refuses requests, with their messages.

use serde::{Deserialize, Serialize};

use crate::ClusterId;

/// The reason why a cluster does not serve the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Inactivity {
    /// It waits to be seeded.
    Empty,
    /// It follows another cluster.
    Passive,
    /// It holds a fence.
    Fenced,
    /// It is active, but its mesh lease has expired.
    NoLease,
    /// It is active under manual fencing, but has reached no other cluster since it started.
    AwaitsContact,
}

impl Inactivity {
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Empty => "empty",
            Self::Passive => "passive",
            Self::Fenced => "fenced",
            Self::NoLease => "no lease",
            Self::AwaitsContact => "no contact",
        }
    }

    pub(crate) fn detail(self, cluster: Option<&ClusterId>, active: Option<&ClusterId>) -> String {
        let cluster = cluster.map_or_else(|| "this cluster".to_owned(), |id| format!("cluster `{id}`"));
        let reason = match self {
            Self::Empty => "has not been seeded yet",
            Self::Passive => "is passive",
            Self::Fenced => "is fenced",
            Self::NoLease => "holds no mesh lease",
            Self::AwaitsContact => "has reached no other cluster since it started",
        };
        let active = active.map_or_else(String::new, |id| format!("; `{id}` is active"));
        format!("cannot serve the request: {cluster} {reason}{active}")
    }

    pub(crate) fn hint(self, cluster: Option<&ClusterId>, active: Option<&ClusterId>) -> String {
        let in_cluster = cluster.map_or_else(String::new, |id| format!(" --in-cluster {id}"));
        let status = format!("`mesh replication status{in_cluster}`");
        match (self, active) {
            (Self::Empty, _) => "use the active cluster; `mesh replication status` shows the seeding".to_owned(),
            (Self::Passive | Self::Fenced, Some(active)) => {
                format!("send the request to `{active}`; if it does not respond, {status} shows the next step")
            }
            (Self::Passive | Self::Fenced, None) | (Self::NoLease | Self::AwaitsContact, _) => {
                format!("{status} shows the cause and the next step")
            }
        }
    }
}
