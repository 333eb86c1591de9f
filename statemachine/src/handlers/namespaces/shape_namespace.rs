//! `namespaces.shape`: the controller creates or deletes a namespace's shards, one batch at a time.

use super::reshape_namespace::cancel_reshape;
use crate::{
    Effects, Event, Handler, MeshState, NamespaceId, PeerId, Record, Rejection, ShapeNamespace, View,
    handlers::require_namespace_operation,
    plan::shards::{PlacementStatus, placement_status},
    presence::Terms,
    record::{
        HashRange, Health, Kind, Meta, Namespace, NamespacePhase, Operation, OperationState, Phase, Shard, ShardId,
        ShardStatus, Step,
    },
};

/// Maximum number of shards per batch. Each is a record, and an entry changes at most 1,000.
pub const BATCH_MAX: usize = 500;

/// The detail of an operation that has deleted all shards and waits for leases to expire.
const LEASE_WAIT_DETAIL: &str =
    "waits until its peers' leases are over: one that hears nothing may still serve its shards";

impl ShapeNamespace {
    /// Returns true if the next batch of a deletion can free the namespace's name.
    #[must_use]
    pub fn may_end_deletion(mesh: &MeshState, namespace: &NamespaceId) -> bool {
        let mut shards = mesh.shards_of(namespace).enumerate();
        shards.all(|(index, shard)| index + 1 < BATCH_MAX && !may_be_served(mesh, shard))
    }

    fn outdated(&self) -> Rejection {
        Rejection::OperationMoved {
            operation: self.operation.clone(),
            step: self.done,
        }
    }

    /// Returns true if every named peer currently accepts shards, and no placement names a peer twice or has too many
    /// replicas.
    fn are_placements_valid(&self, view: &View<'_>, namespace: &Namespace) -> bool {
        let accepts_shards = |peer: &PeerId| {
            view.mesh.peer(peer).is_some_and(|peer| {
                placement_status(peer) == PlacementStatus::AcceptsShards && namespace.allows_service_of(peer)
            })
        };
        self.placements.iter().all(|placement| {
            let mut all: Vec<&PeerId> = placement.owner.iter().chain(&placement.replicas).collect();
            let (named, within_limit) = (all.len(), placement.replicas.len() <= namespace.spec.replicas as usize);
            all.sort_unstable();
            all.dedup();
            within_limit && all.len() == named && all.into_iter().all(accepts_shards)
        })
    }

    fn create_shards(&self, view: &View<'_>, namespace: &Namespace) -> Result<Vec<Record>, Rejection> {
        let total = namespace.first_shard_count();
        let remaining = total.saturating_sub(self.done) as usize;
        let count = self.placements.len();
        if count == 0 || count > remaining.min(BATCH_MAX) || !self.are_placements_valid(view, namespace) {
            return Err(self.outdated());
        }
        // The revision exceeds every earlier shard epoch, because each epoch increment takes a revision. A recreated
        // namespace therefore starts above any token that old peers or their data may still hold.
        let epoch = view.position.revision.0;
        let placements = (self.done..).zip(&self.placements);
        let shards = placements.map(|(index, placement)| {
            let shard = Shard {
                id: ShardId {
                    namespace: namespace.id.clone(),
                    index,
                },
                owner: placement.owner.clone(),
                replicas: placement.replicas.clone(),
                status: ShardStatus::Active,
                epoch,
                mesh_epoch: view.mesh.epoch(),
                moving: None,
                ticket: view.origin.ticket.clone(),
                meta: Meta::default(),
                balanced_ms: None,
                range: namespace.elastic.and(HashRange::of_fixed(index, total)),
                readers: Vec::new(),
            };
            Record::Shard(shard.into())
        });
        Ok(shards.collect())
    }
}

impl Handler for ShapeNamespace {
    fn action(&self) -> &'static str {
        "namespaces.shape"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Operation, self.operation.to_string()))
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let (before, namespace) = require_namespace_operation(view, &self.operation, || self.outdated())?;
        let id = &namespace.id;
        if before.done != self.done {
            return Err(self.outdated());
        }
        let mut effects = Effects::default();
        let after = match namespace.phase {
            NamespacePhase::Creating => {
                effects.puts = self.create_shards(view, namespace)?;
                let done = self
                    .done
                    .saturating_add(u32::try_from(effects.puts.len()).unwrap_or(u32::MAX));
                let is_complete = done >= namespace.first_shard_count();
                let (advanced, ended) = record_progress(view, before, done, is_complete);
                effects = effects.and(advanced);
                ended.then(|| Namespace {
                    phase: NamespacePhase::Active,
                    operation: None,
                    ..namespace.clone()
                })
            }
            NamespacePhase::Deleting => {
                let shards: Vec<_> = view.mesh.shards_of(id).take(BATCH_MAX).collect();
                let count = u32::try_from(shards.len()).unwrap_or(u32::MAX);
                let mut next = before.clone();
                if shards.iter().any(|shard| may_be_served(view.mesh, shard)) {
                    let usual = Terms::of(view.mesh.settings());
                    let terms = usual.for_peer(namespace.lease_ms().unwrap_or(usual.lease_ms), None);
                    let until_ms = view.stamp.mesh_time_ms.saturating_add(terms.expiry_ms(terms.lease_ms));
                    next.terms.served_until_ms = Some(until_ms);
                }
                let all_deleted = shards.len() < BATCH_MAX;
                let leases_over = have_leases_expired(&next, view.stamp.mesh_time_ms);
                if all_deleted && !leases_over {
                    if shards.is_empty() {
                        return Err(self.outdated());
                    }
                    if next.detail.is_empty() {
                        next.detail = LEASE_WAIT_DETAIL.to_owned();
                        next.terms.waiting_since_wall_ms = Some(view.stamp.wall_ms);
                    }
                } else if all_deleted && next.terms.waiting_since_wall_ms.is_some() {
                    next.detail.clear();
                    next.terms.waiting_since_wall_ms = None;
                }
                effects.deletes = shards.iter().map(|shard| (Kind::Shard, shard.id.to_string())).collect();
                let (advanced, ended) =
                    record_progress(view, &next, self.done.saturating_add(count), all_deleted && leases_over);
                effects = effects.and(advanced);
                if ended {
                    effects = effects
                        .delete(Kind::Namespace, id.as_str())
                        .event(Event::NamespaceDeleted(id.clone()));
                    let observed = view.mesh.observations(id);
                    effects
                        .deletes
                        .extend(observed.map(|_| (Kind::Observations, id.to_string())));
                    if view.mesh.unsaved(id).is_some() {
                        effects = effects.delete(Kind::Unsaved, id.as_str());
                    }
                }
                None
            }
            NamespacePhase::Active | NamespacePhase::Reshaping => return Err(self.outdated()),
        };
        Ok(match after {
            Some(after) => effects
                .put(Record::Namespace(after.into()))
                .event(Event::NamespaceReady(id.clone())),
            None => effects,
        })
    }
}

/// Returns true if the owner may still serve a deleted shard under an unexpired lease.
fn may_be_served(mesh: &MeshState, shard: &Shard) -> bool {
    let owner = shard.owner.as_ref().and_then(|owner| mesh.peer(owner));
    owner.is_some_and(|owner| match owner.health {
        Health::Alive | Health::Suspect => true,
        Health::Unknown | Health::Dead => false,
    })
}

/// Returns true if the lease that was set when an operation deleted its shards has expired. Until then the namespace keeps
/// its name, so that no new shard gets the id of one that is still served. The leader also waits for longer, older leases.
#[must_use]
pub fn have_leases_expired(operation: &Operation, now_ms: u64) -> bool {
    operation
        .terms
        .served_until_ms
        .is_none_or(|until_ms| until_ms <= now_ms)
}

/// Records an operation's progress, and ends it if `last`. An operation that was rolled back ends as cancelled.
fn record_progress(view: &View<'_>, before: &Operation, done: u32, last: bool) -> (Effects, bool) {
    let mut operation = before.clone();
    operation.done = done.min(operation.total);
    let mut effects = Effects::default();
    if last {
        operation.state = if is_rolling_back(before) {
            OperationState::Cancelled
        } else {
            OperationState::Succeeded
        };
        operation.finished_wall_ms = Some(view.stamp.wall_ms);
        for step in operation.steps.iter_mut().filter(|step| step.phase == Phase::Active) {
            step.phase = Phase::Done;
        }
        effects = effects.event(Event::OperationFinished {
            operation: operation.id.clone(),
            state: operation.state,
        });
    }
    (effects.put(Record::Operation(operation.into())), last)
}

/// Returns true if a namespace operation was cancelled and is deleting the shards that it created. A skipped step marks
/// this case.
fn is_rolling_back(operation: &Operation) -> bool {
    operation.steps.iter().any(|step| step.phase == Phase::Skipped)
}

/// Cancels a namespace operation. A creation is rolled back by the same operation, which ends as cancelled once all
/// shards are deleted. A deletion cannot be cancelled.
pub(in crate::handlers) fn cancel_namespace_operation(
    view: &View<'_>,
    operation: &Operation,
    id: &NamespaceId,
) -> Result<Effects, Rejection> {
    let Some(namespace) = view.mesh.namespace(id) else {
        return Ok(Effects::unchanged());
    };
    match namespace.phase {
        NamespacePhase::Creating => {
            let mut ended = operation.clone();
            ended.detail = format!("cancelled by {}: what was made is taken away again", view.origin.actor);
            // Reuse this operation to delete the shards.
            ended.total = ended.done;
            ended.done = 0;
            for step in &mut ended.steps {
                step.phase = Phase::Skipped;
            }
            ended.steps.push(Step {
                name: "take its shards away again".to_owned(),
                phase: Phase::Active,
            });
            let after = Namespace {
                phase: NamespacePhase::Deleting,
                ..namespace.clone()
            };
            Ok(Effects::default()
                .put(Record::Operation(ended.into()))
                .put(Record::Namespace(after.into())))
        }
        NamespacePhase::Reshaping => Ok(cancel_reshape(view, operation, namespace)),
        NamespacePhase::Active | NamespacePhase::Deleting => Err(Rejection::NamespaceBusy {
            namespace: id.clone(),
            phase: namespace.phase,
            operation: Some(operation.id.clone()),
        }),
    }
}
