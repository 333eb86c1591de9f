//! Advances namespace operations in batches: creates shards, deletes them, and moves them to match a new spec.

use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc, time::Duration};

use raft::{Error, View};
use statemachine::{
    AdvanceReshape, BeginMoves, Command, MeshState, NamespaceId, OperationId, PlaceCopies, Placement, ShapeNamespace,
    have_leases_expired,
    load::Loads,
    plan::{
        by_load::first_layout, gate::Gate, move_backoff::MoveBackoff, move_limits::MoveStart, reshape, shards::Layout,
        targets::Readiness,
    },
    presence::Leases,
    record::{Health, Namespace, NamespacePhase, Operation, OperationKind, Peer},
};
use tokio::time::Instant;

use crate::{
    controller::{Controller, Node, PassOutcome, Throttle},
    loads::LoadTracker,
    presence::may_get_shards,
    shards::MoveMemory,
};

/// Maximum number of shards per command, so that applying it takes at most a few milliseconds.
const BATCH_MAX: usize = 200;
/// The range of the limit of operations that one pass advances. Operations that only wait do not count.
const OPERATIONS_PER_PASS: RangeInclusive<usize> = 16..=128;
/// Maximum number of commands per operation and pass.
const COMMANDS_MAX: usize = 4;
/// Backoff after a pass that changed nothing.
const IDLE_BACKOFF: Duration = Duration::from_millis(500);

/// Advances all running namespace operations.
pub(crate) struct Namespaces {
    threads: raft::Threads,
    tracker: LoadTracker,
    pace: Throttle,
    /// Cached layout of the namespace being created. It is valid for all its batches unless peers change.
    layout: CachedLayout,
    /// The operation at which the previous pass stopped, and the next one starts.
    next: Option<OperationId>,
    memory: MoveMemory,
    /// For each deletion: its `served_until_ms`, and the mesh time at which this leader first saw that value.
    deletions: BTreeMap<OperationId, (Option<u64>, u64)>,
}

impl Namespaces {
    pub fn new(threads: raft::Threads, tracker: LoadTracker, memory: MoveMemory) -> Self {
        Self {
            threads,
            tracker,
            pace: Throttle::new(),
            layout: None,
            next: None,
            memory,
            deletions: BTreeMap::new(),
        }
    }

    /// Removes the operations that must wait for leases. `presence/declared.rs` has the reasons for a creation.
    fn hold_back(
        &mut self,
        view: &View,
        running: Vec<(OperationId, NamespaceId)>,
        now_ms: u64,
    ) -> Result<Vec<(OperationId, NamespaceId)>, Error> {
        let mesh = &view.state().mesh;
        self.deletions
            .retain(|id, _| running.iter().any(|(other, _)| other == id));
        if running.is_empty() {
            return Ok(running);
        }

        let leases = self.tracker.heartbeats().leases();
        let mut ready = Vec::new();
        for (id, name) in running {
            let (Some(operation), Some(namespace)) = (mesh.operation(&id), mesh.namespace(&name)) else {
                continue;
            };
            let may_continue = match (namespace.phase, &leases) {
                (NamespacePhase::Creating, Some(leases)) => may_get_shards(view, namespace, leases, now_ms)?,
                // A new leader learns the leases within a moment. Only a lost history or a passive cluster needs them.
                (NamespacePhase::Creating, None) => mesh.last_cut().is_none() && !mesh.is_replicated(),
                (NamespacePhase::Deleting, _) => {
                    self.have_leases_ended(mesh, operation, namespace, leases.as_ref(), now_ms)
                        || !ShapeNamespace::may_end_deletion(mesh, &name)
                }
                (NamespacePhase::Active | NamespacePhase::Reshaping, _) => true,
            };
            if may_continue {
                ready.push((id, name));
            }
        }
        Ok(ready)
    }

    /// Returns true if a deletion may free its name, because no lease that depends on the namespace can still run.
    ///
    /// Apply knows only the current lease, and counts from before the commit. This wait covers longer, older leases, and
    /// those granted until the commit.
    fn have_leases_ended(
        &mut self,
        mesh: &MeshState,
        operation: &Operation,
        namespace: &Namespace,
        leases: Option<&Leases>,
        now_ms: u64,
    ) -> bool {
        let until_ms = operation.terms.served_until_ms;
        let seen = self.deletions.entry(operation.id.clone()).or_insert((until_ms, now_ms));
        if seen.0 != until_ms {
            *seen = (until_ms, now_ms);
        }

        // Only the namespace's record tells a later leader of the lease that it has declared, and so of its pause.
        let service = namespace.service_name();
        let has_declared = namespace.lease.is_some();
        if has_declared && leases.is_none_or(|leases| leases.of_name(service).is_paused()) {
            return false;
        }
        let may_hold_lease = |peer: &Peer| matches!(peer.health, Health::Alive | Health::Suspect);
        let has_holders = until_ms.is_some() || (has_declared && mesh.peers_of(service).any(may_hold_lease));
        !has_holders || self.tracker.heartbeats().leases_expired(namespace, seen.1, now_ms)
    }
}

impl Controller for Namespaces {
    fn name(&self) -> &'static str {
        "namespaces"
    }

    fn period(&self) -> Duration {
        Duration::from_secs(1)
    }

    async fn pass(&mut self, node: &Node) -> Result<PassOutcome, Error> {
        if let Some(wait) = self.pace.remaining() {
            return Ok(PassOutcome::Again(wait));
        }
        let view = node.handle.view();
        let cache = self.layout.take();
        let now_ms = node.handle.mesh_time_ms()?;
        let mut running = self.hold_back(&view, running(&view.state().mesh), now_ms)?;
        if running.is_empty() {
            return Ok(PassOutcome::Idle);
        }
        if let Some(next) = self.next.take() {
            let behind = running.partition_point(|(operation, _)| *operation < next);
            running.rotate_left(behind);
        }
        let began = Instant::now();
        // These steps read only the peers' conditions and overload, so the loads need not match the view.
        let is_cached = |id: &OperationId| cache.as_ref().is_some_and(|(cached, _)| cached == id);
        let is_deleted = |id| {
            view.state()
                .mesh
                .namespace(id)
                .is_none_or(|namespace| namespace.phase == NamespacePhase::Deleting)
        };
        let loads = match running
            .iter()
            .all(|(operation, namespace)| is_cached(operation) || is_deleted(namespace))
        {
            true => Arc::default(),
            false => self.tracker.for_placement().await.1,
        };
        let (snapshot, backoff) = (view.clone(), self.memory.current()?);
        let steps = node
            .compute(self.threads, move || {
                PassPlan::new(&snapshot.state().mesh, &loads, &running, cache, (&backoff, now_ms))
            })
            .await?;
        self.pace.record_pass(began.elapsed());
        self.next = steps.next;
        if steps.commands.is_empty() {
            return Ok(PassOutcome::Idle);
        }
        self.memory.track(&view.state().mesh, &steps.begin);
        if node.propose_all("namespaces", steps.commands).await? == 0 {
            // Peers changed after planning, or all remaining work is waiting.
            self.pace.pause(IDLE_BACKOFF);
            return Ok(PassOutcome::Again(IDLE_BACKOFF));
        }
        self.layout = steps.layout;
        Ok(match &self.next {
            Some(_) => PassOutcome::Again(Duration::ZERO),
            None => PassOutcome::Idle,
        })
    }
}

type CachedLayout = Option<(OperationId, Layout)>;

/// Returns the running namespace operations, oldest first.
fn running(mesh: &MeshState) -> Vec<(OperationId, NamespaceId)> {
    let all = mesh.running_operations();
    all.filter_map(|operation| match &operation.kind {
        OperationKind::ShapeNamespace(id) => Some((operation.id.clone(), id.clone())),
        OperationKind::DrainPeer(_) | OperationKind::DrainPeers(_) | OperationKind::Failover { .. } => None,
    })
    .collect()
}

/// The plan of one pass.
struct PassPlan {
    commands: Vec<Command>,
    /// The moves that the commands begin.
    begin: Vec<MoveStart>,
    /// The layout of the first namespace that is being created.
    layout: CachedLayout,
    /// The first operation that was left for the next pass.
    next: Option<OperationId>,
}

impl PassPlan {
    /// Plans the next commands of these operations in order. `cache` is the previous pass's layout.
    fn new(
        mesh: &MeshState,
        loads: &Loads,
        running: &[(OperationId, NamespaceId)],
        cache: CachedLayout,
        (backoff, now_ms): (&MoveBackoff, u64),
    ) -> Self {
        let mut gate = Gate::new(mesh, backoff, now_ms);
        let mut previous = cache;
        let mut steps = Self {
            commands: Vec::new(),
            begin: Vec::new(),
            layout: None,
            next: None,
        };

        // Each pass reads the loads of the whole mesh, so the number of passes must not grow with the queue.
        let limit = (running.len() / 4).clamp(*OPERATIONS_PER_PASS.start(), *OPERATIONS_PER_PASS.end());
        let mut advanced = 0;
        for (operation, namespace) in running {
            if advanced >= limit {
                steps.next = Some(operation.clone());
                break;
            }
            let (Some(operation), Some(namespace)) = (mesh.operation(operation), mesh.namespace(namespace)) else {
                continue;
            };
            let commands = match namespace.phase {
                NamespacePhase::Creating => {
                    let mut cache = previous.take().filter(|(cached, _)| *cached == operation.id);
                    let commands = create_batch(mesh, loads, namespace, operation, &mut cache);
                    steps.layout = steps.layout.or(cache);
                    commands
                }
                NamespacePhase::Deleting => delete_batch(mesh, namespace, operation, now_ms),
                NamespacePhase::Reshaping => {
                    reshape_batch(mesh, loads, namespace, operation, &mut gate, &mut steps.begin)
                }
                NamespacePhase::Active => Vec::new(),
            };
            advanced += usize::from(!commands.is_empty());
            steps.commands.extend(commands);
        }
        steps
    }
}

fn shape_command(operation: &Operation, placements: Vec<Placement>) -> Vec<Command> {
    let shape = ShapeNamespace {
        operation: operation.id.clone(),
        done: operation.done,
        placements,
    };
    vec![shape.into()]
}

/// Returns the command that deletes the next shards, or the namespace itself once no peer can still serve its shards.
fn delete_batch(mesh: &MeshState, namespace: &Namespace, operation: &Operation, now_ms: u64) -> Vec<Command> {
    let waits = mesh.shards_of(&namespace.id).next().is_none() && !have_leases_expired(operation, now_ms);
    if waits {
        Vec::new()
    } else {
        shape_command(operation, Vec::new())
    }
}

/// Returns the command that creates and places a namespace's next shards.
fn create_batch(
    mesh: &MeshState,
    loads: &Loads,
    namespace: &Namespace,
    operation: &Operation,
    cache: &mut CachedLayout,
) -> Vec<Command> {
    let (_, layout) = cache.get_or_insert_with(|| (operation.id.clone(), first_layout(mesh, namespace, loads)));
    let (first, shards) = (operation.done as usize, namespace.first_shard_count() as usize);
    let batch = first..first.saturating_add(BATCH_MAX).min(shards);
    let placements = batch.map(|shard| Placement {
        owner: layout.owner(shard).cloned(),
        replicas: layout.replicas(shard).cloned().collect(),
    });
    shape_command(operation, placements.collect())
}

/// Returns the next commands of a reshape: first owners, then copies.
fn reshape_batch(
    mesh: &MeshState,
    loads: &Loads,
    namespace: &Namespace,
    operation: &Operation,
    gate: &mut Gate<'_>,
    begin: &mut Vec<MoveStart>,
) -> Vec<Command> {
    let Some((step, target)) = operation.active_step().zip(namespace.target.as_ref()) else {
        return Vec::new();
    };
    let advance = |done: u32, over: bool| AdvanceReshape {
        operation: operation.id.clone(),
        step: u32::try_from(step).unwrap_or(u32::MAX),
        before: operation.done,
        done,
        over,
    };
    let mut commands = Vec::new();
    if step > 0 {
        let copies = reshape::replica_changes(mesh, namespace, loads);
        let batches = copies.chunks(BATCH_MAX).take(COMMANDS_MAX);
        commands.extend(batches.map(|copies| {
            let copies = copies.to_vec();
            PlaceCopies { copies }.into()
        }));
        // Finishes only in a later pass: apply skips shards that changed meanwhile, and they must be planned again.
        if copies.is_empty() {
            commands.push(advance(operation.done, true).into());
        }
        return commands;
    }
    let mut remaining = reshape::remaining_work(mesh, namespace, target);
    let (left, over) = (remaining.len(), remaining.is_empty());
    let done = operation.total.saturating_sub(left);
    if over || done != operation.done {
        commands.push(advance(done, over).into());
    }
    // Moves to a busy, unfit or stopping peer wait until it is ready or dead.
    remaining
        .begin
        .retain(|(_, _, to, _)| Readiness::of(loads, to).accepts_shards());
    let moves = admit_moves(mesh, remaining.begin, gate);
    if !moves.is_empty() {
        begin.extend(moves.iter().cloned());
        let operation = Some(operation.id.clone());
        commands.push(BeginMoves { moves, operation }.into());
    }
    commands
}

/// Returns the wanted moves that the gate admits, in order, up to one batch. Targets are fixed, so the others wait.
fn admit_moves(mesh: &MeshState, wanted: Vec<MoveStart>, gate: &mut Gate<'_>) -> Vec<MoveStart> {
    let is_admitted = |(id, _, to, _): &MoveStart| mesh.shard(id).is_some_and(|shard| gate.admit(shard, to).is_ok());
    wanted.into_iter().filter(is_admitted).take(BATCH_MAX).collect()
}

/// Runs passes until no namespace operation makes progress.
#[cfg(test)]
pub(crate) fn run_until_idle(world: &mut crate::world::World) {
    loop {
        let running = running(world.mesh());
        let steps = PassPlan::new(
            world.mesh(),
            &Loads::default(),
            &running,
            None,
            (&MoveBackoff::default(), 0),
        );
        let applied = steps.commands.into_iter().map(|command| world.run(command));
        if applied.filter(|applied| *applied).count() == 0 {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use statemachine::{
        EndMoveStep, ObservePeers, ReshapeNamespace, StepEnd,
        record::{Health, MoveCause, MoveStep, OperationState},
    };

    use super::*;
    use crate::world::{World, namespace, peer, spec};

    const MANY: u8 = 20;

    /// Starts reshaping a namespace over the current peers.
    fn spread(world: &mut World, n: u8, replicas: u32) {
        let (id, spec) = (namespace(n), spec(4, replicas));
        let target = reshape::target(
            world.mesh(),
            world.mesh().namespace(&id).unwrap(),
            &spec,
            &Loads::default(),
            &|| true,
        )
        .unwrap();
        let reshape = ReshapeNamespace {
            id,
            spec,
            target,
            moved_permille_max: Some(1_000),
        };
        assert!(world.run(reshape.into()));
    }

    fn steps(world: &World) -> PassPlan {
        PassPlan::new(
            world.mesh(),
            &Loads::default(),
            &running(world.mesh()),
            None,
            (&MoveBackoff::default(), 0),
        )
    }

    #[test]
    fn waiting_operations_do_not_block_others() {
        let mut world = World::with_peers(1);
        for n in 0..MANY {
            world.create(n, 4, 0);
        }
        run_until_idle(&mut world);
        for n in 1..4 {
            world.register(n);
        }
        let seen = (0..4).map(|n| (peer(n), Health::Unknown, Health::Alive)).collect();
        assert!(world.run(ObservePeers { seen }.into()));
        for n in 0..MANY {
            spread(&mut world, n, 0);
        }
        // Runs until all operations wait for peers to report ready, or for move capacity.
        run_until_idle(&mut world);
        assert_eq!(running(world.mesh()).len(), usize::from(MANY));
        assert!(steps(&world).commands.is_empty());
        world.create(MANY, 4, 0);
        let next = steps(&world);
        assert_eq!(next.commands.len(), 1, "the newest operation advances");
        assert_eq!(next.next, None);
    }

    #[test]
    fn pass_stops_at_operation_limit_and_returns_next_operation() {
        let mut world = World::with_peers(1);
        for n in 0..MANY {
            world.create(n, 4, 0);
        }
        let pass = steps(&world);
        assert_eq!(pass.commands.len(), *OPERATIONS_PER_PASS.start());
        assert_eq!(
            pass.next.as_ref(),
            running(world.mesh())
                .get(*OPERATIONS_PER_PASS.start())
                .map(|(id, _)| id)
        );
    }

    /// Returns a move for each of a namespace's shards that a peer owns.
    fn moves(world: &World, n: u8, from: u8, to: u8) -> Vec<MoveStart> {
        let (id, owner) = (namespace(n), peer(from));
        let shards = world.mesh().shards_of(&id);
        let owned = shards.filter(|shard| shard.owner.as_ref() == Some(&owner));
        let begin = owned.map(|shard| (shard.id.clone(), shard.epoch, peer(to), MoveCause::Placed));
        begin.collect()
    }

    fn begin(world: &mut World, moves: Vec<MoveStart>) {
        let operation = None;
        assert!(world.run(BeginMoves { moves, operation }.into()));
    }

    #[test]
    fn avoided_peer_is_retried_with_one_admissible_move() {
        let mut world = World::with_peers(2);
        for n in 0..2 {
            world.create(n, 64, 0);
        }
        run_until_idle(&mut world);
        for n in 2..4 {
            world.register(n);
        }
        let seen = (0..4).map(|n| (peer(n), Health::Unknown, Health::Alive)).collect();
        assert!(world.run(ObservePeers { seen }.into()));
        // Three moves from peer 1 to peer 2 are cancelled.
        let refused: Vec<MoveStart> = moves(&world, 0, 1, 2).into_iter().take(3).collect();
        begin(&mut world, refused.clone());
        let mut avoid = MoveBackoff::default();
        let start_ms = world.mesh().stamp().mesh_time_ms;
        avoid.update_backoffs(world.mesh(), start_ms);
        for (id, ..) in refused {
            let begun = world.mesh().shard(&id).unwrap().moving.as_ref().unwrap().begun;
            let (step, end, by) = (MoveStep::Preparing, StepEnd::Cancelled, None);
            let end = EndMoveStep {
                id,
                begun,
                step,
                end,
                by,
            };
            assert!(world.run(end.into()));
        }
        avoid.update_backoffs(world.mesh(), start_ms);
        assert!(avoid.peers_in_backoff(world.mesh(), start_ms).contains(&peer(2)));
        // Meanwhile peer 0 reaches its limit of concurrent moves.
        let most = usize::try_from(world.mesh().settings().moves_per_peer_max).unwrap();
        let others: Vec<MoveStart> = moves(&world, 1, 0, 3).into_iter().take(most).collect();
        assert_eq!(others.len(), most);
        begin(&mut world, others);
        let now_ms = start_ms + avoid.next_expiry_ms(start_ms).unwrap();
        let gate = |now_ms| Gate::new(world.mesh(), &avoid, now_ms);
        let mut wanted = moves(&world, 0, 0, 2);
        assert!(!wanted.is_empty());
        assert!(admit_moves(world.mesh(), wanted.clone(), &mut gate(now_ms)).is_empty());
        let possible = moves(&world, 0, 1, 2);
        wanted.extend(possible.iter().cloned());
        assert!(admit_moves(world.mesh(), wanted.clone(), &mut gate(start_ms)).is_empty());
        let tried = admit_moves(world.mesh(), wanted, &mut gate(now_ms));
        assert_eq!(tried.as_slice(), &possible[..1]);
    }

    #[test]
    fn reshape_ends_only_after_all_copies_are_placed() {
        let mut world = World::with_peers(1);
        world.create(0, 4, 1);
        run_until_idle(&mut world);
        for n in 1..4 {
            world.register(n);
        }
        spread(&mut world, 0, 1);
        let id = running(world.mesh()).first().unwrap().0.clone();
        // No peer has sent a heartbeat, so moves complete immediately.
        while world.mesh().operation(&id).unwrap().active_step() == Some(0) {
            for command in steps(&world).commands {
                world.run(command);
            }
        }
        let commands = steps(&world).commands;
        let are_copies = commands
            .iter()
            .all(|command| matches!(command, Command::PlaceCopies(_)));
        assert!(!commands.is_empty() && are_copies, "{commands:?}");
        run_until_idle(&mut world);
        let ended = world.mesh().operation(&id).unwrap();
        assert_eq!(ended.state, OperationState::Succeeded);
        let of = namespace(0);
        let mut shards = world.mesh().shards_of(&of);
        assert!(shards.all(|shard| shard.replicas.len() == 1));
    }
}
