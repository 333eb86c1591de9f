//! `backup.save`

use serde::{Deserialize, Serialize};

use crate::{Effects, Event, Handler, MeshId, NodeId, Rejection, View, record::Kind};

/// Records in the audit trail that a client takes a backup. Changes no records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordBackup {
    /// The mesh.
    pub mesh: MeshId,
    /// The node that serves the backup.
    pub node: NodeId,
}

impl Handler for RecordBackup {
    fn action(&self) -> &'static str {
        "backup.save"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Mesh, self.mesh.to_string()))
    }

    fn allows_unproven_requester(&self) -> bool {
        true
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        if view.mesh.mesh().is_none() {
            return Err(Rejection::MeshNotInitialized);
        }
        Ok(Effects::default().event(Event::BackupStarted { node: self.node }))
    }
}
