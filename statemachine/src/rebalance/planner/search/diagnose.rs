//! Finds the rules that keep a due peer outside its band, by examining the moves that would have helped.

use super::{
    assignment::{Assignment, Route},
    balance,
    bin::Item,
    fill,
    problem::{Mobility, Obstacle, ratio},
    swap,
};

/// Maximum number of movable shards, and of pinned ones, that are examined per route.
const SHARDS_MAX: usize = 256;

/// Returns the most relevant obstacle. If that is a pinned shard, returns all pinned shards that would help.
pub fn obstacles(assignment: &Assignment, due: usize) -> Vec<Obstacle> {
    let (bins, bin) = (&assignment.bins, &assignment.bins[due]);
    let routes = if bin.excess() > 0 {
        assignment.routes_from(due, |_| true)
    } else if assignment.problem.peers[due].accepts_shards {
        let sources = |dominated| assignment.routes_to(due, |from| bins[from].is_dominated() == dominated);
        let ordinary = sources(false);
        if ordinary.is_empty() { sources(true) } else { ordinary }
    } else {
        return vec![Obstacle::TakesNothing];
    };
    if bin.is_dominated() && routes.iter().all(|route| bins[route.to].room() < bin.heaviest()) {
        return vec![Obstacle::HotShard {
            percent: percent(bin.heaviest(), bin.load),
        }];
    }
    if assignment.moves_left() == 0 {
        return vec![Obstacle::PlanFull {
            moves: assignment.moves.len(),
        }];
    }
    let mut first = blocked_swap(assignment, due).unwrap_or(Obstacle::NoPartner);
    let mut pinned = Vec::new();
    for obstacle in routes.iter().flat_map(|route| blocked_moves(assignment, *route)) {
        first = first.min(obstacle);
        pinned.extend(matches!(obstacle, Obstacle::Pinned { .. }).then_some(obstacle));
    }
    match first {
        Obstacle::Pinned { .. } => {
            pinned.sort_unstable();
            pinned.dedup();
            pinned
        }
        Obstacle::NoPartner => vec![
            routes
                .iter()
                .find_map(|route| size_obstacle(assignment, *route))
                .unwrap_or(first),
        ],
        _ => vec![first],
    }
}

/// Returns the obstacles of the moves whose load would fit and help.
fn blocked_moves(assignment: &Assignment, route: Route) -> impl Iterator<Item = Obstacle> {
    let (from, to) = assignment.ends(route);
    let fills = assignment.problem.fills;
    let max_load = if fills {
        fill::load_max(assignment, route)
    } else {
        from.spare().min(to.room())
    };
    let gain_min = assignment.gain_min(route);
    let helps = move |item: &&Item| {
        (gain_min..=max_load).contains(&item.load)
            || assignment.gain(route, item.load) >= gain_min && balance::spreads_overload(assignment, route, item.load)
    };
    let movable = from.movable_in(0, u64::MAX).iter().rev().filter(helps).take(SHARDS_MAX);
    let items = movable.chain(from.pinned.iter().filter(helps).take(SHARDS_MAX));
    items.filter_map(move |item| {
        let is_pinned = assignment.problem.shards[item.shard].mobility == Mobility::Pinned;
        let count_max = Obstacle::CountMax {
            target: route.to,
            count: to.count,
        };
        // A move with several obstacles is reported with the one that lasts longest.
        assignment
            .obstacle(route, *item)
            .max(is_pinned.then_some(Obstacle::Pinned { shard: item.shard }))
            .max((!assignment.has_slot(route.to)).then_some(count_max))
    })
}

/// Returns the limit on moves that prevents a swap, if a swap would help.
fn blocked_swap(assignment: &Assignment, due: usize) -> Option<Obstacle> {
    if assignment.problem.fills {
        return None;
    }
    let swap = swap::candidates(assignment, due).next()?;
    let group = assignment.problem.shards[swap.light.shard].group;
    Some(if assignment.moves_left() < 2 {
        Obstacle::PlanFull {
            moves: assignment.moves.len(),
        }
    } else if assignment.usage[group].extra_moves >= assignment.problem.groups[group].extra_moves_max {
        Obstacle::ExtraMoves { group }
    } else {
        Obstacle::GroupFull {
            group,
            moves: assignment.usage[group].moves,
        }
    })
}

/// Describes a route whose shards are all too light or too heavy.
fn size_obstacle(assignment: &Assignment, route: Route) -> Option<Obstacle> {
    let (from, to) = assignment.ends(route);
    let max_load = from.spare().min(to.room());
    if let Some(item) = from.movable_in(0, max_load).last() {
        let (gain, gain_min) = (assignment.gain(route, item.load), assignment.gain_min(route));
        if gain < gain_min {
            let limit = ratio(gain_min, 1_000_000, from.share).div_ceil(1_000);
            return Some(Obstacle::Gain {
                permille: ratio(gain, 1_000, from.share),
                limit,
            });
        }
    }
    let loads = from
        .movable
        .iter()
        .chain(&from.pinned)
        .map(|item| item.load)
        .chain([from.heaviest()]);
    let load = loads.filter(|load| *load > max_load).min()?;
    // Both round away from the band, so that the value never reads as within its limit.
    let percent = if load > to.room() {
        ratio(to.load + load - 1, 100, to.share).saturating_add(1)
    } else {
        ratio(from.load - load, 100, from.share)
    };
    Some(Obstacle::NoRoom { percent })
}

fn percent(part: u64, whole: u64) -> u64 {
    ratio(part, 200, whole).div_ceil(2)
}
