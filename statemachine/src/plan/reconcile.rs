//! What is to be done next so that shards are where they can stay: looked at as a whole, again and again, so that nothing has
//! to be remembered and any leader goes on where another was stopped.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
};

use super::{
    avoid::Avoid,
    by_load::{heaviest_first, ready},
    hand_over::is_handing_over,
    holders::HoldersKey,
    room::{Begin, Running},
    shards::{Members, Purpose, Standing, about_to_drain, is_first_placement, is_served, keeps, layout, standing},
    targets::{Projection, Readiness, Targets},
};
use crate::{
    BeginMoves, EndMoveStep, MeshState, OperationId, PeerId, StepEnd,
    load::Loads,
    record::{Cause, Move, MoveStep, Namespace, NamespacePhase, Peer, Shard, ShardId, ShardStatus},
};

/// The most of each kind that one round does.
pub const ROUND_MAX: usize = 500;
/// The longest time that shards without an owner wait for starting peers. Otherwise the fastest peer would get all.
const START_UP_MS: u64 = 2_000;

/// What is to be done next.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Round {
    /// Moves whose step is over: their source is dead, their target can no longer take them, or they took too long.
    pub end: Vec<EndMoveStep>,
    /// Shards that cannot stay with their owner, and that may begin to move now.
    pub begin: Vec<Begin>,
    /// Shards whose replicas cannot stay: which, its version, and its replicas from now on.
    pub copies: Vec<(ShardId, u64, Vec<PeerId>)>,
    /// Shards that would have to move, and wait until fewer others do.
    pub waiting: u64,
    /// Shards that would have to move, and that nobody can take.
    pub stuck: u64,
}

impl Round {
    /// Whether nothing is to be done.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.end.is_empty() && self.begin.is_empty() && self.copies.is_empty()
    }

    /// What begins its moves, at most so many: those of a drain as part of its operation.
    #[must_use]
    pub fn moves(&self, mesh: &MeshState, most: usize) -> Vec<BeginMoves> {
        let mut all: BTreeMap<Option<OperationId>, Vec<Begin>> = BTreeMap::new();
        for begin in self.begin.iter().take(most) {
            all.entry(drain_of(mesh, begin)).or_default().push(begin.clone());
        }
        let all = all.into_iter();
        all.map(|(operation, moves)| BeginMoves { moves, operation }).collect()
    }
}

/// The drain that a move is a part of.
fn drain_of(mesh: &MeshState, (id, _, _, cause): &Begin) -> Option<OperationId> {
    match cause {
        Cause::Drained => {
            let owner = mesh.shard(id)?.owner.as_ref()?;
            mesh.peer(owner)?.operation.clone()
        }
        Cause::Placed | Cause::Asked | Cause::Died | Cause::Balanced => None,
    }
}

/// Returns true if a shard needs another owner or copy by the replicated state.
/// If not, and no peer is about to stop, [`round`] does not depend on the loads.
#[must_use]
pub fn has_homeless(mesh: &MeshState) -> bool {
    homeless(mesh).next().is_some()
}

/// Returns the shards that need another owner or copy by the replicated state, some of them more than once.
fn homeless(mesh: &MeshState) -> impl Iterator<Item = &ShardId> {
    let losing = mesh.peers_after(None).filter(|peer| standing(peer) == Standing::Loses);
    let lost = losing.flat_map(|peer| mesh.owned_by(&peer.id).chain(mesh.copied_by(&peer.id)));
    let short = mesh
        .namespaces_after(None)
        .filter(|namespace| is_repaired(namespace))
        .flat_map(|namespace| mesh.short_of(namespace));
    mesh.unowned().chain(lost).chain(short.map(|shard| &shard.id))
}

/// Returns false for a namespace that is being created or deleted. Its operation takes care of its shards.
fn is_repaired(namespace: &Namespace) -> bool {
    match namespace.phase {
        NamespacePhase::Active | NamespacePhase::Reshaping => true,
        NamespacePhase::Creating | NamespacePhase::Deleting => false,
    }
}

/// Returns the next round for this state, its loads and this mesh time.
#[must_use]
pub fn round(mesh: &MeshState, now_ms: u64, avoid: &Avoid, loads: &Loads) -> Round {
    let ends = mesh.moving().filter_map(|shard| end(mesh, loads, shard, now_ms));
    let mut round = Round {
        end: ends.take(ROUND_MAX).collect(),
        ..Round::default()
    };
    let handing_over = loads.peers().iter().filter(|peer| is_handing_over(loads, &peer.id));
    let handed_over = handing_over.flat_map(|peer| mesh.owned_by(&peer.id));
    let homeless: BTreeSet<&ShardId> = homeless(mesh).chain(handed_over).collect();
    if homeless.is_empty() {
        return round;
    }
    let leaving = about_to_drain(mesh);
    let mut projection = Projection::new(mesh, loads);
    let mut previous: Option<(HoldersKey<'_>, Takers)> = None;
    let mut turn = Turn {
        running: Running::now(mesh),
        slow: slow(mesh, now_ms),
        over: false,
        avoid,
        tried: BTreeSet::new(),
    };
    let avoided = avoid.avoided(mesh, now_ms);
    // In order of namespace, as shards are.
    let homeless: Vec<&ShardId> = homeless.into_iter().collect();
    for homeless in homeless.chunk_by(|one, next| one.namespace == next.namespace) {
        let Some(id) = homeless.first().map(|shard| &shard.namespace) else {
            continue;
        };
        let Some(namespace) = mesh.namespace(id).filter(|namespace| is_repaired(namespace)) else {
            continue;
        };
        let key = HoldersKey::of(mesh, namespace);
        previous.take_if(|(other, _)| *other != key);
        let (_, takers) = previous.get_or_insert_with(|| {
            let members = Members::of(mesh, namespace).keeping(&leaving);
            (key, Takers::new(members, &avoided, loads))
        });
        let mut shards: Vec<&Shard> = homeless.iter().filter_map(|id| mesh.shard(id)).collect();
        if mesh.joined_count(namespace.service_name()) > 0 && is_starting_up(mesh, &takers.all, now_ms) {
            round.waiting += shards.extract_if(.., |shard| shard.owner.is_none()).count() as u64;
        }
        heaviest_first(&mut shards, loads);
        turn.over = false;
        place(mesh, namespace, takers, &shards, &mut projection, &mut turn, &mut round);
    }
    round
}

/// Returns true if a service's first peers have just come alive, and more are starting.
fn is_starting_up(mesh: &MeshState, members: &Members, now_ms: u64) -> bool {
    let peers = || members.ids.iter().filter_map(|id| mesh.peer(id));
    peers().all(|peer| peer.is_starting() || now_ms.saturating_sub(peer.health_since_ms) < START_UP_MS)
        && peers().any(Peer::is_starting)
}

/// The members of a namespace. Consecutive namespaces with the same holders share them.
struct Takers {
    /// Busy and unfit members take shards here.
    all: Members,
    /// Busy and unfit members take nothing here.
    ready: Members,
    /// True if a member takes shards now, or will once it is no longer avoided or busy.
    able: bool,
}

impl Takers {
    fn new(members: Members, avoided: &BTreeSet<&PeerId>, loads: &Loads) -> Self {
        let members = members.taking_only(|peer| Readiness::of(loads, peer) != Readiness::Stopping);
        let able = members.members.iter().any(|member| member.takes);
        let all = members.keeping(avoided);
        Self {
            ready: ready(all.clone(), loads),
            all,
            able,
        }
    }
}

/// What ends the step that a move is at, if anything does.
fn end(mesh: &MeshState, loads: &Loads, shard: &Shard, now_ms: u64) -> Option<EndMoveStep> {
    let Move {
        begun,
        to,
        step,
        deadline_ms,
        ..
    } = shard.moving.as_ref()?;
    let end = match step {
        _ if !keeps(mesh, to) || Readiness::of(loads, to) == Readiness::Stopping => StepEnd::Cancelled,
        MoveStep::Stopping if !is_served(mesh, shard) => StepEnd::LeaseOver,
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

/// Whose turn it is. Shards of a namespace begin to move in their order, however many may at once: each place depends on those
/// before it, so that where they all go does not depend on how it is cut into rounds, or on who leads. Only where a peer is slow
/// do others go before those that wait for it.
struct Turn<'a> {
    running: Running,
    /// Peers with a move that has used up half of the time for its step.
    slow: BTreeSet<PeerId>,
    /// Somebody in this namespace waits: nobody after it begins.
    over: bool,
    avoid: &'a Avoid,
    /// Those who are tried with a move of this round.
    tried: BTreeSet<PeerId>,
}

impl Turn<'_> {
    /// Whether a shard waits because of a peer that is slow, and not for its turn.
    fn waits_for_slow(&self, mesh: &MeshState, shard: &Shard, to: Option<&PeerId>) -> bool {
        let peers = shard.owner.iter().chain(to);
        peers
            .filter(|peer| self.slow.contains(*peer))
            .any(|peer| !self.running.has_room(mesh, peer))
    }
}

/// Peers that take long over a step of a move.
fn slow(mesh: &MeshState, now_ms: u64) -> BTreeSet<PeerId> {
    let mut slow = BTreeSet::new();
    for shard in mesh.moving() {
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

/// What is to be done about a shard.
enum Need {
    Owner,
    Copies,
}

/// What a shard needs, if anything can be done about it now. Whatever cannot is counted.
fn need(
    mesh: &MeshState,
    loads: &Loads,
    takers: &Takers,
    shard: &Shard,
    turn: &mut Turn<'_>,
    round: &mut Round,
) -> Option<Need> {
    let keeps = |peer: &PeerId| keeps(mesh, peer);
    let stays = shard
        .owner
        .as_ref()
        .is_some_and(|owner| keeps(owner) && !is_handing_over(loads, owner));
    match shard.status {
        ShardStatus::Active => {}
        ShardStatus::Moving => return None,
        // It stays with its owner; a copy that cannot stay goes elsewhere all the same.
        ShardStatus::Paused | ShardStatus::Disabled => {
            round.stuck += u64::from(!stays);
            return (!shard.replicas.iter().all(keeps)).then_some(Need::Copies);
        }
    }
    let able = takers.able;
    let members = if is_served(mesh, shard) {
        &takers.ready
    } else {
        &takers.all
    };
    let mut takers = members
        .members
        .iter()
        .zip(&members.ids)
        .filter(|(member, _)| member.takes);
    if !stays {
        let some = takers.next().is_some();
        let free = some && !turn.over && turn.running.lets_go(mesh, shard);
        turn.over |= some && !free && !turn.waits_for_slow(mesh, shard, None);
        round.stuck += u64::from(!some && !able);
        round.waiting += u64::from(!free && able);
        return free.then_some(Need::Owner);
    }
    // Nobody new can take a copy: then it is well as it is, unless somebody has to give one up.
    let settled = shard.replicas.iter().all(keeps) && takers.all(|(_, peer)| shard.involves(peer));
    (!settled).then_some(Need::Copies)
}

/// Finds a place for a namespace's shards that have none. Looks at the whole namespace only where that can come to something.
fn place(
    mesh: &MeshState,
    namespace: &Namespace,
    takers: &Takers,
    homeless: &[&Shard],
    projection: &mut Projection<'_>,
    turn: &mut Turn<'_>,
    round: &mut Round,
) {
    let loads = projection.loads();
    let needs: Vec<(&Shard, Need)> = homeless
        .iter()
        .filter_map(|shard| need(mesh, loads, takers, shard, turn, round).map(|need| (*shard, need)))
        .collect();
    if needs.is_empty() {
        return;
    }
    let (id, spec) = (&namespace.id, &namespace.spec);
    let layout = LazyCell::new(|| layout(mesh, id, spec, takers.ready.clone(), Purpose::Repair));
    let mut targets = Targets::new(mesh, id, spec, &takers.all, projection);
    turn.over = false;
    for (shard, need) in needs {
        match need {
            Need::Owner if turn.over => round.waiting += 1,
            Need::Owner => {
                // The strategy moves no shard off an owner that could keep it, as one that hands over could.
                let by_strategy = !targets.is_measured && !shard.owner.as_ref().is_some_and(|owner| keeps(mesh, owner));
                let proposed = by_strategy
                    .then(|| *layout.map.owners.get(shard.id.index as usize)?)
                    .flatten();
                let Some(to) = proposed.or_else(|| targets.choose(shard, is_served(mesh, shard))) else {
                    round.stuck += 1;
                    continue;
                };
                targets.add_move(shard, to);
                own(mesh, shard, &takers.all.ids[to], turn, round);
            }
            Need::Copies => {
                let copies = layout.copies(shard, namespace.spec.replicas, |peer| keeps(mesh, peer));
                if round.copies.len() < ROUND_MAX && copies != shard.replicas {
                    round.copies.push((shard.id.clone(), shard.meta.version, copies));
                }
            }
        }
    }
}

/// Begins a shard's move, or counts it as waiting.
fn own(mesh: &MeshState, shard: &Shard, to: &PeerId, turn: &mut Turn<'_>, round: &mut Round) {
    // Who refused others is tried with one: who comes after it finds another place, or waits.
    if turn.tried.contains(to) {
        round.waiting += 1;
        return;
    }
    if round.begin.len() >= ROUND_MAX || !turn.running.admits(mesh, shard, to) {
        turn.over |= !turn.waits_for_slow(mesh, shard, Some(to));
        round.waiting += 1;
        return;
    }
    if is_first_placement(mesh, shard, to) {
        round
            .begin
            .push((shard.id.clone(), shard.epoch, to.clone(), Cause::Placed));
        return;
    }
    let cause = if is_served(mesh, shard) {
        Cause::Drained
    } else {
        Cause::Died
    };
    turn.running.add(shard, to);
    if turn.avoid.tries(to) {
        turn.tried.insert(to.clone());
    }
    round.begin.push((shard.id.clone(), shard.epoch, to.clone(), cause));
}
