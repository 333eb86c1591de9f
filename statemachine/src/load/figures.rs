//! Reads each peer's record and latest report: its eligibility, its reported load, and whether that is plausible.

use std::collections::BTreeSet;

use super::{Exclusion, Scorer, lookup_in_order, pools::Pools, scorer::lower_median};
use crate::{
    MeshState, PeerId,
    presence::{Condition, HeartbeatState, ReplicatedHealth, Report, Reports},
    record::{Health, Peer, PeerStatus},
};

/// The largest load or capacity that counts.
pub const FIGURE_MAX: u64 = 100_000_000_000_000;
/// A capacity above this multiple of the pool's median is ignored: the peer would attract all shards.
const CAPACITY_FACTOR_MAX: u64 = 100;
/// A load above this multiple of both the peer's capacity and the pool's median load is ignored.
const LOAD_FACTOR_MAX: u64 = 10_000;
/// A load up to this is always plausible, also in a pool that is otherwise idle.
const LOAD_ALWAYS_PLAUSIBLE: u64 = 1_000_000;

/// One peer's record and latest report.
pub(super) struct PeerInput<'a> {
    /// Its index among all peers.
    pub index: usize,
    pub peer: &'a Peer,
    pub heartbeat: Option<&'a HeartbeatState>,
    /// True if the report has not been sampled yet.
    pub is_new: bool,
    pub shards: u64,
    pub has_share: bool,
    pub exclusion: Option<Exclusion>,
}

impl<'a> PeerInput<'a> {
    /// Returns all peers, in order of id. `sampled` are the reports of the previous observation.
    pub fn all(mesh: &'a MeshState, pools: &Pools, reports: &'a Reports, sampled: &Reports) -> Vec<Self> {
        let peers = || mesh.peers_after(None).zip(&pools.of_peer);
        let heard = peers().filter(|(peer, _)| peer.health != Health::Unknown);
        let heard_pools: BTreeSet<&Option<usize>> = heard.map(|(_, pool)| pool).collect();
        let about_to_drain = mesh.peers_queued_for_drain();
        let (mut report_of, mut sampled_of) = (lookup_in_order(reports), lookup_in_order(sampled));
        let mut owned_count = lookup_in_order(mesh.owned_counts());
        let inputs = peers().enumerate().map(|(index, (peer, pool))| {
            let heard = report_of(&peer.id);
            let condition = heard.map(|heard| heard.report.condition);
            let absence = no_share_reason(peer, condition, &about_to_drain, heard_pools.contains(pool));
            let shards = owned_count(&peer.id).unwrap_or_default();
            let stays_empty = peer.status == PeerStatus::Cordoned && shards == 0;
            Self {
                index,
                peer,
                heartbeat: heard.map(|heard| &**heard),
                is_new: heard != sampled_of(&peer.id),
                shards,
                has_share: pool.is_some() && absence.is_none() && !stays_empty,
                exclusion: absence.or_else(|| no_shards_reason(peer, condition)),
            }
        });
        inputs.collect()
    }

    pub fn report(&self) -> Option<&'a Report> {
        self.heartbeat.map(|heard| &heard.report)
    }
}

/// Returns the reason why a peer has no share.
fn no_share_reason(
    peer: &Peer,
    condition: Option<Condition>,
    about_to_drain: &BTreeSet<&PeerId>,
    pool_has_heartbeats: bool,
) -> Option<Exclusion> {
    if peer.health == Health::Dead {
        return Some(Exclusion::Dead);
    }
    if ReplicatedHealth::of(peer).departing || about_to_drain.contains(&peer.id) {
        return Some(Exclusion::Draining);
    }
    match condition {
        Some(Condition::HandingOver) => Some(Exclusion::HandingOver),
        Some(Condition::Leaving) => Some(Exclusion::Leaving),
        Some(Condition::Ready | Condition::Busy) | None => {
            (peer.health == Health::Unknown && pool_has_heartbeats).then_some(Exclusion::NoHeartbeat)
        }
    }
}

/// Returns the reason why a peer that keeps its shards receives no more.
fn no_shards_reason(peer: &Peer, condition: Option<Condition>) -> Option<Exclusion> {
    let reasons = [
        (peer.status == PeerStatus::Cordoned, Exclusion::Cordoned),
        (peer.health == Health::Suspect, Exclusion::Suspect),
        (peer.health == Health::Alive && condition.is_none(), Exclusion::NoReport),
        (condition == Some(Condition::Busy), Exclusion::Busy),
    ];
    reasons
        .into_iter()
        .find_map(|(applies, reason)| applies.then_some(reason))
}

/// One scorer's reading of one peer's report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Figure {
    /// There is no report.
    NoReport,
    /// The report lacks the figure.
    Missing,
    Implausible {
        figure: u64,
        limit: u64,
    },
    Valid {
        load: u64,
        capacity: u64,
    },
}

impl Figure {
    /// Returns the figures of all peers.
    pub fn all(scorer: &dyn Scorer, peers: &[PeerInput<'_>], pools: &Pools) -> Vec<Self> {
        let read = |peer: &Peer, report| match scorer.load(report) {
            None => Self::Missing,
            // The program has stated no capacity, so its weight stands for one.
            Some((load, statemachine_rules::CAPACITY_DEFAULT)) => {
                let capacity = statemachine_rules::CAPACITY_DEFAULT / 100 * u64::from(peer.spec.weight);
                Self::Valid { load, capacity }
            }
            Some((load, capacity)) => Self::Valid { load, capacity },
        };
        let mut figures = vec![Self::NoReport; peers.len()];
        for members in &pools.members {
            for peer in members {
                let input = &peers[*peer];
                figures[*peer] = input.report().map_or(Self::NoReport, |report| read(input.peer, report));
            }
            let sharing = members.iter().filter(|peer| peers[**peer].has_share);
            let (loads, capacities) = sharing.filter_map(|peer| figures[*peer].valid()).unzip();
            let (median_load, median_capacity) = (positive_median(loads), positive_median(capacities));
            for peer in members {
                figures[*peer] = figures[*peer].check_plausible(median_load, median_capacity);
            }
        }
        figures
    }

    /// Returns load and capacity.
    pub fn valid(self) -> Option<(u64, u64)> {
        match self {
            Self::Valid { load, capacity } => Some((load, capacity)),
            Self::NoReport | Self::Missing | Self::Implausible { .. } => None,
        }
    }

    fn check_plausible(self, median_load: Option<u64>, median_capacity: Option<u64>) -> Self {
        let Some((load, capacity)) = self.valid() else {
            return self;
        };
        let capacity_max = median_capacity.unwrap_or(capacity).saturating_mul(CAPACITY_FACTOR_MAX);
        let load_max = median_load
            .unwrap_or(load)
            .max(capacity)
            .saturating_mul(LOAD_FACTOR_MAX);
        let limits = [
            (capacity, capacity_max.min(FIGURE_MAX)),
            (load, load_max.clamp(LOAD_ALWAYS_PLAUSIBLE, FIGURE_MAX)),
        ];
        let exceeded = limits.into_iter().find(|(figure, limit)| figure > limit);
        exceeded.map_or(self, |(figure, limit)| Self::Implausible { figure, limit })
    }
}

/// Returns the lower median of the values above 0.
pub(super) fn positive_median(mut values: Vec<u64>) -> Option<u64> {
    values.retain(|value| *value > 0);
    values.sort_unstable();
    lower_median(&values)
}
