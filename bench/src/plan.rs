//! Times the I/O-free code on a large shard map, in this process and without other load.
//!
//! Applying an entry delays all later entries on every node. Planning delays only the leader's own work.

use std::{
    fmt::Write as _,
    time::{Duration, Instant},
};

use statemachine::{
    DrainPeer, Placement, ShapeNamespace,
    load::Loads,
    plan::{
        move_backoff::MoveBackoff,
        reconcile,
        shards::{LayoutGoal, PlacementPeers, compute_layout},
    },
};

use crate::{
    Result,
    world::{BATCH, START_MS, World, peer},
};

/// The size of the shard map.
#[derive(Debug, Clone, Copy)]
pub struct Plan {
    /// Peers that own the shards.
    pub peers: usize,
    /// Namespaces.
    pub namespaces: usize,
    /// Shards per namespace.
    pub shards: u32,
}

/// Number of controller rounds.
const ROUNDS: usize = 10;

/// Runs the measurements, and returns a table.
///
/// # Errors
/// The state machine rejects a command.
pub fn run(plan: Plan, progress: impl Fn(&str)) -> Result<String> {
    progress(&format!("{} peers", plan.peers));
    let mut world = World::with_peers(plan.peers)?;
    progress(&format!("{} namespaces of {} shards", plan.namespaces, plan.shards));
    let (mut layout_times, mut shape_times) = (Vec::new(), Vec::new());
    for number in 0..plan.namespaces {
        create_namespace(&mut world, plan, number, &mut layout_times, &mut shape_times)?;
    }
    progress("draining one peer");
    world.apply(DrainPeer { id: peer(0)? }.into())?;
    let (mut rounds, mut begin_times) = (Vec::new(), Vec::new());
    let mut moves = 0;
    for _ in 0..ROUNDS {
        let round = timed(&mut rounds, || {
            reconcile::round(&world.state.mesh, START_MS, &MoveBackoff::default(), &Loads::default())
        });
        let begin = round.move_commands(&world.state.mesh, BATCH);
        if begin.is_empty() {
            continue;
        }
        moves = begin.iter().map(|begin| begin.moves.len()).sum::<usize>();
        let mut elapsed = Duration::ZERO;
        for begin in begin {
            elapsed += world.apply(begin.into())?;
        }
        begin_times.push(elapsed);
    }
    Ok(table(
        plan,
        &[
            ("laying out a namespace".to_owned(), layout_times),
            (format!("applying {BATCH} shards of a new namespace"), shape_times),
            ("a controller round, one peer drained".to_owned(), rounds),
            (format!("applying the {moves} moves that it begins"), begin_times),
        ],
    ))
}

/// Creates a namespace as the controllers do.
fn create_namespace(
    world: &mut World,
    plan: Plan,
    number: usize,
    layout_times: &mut Vec<Duration>,
    shape_times: &mut Vec<Duration>,
) -> Result<()> {
    let (namespace, operation) = world.create_namespace(number, plan.shards, 0)?;
    let mesh = &world.state.mesh;
    let layout = timed(layout_times, || {
        let members = PlacementPeers::of(mesh, &namespace);
        compute_layout(mesh, &namespace.id, &namespace.spec, members, LayoutGoal::Balance)
    });
    let shards: Vec<usize> = (0..plan.shards as usize).collect();
    for batch in shards.chunks(BATCH) {
        let place = |shard: &usize| Placement {
            owner: layout.owner(*shard).cloned(),
            replicas: layout.replicas(*shard).cloned().collect(),
        };
        let shape = ShapeNamespace {
            operation: operation.clone(),
            done: batch.first().map_or(0, |first| *first as u32),
            placements: batch.iter().map(place).collect(),
        };
        let elapsed = world.apply(shape.into())?;
        if batch.len() == BATCH {
            shape_times.push(elapsed);
        }
    }
    Ok(())
}

fn timed<T>(times: &mut Vec<Duration>, work: impl FnOnce() -> T) -> T {
    let start = Instant::now();
    let result = work();
    times.push(start.elapsed());
    result
}

fn table(plan: Plan, rows: &[(String, Vec<Duration>)]) -> String {
    let mut text = format!(
        "{} shards in {} namespaces on {} peers; I/O-free code only.\n\n| | times | median ms | longest ms |\n|---|---|---|---|\n",
        plan.namespaces * plan.shards as usize,
        plan.namespaces,
        plan.peers
    );
    for (label, times) in rows {
        let mut sorted = times.clone();
        sorted.sort_unstable();
        let ms = |time: Option<&Duration>| time.copied().unwrap_or_default().as_secs_f64() * 1e3;
        // Writing to a `String` cannot fail.
        let _ = writeln!(
            text,
            "| {label} | {} | {:.2} | {:.2} |",
            sorted.len(),
            ms(sorted.get(sorted.len() / 2)),
            ms(sorted.last())
        );
    }
    text
}
