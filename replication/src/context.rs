//! The node's dependencies, shared by streaming, fencing and failover.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use raft::Committed;
use raft::env::Clock;
use statemachine::cluster::{self, FenceCause};
use statemachine::{ClusterId, Command, Conditions, Origin, Request, Stamp, Term};
use tokio::time::Instant;

use crate::ports::{ExpectedIdentity, Link};
use crate::wire::Header;

/// Known addresses of a destination, beside those in the mesh state.
#[derive(Debug, Default)]
pub(crate) struct Route {
    /// The address that served the last call.
    pub leader: Option<String>,
    /// Endpoints that were reported over the link.
    pub reported: Vec<String>,
}

/// The node's Raft handle, clock, network and routes. Calls to other clusters are in `remote.rs`.
pub(crate) struct Context {
    pub raft: raft::Handle,
    pub clock: Arc<dyn Clock>,
    pub link: Arc<dyn Link>,
    pub random: Arc<dyn Fn() -> u128 + Send + Sync>,
    /// The addresses of `[replication] follow`.
    pub follow: Vec<String>,
    pub routes: Mutex<BTreeMap<ExpectedIdentity, Route>>,
}

impl Context {
    /// Returns this node's cluster.
    pub fn cluster_id(&self) -> &ClusterId {
        &self.raft.identity().cluster
    }

    pub fn random_u128(&self) -> u128 {
        (self.random)()
    }

    /// Returns the header of this node's frames.
    pub fn header(&self) -> Header {
        let view = self.raft.view();
        Header {
            mesh: self.raft.identity().mesh.clone(),
            root: view.state().mesh.root_timeline(),
            cluster: Some(self.cluster_id().clone()),
            level: self.raft.lowest_level(),
        }
    }

    /// Returns the API endpoints of this cluster's members, except the read-only ones. They never lead, and other
    /// clusters keep only a few addresses.
    pub fn own_endpoints(&self) -> Vec<String> {
        self.raft
            .status()
            .members
            .into_iter()
            .filter(|member| !member.read_only)
            .map(|member| member.api)
            .collect()
    }

    /// Commits a command as `system:<name>`.
    pub async fn propose(&self, name: &str, command: Command, deadline: Instant) -> Result<Committed, raft::Error> {
        let request = Request {
            origin: Origin::system(name, self.raft.node(), self.clock.wall_ms()),
            conditions: Conditions::default(),
            command,
        };
        self.raft.propose(request, deadline).await
    }

    /// Keeps this cluster from being active until it is promoted again, or follows another cluster in `term` or later.
    pub async fn fence(&self, term: Term, mut cause: FenceCause, deadline: Instant) -> Result<(), raft::Error> {
        // A rolled-back cluster cannot raise its level, but must be fenced at any. A recovery has the same effects, and
        // differs only in the status.
        if self.raft.view().state().mesh.feature_level() < cause.level() {
            cause = FenceCause::Recovered;
        }

        let stamp = Stamp::default();
        let fence = cluster::Command::Fence { stamp, term, cause };
        self.raft.propose_cluster(fence, deadline).await.map(drop)
    }
}
