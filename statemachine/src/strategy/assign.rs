//! Assigns shards to members by preference, with bounded loads, starting from the previous map.
//!
//! A *seat* is one owner or replica slot of a shard. Owners are assigned first and then replicas, each in rounds until
//! nothing changes. Assignments within the bounds are kept.
//!
//! - A member above its upper bound gives up its most distant shards.
//! - Each empty seat goes to the most preferred member with room. Members that already hold the shard's data come
//!   first. If a replica became the owner, the old owner takes its seat.
//! - A member far below its share then receives seats from the fullest members.
//!
//! Members are filled to tighter bounds than those that trigger moves. This hysteresis keeps the next small membership
//! change from moving shards everywhere.

use std::collections::BTreeSet;

use super::{Map, Member, Pinned, Strategy};

/// Maximum number of rounds. A greedy round rarely leaves work for the next.
const ROUNDS_MAX: usize = 8;

/// The bounds on a member's number of shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Bounds {
    /// Below this, the member receives shards from other members.
    pub min: u64,
    /// Empty seats first fill members up to this.
    pub low: u64,
    /// Members are filled up to this.
    pub high: u64,
    /// Above this, the member gives up shards.
    pub max: u64,
}

impl Bounds {
    /// Computes the bounds of a member with `weight` out of `total`, for `seats` seats. No member may exceed its share
    /// by more than `slack` percent.
    #[must_use]
    pub fn new(seats: u64, weight: u64, total: u64, slack: u64) -> Self {
        if total == 0 || weight == 0 {
            return Self::default();
        }
        let share = seats * weight;
        let (floor, ceiling) = (share / total, share.div_ceil(total));
        // Scales the share by a factor in thousandths.
        let part = |thousandths: u64| share * thousandths / (total * 1000);
        Self {
            min: floor.min(part(1000 - 20 * slack)),
            low: floor.min(part(1000 - 8 * slack)),
            high: ceiling.max(part(1000 + 8 * slack)),
            max: ceiling.max(part(1000 + 10 * slack)),
        }
    }
}

/// Assigns a namespace's `shards` (given as [`super::shard_seed`]), each with `replicas` replicas, to `members` ordered
/// by id. `before` is the previous map in the same member indexes, with `None` for members that have left. Pinned
/// shards, and shards of members that accept no new ones, stay in place.
#[must_use]
pub fn assign<S: Strategy>(strategy: &S, members: &[Member], shards: &[u64], replicas: usize, before: &Map) -> Map {
    assign_while(&|| true, strategy, members, shards, replicas, before).unwrap_or_default()
}

/// Assigns like [`assign`], but polls `wanted` for every seat and returns `None` once it is false. Tens of thousands of
/// replicated shards on thousands of members take minutes.
#[must_use]
pub fn assign_while<S: Strategy>(
    wanted: &dyn Fn() -> bool,
    strategy: &S,
    members: &[Member],
    shards: &[u64],
    replicas: usize,
    before: &Map,
) -> Option<Map> {
    let mut map = Map {
        owners: vec![None; shards.len()],
        replicas: vec![None; shards.len() * replicas],
        pinned: Vec::new(),
    };
    let known = |seats: &[Option<usize>]| -> Vec<Option<usize>> {
        let seats = seats.iter();
        seats
            .map(|seat| seat.filter(|member| *member < members.len()))
            .collect()
    };
    let before = Map {
        owners: known(&before.owners),
        replicas: known(&before.replicas),
        pinned: before.pinned.clone(),
    };
    let width = if shards.is_empty() {
        0
    } else {
        before.replicas.len() / shards.len()
    };
    let copies_before = |shard: usize| {
        before
            .replicas
            .get(shard * width..(shard + 1) * width)
            .unwrap_or_default()
    };
    let previous_holders = |shard: usize| {
        let all = before.owners.get(shard).into_iter().chain(copies_before(shard));
        all.copied().flatten()
    };
    let holders: Vec<Vec<usize>> = (0..shards.len())
        .map(|shard| previous_holders(shard).collect())
        .collect();
    let pinned = |shard: usize| before.pinned.get(shard).copied().unwrap_or_default();
    let owner_stays = |shard: usize, member: usize| pinned(shard) != Pinned::Nothing || !members[member].accepts_shards;
    let copy_stays = |shard: usize, member: usize| pinned(shard) == Pinned::All || !members[member].accepts_shards;
    let weights = members.iter().map(|member| match member.accepts_shards {
        true => u64::from(member.weight.max(1)),
        false => 0,
    });
    let owning = weights.clone().enumerate();
    let owning = owning.map(|(member, weight)| if strategy.owns(member) { weight } else { 0 });
    let mut owners = Layer::new(wanted, strategy, shards, &holders, 1, owning.collect());
    owners.keep(&before.owners, owner_stays, |_, _| true);
    // An owner in a replica's zone would force that replica to move.
    let outside_copy_zones = |shard: usize, member: usize| {
        let copies = copies_before(shard).iter().flatten();
        copies
            .filter(|copy| **copy != member)
            .all(|copy| !strategy.conflict(*copy, member))
    };
    map.owners = owners.fill_all(outside_copy_zones, |_, _| true)?;
    let no_conflict =
        |shard: usize, member: usize| map.owners[shard].is_none_or(|owner| !strategy.conflict(owner, member));
    let is_distinct = |shard: usize, member: usize| map.owners[shard] != Some(member);
    let mut kept = vec![None; shards.len() * replicas];
    for shard in 0..shards.len() {
        // Swapping an owner with a replica moves no data.
        let old = before.owners.get(shard).copied().flatten();
        let old = old.filter(|old| is_distinct(shard, *old));
        let copies = copies_before(shard).iter().flatten();
        let copies = copies.filter_map(|copy| if is_distinct(shard, *copy) { Some(*copy) } else { old });
        for (seat, member) in (shard * replicas..(shard + 1) * replicas).zip(copies) {
            kept[seat] = Some(member);
        }
    }
    let mut copies = Layer::new(wanted, strategy, shards, &holders, replicas, weights.collect());
    copies.keep(&kept, copy_stays, no_conflict);
    map.replicas = copies.fill_all(no_conflict, is_distinct)?;
    Some(map)
}

/// The owner seats or the replica seats: `width` for each shard.
struct Layer<'a, S> {
    wanted: &'a dyn Fn() -> bool,
    strategy: &'a S,
    shards: &'a [u64],
    /// The members that already hold each shard's data.
    holders: &'a [Vec<usize>],
    width: usize,
    weights: Vec<u64>,
    bounds: Vec<Bounds>,
    seats: Vec<Option<usize>>,
    /// Seats whose member must not be moved.
    fixed: Vec<bool>,
    loads: Vec<u64>,
}

impl<'a, S: Strategy> Layer<'a, S> {
    fn new(
        wanted: &'a dyn Fn() -> bool,
        strategy: &'a S,
        shards: &'a [u64],
        holders: &'a [Vec<usize>],
        width: usize,
        weights: Vec<u64>,
    ) -> Self {
        let seats = shards.len() * width;
        Self {
            wanted,
            strategy,
            shards,
            holders,
            width,
            bounds: Vec::new(),
            loads: vec![0; weights.len()],
            weights,
            seats: vec![None; seats],
            fixed: vec![false; seats],
        }
    }

    /// Returns the members in the other seats of a seat's shard.
    fn others(&self, seat: usize) -> impl Iterator<Item = usize> {
        let first = seat / self.width * self.width;
        let seats = first..first + self.width;
        seats
            .filter(move |other| *other != seat)
            .filter_map(|other| self.seats[other])
    }

    fn occupy(&mut self, seat: usize, member: usize) {
        self.seats[seat] = Some(member);
        self.loads[member] += 1;
    }

    fn vacate(&mut self, seat: usize) {
        if let Some(member) = self.seats[seat].take() {
            self.loads[member] -= 1;
        }
    }

    /// Keeps the assignments of `before` that must or may stay. Then computes the bounds by dividing the seats among
    /// the members that accept shards.
    fn keep(
        &mut self,
        before: &[Option<usize>],
        stays: impl Fn(usize, usize) -> bool,
        is_allowed: impl Fn(usize, usize) -> bool,
    ) {
        for (seat, member) in before.iter().take(self.seats.len()).enumerate() {
            let Some(member) = *member else { continue };
            self.fixed[seat] = stays(seat / self.width, member) && self.others(seat).all(|other| other != member);
            if self.fixed[seat] || self.fits(seat, member, &is_allowed) {
                self.occupy(seat, member);
            }
        }
        let idle = self.loads.iter().zip(&self.weights);
        let idle = idle.filter(|(_, weight)| **weight == 0).map(|(load, _)| load);
        let seats = self.seats.len() as u64 - idle.sum::<u64>();
        let total = self.weights.iter().sum();
        let bounds = self
            .weights
            .iter()
            .map(|weight| Bounds::new(seats, *weight, total, S::SLACK_PERCENT));
        self.bounds = bounds.collect();
    }

    /// Fills all seats. Prefers members that pass `no_conflict`, and falls back to any that pass `is_distinct`. Returns
    /// `None` once `wanted` is false.
    fn fill_all(
        &mut self,
        no_conflict: impl Fn(usize, usize) -> bool,
        is_distinct: impl Fn(usize, usize) -> bool,
    ) -> Option<Vec<Option<usize>>> {
        // If all occupied seats are fixed, fill each empty seat only once. A run that resumes with some of them filled
        // then reaches the same result.
        let kept = || self.seats.iter().zip(&self.fixed).filter(|(seat, _)| seat.is_some());
        let once = kept().next().is_some() && kept().all(|(_, fixed)| *fixed);
        for _ in 0..ROUNDS_MAX {
            let seats = self.seats.clone();
            // If no seat is empty, give the excess to underfilled members first, instead of scattering it.
            if seats.iter().all(Option::is_some) {
                self.top_up(&no_conflict)?;
            }
            self.shed_excess();
            self.fill(&no_conflict, &is_distinct)?;
            if once {
                break;
            }
            self.top_up(&no_conflict)?;
            if self.seats == seats {
                break;
            }
        }
        Some(std::mem::take(&mut self.seats))
    }

    fn check_wanted(&self) -> Option<()> {
        (self.wanted)().then_some(())
    }

    fn fits(&self, seat: usize, member: usize, no_conflict: impl Fn(usize, usize) -> bool) -> bool {
        let shard = seat / self.width;
        self.weights[member] > 0
            && no_conflict(shard, member)
            && self.others(seat).all(|other| !self.strategy.conflict(other, member))
    }

    /// Removes the most distant shards from members above their upper bound.
    fn shed_excess(&mut self) {
        if self
            .loads
            .iter()
            .zip(&self.bounds)
            .all(|(load, bounds)| *load <= bounds.max)
        {
            return;
        }
        for (member, mut seats) in self.movable_seats().into_iter().enumerate() {
            while self.loads[member] > self.bounds[member].max {
                let Some(seat) = seats.pop() else { break };
                self.vacate(seat);
            }
        }
    }

    /// Moves seats from the fullest members to those far below their share.
    fn top_up(&mut self, no_conflict: impl Fn(usize, usize) -> bool) -> Option<()> {
        let is_underfilled = |layer: &Self, member: usize| layer.loads[member] < layer.bounds[member].min;
        let lifted: Vec<usize> = (0..self.loads.len())
            .filter(|member| is_underfilled(self, *member))
            .collect();
        if lifted.is_empty() {
            return Some(());
        }
        let mut held = self.movable_seats();
        let can_donate = |layer: &Self, member: usize| layer.loads[member] > layer.bounds[member].low;
        for member in lifted {
            self.check_wanted()?;
            let donors = (0..self.loads.len()).filter(|donor| can_donate(self, *donor));
            let mut fullest: BTreeSet<(u64, usize)> = donors.map(|donor| (self.fullness(donor), donor)).collect();
            while is_underfilled(self, member) {
                self.check_wanted()?;
                let Some((_, donor)) = fullest.pop_last() else { break };
                let farthest = held[donor]
                    .iter()
                    .rposition(|seat| self.fits(*seat, member, &no_conflict));
                let Some(at) = farthest else { continue };
                let seat = held[donor].remove(at);
                self.vacate(seat);
                self.occupy(seat, member);
                if can_donate(self, donor) {
                    fullest.insert((self.fullness(donor), donor));
                }
            }
        }
        Some(())
    }

    fn fullness(&self, member: usize) -> u64 {
        (self.loads[member] << 32) / self.weights[member].max(1)
    }

    /// Returns the total number of seats that members lack to reach their `low` bounds.
    fn total_deficit(&self) -> u64 {
        let lacks = self.loads.iter().zip(&self.bounds);
        lacks.map(|(load, bounds)| bounds.low.saturating_sub(*load)).sum()
    }

    /// Returns each member's movable seats, nearest first.
    fn movable_seats(&self) -> Vec<Vec<usize>> {
        let mut held: Vec<Vec<(u64, usize)>> = vec![Vec::new(); self.loads.len()];
        for (seat, member) in self.seats.iter().enumerate() {
            if let Some(member) = member.filter(|_| !self.fixed[seat]) {
                let distance = self.strategy.distance(self.shards[seat / self.width], member);
                held[member].push((distance, seat));
            }
        }
        let nearest_first = |mut seats: Vec<(u64, usize)>| {
            seats.sort_unstable();
            seats.into_iter().map(|(_, seat)| seat).collect()
        };
        held.into_iter().map(nearest_first).collect()
    }

    /// Fills the empty seats.
    fn fill(
        &mut self,
        no_conflict: impl Fn(usize, usize) -> bool,
        is_distinct: impl Fn(usize, usize) -> bool,
    ) -> Option<()> {
        let empty: Vec<usize> = (0..self.seats.len())
            .filter(|seat| self.seats[*seat].is_none())
            .collect();
        let mut lacking = self.total_deficit();
        let mut left = empty.len() as u64;
        for seat in empty {
            self.check_wanted()?;
            let shard = seat / self.width;
            let strict = |member: usize| self.fits(seat, member, &no_conflict);
            let loose = |member: usize| {
                self.weights[member] > 0 && is_distinct(shard, member) && self.others(seat).all(|other| other != member)
            };
            let lacks = |member: usize| self.loads[member] < self.bounds[member].low;
            let room = |member: usize| self.loads[member] < self.bounds[member].high;
            let found = (lacking >= left)
                .then(|| self.best_member(shard, |member| lacks(member) && strict(member)))
                .flatten()
                .or_else(|| self.best_member(shard, |member| room(member) && strict(member)))
                .or_else(|| self.best_member(shard, strict))
                .or_else(|| self.best_member(shard, |member| room(member) && loose(member)))
                .or_else(|| self.best_member(shard, loose));
            left -= 1;
            if let Some(member) = found {
                lacking -= u64::from(lacks(member));
                self.occupy(seat, member);
            }
        }
        Some(())
    }

    /// Returns the nearest allowed member that already holds the shard, or else the nearest allowed member.
    fn best_member(&self, shard: usize, is_allowed: impl Fn(usize) -> bool) -> Option<usize> {
        let seed = self.shards[shard];
        let holders = self.holders[shard].iter().copied().filter(|member| is_allowed(*member));
        let nearest = holders.min_by_key(|member| self.strategy.distance(seed, *member));
        nearest.or_else(|| self.strategy.nearest(seed, is_allowed))
    }
}
