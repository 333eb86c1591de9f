//! `shards.place_copies`: the controller changes the replicas of shards.

use crate::{
    Effects, Handler, PeerId, PlaceCopies, Record, Rejection, View,
    handlers::with_drain_progress,
    plan::shards::{PlacementStatus, placement_status},
    record::{Kind, Shard, ShardStatus},
};

/// Maximum number of shards per batch.
pub const COPIES_BATCH_MAX: usize = 500;

impl Handler for PlaceCopies {
    fn action(&self) -> &'static str {
        "shards.place_copies"
    }

    fn target(&self) -> Option<(Kind, String)> {
        None
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        if self.copies.len() > COPIES_BATCH_MAX {
            let why = format!("{} shards are over the limit of {COPIES_BATCH_MAX}", self.copies.len());
            return Err(Rejection::invalid("copies", why));
        }
        let mut effects = Effects::default();
        let mut seen = std::collections::BTreeSet::new();
        for (id, version, copies) in &self.copies {
            let shard = view
                .mesh
                .shard(id)
                .filter(|shard| shard.meta.version == *version && seen.insert(id));
            // Pausing or disabling a shard pins only its owner. Replicas do not serve, so they may change.
            let may_change = |shard: &&Shard| match shard.status {
                ShardStatus::Active | ShardStatus::Paused | ShardStatus::Disabled => true,
                ShardStatus::Moving => false,
            };
            let Some(before) = shard.filter(may_change) else {
                continue;
            };
            let namespace = view.mesh.namespace(&id.namespace);
            let within_limit = namespace.is_some_and(|namespace| copies.len() <= namespace.spec.replicas as usize);
            let may_hold = |peer: &PeerId| {
                let admitted = view
                    .mesh
                    .peer(peer)
                    .filter(|peer| namespace.is_some_and(|namespace| namespace.allows_service_of(peer)));
                let placement_status = admitted.map(placement_status);
                placement_status == Some(PlacementStatus::AcceptsShards)
                    || (placement_status == Some(PlacementStatus::KeepsShards) && before.replicas.contains(peer))
            };
            let mut all: Vec<&PeerId> = before.owner.iter().chain(copies).collect();
            all.sort_unstable();
            let has_duplicate = all.windows(2).any(|pair| pair[0] == pair[1]);
            if within_limit && !has_duplicate && copies.iter().all(may_hold) && before.replicas != *copies {
                let after = Shard {
                    replicas: copies.clone(),
                    ..before.clone()
                };
                effects = effects.put(Record::Shard(after.into()));
            }
        }
        Ok(with_drain_progress(view, effects))
    }
}
