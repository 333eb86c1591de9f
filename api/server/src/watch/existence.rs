//! Refuses a new watch of shards if a record that it requires does not exist.

use std::time::Duration;

use proto::{methods::Method, v1};
use raft::{Consistency, View};
use statemachine::{
    MeshState, NamespaceId,
    record::{Kind, ShardId},
};
use tokio::time::Instant;

use super::{Wire, request};
use crate::{Error, core::Core};

/// Time limit for confirming with the leader that a record is missing.
const CONFIRM_WITHIN: Duration = Duration::from_secs(2);

/// The records that must exist when a watch opens. Empty fields require nothing.
#[derive(Default)]
pub(super) struct RequiredRecords {
    namespace: String,
    shard: Option<u32>,
    owner: String,
}

impl RequiredRecords {
    /// Reads the requirements of an encoded watch request.
    pub(super) fn of(method: &Method, message: &[u8], wire: Wire) -> Result<Self, Error> {
        if method.name != "WatchShards" {
            return Ok(Self::default());
        }
        let request: v1::WatchShardsRequest = request::decode(message)?;
        // The released SDK and `mesh` use gRPC, and rely on an empty snapshot of a namespace that does not exist yet.
        if request.allow_missing.unwrap_or(wire == Wire::Grpc) {
            return Ok(Self::default());
        }
        let namespace = request.namespace.trim().to_ascii_lowercase();
        if request.allow_missing.is_none() {
            // A peer may open its watch before it registers.
            return Ok(Self {
                namespace,
                ..Self::default()
            });
        }
        Ok(Self {
            namespace,
            shard: request.shard,
            owner: request.owner.trim().to_ascii_lowercase(),
        })
    }

    /// Checks a view that was read with `consistency`.
    ///
    /// # Errors
    /// `not_found`, only if a linearizable read lacks a record. A local view may lag behind its creation.
    pub(super) async fn check(
        &self,
        core: &Core,
        view: &View,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<(), Error> {
        let mut missing = self.first_missing(&view.state().mesh);
        if missing.is_some() && consistency != Consistency::Linearizable {
            let now = Instant::now();
            let within = CONFIRM_WITHIN.min(deadline.saturating_duration_since(now) / 2);
            let current = core.read_active(now + within).await.ok();
            missing = current.and_then(|view| self.first_missing(&view.state().mesh));
        }
        match missing {
            Some(error) => Err(error.hint("check the spelling, or set `allowMissing=true` to wait until it exists")),
            None => Ok(()),
        }
    }

    fn first_missing(&self, mesh: &MeshState) -> Option<Error> {
        if !self.namespace.is_empty() {
            let id = self.namespace.parse::<NamespaceId>().ok();
            let Some(namespace) = id.and_then(|id| mesh.namespace(&id)) else {
                return Some(Error::not_found("namespace", &self.namespace));
            };
            // The shards of a fixed namespace may still be created.
            let is_missing = |index: &u32| {
                let id = ShardId {
                    namespace: namespace.id.clone(),
                    index: *index,
                };
                *index >= namespace.spec.shards && mesh.shard(&id).is_none()
            };
            if let Some(shard) = self.shard.filter(is_missing) {
                return Some(Error::not_found("shard", &format!("{}/{shard}", self.namespace)));
            }
        }
        let lacks_owner = !self.owner.is_empty() && mesh.meta(Kind::Peer, &self.owner).is_none();
        lacks_owner.then(|| Error::not_found("peer", &self.owner))
    }
}
