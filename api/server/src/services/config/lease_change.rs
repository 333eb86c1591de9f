//! Describes when a change of `presence.lease` takes effect, and what it costs.

use api_input::duration::humanize_ms;
use proto::v1;
use statemachine::{MeshState, presence::Terms, record::Settings};

use crate::wire::convert;

/// Returns `None` if the lease is the same under the new settings.
pub(super) fn describe(before: &MeshState, after: &Settings) -> Option<v1::LeaseChange> {
    let (old_ms, terms) = (before.settings().presence_lease_ms, Terms::of(after));
    if terms.lease_ms == old_ms {
        return None;
    }
    let (old, new) = (humanize_ms(old_ms), humanize_ms(terms.lease_ms));
    let (after_ms, notes) = if terms.lease_ms < old_ms {
        let delay = humanize_ms(terms.lookback_ms());
        let notes = vec![
            format!("the lease of {new} takes full effect in {delay}; new leases have it at once"),
            format!("until then, the mesh waits for the old lease of {old} before it frees shards"),
        ];
        (terms.lookback_ms(), notes)
    } else {
        let when = match before.is_replicated() {
            true => "once every passive cluster has this change",
            false => "at each peer's next heartbeat",
        };
        let mut notes = vec![format!("the lease of {new} takes effect {when}")];
        if before.is_replicated() {
            let pause_s = terms.expiry_ms(terms.lease_ms) / 1000;
            notes.push(format!(
                "after an emergency failover, the peers of all services start no shard for {pause_s} s, \
                 unless their namespace declares its own lease"
            ));
        }
        (0, notes)
    };
    Some(v1::LeaseChange {
        takes_effect_after: Some(convert::duration(after_ms)),
        notes,
    })
}
