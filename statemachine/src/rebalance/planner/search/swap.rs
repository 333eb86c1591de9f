//! Exchanges a heavy shard for a lighter one if no single move fits.

use std::cmp::Reverse;

use super::{
    assignment::{Assignment, Route},
    bin::Item,
    problem::Reason,
};

/// Maximum number of a source's shards that are tried per route.
const HEAVY_MAX: usize = 16;
/// Maximum number of a target's shards that are tried, on each side of the ideal load.
const LIGHT_MAX: usize = 8;

/// A swap that passes the acceptance rule.
#[derive(Debug, Clone, Copy)]
pub struct Swap {
    route: Route,
    heavy: Item,
    pub light: Item,
}

/// Appends the best swap for a due peer. Returns false if none gains more than `gain_to_beat`.
pub fn step(assignment: &mut Assignment, due: usize, gain_to_beat: u64) -> bool {
    let problem = assignment.problem;
    let within_limits = |swap: &Swap| {
        let [heavy, light] = [swap.heavy, swap.light].map(|item| problem.shards[item.shard].group);
        let (usage, rules) = (assignment.usage[light], &problem.groups[light]);
        usage.extra_moves < rules.extra_moves_max && usage.moves + u64::from(heavy == light) < rules.moves_max
    };
    let gain = |swap: &Swap| assignment.gain(swap.route, swap.heavy.load - swap.light.load);
    let swaps = candidates(assignment, due);
    let best = swaps.filter(within_limits).min_by_key(|swap| Reverse(gain(swap)));
    let Some(swap) = best.filter(|swap| gain(swap) > gain_to_beat && assignment.moves_left() >= 2) else {
        return false;
    };
    assignment.push_move(swap.route, swap.heavy, Reason::SwapOut);
    assignment.push_move(swap.route.reversed(), swap.light, Reason::SwapBack);
    true
}

/// Returns swaps that take neither end out of its band. The limits on the number of moves are left to the caller.
///
/// A swap leaves the counts as they are, so it also helps a peer that owns as many shards as it may.
pub fn candidates(assignment: &Assignment, due: usize) -> impl Iterator<Item = Swap> {
    let (peers, partners) = (&assignment.problem.peers, &assignment.partners);
    let is_partner =
        |other: usize| peers[other].accepts_shards && partners.may_trade(due, other) && partners.may_trade(other, due);
    let routes = match (peers[due].accepts_shards, assignment.bins[due].excess()) {
        (false, _) => Vec::new(),
        (true, 0) => assignment.routes_to(due, is_partner),
        (true, _) => assignment.routes_from(due, is_partner),
    };
    routes.into_iter().flat_map(|route| on_route(assignment, route))
}

fn on_route(assignment: &Assignment, route: Route) -> Vec<Swap> {
    let (from, to) = assignment.ends(route);
    let max_load = from.spare().min(to.room());
    if max_load == 0 {
        return Vec::new();
    }
    let ideal = from.excess().max(to.deficit()).min(max_load);
    let gain_min = (2 * assignment.gain_min(route)).min(assignment.bins[route.due].outside());
    let heavies = from
        .movable_in(ideal.min(from.heaviest() / 2) + 1, u64::MAX)
        .iter()
        .copied();
    // A plan may stop between the halves.
    let heavies = heavies.take_while(|heavy| assignment.is_safe(route, heavy.load));
    let mut swaps = Vec::new();
    for heavy in heavies
        .filter(|heavy| assignment.permits(route, *heavy))
        .take(HEAVY_MAX)
    {
        let lights = to.movable_in(heavy.load.saturating_sub(max_load), heavy.load - 1);
        let middle = lights.partition_point(|light| light.load <= heavy.load.saturating_sub(ideal));
        let lights = &lights[middle.saturating_sub(LIGHT_MAX)..lights.len().min(middle + LIGHT_MAX)];
        let lights = assignment.nearest(route.reversed(), lights, heavy.load.saturating_sub(ideal) + 1);
        let accepted = lights.filter(|light| assignment.gain(route, heavy.load - light.load) >= gain_min);
        swaps.extend(accepted.map(|light| Swap { route, heavy, light }));
    }
    swaps
}
