//! Advances drain operations.

use std::{collections::BTreeMap, time::Duration};

use raft::Error;
use statemachine::{
    AdvanceDrain, AdvanceDrainPeers, Command, ExpireDrain, MeshState, OperationId, PeerId,
    plan::{drain, drain_peers},
    record::{Operation, OperationKind, Selection},
};
use tokio::time::Instant;

use crate::controller::{Controller, Node, PassOutcome, Throttle};

/// Maximum number of operations advanced per pass.
const ADVANCED_PER_PASS_MAX: usize = 64;
/// Minimum interval between updates of a drain's waiting reason. Each update takes a revision.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Backoff after a pass that changed nothing.
const IDLE_BACKOFF: Duration = Duration::from_millis(500);

/// Finishes the active step of each running drain whose peer holds nothing, and records what the others wait for. Also
/// starts the next drains of mass drains, and expires operations at their deadline.
pub(crate) struct Drain {
    settle_time: Duration,
    pace: Throttle,
    /// The last observation of each operation. Lost on a leader change, which only makes the new leader wait again.
    observations: BTreeMap<OperationId, Observation>,
}

/// An operation's observed state, and the time at which it was first observed.
#[derive(Clone, Copy)]
struct Observation {
    version: u64,
    is_ready: bool,
    at: Instant,
}

impl Drain {
    pub fn new(settle_time: Duration) -> Self {
        Self {
            settle_time,
            pace: Throttle::new(),
            observations: BTreeMap::new(),
        }
    }

    /// Returns the time since which the operation has been unchanged.
    fn unchanged_since(&mut self, operation: &Operation, is_ready: bool, now: Instant) -> &mut Instant {
        let first = Observation {
            version: operation.meta.version,
            is_ready,
            at: now,
        };
        let observed = self.observations.entry(operation.id.clone()).or_insert(first);
        if (observed.version, observed.is_ready) != (first.version, is_ready) {
            *observed = first;
        }
        &mut observed.at
    }
}

impl Controller for Drain {
    fn name(&self) -> &'static str {
        "drain"
    }

    fn period(&self) -> Duration {
        Duration::from_secs(1)
    }

    async fn pass(&mut self, node: &Node) -> Result<PassOutcome, Error> {
        if let Some(wait) = self.pace.remaining() {
            return Ok(PassOutcome::Again(wait));
        }
        let view = node.handle.view();
        let mesh = &view.state().mesh;
        if mesh.running_operation_count() == 0 {
            self.observations.clear();
            return Ok(PassOutcome::Idle);
        }
        let mut plan = PassPlan {
            now: Instant::now(),
            mesh_ms: node.handle.mesh_time_ms()?,
            steps: Vec::new(),
            soonest: None,
        };
        for operation in mesh.running_operations() {
            // The failover controller enforces a failover's deadline.
            let is_failover = matches!(operation.kind, OperationKind::Failover { .. });
            if !is_failover && !plan.schedule_expiry(operation) {
                match &operation.kind {
                    OperationKind::DrainPeer(peer) => self.plan_single_drain(mesh, operation, peer, &mut plan),
                    OperationKind::DrainPeers(selection) => plan_mass_drain(mesh, operation, selection, &mut plan),
                    // Other controllers handle these.
                    OperationKind::ShapeNamespace(_) | OperationKind::Failover { .. } => {}
                }
            }
        }
        self.observations.retain(|id, _| {
            mesh.operation(id)
                .is_some_and(|operation| operation.active_step().is_some())
        });
        // Apply rejects a step that was finished or cancelled meanwhile, which is harmless. But a rejection takes a
        // revision and wakes this loop, so back off to avoid a busy loop.
        if !plan.steps.is_empty() && node.propose_all("drain", plan.steps).await? == 0 {
            self.pace.pause(IDLE_BACKOFF);
            return Ok(PassOutcome::Again(IDLE_BACKOFF));
        }
        Ok(plan.soonest.map_or(PassOutcome::Idle, PassOutcome::Again))
    }
}

impl Drain {
    /// Plans the next step of one peer's drain. Like apply, it waits while the peer holds or is about to receive shards
    /// or copies. A forced drain waits neither for shards nor for the settle time.
    fn plan_single_drain(&mut self, mesh: &MeshState, operation: &Operation, peer: &PeerId, plan: &mut PassPlan) {
        let Some(step) = operation.active_step().and_then(|step| u32::try_from(step).ok()) else {
            return;
        };
        let forced = operation.terms.forced;
        let is_ready = forced || mesh.involved_shard_count(peer) == 0;
        let (settle_time, now) = (self.settle_time, plan.now);
        let since = self.unchanged_since(operation, is_ready, now);
        let wait = match (forced, is_ready) {
            (true, _) => Duration::ZERO,
            (false, true) => (*since + settle_time).saturating_duration_since(now),
            (false, false) if now.saturating_duration_since(*since) < PROGRESS_INTERVAL => return,
            (false, false) => {
                *since = now;
                if drain::progress_update(mesh, operation).is_none() {
                    return;
                }
                Duration::ZERO
            }
        };
        let step = AdvanceDrain {
            operation: operation.id.clone(),
            step,
        };
        plan.add(wait, step.into());
    }
}

/// Plans the next step of a mass drain, if the planner finds one.
fn plan_mass_drain(mesh: &MeshState, operation: &Operation, selection: &Selection, plan: &mut PassPlan) {
    if drain_peers::next_round(mesh, operation, selection).is_idle(operation, selection) {
        return;
    }
    let step = AdvanceDrainPeers {
        operation: operation.id.clone(),
        round: selection.round,
    };
    plan.add(Duration::ZERO, step.into());
}

/// The commands of a pass, and the time until the next one is due.
struct PassPlan {
    now: Instant,
    mesh_ms: u64,
    steps: Vec<Command>,
    soonest: Option<Duration>,
}

impl PassPlan {
    /// Schedules the operation's expiry. Returns true if its deadline has passed.
    fn schedule_expiry(&mut self, operation: &Operation) -> bool {
        let Some(deadline) = operation.terms.deadline else {
            return false;
        };
        let left = Duration::from_millis(deadline.mesh_ms.saturating_sub(self.mesh_ms));
        let step = ExpireDrain {
            operation: operation.id.clone(),
        };
        self.add(left, step.into());
        left.is_zero()
    }

    fn add(&mut self, wait: Duration, command: Command) {
        if wait.is_zero() && self.steps.len() < ADVANCED_PER_PASS_MAX {
            self.steps.push(command);
        } else {
            let soonest = self.soonest.map_or(wait, |soonest| soonest.min(wait));
            self.soonest = Some(soonest);
        }
    }
}

#[cfg(test)]
mod tests {
    use statemachine::{
        BeginMoves, DrainPeer, HoldAction, HoldShard, PlaceCopies,
        load::Loads,
        plan::{move_backoff::MoveBackoff, reconcile},
        record::ShardId,
    };

    use super::*;
    use crate::{
        namespaces::run_until_idle,
        world::{World, peer},
    };

    const SETTLE: Duration = Duration::from_millis(100);

    /// Returns the commands that a pass at `now` would propose.
    fn steps(drain: &mut Drain, world: &World, now: Instant) -> Vec<Command> {
        let mut plan = PassPlan {
            now,
            mesh_ms: 0,
            steps: Vec::new(),
            soonest: None,
        };
        for operation in world.mesh().running_operations() {
            if let OperationKind::DrainPeer(id) = &operation.kind {
                drain.plan_single_drain(world.mesh(), operation, id, &mut plan);
            }
        }
        plan.steps
    }

    fn pass(drain: &mut Drain, world: &mut World, now: Instant) -> usize {
        let steps = steps(drain, world, now);
        let proposed = steps.len();
        for step in steps {
            assert!(world.run(step), "nothing is proposed that apply refuses");
        }
        proposed
    }

    fn begin_moves(world: &mut World) {
        let (moves, operation) = (
            reconcile::round(world.mesh(), 0, &MoveBackoff::default(), &Loads::default()).begin,
            None,
        );
        let begin = BeginMoves { moves, operation };
        assert!(world.run(begin.into()));
    }

    fn copied(world: &World) -> Vec<ShardId> {
        world.mesh().replicas_on(&peer(1)).cloned().collect()
    }

    #[test]
    fn drain_step_waits_until_peer_holds_no_copies() {
        let mut world = World::with_peers(3);
        world.create(0, 12, 1);
        run_until_idle(&mut world);
        assert!(world.run(DrainPeer { id: peer(1) }.into()));
        while world.mesh().owned_count(&peer(1)) > 0 {
            begin_moves(&mut world);
        }
        let copies = copied(&world);
        assert!(!copies.is_empty());
        let mut drain = Drain::new(SETTLE);
        let began = Instant::now();
        // Runs a minute of passes, as often as changes could wake the loop.
        for pass_ms in (0..60_000).step_by(20) {
            let now = began + Duration::from_millis(pass_ms);
            assert_eq!(pass(&mut drain, &mut world, now), 0, "after {pass_ms} ms");
        }
        let elsewhere = copies.iter().map(|id| {
            let shard = world.mesh().shard(id).unwrap();
            let other = [peer(0), peer(2)].into_iter().find(|other| !shard.involves(other));
            (id.clone(), shard.meta.version, other.into_iter().collect())
        });
        let copies = elsewhere.collect();
        assert!(world.run(PlaceCopies { copies }.into()));
        assert_eq!(world.mesh().involved_shard_count(&peer(1)), 0);
        let now = began + Duration::from_secs(60);
        assert_eq!(pass(&mut drain, &mut world, now), 0, "the settle time must pass first");
        assert_eq!(pass(&mut drain, &mut world, now + SETTLE), 1);
    }

    #[test]
    fn drain_waiting_reason_is_updated_on_change_with_rate_limit() {
        let mut world = World::with_peers(3);
        world.create(0, 12, 0);
        run_until_idle(&mut world);
        assert!(world.run(DrainPeer { id: peer(1) }.into()));
        let held: Vec<ShardId> = world.mesh().owned_by(&peer(1)).cloned().collect();
        let mut drain = Drain::new(SETTLE);
        let began = Instant::now();
        let mut proposed = 0;
        for pass_ms in (0..60_000_u64).step_by(20) {
            let now = began + Duration::from_millis(pass_ms);
            let hold = if pass_ms % 40 == 0 {
                HoldAction::Pause
            } else {
                HoldAction::Resume
            };
            let (id, is_early) = (held[0].clone(), pass_ms < 30_000);
            if is_early {
                assert!(world.run(HoldShard { id, hold }.into()));
            }
            proposed += pass(&mut drain, &mut world, now);
        }
        let max = 60_000 / PROGRESS_INTERVAL.as_millis();
        assert!(proposed > 1 && (proposed as u128) <= max, "{proposed}");
        let operation = world.mesh().running_operations().next().unwrap();
        assert_eq!(operation.detail, format!("waits for {} shards to move", held.len()));
    }
}
