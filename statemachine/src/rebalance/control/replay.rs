//! Replays a pending plan on the present loads, which may have shifted since the plan was made.

use std::collections::BTreeMap;

use super::Observation;
use crate::{
    PeerId,
    load::{Loads, scale},
    record::{Plan, PlanBody},
};

/// Returns true if a plan would still even out load, by the averages or by the latest reports.
pub(super) fn still_helps(input: &Observation<'_>, plan: &Plan) -> bool {
    let band_percent = input.mesh.settings().rebalance_band_percent;
    let body = input.mesh.plan_body(&plan.id);
    body.is_some_and(|body| {
        evens_out(input.smoothed, body, band_percent) || evens_out(input.recent, body, band_percent)
    })
}

/// Returns true if the moves lower either measure of [`Spread`].
fn evens_out(loads: &Loads, body: &PlanBody, band_percent: u64) -> bool {
    let mut gained_and_lost: BTreeMap<&PeerId, (u64, u64)> = BTreeMap::new();
    for planned in &body.moves {
        let load = loads.shard(&planned.shard);
        gained_and_lost.entry(&planned.to).or_default().0 += load;
        gained_and_lost.entry(&planned.from).or_default().1 += load;
    }
    let (mut before, mut after) = (Spread::default(), Spread::default());
    for (id, (gained, lost)) in gained_and_lost {
        if let Some(peer) = loads.peer(id).filter(|peer| peer.has_share()) {
            before.add(peer.load, peer.share, band_percent);
            after.add((peer.load + gained).saturating_sub(lost), peer.share, band_percent);
        }
    }
    after.outside < before.outside || after.squares < before.squares
}

/// Two sums over the peers' distances from their shares.
#[derive(Default)]
struct Spread {
    /// The load outside the bands.
    outside: u64,
    /// The squared distances, each divided by its share. This also falls if a plan only spreads an overload.
    squares: u128,
}

impl Spread {
    fn add(&mut self, load: u64, share: u64, band_percent: u64) {
        let distance = load.abs_diff(share);
        self.outside += distance.saturating_sub(scale(share, band_percent.into(), 100));
        self.squares += u128::from(distance).pow(2) / u128::from(share.max(1));
    }
}
