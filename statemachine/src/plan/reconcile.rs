//! Computes the next actions that bring every shard to a peer that can keep it. Each round starts from the full state,
//! so any leader can continue where another stopped.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
};

use super::{
    by_load::{close_unready_peers, sort_heaviest_first},
    gate::{Gate, Wait},
    hand_over::is_handing_over,
    move_backoff::MoveBackoff,
    move_limits::MoveStart,
    readers,
    shard_troubles::ShardTroubles,
    shards::{
        LayoutGoal, PlacementPeers, can_assign_without_move, compute_layout, has_serving_owner, may_keep_shards,
        may_receive,
    },
    targets::{LoadProjection, Readiness, Targets},
};
use crate::{
    BeginMoves, EndMoveStep, MeshState, OperationId, PeerId, SetReaders, StepEnd,
    load::Loads,
    presence::{Condition, ShardCall},
    record::{Move, MoveCause, MoveStep, Namespace, NamespacePhase, Peer, Shard, ShardId, ShardStatus},
    state::PeerFilterKey,
};

/// Maximum number of actions of each kind per round.
pub const ROUND_MAX: usize = 500;
/// Maximum time that unserved shards wait for a service's other peers to start. Otherwise the fastest peer would get all.
const START_UP_MS: u64 = 2_000;

/// The actions of one round.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Round {
    /// Move steps to end, because the source is dead, the target is no longer eligible, or the step timed out.
    pub end: Vec<EndMoveStep>,
    /// Moves to begin now, for shards that cannot stay with their owner.
    pub begin: Vec<MoveStart>,
    /// Replica changes: the shard, its version, and its new replicas.
    pub copies: Vec<(ShardId, u64, Vec<PeerId>)>,
    /// Removals of readers that cannot stay.
    pub readers: Vec<SetReaders>,
    /// Number of shards that must move but wait for a concurrency limit.
    pub waiting: u64,
    /// Number of shards that must move but have no eligible target.
    pub stuck: u64,
}

impl Round {
    /// Returns true if the round has no actions.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.end.is_empty() && self.begin.is_empty() && self.copies.is_empty() && self.readers.is_empty()
    }

    /// Returns commands that each begin at most `max` moves. Moves of a drain are grouped under its operation.
    #[must_use]
    pub fn move_commands(&self, mesh: &MeshState, max: usize) -> Vec<BeginMoves> {
        let mut all: BTreeMap<Option<OperationId>, Vec<MoveStart>> = BTreeMap::new();
        for begin in &self.begin {
            all.entry(drain_of(mesh, begin)).or_default().push(begin.clone());
        }
        let commands = all.iter().flat_map(|(operation, moves)| {
            moves.chunks(max).map(move |moves| BeginMoves {
                moves: moves.to_vec(),
                operation: operation.clone(),
            })
        });
        commands.collect()
    }
}

/// Returns the drain that a move belongs to.
fn drain_of(mesh: &MeshState, (id, _, _, cause): &MoveStart) -> Option<OperationId> {
    match cause {
        MoveCause::Drained => {
            let owner = mesh.shard(id)?.owner.as_ref()?;
            mesh.peer(owner)?.operation.clone()
        }
        MoveCause::Placed | MoveCause::Asked | MoveCause::Died | MoveCause::Balanced => None,
    }
}

/// Returns true if the replicated state shows a shard that needs another owner, copy or fewer readers. If there is
/// none, and no peer is about to stop, [`round`] does not depend on the loads.
#[must_use]
pub fn has_shards_to_place(mesh: &MeshState) -> bool {
    shards_to_place(mesh).next().is_some() || readers::removals(mesh, &Loads::default()).next().is_some()
}

/// Returns the shards that need another owner or copy, judging only by the replicated state. May contain duplicates.
fn shards_to_place(mesh: &MeshState) -> impl Iterator<Item = &ShardId> {
    let lost = mesh
        .peers_to_evacuate()
        .flat_map(|peer| mesh.owned_by(peer).chain(mesh.replicas_on(peer)));
    let under_replicated = mesh
        .namespaces_after(None)
        .filter(|namespace| is_repairable(namespace))
        .flat_map(|namespace| mesh.under_replicated(namespace));
    mesh.unowned_shards()
        .chain(lost)
        .chain(mesh.misplaced_shards())
        .chain(under_replicated.map(|shard| &shard.id))
}

/// Returns true if a shard's owner or replica may stay on the peer.
fn may_keep(mesh: &MeshState, shard: &Shard, peer: &PeerId) -> bool {
    let is_misplaced = |peer: &Peer| peer.is_dedicated_elsewhere(&shard.id.namespace, mesh.feature_level());
    may_keep_shards(mesh, peer) && !mesh.peer(peer).is_some_and(is_misplaced)
}

/// Returns false for a namespace that is being created or deleted. Its operation takes care of its shards.
fn is_repairable(namespace: &Namespace) -> bool {
    match namespace.phase {
        NamespacePhase::Active | NamespacePhase::Reshaping => true,
        NamespacePhase::Creating | NamespacePhase::Deleting => false,
    }
}

/// Returns the next round for this state, its loads and this mesh time.
#[must_use]
pub fn round(mesh: &MeshState, now_ms: u64, avoid: &MoveBackoff, loads: &Loads) -> Round {
    let ends = mesh
        .moving_shards()
        .filter_map(|shard| step_to_end(mesh, loads, &avoid.shards, shard, now_ms));
    let mut round = Round {
        end: ends.take(ROUND_MAX).collect(),
        readers: readers::removals(mesh, loads).take(ROUND_MAX).collect(),
        ..Round::default()
    };
    let handing_over = loads
        .peers()
        .iter()
        .filter(|peer| peer.condition == Some(Condition::HandingOver));
    let handed_over = handing_over.flat_map(|peer| mesh.owned_by(&peer.id));
    let to_place: BTreeSet<&ShardId> = shards_to_place(mesh)
        .chain(handed_over)
        .chain(avoid.shards.unstarted())
        .collect();
    if to_place.is_empty() {
        return round;
    }
    let leaving = mesh.peers_queued_for_drain();
    let mut projection = LoadProjection::new(mesh, loads);
    let mut previous: Option<(PeerFilterKey<'_>, Candidates)> = None;
    let mut scheduler = MoveScheduler {
        gate: Gate::new(mesh, avoid, now_ms),
        slow: slow_peers(mesh, now_ms),
        blocked: false,
        troubles: &avoid.shards,
    };
    let avoided = avoid.peers_in_backoff(mesh, now_ms);
    // Shard ids sort by namespace, so each namespace is one chunk.
    let to_place: Vec<&ShardId> = to_place.into_iter().collect();
    for to_place in to_place.chunk_by(|one, next| one.namespace == next.namespace) {
        let Some(id) = to_place.first().map(|shard| &shard.namespace) else {
            continue;
        };
        let Some(namespace) = mesh.namespace(id).filter(|namespace| is_repairable(namespace)) else {
            continue;
        };
        let key = PeerFilterKey::of(mesh, namespace);
        previous.take_if(|(other, _)| *other != key);
        let (_, candidates) = previous.get_or_insert_with(|| {
            let members = PlacementPeers::of(mesh, namespace).close_to_new_shards(&leaving);
            (key, Candidates::new(members, &avoided, loads))
        });
        let mut shards: Vec<&Shard> = to_place.iter().filter_map(|id| mesh.shard(id)).collect();
        if is_starting_up(mesh, namespace.service_name(), &candidates.all, now_ms) {
            round.waiting += shards.extract_if(.., |shard| !has_serving_owner(mesh, shard)).count() as u64;
        }
        sort_heaviest_first(&mut shards, loads);
        scheduler.blocked = false;
        place(
            mesh,
            namespace,
            candidates,
            &shards,
            &mut projection,
            &mut scheduler,
            &mut round,
        );
    }
    round
}

/// Returns true if a service's first peers have just come alive, and more are starting or may return to their shards.
fn is_starting_up(mesh: &MeshState, service: &str, members: &PlacementPeers, now_ms: u64) -> bool {
    let peers = || members.ids.iter().filter_map(|id| mesh.peer(id));
    let is_new = |peer: &Peer| peer.is_starting() || now_ms.saturating_sub(peer.health_since_ms) < START_UP_MS;
    if mesh.joined_count(service) == 0 || !peers().all(is_new) {
        return false;
    }
    let first_ms = peers().map(|peer| peer.health_since_ms).min().unwrap_or_default();
    let may_return = |(died_ms, id): &(u64, PeerId)| *died_ms < first_ms && mesh.owned_count(id) > 0;
    peers().any(Peer::is_starting) || mesh.dead_peers(service).any(may_return)
}

/// The peers that may hold a namespace's shards. Consecutive namespaces with the same peer filter reuse this list.
struct Candidates {
    /// Targets for a shard that has no serving owner. Even busy and unfit peers accept such a shard, and so do
    /// avoided ones if there is no other.
    all: PlacementPeers,
    /// Targets for a shard whose owner still serves it. Busy and unfit peers are listed, but accept no shards.
    ready: PlacementPeers,
    /// True if a member takes shards now, or will once it is no longer avoided or busy.
    may_accept: bool,
}

impl Candidates {
    fn new(members: PlacementPeers, avoided: &BTreeSet<&PeerId>, loads: &Loads) -> Self {
        let members = members.accepting_only(|peer| Readiness::of(loads, peer) != Readiness::Stopping);
        let may_accept = members.members.iter().any(|member| member.accepts_shards);
        let preferred = members.clone().close_to_new_shards(avoided);
        let has_preferred = preferred.members.iter().any(|member| member.accepts_shards);
        Self {
            ready: close_unready_peers(preferred.clone(), loads),
            all: if has_preferred { preferred } else { members },
            may_accept,
        }
    }
}

/// Returns the command that ends a move's current step, if the step must end.
fn step_to_end(
    mesh: &MeshState,
    loads: &Loads,
    troubles: &ShardTroubles,
    shard: &Shard,
    now_ms: u64,
) -> Option<EndMoveStep> {
    let Move {
        begun,
        to,
        step,
        deadline_ms,
        cause,
        ..
    } = shard.moving.as_ref()?;
    let end = match step {
        _ if !may_receive(mesh, to) || Readiness::of(loads, to) == Readiness::Stopping => StepEnd::Cancelled,
        _ if mesh.is_braked(&shard.id, now_ms) && *cause != MoveCause::Asked => StepEnd::Cancelled,
        MoveStep::Stopping if !has_serving_owner(mesh, shard) => StepEnd::LeaseOver,
        MoveStep::Stopping if troubles.reported(&shard.id) == Some(ShardCall::Stop) => StepEnd::Cancelled,
        MoveStep::Preparing | MoveStep::Stopping if *deadline_ms <= now_ms => StepEnd::TimedOut,
        MoveStep::Preparing | MoveStep::Stopping => return None,
    };
    Some(EndMoveStep {
        id: shard.id.clone(),
        begun: *begun,
        step: *step,
        end,
        by: None,
    })
}

/// Starts a namespace's moves in shard order, whatever the concurrency limits. Each placement depends on the earlier
/// ones, so a fixed order makes the result independent of round boundaries and leader changes. A shard may be overtaken
/// only if it waits for a slow peer.
struct MoveScheduler<'a> {
    gate: Gate<'a>,
    /// Peers in a move that has used half of its step timeout.
    slow: BTreeSet<PeerId>,
    /// True once a shard of this namespace waits. No later shard may begin.
    blocked: bool,
    troubles: &'a ShardTroubles,
}

impl MoveScheduler<'_> {
    /// Returns true if a shard waits for a slow peer, and not for its turn.
    fn waits_for_slow(&self, shard: &Shard, to: Option<&PeerId>) -> bool {
        let peers = shard.owner.iter().chain(to);
        peers
            .filter(|peer| self.slow.contains(*peer))
            .any(|peer| self.gate.is_at_limit(peer))
    }
}

/// Returns the peers in moves that have used more than half of their step timeout.
fn slow_peers(mesh: &MeshState, now_ms: u64) -> BTreeSet<PeerId> {
    let mut slow = BTreeSet::new();
    for shard in mesh.moving_shards() {
        let Some(moving) = &shard.moving else { continue };
        let namespace = mesh.namespace(&shard.id.namespace);
        let step_ms = namespace.map_or(0, |namespace| namespace.spec.policy.step_ms);
        if moving.deadline_ms.saturating_sub(now_ms) < step_ms / 2 {
            slow.extend(shard.owner.clone());
            slow.insert(moving.to.clone());
        }
    }
    slow
}

/// The kind of placement that a shard needs.
enum Need {
    Owner,
    Copies,
}

/// Returns the placement that a shard needs, if it is possible now. Otherwise counts the shard as waiting or stuck.
fn placement_need(
    mesh: &MeshState,
    loads: &Loads,
    candidates: &Candidates,
    shard: &Shard,
    scheduler: &mut MoveScheduler<'_>,
    round: &mut Round,
) -> Option<Need> {
    let may_keep_shards = |peer: &PeerId| may_keep(mesh, shard, peer);
    let is_unstarted = scheduler.troubles.reported(&shard.id) == Some(ShardCall::Start);
    let stays = !is_unstarted
        && shard
            .owner
            .as_ref()
            .is_some_and(|owner| may_keep_shards(owner) && !is_handing_over(loads, owner));
    match shard.status {
        ShardStatus::Active => {}
        ShardStatus::Moving => return None,
        // The shard stays with its owner, but a replica on a lost peer is still replaced.
        ShardStatus::Paused | ShardStatus::Disabled => {
            round.stuck += u64::from(!stays);
            return (!shard.replicas.iter().all(may_keep_shards)).then_some(Need::Copies);
        }
    }
    let may_accept = candidates.may_accept;
    let members = if has_serving_owner(mesh, shard) {
        &candidates.ready
    } else {
        &candidates.all
    };
    let mut accepting = members
        .members
        .iter()
        .zip(&members.ids)
        .filter(|(member, _)| member.accepts_shards);
    if !stays {
        let verdict = scheduler.gate.check(shard, None);
        if verdict.is_err_and(Wait::is_for_shard) {
            round.waiting += 1;
            return None;
        }
        let has_target = accepting.next().is_some();
        let can_begin = has_target && !scheduler.blocked && verdict.is_ok();
        scheduler.blocked |= has_target && !can_begin && !scheduler.waits_for_slow(shard, None);
        round.stuck += u64::from(!has_target && !may_accept);
        round.waiting += u64::from(!can_begin && may_accept);
        return can_begin.then_some(Need::Owner);
    }
    // If no other peer can take a replica, change nothing unless a current replica must go.
    let settled = shard.replicas.iter().all(may_keep_shards) && accepting.all(|(_, peer)| shard.involves(peer));
    (!settled).then_some(Need::Copies)
}

/// Places a namespace's shards that need an owner or replica. Computes the full layout only if it is needed.
fn place(
    mesh: &MeshState,
    namespace: &Namespace,
    candidates: &Candidates,
    to_place: &[&Shard],
    projection: &mut LoadProjection<'_>,
    scheduler: &mut MoveScheduler<'_>,
    round: &mut Round,
) {
    let loads = projection.loads();
    let needs: Vec<(&Shard, Need)> = to_place
        .iter()
        .filter_map(|shard| placement_need(mesh, loads, candidates, shard, scheduler, round).map(|need| (*shard, need)))
        .collect();
    if needs.is_empty() {
        return;
    }
    let (id, spec) = (&namespace.id, &namespace.spec);
    let layout = LazyCell::new(|| compute_layout(mesh, id, spec, candidates.ready.clone(), LayoutGoal::Repair));
    let mut targets = Targets::new(mesh, id, spec, &candidates.all, projection);
    scheduler.blocked = false;
    for (shard, need) in needs {
        match need {
            // A full round computes no further layout.
            Need::Owner if scheduler.blocked || round.begin.len() >= ROUND_MAX => round.waiting += 1,
            Need::Owner => {
                let is_served = has_serving_owner(mesh, shard);
                let (owner, failed) = (shard.owner.as_ref(), scheduler.troubles.last_failed(&shard.id));
                let is_fresh = |peer: &PeerId| Some(peer) != owner && Some(peer) != failed;
                // A replica of a joined peer may be a warm standby, which serves sooner than a better placed peer.
                let standby = || {
                    let is_joined = owner.and_then(|owner| mesh.peer(owner)?.service()).is_some();
                    let is_standby = |peer: &PeerId| is_fresh(peer) && shard.replicas.contains(peer);
                    (is_joined && !is_served && !shard.replicas.is_empty())
                        .then(|| targets.choose_among(shard, false, is_standby))?
                };
                // The strategy never moves a shard off an eligible owner, and an owner that is handing over is still
                // eligible. It also ignores other namespaces, which matters if a service has fewer shards than peers.
                let proposed = || {
                    let is_small = (mesh.shard_count_of(namespace) as usize) < candidates.all.ids.len()
                        && mesh.joined_count(namespace.service_name()) > 0;
                    if targets.has_load_reports || is_small || owner.is_some_and(|owner| may_keep_shards(mesh, owner)) {
                        return None;
                    }
                    layout
                        .map
                        .owners
                        .get(shard.id.index as usize)?
                        .filter(|to| is_fresh(&candidates.all.ids[*to]))
                };
                let fresh = standby()
                    .or_else(proposed)
                    .or_else(|| targets.choose_among(shard, is_served, is_fresh));
                let Some(to) = fresh.or_else(|| targets.choose_among(shard, is_served, |peer| Some(peer) != owner))
                else {
                    round.stuck += 1;
                    continue;
                };
                if !begin_move(mesh, shard, &candidates.all.ids[to], scheduler, round).is_err_and(Wait::is_for_shard) {
                    targets.add_move(shard, to);
                }
            }
            Need::Copies => {
                let copies = layout.copies(shard, namespace.spec.replicas, |peer| may_keep(mesh, shard, peer));
                if round.copies.len() < ROUND_MAX && copies != shard.replicas {
                    round.copies.push((shard.id.clone(), shard.meta.version, copies));
                }
            }
        }
    }
}

/// Begins a shard's move, or counts it as waiting.
fn begin_move(
    mesh: &MeshState,
    shard: &Shard,
    to: &PeerId,
    scheduler: &mut MoveScheduler<'_>,
    round: &mut Round,
) -> Result<(), Wait> {
    if let Err(wait) = scheduler.gate.admit(shard, to) {
        scheduler.blocked |= wait == Wait::Limit && !scheduler.waits_for_slow(shard, Some(to));
        round.waiting += 1;
        return Err(wait);
    }
    let cause = match scheduler.troubles.reported(&shard.id) {
        _ if can_assign_without_move(mesh, shard, to) => MoveCause::Placed,
        _ if !has_serving_owner(mesh, shard) => MoveCause::Died,
        Some(ShardCall::Start) if shard.owner.as_ref().is_some_and(|owner| may_keep_shards(mesh, owner)) => {
            MoveCause::Placed
        }
        Some(_) | None => MoveCause::Drained,
    };
    round.begin.push((shard.id.clone(), shard.epoch, to.clone(), cause));
    Ok(())
}
