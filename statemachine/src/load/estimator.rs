//! Turns the mesh's state and the peers' reports into [`Loads`].

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    Exclusion, FITNESS_FULL, FITNESS_MIN, Fleet, LoadUnit, Loads, MEAN_SHARD_POINTS, PeerLoad, Pool, Scorers,
    figures::{Figure, PeerInput},
    loads::scale,
    ownership::Ownership,
    points::{Mix, Points},
    pools::Pools,
    scorer::WeightedScorer,
    series::{Observation, Series},
    shares::{self, RAMP_FULL},
    smoothing::{Estimate, Gauge, Horizon},
};
use crate::{
    MeshState, PeerId,
    presence::{Reports, Terms},
    record::Health,
};

/// The result of one observation.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Snapshots {
    /// Loads by the latest reports: for display, and for plans that an operator asks for.
    pub recent: Arc<Loads>,
    /// Loads averaged over minutes: for everything that moves shards without a command.
    pub smoothed: Arc<Loads>,
}

/// One leader's estimates of load.
#[derive(Debug, Default, Clone)]
pub struct Estimator {
    ownership: Ownership,
    pools: Pools,
    /// The reports of the previous observation.
    sampled: Reports,
    /// By scorer name, for the weighted scorers whose load a peer reports.
    series: BTreeMap<String, Series>,
    /// One per peer.
    fitness: Vec<Gauge>,
    /// By [`Horizon`].
    points: [Points; 2],
}

/// The peers' fitness by their latest reports.
struct Fitness {
    /// One per peer.
    peers: Vec<u64>,
    /// For each pool, the scorers that lower a peer's fitness, with their weights.
    scorers: Vec<BTreeMap<String, u64>>,
}

impl Estimator {
    /// Samples the reports that are new, and returns the loads at this state and mesh time.
    ///
    /// It may be called at any interval. The cost is linear in peers, and also in shards if a load or an owner changed.
    pub fn observe(&mut self, mesh: &MeshState, reports: &Reports, scorers: &Scorers, now_ms: u64) -> Snapshots {
        let changes = self.ownership.update(mesh);
        if changes.records {
            self.pools = Pools::of(mesh);
            changes.renumber(&mut self.fitness);
        }
        let scorers = scorers.weighted(mesh.settings());
        let peers = PeerInput::all(mesh, &self.pools, reports, &self.sampled);
        self.sampled.clone_from(reports);
        let observation = Observation {
            peers: &peers,
            ownership: &self.ownership,
            changes: &changes,
            reports,
            terms: Terms::of(mesh.settings()),
        };
        let mut earlier = std::mem::take(&mut self.series);
        let mut changed = changes.records || changes.owners;
        for weighted in &scorers {
            let name = weighted.name;
            let scorer = &*weighted.scorer;
            let mut figures = Figure::all(scorer, &peers, &self.pools);
            if figures.iter().any(|figure| figure.valid().is_some()) {
                let mut series = earlier.remove(name).unwrap_or_default();
                series.swings.mark_erratic(&mut figures, &peers, &self.pools, &changes);
                changed |= series.observe(scorer, figures, &observation);
                self.series.insert(name.to_owned(), series);
            }
        }
        let fitness = self.sample_fitness(&peers, &scorers);
        let ramps = shares::ramps(mesh, now_ms);
        let trigger_percent = mesh.settings().rebalance_trigger_percent;
        let [mut recent, mut smoothed] = [Horizon::Recent, Horizon::Smoothed].map(|horizon| {
            let mixes = self
                .pools
                .members
                .iter()
                .map(|members| Mix::of(members, &peers, &scorers, &self.series, horizon));
            let mixes: Vec<Mix> = mixes.collect();
            let points = &mut self.points[horizon as usize];
            if changed || mixes != points.mixes {
                *points = Points::of(mixes, &self.series, &self.ownership, &self.pools, horizon);
            }
            self.snapshot(&peers, &fitness, &ramps, trigger_percent, horizon)
        });
        for (smoothed, recent) in smoothed.peers.iter_mut().zip(&recent.peers) {
            let load = Estimate {
                recent: recent.load,
                smoothed: smoothed.load,
            };
            smoothed.surge = load.step().map_or(0, |_| load.recent.saturating_sub(load.smoothed));
        }
        mark_overloaded(mesh, &mut recent);
        mark_overloaded(mesh, &mut smoothed);
        Snapshots {
            recent: Arc::new(recent),
            smoothed: Arc::new(smoothed),
        }
    }

    /// Rates every peer against its pool. The lowest rating of any scorer counts.
    fn sample_fitness(&mut self, peers: &[PeerInput<'_>], scorers: &[WeightedScorer<'_>]) -> Fitness {
        let mut fitness = Fitness {
            peers: vec![FITNESS_FULL; peers.len()],
            scorers: Vec::new(),
        };
        for members in &self.pools.members {
            let sharing = members.iter().filter(|peer| peers[**peer].has_share);
            let reporting = sharing.filter_map(|peer| Some((*peer, peers[*peer].heartbeat?)));
            let fleet = Fleet::new(reporting.clone().map(|(_, heartbeat)| &heartbeat.report).collect());
            let mut lowering = BTreeMap::new();
            for (peer, heartbeat) in reporting {
                for scorer in scorers {
                    let rating = scorer.fitness(&heartbeat.report, &fleet);
                    fitness.peers[peer] = fitness.peers[peer].min(rating);
                    if rating < FITNESS_FULL {
                        lowering.insert(scorer.name.to_owned(), scorer.weight);
                    }
                }
                if peers[peer].is_new {
                    self.fitness[peer].sample(fitness.peers[peer], heartbeat.last_ms);
                }
            }
            fitness.scorers.push(lowering);
        }
        fitness
    }

    fn snapshot(
        &self,
        inputs: &[PeerInput<'_>],
        fitness: &Fitness,
        ramps: &BTreeMap<&PeerId, u64>,
        trigger_percent: u64,
        horizon: Horizon,
    ) -> Loads {
        let peers = inputs.iter().enumerate().map(|(index, input)| PeerLoad {
            ramp: ramps.get(&input.peer.id).copied().unwrap_or(RAMP_FULL),
            ..self.peer_load(index, input, fitness.peers[index], horizon)
        });
        let mut peers: Vec<PeerLoad> = peers.collect();
        let points = &self.points[horizon as usize];
        let mut pools = Vec::new();
        for ((members, mix), lowering) in self.pools.members.iter().zip(&points.mixes).zip(&fitness.scorers) {
            let sharing = members
                .iter()
                .map(|peer| (*peer, &inputs[*peer]))
                .filter(|(_, input)| input.has_share);
            let (indexes, sharing): (Vec<usize>, Vec<&PeerInput<'_>>) = sharing.unzip();
            exclude_unfit(&mut peers, &indexes, &fitness.peers);
            shares::assign(
                &mut peers,
                &indexes,
                &shares::capacities(&sharing, mix, &self.series, horizon),
                trigger_percent,
            );
            let unheard = sharing
                .iter()
                .filter(|input| input.peer.health == Health::Alive && input.heartbeat.is_none());
            let mut pool = Pool {
                unreported: unheard.count() as u32,
                ..mix.pool(members.iter().map(|peer| inputs[*peer].shards).sum())
            };
            if pool.unit == LoadUnit::Shards {
                pool.not_reporting = self.non_reporting_owners(inputs, &indexes);
            }
            pool.scorers.extend(lowering.clone());
            pools.push(pool);
        }
        Loads {
            peers,
            pools,
            namespace_pools: Arc::clone(&self.pools.of_namespace),
            shards: Arc::clone(&points.shards),
        }
    }

    /// Returns the owners among a pool's sharing peers that lack a figure which another owner reports.
    fn non_reporting_owners(&self, inputs: &[PeerInput<'_>], sharing: &[usize]) -> BTreeSet<PeerId> {
        let owners = || sharing.iter().copied().filter(|peer| inputs[*peer].shards > 0);
        let figures = self.series.values().map(|series| &series.figures);
        figures
            .filter(|figures| owners().any(|peer| figures[peer].valid().is_some()))
            .flat_map(|figures| owners().filter(move |peer| figures[*peer] == Figure::Missing))
            .map(|peer| inputs[peer].peer.id.clone())
            .collect()
    }

    /// Returns a peer's load, still without its shares.
    fn peer_load(&self, index: usize, input: &PeerInput<'_>, latest_fitness: u64, horizon: Horizon) -> PeerLoad {
        let points = &self.points[horizon as usize];
        let pool = self.pools.of_peer[index];
        let gauge = self.fitness.get(index).filter(|_| horizon == Horizon::Smoothed);
        let fitness = gauge.and_then(|gauge| gauge.get(horizon)).unwrap_or(latest_fitness);
        let mut scorers = pool.into_iter().flat_map(|pool| points.mixes[pool].terms.keys());
        let implausible = scorers.find_map(|name| match self.series.get(name)?.figures[index] {
            Figure::Implausible { figure, limit } => Some(Exclusion::Implausible { figure, limit }),
            Figure::NoReport | Figure::Missing | Figure::Valid { .. } => None,
        });
        PeerLoad {
            id: input.peer.id.clone(),
            pool,
            load: points
                .peers
                .get(index)
                .copied()
                .unwrap_or(input.shards * MEAN_SHARD_POINTS),
            reader_load: points.reader_loads.get(index).copied().unwrap_or_default(),
            surge: 0,
            share: 0,
            full_share: 0,
            capacity_ppb: 0,
            shards: input.shards,
            count_share: 0,
            fitness,
            ramp: RAMP_FULL,
            condition: input.report().map(|report| report.condition),
            exclusion: input.exclusion.or(implausible),
            overloaded: false,
        }
    }
}

/// Excludes the unfit ones among a pool's sharing peers, if it has a fit one that is not cordoned.
///
/// Otherwise a fault that all peers share would block every drain and hand-over.
fn exclude_unfit(peers: &mut [PeerLoad], sharing: &[usize], latest_fitness: &[u64]) {
    // One bad report stops moves to the peer at once, but only a lasting one lowers its smoothed share.
    let is_fit = |peer: &usize| peers[*peer].fitness.min(latest_fitness[*peer]) >= FITNESS_MIN;
    let (fit, unfit): (Vec<usize>, Vec<usize>) = sharing.iter().copied().partition(is_fit);
    let is_cordoned = |peer: usize| peers[peer].exclusion == Some(Exclusion::Cordoned);
    if fit.into_iter().all(is_cordoned) {
        return;
    }
    for peer in unfit {
        if matches!(peers[peer].exclusion, None | Some(Exclusion::Implausible { .. })) {
            peers[peer].exclusion = Some(Exclusion::Unfit);
        }
    }
}

/// Marks the peers beyond the trigger, and the due peers that are still above their band.
fn mark_overloaded(mesh: &MeshState, loads: &mut Loads) {
    let settings = mesh.settings();
    let outside = mesh
        .rebalancer()
        .into_iter()
        .flat_map(|record| &record.findings.outside);
    let due: BTreeSet<&PeerId> = outside
        .filter(|outlier| outlier.due)
        .map(|outlier| &outlier.peer)
        .collect();
    for peer in &mut loads.peers {
        let margin = if due.contains(&peer.id) {
            settings.rebalance_band_percent
        } else {
            settings.rebalance_trigger_percent
        };
        let limit = scale(peer.share.max(peer.full_share), (100 + margin).into(), 100);
        let is_measured = peer.pool.is_some_and(|pool| loads.pools[pool].unit != LoadUnit::Shards);
        peer.overloaded = is_measured && peer.has_share() && peer.load + peer.surge > limit;
    }
}
