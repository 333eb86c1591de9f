//! Compares shard assignments at two revisions.

use std::collections::BTreeMap;

use proto::v1;
use statemachine::{
    MeshState, NamespaceId, PeerId,
    plan::{
        shards::{PlacementStatus, placement_status},
        simulate::{self, ShardDiff},
    },
    record::ShardId,
};
use tonic::Response;

use super::{namespace_id, resolve_revision, selected_namespaces, truncate_changes};
use crate::{
    Error,
    auth::rights::Reach,
    read::history::{self, ReadCancellation},
    services::{Api, ServiceRequest},
};

/// The differences between two revisions, for one namespace or for all.
#[derive(Default)]
struct ShardComparison {
    changes: Vec<v1::ShardChange>,
    loads: BTreeMap<PeerId, v1::ShardLoad>,
    shards: u32,
    moved: u32,
}

impl Api {
    pub(super) async fn shards_diff(
        &self,
        rpc: ServiceRequest<v1::DiffShardsRequest>,
    ) -> Result<Response<v1::DiffShardsResponse>, Error> {
        let v1::DiffShardsRequest {
            namespace,
            from_revision,
            to_revision,
        } = &rpc.message;
        let namespace = match namespace.as_str() {
            "" => None,
            given => Some(namespace_id("namespace", given)?),
        };
        if *from_revision == 0 {
            return Err(Error::invalid("fromRevision", "name the earlier revision, from 1 on"));
        }
        let view = self.view(&rpc).await?;
        let check_revision = |field: &str, requested: u64| resolve_revision(&view, &rpc.headers, field, requested);
        let (from, to) = (
            check_revision("fromRevision", *from_revision)?,
            check_revision("toRevision", *to_revision)?,
        );
        if from > to {
            let why = format!("revision {from} is after {to}: name the earlier one first");
            return Err(Error::invalid("fromRevision", why));
        }
        let reach = rpc.call.reach();
        let read = move |cancellation: &ReadCancellation| {
            let after = history::as_of(&view, to, cancellation)?;
            let before = history::rewind(&view, after.clone(), from, cancellation)?;
            compare(&before, &after, &reach, namespace.as_ref(), cancellation)
        };
        let call = &rpc.call;
        let comparison = self.core.history.read(&call.request_id, call.deadline, read).await?;
        let (changes, truncated) = truncate_changes(comparison.changes);
        let permille = (u64::from(comparison.moved) * 1_000).div_ceil(u64::from(comparison.shards.max(1)));
        let response = v1::DiffShardsResponse {
            changes,
            loads: comparison.loads.into_values().collect(),
            shards: comparison.shards,
            moved: comparison.moved,
            moved_permille: u32::try_from(permille).unwrap_or(u32::MAX),
            from_revision: from.0,
            to_revision: to.0,
            truncated,
        };
        Ok(self.respond_at(to, response))
    }
}

fn compare(
    before: &MeshState,
    after: &MeshState,
    reach: &Reach,
    namespace: Option<&NamespaceId>,
    cancellation: &ReadCancellation,
) -> Result<ShardComparison, Error> {
    let mut namespaces = selected_namespaces(before, reach, namespace);
    namespaces.extend(selected_namespaces(after, reach, namespace));
    namespaces.sort();
    namespaces.dedup();
    // At one of the revisions, the name may have belonged to another service.
    namespaces.retain(|id| {
        [before, after]
            .iter()
            .all(|mesh| mesh.namespace(id).is_none_or(|one| reach.has_namespace(one)))
    });
    if let Some(id) = namespace
        && before.namespace(id).is_none()
        && after.namespace(id).is_none()
    {
        return Err(Error::not_found("namespace", id.as_str()));
    }
    let mut compared = ShardComparison::default();
    for id in &namespaces {
        if cancellation.is_cancelled() {
            return Err(history::deadline_error());
        }
        compared.add(before, after, id);
    }
    Ok(compared)
}

/// Turns the difference of a reused number into two: one shard was removed, and another is new.
fn separate(changed: ShardDiff, before: &MeshState, after: &MeshState, namespace: &NamespaceId) -> Vec<ShardDiff> {
    let id = ShardId {
        namespace: namespace.clone(),
        index: changed.shard,
    };
    let sides = before.shard(&id).zip(after.shard(&id));
    if sides.is_none_or(|(old, new)| old.range == new.range) {
        return vec![changed];
    }
    let removed = ShardDiff {
        after: None,
        ..changed.clone()
    };
    vec![
        removed,
        ShardDiff {
            before: None,
            ..changed
        },
    ]
}

impl ShardComparison {
    fn add(&mut self, before: &MeshState, after: &MeshState, id: &NamespaceId) {
        for shard in before.shards_of(id) {
            shard.owner.iter().for_each(|peer| self.load(peer).owned_before += 1);
            shard
                .replicas
                .iter()
                .for_each(|peer| self.load(peer).replicas_before += 1);
        }
        for shard in after.shards_of(id) {
            self.shards += 1;
            shard.owner.iter().for_each(|peer| self.load(peer).owned_after += 1);
            shard
                .replicas
                .iter()
                .for_each(|peer| self.load(peer).replicas_after += 1);
        }
        let name = |owner: &Option<PeerId>| owner.as_ref().map(ToString::to_string).unwrap_or_default();
        let may_keep_shards = |peer: &PeerId| {
            after
                .peer(peer)
                .is_some_and(|peer| placement_status(peer) != PlacementStatus::MustEvacuate)
        };
        for changed in simulate::diff(before, after, id)
            .into_iter()
            .flat_map(|one| separate(one, before, after, id))
        {
            let (old, new) = (changed.before.unwrap_or_default(), changed.after.unwrap_or_default());
            let exists_in_both = old.1 != 0 && new.1 != 0;
            let moved = exists_in_both && old.0 != new.0;
            self.moved += u32::from(moved);
            self.changes.push(v1::ShardChange {
                namespace: id.to_string(),
                shard: changed.shard,
                owner_before: name(&old.0),
                owner_after: name(&new.0),
                epoch_before: old.1,
                epoch_after: new.1,
                unavoidable: moved && !old.0.as_ref().is_some_and(may_keep_shards),
            });
        }
    }

    fn load(&mut self, peer: &PeerId) -> &mut v1::ShardLoad {
        self.loads.entry(peer.clone()).or_insert_with(|| v1::ShardLoad {
            peer: peer.to_string(),
            ..v1::ShardLoad::default()
        })
    }
}
