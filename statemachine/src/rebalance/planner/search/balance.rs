//! One step that brings a due peer closer to its band.

use std::cmp::Reverse;

use super::{
    assignment::{Assignment, Route},
    bin::Item,
    oversized,
    problem::{Reason, ratio},
    swap,
};

/// A move may lift a target above its band, but not to its trigger, if it gains as much as this many moves that fit.
const SPILL_FACTOR: u64 = 4;
/// The number of a source's shards whose copy holders are tried as targets.
const COPY_SHARDS_MAX: usize = 8;

/// A move that passes the acceptance rule.
#[derive(Debug, Clone, Copy)]
pub struct Candidate {
    pub route: Route,
    pub item: Item,
    gain: u64,
}

/// The kinds of step that compete with a move that fits. No tactic is best for every fleet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tactic {
    /// Swaps are tried only if no move fits.
    Plain,
    /// A swap is taken if it gains more per move.
    Swaps,
    /// A heavy shard may take a due peer out of its band, for later steps to settle.
    Overshoot,
}

/// Appends the best move or swap for a peer outside its band. Returns false if there is none.
pub fn step(assignment: &mut Assignment, due: usize, tactic: Tactic) -> bool {
    if oversized::step(assignment, due) {
        return true;
    }
    let routes = routes(assignment, due);
    let bold_routes = routes.iter().filter(|_| tactic == Tactic::Overshoot);
    let overshooting = bold_routes.filter_map(|route| overshooting_move(assignment, *route));
    let fitting = routes.iter().flat_map(|route| fitting_moves(assignment, *route));
    let direct = best_move(assignment, fitting.chain(overshooting));
    let gain = direct.map_or(0, |candidate| candidate.gain);
    if (direct.is_none() || tactic != Tactic::Plain) && swap::step(assignment, due, 2 * gain) {
        return true;
    }
    let spilling = best_move(
        assignment,
        routes.iter().filter_map(|route| spilling_move(assignment, *route)),
    );
    let spilling = spilling.filter(|candidate| candidate.gain / SPILL_FACTOR >= gain);
    let chosen = spilling.or(direct).or_else(|| last_resort(assignment, &routes));
    let Some(Candidate { route, item, .. }) = chosen else {
        return false;
    };
    let equals = assignment.sample(route, assignment.bins[route.from].movable_in(item.load, item.load));
    let preferred = equals.chain([item]).min_by_key(|item| {
        (
            !assignment.holds_copy(route.to, *item),
            assignment.crowding(route, *item),
            item.shard,
        )
    });
    let reason = if route.from == due {
        Reason::Relieve
    } else {
        Reason::Feed
    };
    assignment.push_move(route, preferred.unwrap_or(item), reason);
    true
}

/// Returns the routes that are tried for a due peer, the most promising first.
pub fn routes(assignment: &Assignment, due: usize) -> Vec<Route> {
    let (bins, partners) = (&assignment.bins, &assignment.partners);
    if bins[due].excess() == 0 {
        return sources(assignment, due);
    }
    let is_target = |to: usize| assignment.has_slot(to) && bins[to].room() > 0 && partners.may_trade(due, to);
    let mut routes = assignment.routes_from(due, is_target);
    let room = routes
        .iter()
        .map(|route| bins[route.to].room())
        .max()
        .unwrap_or_default();
    let heaviest = bins[due].movable_in(0, room).iter().rev().take(COPY_SHARDS_MAX);
    let peers = &assignment.problem.peers;
    for &to in heaviest.flat_map(|item| assignment.problem.copies_of(item.shard)) {
        let route = Route { from: due, to, due };
        if peers[to].pool == peers[due].pool && is_target(to) && !routes.contains(&route) {
            routes.push(route);
        }
    }
    routes
}

/// Returns routes from the fullest peers that have a shard for the due peer.
fn sources(assignment: &Assignment, due: usize) -> Vec<Route> {
    if !assignment.has_slot(due) {
        return Vec::new();
    }
    let room = assignment.bins[due].room();
    assignment.routes_to(due, |from| {
        let source = &assignment.bins[from];
        let max_load = if source.excess() > 0 { u64::MAX } else { room };
        assignment.partners.may_trade(from, due) && !source.is_dominated() && !source.movable_in(0, max_load).is_empty()
    })
}

/// Returns the accepted move with the highest gain. Among equals, a copy holder goes first, then the earlier route.
fn best_move(assignment: &Assignment, moves: impl Iterator<Item = (Route, Item)>) -> Option<Candidate> {
    moves
        .map(|(route, item)| Candidate {
            route,
            item,
            gain: assignment.gain(route, item.load),
        })
        .filter(|candidate| candidate.gain >= assignment.gain_min(candidate.route))
        .min_by_key(|candidate| {
            (
                Reverse(candidate.gain),
                !assignment.holds_copy(candidate.route.to, candidate.item),
            )
        })
}

/// Returns moves that take neither end out of its band: the lightest shard that settles both, and the heaviest below.
fn fitting_moves(assignment: &Assignment, route: Route) -> impl Iterator<Item = (Route, Item)> {
    let (from, to) = assignment.ends(route);
    let items = from.movable_in(0, from.spare().min(to.room()));
    assignment
        .nearest(route, items, from.excess().max(to.deficit()))
        .map(move |item| (route, item))
}

/// Returns the lightest move that does not fit, if each end that it takes out of its band is due.
fn overshooting_move(assignment: &Assignment, route: Route) -> Option<(Route, Item)> {
    let (from, to) = assignment.ends(route);
    let gives_max = if from.due { u64::MAX } else { from.spare() };
    let takes_max = if to.due {
        to.high.saturating_sub(to.fixed_load)
    } else {
        to.room()
    };
    let items = from.movable_in(from.spare().min(to.room()) + 1, gives_max.min(takes_max));
    let item = assignment.nearest(route, items, 0).next()?;
    assignment.is_safe(route, item.load).then_some((route, item))
}

/// Returns the lightest move that lifts a helping peer above its band but not to its trigger, if it gains more than that.
fn spilling_move(assignment: &Assignment, route: Route) -> Option<(Route, Item)> {
    let (from, to) = assignment.ends(route);
    if to.due || from.is_dominated() {
        return None;
    }
    let trigger = ratio(to.share, 100 + assignment.problem.trigger_percent, 100);
    let items = from.movable_in(to.room() + 1, from.spare().min(trigger.saturating_sub(to.load + 1)));
    let item = assignment.nearest(route, items, 0).next()?;
    let is_worth_it = assignment.gain(route, item.load) >= item.load - to.room();
    (is_worth_it && to.fullness_at(to.load + item.load) < from.fullness()).then_some((route, item))
}

/// Returns a move of a shard that is too heavy for the bands but spreads an overload, such as one of two hot shards.
pub fn last_resort(assignment: &Assignment, routes: &[Route]) -> Option<Candidate> {
    let moves = routes.iter().flat_map(|&route| {
        let (from, to) = assignment.ends(route);
        // The target has to end emptier than the source is now.
        let gap = ratio(from.load, to.share, from.share).saturating_sub(to.load + 1);
        let items = from.movable_in(from.spare().min(to.room()) + 1, if from.excess() > 0 { gap } else { 0 });
        let nearest = assignment.nearest(route, items, gap / 2);
        nearest
            .filter(move |item| spreads_overload(assignment, route, item.load))
            .map(move |item| (route, item))
    });
    best_move(assignment, moves)
}

/// Returns false if the move would only pass the overload on to the target.
pub fn spreads_overload(assignment: &Assignment, route: Route, load: u64) -> bool {
    let (from, to) = assignment.ends(route);
    if load <= to.room() {
        return true;
    }
    let fullness = to.fullness_at(to.load + load);
    if assignment.problem.fills {
        return fullness <= from.fullness_at(from.load - load);
    }
    let lowers_peak = fullness <= from.fullness_at(from.load - load / 4);
    let target_can_shed = load <= to.high && to.heaviest() <= load / 2;
    let fits_nowhere = from.is_dominated() && load > to.high;
    (lowers_peak || target_can_shed) && !fits_nowhere
}
