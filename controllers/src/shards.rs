//! Moves shards off peers that are drained, dead or handing over, and restores missing and crowded copies.
//! It also removes the readers that cannot stay.

mod memory;

use std::{sync::Arc, time::Duration};

use raft::{Error, View};
use statemachine::{
    Command, MeshState, PlaceCopies, Revision,
    plan::{
        reconcile::{self, Round},
        zones,
    },
};
use tokio::{sync::Notify, time::Instant};

pub(crate) use self::memory::MoveMemory;
use crate::{
    controller::{Controller, Node, PassOutcome, Throttle},
    loads::LoadTracker,
};

/// Maximum number of moves begun per command, so that applying it takes at most a few milliseconds.
const MOVES_MAX: usize = 200;
/// Maximum number of shards whose copies one command changes.
const COPIES_MAX: usize = 200;
/// Maximum number of move steps ended per pass, and of shards that lose readers. Each is a command.
const ENDS_MAX: usize = 64;
/// Backoff after a round that changed nothing.
const IDLE_BACKOFF: Duration = Duration::from_secs(1);
/// The interval between searches for shards that are crowded into too few zones.
const SPREAD_EVERY: Duration = Duration::from_secs(2);

/// Proposes the commands that [`reconcile::round`] and [`zones::spread`] plan.
pub(crate) struct Shards {
    threads: raft::Threads,
    tracker: LoadTracker,
    pace: Throttle,
    memory: MoveMemory,
    /// The time of the next search for shards that are crowded into too few zones.
    next_spread: Instant,
    /// The revision at which the last search found no such shard.
    spread_at: Option<Revision>,
}

impl Shards {
    pub fn new(threads: raft::Threads, tracker: LoadTracker, memory: MoveMemory) -> Self {
        Self {
            threads,
            tracker,
            pace: Throttle::new(),
            memory,
            next_spread: Instant::now(),
            spread_at: None,
        }
    }

    /// Returns true if a search is due, and finds a shard that is crowded into too few zones.
    async fn has_crowded_shards(&mut self, node: &Node, view: &View) -> Result<bool, Error> {
        let revision = view.position().revision;
        if Instant::now() < self.next_spread || self.spread_at == Some(revision) {
            return Ok(false);
        }
        let snapshot = view.clone();
        let search = move || zones::crowded_shards(&snapshot.state().mesh).next().is_some();
        let is_crowded = node.compute(self.threads, search).await?;
        if !is_crowded {
            (self.spread_at, self.next_spread) = (Some(revision), Instant::now() + SPREAD_EVERY);
        }
        Ok(is_crowded)
    }
}

impl Drop for Shards {
    fn drop(&mut self) {
        self.tracker.reset();
        self.memory.reset();
        self.tracker.heartbeats().set_troubles(Vec::new());
    }
}

impl Controller for Shards {
    fn name(&self) -> &'static str {
        "shards"
    }

    fn period(&self) -> Duration {
        Duration::from_secs(1)
    }

    fn wake_signal(&self) -> Option<Arc<Notify>> {
        Some(self.tracker.heartbeats().peer_condition_signal())
    }

    async fn pass(&mut self, node: &Node) -> Result<PassOutcome, Error> {
        if let Some(wait) = self.pace.remaining() {
            return Ok(PassOutcome::Again(wait));
        }
        let view = node.handle.view();
        if view.state().mesh.shard_count() == 0 {
            return Ok(PassOutcome::Idle);
        }
        let began = Instant::now();
        let spreads = self.has_crowded_shards(node, &view).await?;
        let (mesh, heartbeats) = (&view.state().mesh, self.tracker.heartbeats());
        // Every commit wakes this loop, and most passes have nothing to place. These checks read only indexes.
        let needs_loads = spreads
            || !heartbeats.reports_with_failures().is_empty()
            || heartbeats.has_stopping_owner(mesh)
            || reconcile::has_shards_to_place(mesh);
        let (view, loads) = match needs_loads {
            true => self.tracker.for_placement().await,
            false => (view, Arc::default()),
        };
        let now_ms = node.handle.mesh_time_ms()?;
        let mesh = &view.state().mesh;
        let backoff = self.memory.current()?;
        self.tracker
            .heartbeats()
            .set_troubles(backoff.shards.list(mesh, now_ms));
        if !needs_loads && mesh.moving_shards().next().is_none() {
            self.pace.record_pass(began.elapsed());
            return Ok(PassOutcome::Idle);
        }
        let (snapshot, backoff_left) = (view.clone(), backoff.next_expiry_ms(now_ms));
        let round = node
            .compute(self.threads, move || {
                let mesh = &snapshot.state().mesh;
                let mut round = reconcile::round(mesh, now_ms, &backoff, &loads);
                if spreads && round.is_idle() {
                    round.copies = zones::spread(mesh, &loads, now_ms);
                }
                round
            })
            .await?;
        if spreads && round.copies.len() <= COPIES_MAX {
            self.next_spread = Instant::now() + SPREAD_EVERY;
        }
        self.pace.record_pass(began.elapsed());
        let backoff_left = backoff_left.filter(|_| round.waiting > 0);
        let backoff_left = backoff_left.map(Duration::from_millis).into_iter();
        let next = backoff_left.chain(next_deadline(mesh, now_ms)).min();
        let next = next.map_or(PassOutcome::Idle, PassOutcome::Again);
        if round.is_idle() {
            return Ok(next);
        }
        self.memory.track(mesh, &round.begin);
        let commands = commands(mesh, round);
        if commands.is_empty() {
            return Ok(next);
        }
        if node.propose_all("shards", commands).await? == 0 {
            self.pace.pause(IDLE_BACKOFF);
            return Ok(PassOutcome::Again(IDLE_BACKOFF));
        }
        Ok(PassOutcome::Again(Duration::ZERO))
    }
}

/// Returns a round's commands, within the limits of one pass.
fn commands(mesh: &MeshState, round: Round) -> Vec<Command> {
    let mut commands = Vec::new();
    let moves = round.move_commands(mesh, MOVES_MAX);
    // These go first, because a move would change the version that they name.
    commands.extend(round.readers.into_iter().take(ENDS_MAX).map(Command::from));
    let ends = round.end.into_iter().take(ENDS_MAX);
    commands.extend(ends.map(Command::from));
    commands.extend(moves.into_iter().map(Command::from));
    if !round.copies.is_empty() {
        let copies = round.copies.into_iter().take(COPIES_MAX).collect();
        commands.push(PlaceCopies { copies }.into());
    }
    commands
}

/// Returns the time until the earliest deadline of a move step.
fn next_deadline(mesh: &MeshState, now_ms: u64) -> Option<Duration> {
    let moving = mesh.moving_shards().filter_map(|shard| shard.moving.as_ref());
    let soonest = moving.map(|moving| moving.deadline_ms).min()?;
    Some(Duration::from_millis(soonest.saturating_sub(now_ms)))
}
