//! The assignment after the moves so far: its objective, and the rules that every move obeys.

use super::{
    bin::{Bin, Item},
    partners::Partners,
    problem::{Move, Obstacle, Problem, Reason, is_beyond, ratio},
};

/// The number of shards that are compared if many would do.
const SAMPLE: usize = 64;

/// A direction in which load may move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    pub from: usize,
    pub to: usize,
    /// The end that the move is made for.
    pub due: usize,
}

impl Route {
    pub fn reversed(self) -> Self {
        Self {
            from: self.to,
            to: self.from,
            ..self
        }
    }
}

/// Totals of one pool.
#[derive(Debug, Clone, Copy, Default)]
pub struct Pool {
    pub load: u64,
    pub count: u64,
    /// The objective before the first move.
    pub start_outside: u64,
    /// The objective now: the sum of its peers' distances from their bands.
    pub outside: u64,
    /// The fullness of its fullest peer before the first move.
    pub start_peak: u64,
}

/// The moves that one group has used.
#[derive(Debug, Clone, Copy, Default)]
pub struct Usage {
    pub moves: u64,
    pub extra_moves: u64,
}

/// A problem and the moves so far.
#[derive(Clone)]
pub struct Assignment<'a> {
    pub problem: &'a Problem,
    pub bins: Vec<Bin>,
    pub usage: Vec<Usage>,
    pub moves: Vec<Move>,
    pub partners: Partners<'a>,
    pools: Vec<Pool>,
}

impl<'a> Assignment<'a> {
    pub fn new(problem: &'a Problem) -> Self {
        let mut bins: Vec<Bin> = problem
            .peers
            .iter()
            .map(|peer| Bin::new(peer, problem.band_percent))
            .collect();
        for (index, shard) in problem.shards.iter().enumerate() {
            bins[shard.owner].add_initial(index, shard);
        }
        let last_pool = problem.peers.iter().filter_map(|peer| peer.pool).max();
        let mut pools = vec![Pool::default(); last_pool.map_or(0, |last| last + 1)];
        for (peer, bin) in problem.peers.iter().zip(&mut bins) {
            // Most shards of a peer have one estimate, and this sort is linear on such runs.
            bin.movable.sort_by_key(|item| item.load);
            let Some(pool) = peer.pool.map(|pool| &mut pools[pool]) else {
                continue;
            };
            pool.load += bin.load;
            pool.count += bin.count;
            pool.outside += bin.outside();
            pool.start_outside = pool.outside;
            pool.start_peak = pool.start_peak.max(bin.fullness());
        }
        Self {
            problem,
            partners: Partners::new(problem, &bins, pools.len()),
            bins,
            usage: vec![Usage::default(); problem.groups.len()],
            moves: Vec::new(),
            pools,
        }
    }

    /// Returns the source and the target.
    pub fn ends(&self, route: Route) -> (&Bin, &Bin) {
        (&self.bins[route.from], &self.bins[route.to])
    }

    pub fn pool_of(&self, peer: usize) -> Pool {
        self.problem.peers[peer]
            .pool
            .map(|pool| self.pools[pool])
            .unwrap_or_default()
    }

    pub fn moves_left(&self) -> usize {
        self.problem.moves_max - self.moves.len()
    }

    /// Returns both ends' distance from their bands if `load` moves.
    fn outside_after(&self, route: Route, load: u64) -> u64 {
        let (from, to) = self.ends(route);
        from.outside_at(from.load - load) + to.outside_at(to.load + load)
    }

    /// Returns the fall of the objective if `load` moves; 0 if it does not fall.
    pub fn gain(&self, route: Route, load: u64) -> u64 {
        self.outside_after(route, 0)
            .saturating_sub(self.outside_after(route, load))
    }

    /// Returns the pool's objective if `load` moves.
    pub fn objective_after(&self, route: Route, load: u64) -> u64 {
        self.pool_of(route.to).outside - self.outside_after(route, 0) + self.outside_after(route, load)
    }

    /// Returns true if a plan could stop after this move: the pool's objective and peak are no worse than at the start.
    pub fn is_safe(&self, route: Route, load: u64) -> bool {
        let (pool, to) = (self.pool_of(route.to), &self.bins[route.to]);
        self.objective_after(route, load) <= pool.start_outside
            && (load <= to.room() || to.fullness_at(to.load + load) < pool.start_peak)
    }

    /// Returns the minimum gain for a move on this route: the policy's threshold, with two caps, and at least 1.
    ///
    /// The first cap is half the source's mean load per shard. It lets a peer with only small shards move some.
    /// The second cap is the distance of `route.due` from its band, so a gain that closes this distance is enough.
    pub fn gain_min(&self, route: Route) -> u64 {
        let from = &self.bins[route.from];
        if from.has_hot_key() {
            return 1;
        }
        let by_policy = ratio(from.share.max(from.load), self.problem.gain_permille, 1_000);
        let half_mean = from.load / from.count.max(1) / 2;
        by_policy.min(half_mean).min(self.bins[route.due].outside()).max(1)
    }

    /// Returns true if the peer may receive another shard.
    pub fn has_slot(&self, peer: usize) -> bool {
        let rules = &self.problem.peers[peer];
        rules.accepts_shards && self.bins[peer].count < rules.count_max
    }

    pub fn holds_copy(&self, peer: usize, item: Item) -> bool {
        self.problem.copies_of(item.shard).contains(&peer)
    }

    /// Returns the rule of the shard's namespace that forbids the move, if any.
    pub fn obstacle(&self, route: Route, item: Item) -> Option<Obstacle> {
        let group = self.problem.shards[item.shard].group;
        let rules = &self.problem.groups[group];
        if !self.problem.owner_sets[rules.owner_set][route.to] {
            return Some(Obstacle::Ineligible {
                group,
                target: route.to,
            });
        }
        if self.joins_zone_of_copy(route, item) {
            return Some(Obstacle::Zone);
        }
        let due = &self.bins[route.due];
        for (load, limit) in [(due.start_load, rules.trigger_percent), (due.load, rules.band_percent)] {
            if limit > 0 && !is_beyond(load, due.share, limit) {
                let distance = ratio(load.abs_diff(due.share), 100, due.share);
                return Some(Obstacle::Tolerated { group, distance, limit });
            }
        }
        let moves = self.usage[group].moves;
        (moves >= rules.moves_max).then_some(Obstacle::GroupFull { group, moves })
    }

    /// A move within a zone, or to a copy's holder (the two exchange roles), leaves the shard's zones as they are.
    fn joins_zone_of_copy(&self, route: Route, item: Item) -> bool {
        let zone = |peer: usize| self.problem.peers[peer].zone;
        let copies = self.problem.copies_of(item.shard);
        zone(route.to).is_some()
            && copies.iter().any(|copy| zone(*copy) == zone(route.to))
            && zone(route.from) != zone(route.to)
            && !copies.contains(&route.to)
    }

    pub fn permits(&self, route: Route, item: Item) -> bool {
        self.obstacle(route, item).is_none()
    }

    /// Returns the lightest permitted shard of at least `load`, and the heaviest one below.
    pub fn nearest(&self, route: Route, items: &[Item], load: u64) -> impl Iterator<Item = Item> + use<> {
        let (lighter, heavier) = items.split_at(items.partition_point(|item| item.load < load));
        let permitted = |item: &Item| self.permits(route, *item);
        let above = heavier.iter().copied().find(permitted);
        above.into_iter().chain(lighter.iter().copied().rfind(permitted))
    }

    /// Returns up to [`SAMPLE`] permitted shards, from all over `items`.
    pub fn sample(&self, route: Route, items: &[Item]) -> impl Iterator<Item = Item> {
        let stride = items.len().div_ceil(SAMPLE);
        // The first offset varies, so that successive moves see different shards.
        let offsets = (0..stride).map(move |offset| (offset + self.moves.len()) % stride);
        let spread = offsets.flat_map(move |offset| items[offset..].iter().step_by(stride));
        spread
            .copied()
            .filter(move |item| self.permits(route, *item))
            .take(SAMPLE)
    }

    /// Returns the number of the group's shards on the target relative to the source, halfway through the move.
    /// Moving the shard with the lowest value keeps every namespace spread.
    pub fn crowding(&self, route: Route, item: Item) -> u64 {
        let (from, to) = self.ends(route);
        let group = self.problem.shards[item.shard].group;
        ((2 * to.count_in(group) + 1) << 24) / (2 * from.count_in(group) - 1)
    }

    /// Appends a move.
    pub fn push_move(&mut self, route: Route, item: Item, reason: Reason) {
        let group = self.problem.shards[item.shard].group;

        if let Some(pool) = self.problem.peers[route.from].pool {
            self.pools[pool].outside = self.objective_after(route, item.load);
        }
        self.bins[route.from].remove(item, group);
        self.bins[route.to].receive(item, group);
        for peer in [route.from, route.to] {
            self.partners.update(peer, self.bins[peer].fullness());
        }
        self.usage[group].moves += 1;
        self.usage[group].extra_moves += u64::from(reason == Reason::SwapBack);
        self.moves.push(Move {
            shard: item.shard,
            to: route.to,
            reason,
        });
    }

    /// Returns routes from a due peer to the emptiest peers that take shards and pass `filter`.
    pub fn routes_from(&self, due: usize, filter: impl Fn(usize) -> bool) -> Vec<Route> {
        let targets = self
            .partners
            .emptiest(due, |to| self.problem.peers[to].accepts_shards && filter(to));
        targets.into_iter().map(|to| Route { from: due, to, due }).collect()
    }

    /// Returns routes to a due peer from the fullest peers that pass `filter`.
    pub fn routes_to(&self, due: usize, filter: impl Fn(usize) -> bool) -> Vec<Route> {
        let sources = self.partners.fullest(due, filter);
        sources.into_iter().map(|from| Route { from, to: due, due }).collect()
    }
}
