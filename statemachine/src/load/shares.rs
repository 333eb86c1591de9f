//! Divides a pool's load into fair shares, by capacity, fitness and ramp.

use std::collections::BTreeMap;

use super::{
    FITNESS_FULL, PeerLoad,
    figures::{PeerInput, positive_median},
    loads::scale,
    points::Mix,
    series::Series,
    smoothing::Horizon,
};
use crate::{MeshState, PeerId};

/// The ramp of a peer that is no newcomer.
pub(super) const RAMP_FULL: u64 = 1_000;
/// An unfit peer keeps these thousandths of its capacity. Without any load, it could not show that it has recovered.
const FITNESS_FLOOR: u64 = 100;
const BILLION: u64 = 1_000_000_000;

/// Returns the progress of each newcomer's ramp.
pub(super) fn ramps(mesh: &MeshState, now_ms: u64) -> BTreeMap<&PeerId, u64> {
    let ramp_ms = mesh.settings().rebalance_ramp_ms;
    let newcomers = mesh
        .rebalancer()
        .into_iter()
        .flat_map(|record| &record.findings.newcomers);
    let ramps = newcomers.filter_map(|newcomer| {
        let elapsed_ms = now_ms.saturating_sub(newcomer.since_ms);
        (elapsed_ms < ramp_ms).then(|| (&newcomer.peer, elapsed_ms * RAMP_FULL / ramp_ms))
    });
    ramps.collect()
}

/// Returns the relative capacities of a pool's sharing peers, as the weighted mean over the scorers of its mix.
pub(super) fn capacities(
    sharing: &[&PeerInput<'_>],
    mix: &Mix,
    series: &BTreeMap<String, Series>,
    horizon: Horizon,
) -> Vec<u64> {
    let peer_weights: Vec<u64> = sharing.iter().map(|input| input.peer.spec.weight.into()).collect();
    let mut mixed = divide(BILLION * mix.count_weight, &peer_weights);
    for (name, term) in &mix.terms {
        let reported = sharing
            .iter()
            .map(|input| series.get(name)?.capacity(input.index, horizon));
        let reported: Vec<Option<u64>> = reported.collect();
        let median = positive_median(reported.iter().flatten().copied().collect());
        let capacities = match median.filter(|_| !reported.contains(&Some(0))) {
            Some(median) => reported.iter().map(|capacity| capacity.unwrap_or(median)).collect(),
            None => peer_weights.clone(),
        };
        for (mixed, part) in mixed.iter_mut().zip(divide(BILLION * term.weight, &capacities)) {
            *mixed += part;
        }
    }
    mixed
}

/// Sets the shares of a pool's sharing peers, which are indexes into `peers` with one capacity each.
pub(super) fn assign(peers: &mut [PeerLoad], sharing: &[usize], capacities: &[u64], trigger_percent: u64) {
    let load = sharing
        .iter()
        .fold(0_u64, |sum, peer| sum.saturating_add(peers[*peer].load));
    let shards: u64 = sharing.iter().map(|peer| peers[*peer].shards).sum();
    let members = sharing
        .iter()
        .zip(capacities)
        .map(|(peer, capacity)| (&peers[*peer], *capacity.max(&1)));
    let fit = apply_fitness(&Vec::from_iter(members), load, trigger_percent);
    let total = fit.iter().copied().map(u128::from).sum();
    let mut ramped = Vec::new();
    for (peer, capacity) in sharing.iter().zip(&fit) {
        let peer = &mut peers[*peer];
        let part = |whole: u64| scale(whole, (*capacity).into(), total);
        peer.capacity_ppb = part(BILLION).max(1);
        peer.full_share = part(load);
        peer.count_share = part(shards * 1_000).div_ceil(1_000);
        // The ramp limits only the load that a newcomer receives. It never removes load that the peer already has.
        let reached = scale(RAMP_FULL, peer.load.into(), peer.full_share.into()).min(RAMP_FULL);
        ramped.push(scale(*capacity, peer.ramp.max(reached).into(), RAMP_FULL.into()));
    }
    for (peer, share) in sharing.iter().zip(divide(load, &ramped)) {
        peers[*peer].share = share;
    }
}

/// Multiplies each peer's capacity by its fitness. A peer that is beyond the trigger even at full fitness counts as fit.
///
/// Overload makes a peer slow. A smaller share would count the overload twice, and a plan would nearly empty the peer.
fn apply_fitness(members: &[(&PeerLoad, u64)], pool_load: u64, trigger_percent: u64) -> Vec<u64> {
    let lower = |(peer, capacity): &(&PeerLoad, u64)| capacity * peer.fitness.max(FITNESS_FLOOR);
    let total: u128 = members.iter().map(lower).map(u128::from).sum();
    let fit = members.iter().map(|member @ (peer, capacity)| {
        let (full, lowered) = (capacity * FITNESS_FULL, lower(member));
        let share_if_fit = scale(pool_load, full.into(), total - u128::from(lowered) + u128::from(full));
        let is_overloaded = scale(peer.load, 100, share_if_fit.into()) > 100 + trigger_percent;
        if is_overloaded { full } else { lowered }
    });
    fit.collect()
}

/// Divides `whole` in proportion to `weights`.
fn divide(whole: u64, weights: &[u64]) -> Vec<u64> {
    let total = weights.iter().copied().map(u128::from).sum();
    weights
        .iter()
        .map(|weight| scale(whole, (*weight).into(), total))
        .collect()
}
