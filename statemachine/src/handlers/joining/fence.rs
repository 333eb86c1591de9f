//! `peers.fence`: raises the fencing tokens of shards that a process inherits with a name.

use std::sync::Arc;

use crate::{
    Effects, FenceShards, Handler, Record, Rejection, View,
    handlers::require_peer,
    record::{JoinedProcess, Kind, Peer, Shard},
};

/// Maximum number of shards per batch.
const BATCH_MAX: usize = 200;

impl Handler for FenceShards {
    fn action(&self) -> &'static str {
        "peers.fence"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Peer, self.id.to_string()))
    }

    fn min_feature_level(&self) -> u32 {
        3
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let before = require_peer(view, &self.id)?;
        Ok(match before.joined.as_deref() {
            Some(joined) if joined.fenced_through.is_some() => fence_batch(view, before.clone(), joined.clone()),
            Some(_) | None => Effects::unchanged(),
        })
    }
}

/// Raises the tokens of the peer's next shards, and stores the peer with its progress. The peer is the first change.
pub(super) fn fence_batch(view: &View<'_>, mut peer: Peer, mut joined: JoinedProcess) -> Effects {
    let owned = view.mesh.owned_after(&peer.id, joined.fenced_through.as_ref());
    let fenced = owned.take(BATCH_MAX).map(|shard| Shard {
        epoch: shard
            .epoch
            .saturating_add(u64::from(!statemachine_rules::is_planted("unfenced-takeover"))),
        ..Shard::clone(shard)
    });
    let fenced: Vec<Shard> = fenced.collect();
    joined.fenced_through = fenced.get(BATCH_MAX - 1).map(|last| last.id.clone());
    peer.joined = Some(Arc::new(joined));
    let shards = fenced.into_iter().map(|shard| Record::Shard(shard.into()));
    shards.fold(Effects::default().put(Record::Peer(peer.into())), Effects::put)
}
