//! One step that brings a newcomer closer to its fair share.
//!
//! A newcomer gets a cross-section of the pool: shards of every namespace, and of average load.
//! The hottest shards would fill it with fewer moves, but would meet cold caches and leave the counts uneven.

use super::{
    assignment::{Assignment, Route},
    balance,
    bin::Item,
    problem::{Reason, ratio},
};

/// Appends a move from the fullest peer that has a suitable shard. Returns false if there is none.
pub fn step(assignment: &mut Assignment, newcomer: usize) -> bool {
    let routes = balance::routes(assignment, newcomer);
    let fitting = routes
        .iter()
        .find_map(|route| Some((*route, choose(assignment, *route)?)));
    let oversized = || {
        let candidate = balance::last_resort(assignment, &routes)?;
        (assignment.bins[newcomer].deficit() > 0).then_some((candidate.route, candidate.item))
    };
    let Some((route, item)) = fitting.or_else(oversized).or_else(|| idle(assignment, newcomer)) else {
        return false;
    };
    assignment.push_move(route, item, Reason::Fill);
    true
}

/// Returns the load of the heaviest shard that may fill the route's target.
pub fn load_max(assignment: &Assignment, route: Route) -> u64 {
    let (from, to) = assignment.ends(route);
    let nearer_to_share = (2 * to.share.saturating_sub(to.load)).saturating_sub(1);
    // Moving `level` makes both ends equally full. With twice as much they would only change places.
    let level = ratio(from.load + to.load, to.share, from.share + to.share).saturating_sub(to.load);
    let keeps_objective = (from.spare() + from.excess()).saturating_add(to.deficit());
    nearer_to_share
        .min(to.room())
        .min(level + level / 2)
        .min(keeps_objective)
}

/// Chooses a shard with too little load to count, for a newcomer that stays below its band and its number of shards.
///
/// In a quiet pool a few shards have all the load. The others may become busy at any time.
fn idle(assignment: &Assignment, newcomer: usize) -> Option<(Route, Item)> {
    let (bins, pool) = (&assignment.bins, assignment.pool_of(newcomer));
    let surplus = |peer: usize| bins[peer].count.cmp(&ratio(bins[peer].share, pool.count, pool.load));
    if bins[newcomer].deficit() == 0 || surplus(newcomer).is_ge() || !assignment.has_slot(newcomer) {
        return None;
    }
    let has_surplus = |from| surplus(from).is_gt() && assignment.partners.may_trade(from, newcomer);
    let sources = assignment.partners.of_pool(newcomer, has_surplus);
    sources.into_iter().find_map(|from| {
        let route = Route {
            from,
            to: newcomer,
            due: newcomer,
        };
        let max_load = load_max(assignment, route).min(assignment.gain_min(route) - 1);
        let movable = &bins[from].movable;
        let items = assignment.sample(route, &movable[..movable.partition_point(|item| item.load <= max_load)]);
        Some((
            route,
            items.min_by_key(|item| preference(assignment, route, *item, max_load))?,
        ))
    })
}

/// Returns the order in which shards are chosen, lowest first.
fn preference(assignment: &Assignment, route: Route, item: Item, ideal_load: u64) -> impl Ord + use<> {
    let needs_copying = !assignment.holds_copy(route.to, item);
    (
        assignment.problem.shards[item.shard].mobility,
        assignment.crowding(route, item),
        needs_copying,
        item.load.abs_diff(ideal_load),
        item.shard,
    )
}

fn choose(assignment: &Assignment, route: Route) -> Option<Item> {
    let (from, to) = assignment.ends(route);
    let pool = assignment.pool_of(route.to);
    let shards_missing = ratio(to.share, pool.count, pool.load).saturating_sub(to.count);
    let ideal = (to.share - to.load) / shards_missing.max(1);
    // Inside its band, a newcomer is not topped up with shards that hardly count.
    let min_load = if to.deficit() > 0 {
        assignment.gain_min(route)
    } else {
        pool.load / pool.count.max(1) / 2
    };
    let max_load = load_max(assignment, route);
    // Once the newcomer has its number of shards, the remaining slots go to those that close the gap.
    let closing = (shards_missing == 0 && to.deficit() > 0).then(|| {
        assignment
            .nearest(route, from.movable_in(min_load, max_load), ideal)
            .min_by_key(|item| item.load.abs_diff(ideal))
    });
    closing.unwrap_or_else(|| {
        assignment
            .sample(route, from.movable_in(min_load, max_load))
            .min_by_key(|item| preference(assignment, route, *item, ideal))
    })
}
