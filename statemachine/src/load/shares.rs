//! Divides a pool's load into fair shares, by capacity, fitness and ramp.

use std::collections::BTreeMap;

use super::{
    PeerLoad,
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
            .map(|input| series.get(name)?.capacity(&input.peer.id, horizon));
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
pub(super) fn assign(peers: &mut [PeerLoad], sharing: &[usize], capacities: &[u64]) {
    let load = sharing
        .iter()
        .fold(0_u64, |sum, peer| sum.saturating_add(peers[*peer].load));
    let shards: u64 = sharing.iter().map(|peer| peers[*peer].shards).sum();
    let fit = sharing
        .iter()
        .zip(capacities)
        .map(|(peer, capacity)| capacity.max(&1) * peers[*peer].fitness.max(FITNESS_FLOOR));
    let fit: Vec<u64> = fit.collect();
    let total = fit.iter().copied().map(u128::from).sum();
    let mut ramped = Vec::new();
    for (peer, capacity) in sharing.iter().zip(&fit) {
        let peer = &mut peers[*peer];
        let part = |whole: u64| scale(whole, (*capacity).into(), total);
        peer.capacity_ppb = part(BILLION).max(1);
        peer.full_share = part(load);
        peer.count_share = part(shards * 1_000).div_ceil(1_000);
        // The ramp limits what a newcomer receives. It takes nothing away that the peer has already.
        let reached = scale(RAMP_FULL, peer.load.into(), peer.full_share.into()).min(RAMP_FULL);
        ramped.push(scale(*capacity, peer.ramp.max(reached).into(), RAMP_FULL.into()));
    }
    for (peer, share) in sharing.iter().zip(divide(load, &ramped)) {
        peers[*peer].share = share;
    }
}

/// Divides `whole` in proportion to `weights`.
fn divide(whole: u64, weights: &[u64]) -> Vec<u64> {
    let total = weights.iter().copied().map(u128::from).sum();
    weights
        .iter()
        .map(|weight| scale(whole, (*weight).into(), total))
        .collect()
}
