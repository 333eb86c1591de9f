//! Moves a shard that exceeds its owner's band by itself to a larger peer.
//!
//! No other move can settle the owner. The target becomes due, so that the same plan makes room on it.

use super::{
    assignment::{Assignment, Route},
    problem::Reason,
};

/// Returns the routes to peers whose band holds the due peer's oversized shard beside the shards that cannot leave them.
fn routes(assignment: &Assignment, due: usize) -> Vec<Route> {
    let (bins, load) = (&assignment.bins, assignment.bins[due].heaviest());
    if load <= bins[due].high {
        return Vec::new();
    }
    assignment.routes_from(due, |to| load + bins[to].fixed_load <= bins[to].high)
}

/// Appends the move. Returns false if the peer has no such shard, or no target is safe.
pub fn step(assignment: &mut Assignment, due: usize) -> bool {
    let from = &assignment.bins[due];
    let Some(&item) = from.movable_in(from.heaviest(), u64::MAX).last() else {
        return false;
    };
    let routes = routes(assignment, due).into_iter().filter(|route| {
        let to = &assignment.bins[route.to];
        assignment.has_slot(route.to)
            && assignment.permits(*route, item)
            && to.fullness_at(to.load + item.load) < from.fullness_at(from.start_load)
            && assignment.objective_after(*route, item.load) < assignment.pool_of(due).start_outside
    });
    let Some(route) = routes.max_by_key(|route| assignment.bins[route.to].room()) else {
        return false;
    };
    assignment.push_move(route, item, Reason::Relieve);
    assignment.bins[route.to].due = true;
    true
}
