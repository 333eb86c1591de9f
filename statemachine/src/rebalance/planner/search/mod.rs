//! Greedy local search over numbers. It knows nothing of the mesh.
//!
//! Each peer has a band around its fair share. The *objective* is the sum of all peers' distances from their bands.
//! The due peer that is farthest from its share takes the next step, overloaded peers first.
//!
//! - A move or swap for load has to lower the objective. A move that fills a newcomer never raises it.
//! - No peer becomes fuller than both its band and the fullest peer at the start.
//! - The first half of a swap, or the move of an oversized shard, may give back what earlier steps gained, but no more.
//!   So a plan can stop anywhere.
//! - Each shard moves at most once, so the search ends.

mod assignment;
mod balance;
mod bin;
mod diagnose;
mod fill;
mod oversized;
mod partners;
mod problem;
mod swap;

use std::{cmp::Reverse, collections::BinaryHeap};

use self::{
    assignment::Assignment,
    balance::Tactic,
    bin::{Bin, FULL},
};
pub use self::{
    bin::HOT_SHARD_PERCENT,
    problem::{Group, Mobility, Move, Obstacle, Peer, Problem, Reason, Shard, Solution, is_beyond, ratio},
};

/// The order in which due peers are served, greatest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Urgency {
    overloaded: bool,
    distance: u64,
    peer: Reverse<usize>,
}

/// Returns the moves for a problem, and the obstacles of up to `stuck_max` peers that stay outside their band.
pub fn solve(problem: &Problem, stuck_max: usize) -> Solution {
    let start = Assignment::new(problem);
    let mut assignment = if problem.fills {
        run(start, fill::step)
    } else {
        best_tactic(&start)
    };
    while problem.settles_all && bystanders(&assignment).next().is_some() {
        for peer in Vec::from_iter(bystanders(&assignment)) {
            assignment.bins[peer].due = true;
        }
        assignment = run(assignment, |assignment, due| {
            balance::step(assignment, due, Tactic::Plain)
        });
    }
    let waiting = queue(&assignment).into_sorted_vec();
    let stuck = waiting.iter().rev().map(|urgency| urgency.peer.0);
    let stuck = stuck.filter(|peer| assignment.bins[*peer].outside() > 0);
    let stuck = stuck.map(|peer| (peer, diagnose::obstacles(&assignment, peer)));
    let tolerated = bystanders(&assignment).filter_map(|peer| {
        let bin = &assignment.bins[peer];
        let distance = ratio(bin.load.abs_diff(bin.share), 100, bin.share);
        let is_listed = !problem.fills && !assignment.moves.is_empty() && distance < problem.trigger_percent;
        is_listed.then(|| (peer, vec![Obstacle::BelowTrigger { distance }]))
    });
    Solution {
        stuck: stuck.chain(tolerated).take(stuck_max).collect(),
        moves: assignment.moves,
    }
}

/// Returns the peers that are outside their band and not due.
fn bystanders(assignment: &Assignment) -> impl Iterator<Item = usize> {
    (0..assignment.bins.len()).filter(|peer| {
        let bin = &assignment.bins[*peer];
        !bin.due && bin.outside() > 0 && assignment.problem.peers[*peer].pool.is_some()
    })
}

/// Runs the search with each tactic. Prefers the result that settles the most peers, then the shortest.
fn best_tactic<'a>(start: &Assignment<'a>) -> Assignment<'a> {
    let attempt = |tactic| {
        run(start.clone(), move |assignment, due| {
            balance::step(assignment, due, tactic)
        })
    };
    let cost = |result: &Assignment| {
        let unsettled = result.bins.iter().filter(|bin| bin.unsettled() > 0);
        (unsettled.count(), result.moves.len())
    };
    let harm = |result: &Assignment| result.bins.iter().map(Bin::unsettled).sum::<u64>();
    let mut best = attempt(Tactic::Plain);
    // The other tactics cannot improve on a single move, and a full plan leaves them no moves to settle with.
    if best.moves.len() > 1 && best.moves_left() > 0 {
        for other in [Tactic::Swaps, Tactic::Overshoot].into_iter().map(attempt) {
            // A shorter plan is not better if it leaves more load outside the bands.
            if cost(&other) < cost(&best) && harm(&other) <= harm(&best) {
                best = other;
            }
        }
    }
    best
}

fn run(mut assignment: Assignment, step: impl Fn(&mut Assignment, usize) -> bool) -> Assignment {
    while pass(&mut assignment, &step) {}
    assignment
}

/// Serves each due peer until it is settled or has no step. Returns true if a shard moved, which may help the others.
fn pass(assignment: &mut Assignment, step: impl Fn(&mut Assignment, usize) -> bool) -> bool {
    let moves_before = assignment.moves.len();
    let mut queue = queue(assignment);
    while let Some(queued) = queue.pop().filter(|_| assignment.moves_left() > 0) {
        let peer = queued.peer.0;
        let is_outdated = urgency(assignment, peer) != Some(queued);
        if is_outdated || step(assignment, peer) {
            queue.extend(urgency(assignment, peer));
        }
    }
    assignment.moves.len() > moves_before
}

fn queue(assignment: &Assignment) -> BinaryHeap<Urgency> {
    (0..assignment.bins.len())
        .filter_map(|peer| urgency(assignment, peer))
        .collect()
}

/// Returns `None` if the peer is not due or is settled.
fn urgency(assignment: &Assignment, peer: usize) -> Option<Urgency> {
    let (problem, bin) = (assignment.problem, &assignment.bins[peer]);
    let is_unsettled = if problem.fills {
        bin.load < bin.share
    } else {
        bin.outside() > 0
    };
    (bin.due && is_unsettled).then(|| Urgency {
        overloaded: bin.excess() > 0,
        distance: bin.fullness().abs_diff(FULL),
        peer: Reverse(peer),
    })
}
