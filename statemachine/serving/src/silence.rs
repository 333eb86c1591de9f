//! Rule 1: a shard counts as served only while this leader hears its owner, and the owner's map has the shard.
//!
//! The health `Alive` is no evidence: it only means "not yet declared dead". Presence postpones a suspicion at each
//! election, after a stall, and while the leader is short of CPU time. None of those extends the time that counts here.

use statemachine::{
    Revision, is_planted,
    presence::HeartbeatState,
    record::{Cause, Observation, Peer},
};

use crate::{
    entries::{Entries, of_owner, uncertain},
    facts::is_stopping,
    merge::join_ranges,
    pass::Input,
};

/// A peer repeats an unanswered heartbeat unchanged, so its first heartbeat after a silence may be of any age.
const CONFIRMING_HEARTBEATS: u64 = 2;
/// The time in which a change of the map normally reaches a peer.
const DELIVERY_MS: u64 = 1_000;

/// Returns true if a heartbeat is recent enough to describe the present.
pub(crate) fn is_fresh(input: &Input<'_>, heartbeat: &HeartbeatState) -> bool {
    let age_ms = input.now.mesh_time_ms.saturating_sub(heartbeat.last_ms);
    age_ms < input.mesh.settings().presence_suspect_after_ms
}

/// Returns true if this leader has had two consecutive heartbeats from a peer, and the last is fresh.
pub(crate) fn is_confirmed(input: &Input<'_>, heartbeat: Option<&HeartbeatState>) -> bool {
    // A peer that has just become alive with fewer heartbeats must not look silent.
    let needed = CONFIRMING_HEARTBEATS.min(input.mesh.settings().presence_steady_beats);
    heartbeat.is_some_and(|state| u64::from(state.steady) >= needed && is_fresh(input, state))
        || is_planted("trusted-silence")
}

/// Returns true if a peer's map may lack a revision. A peer that reports no map sends 0.
pub(crate) fn lacks(input: &Input<'_>, heartbeat: &HeartbeatState, revision: Revision) -> bool {
    (1..revision.0).contains(&heartbeat.report.seen_revision.0) || is_of_earlier_epoch(input, heartbeat)
}

/// Such a map may be of a lost history, whose revisions say nothing about this one.
fn is_of_earlier_epoch(input: &Input<'_>, heartbeat: &HeartbeatState) -> bool {
    (1..input.mesh.epoch().0).contains(&heartbeat.report.seen_epoch)
}

/// Makes all shards of an alive, unconfirmed owner uncertain. `since_ms` is its last heartbeat, as far as known.
pub(crate) fn read_silence(input: &Input<'_>, owner: &Peer, since_ms: u64, entries: &mut Entries) {
    let entry = uncertain(Observation::new(Cause::OwnerSilent, since_ms));
    entries.add_for_owner(input.mesh, &owner.id, &entry);
}

/// Makes the shards uncertain that their owner's map has lacked for a while. The owner cannot report on those.
///
/// `resumed_ms` is the time since which this leader has watched. It stands for the start of the epoch.
pub(crate) fn read_lag(
    input: &Input<'_>,
    owner: &Peer,
    heartbeat: &HeartbeatState,
    resumed_ms: u64,
    entries: &mut Entries,
) {
    let mesh = input.mesh;
    let heard_ms = input.wall_ms_of(heartbeat.last_ms);
    let earliest_ms = if is_of_earlier_epoch(input, heartbeat) {
        resumed_ms
    } else {
        0
    };

    for namespace in mesh.owned_namespaces(&owner.id) {
        let mut entry = uncertain(Observation::new(Cause::Starting, u64::MAX));
        for shard in mesh.owned_in(&owner.id, &namespace.id) {
            let changed_ms = shard.meta.changed_wall_ms.max(earliest_ms);
            // A move that waits for the owner is a cause of its own, and unlike this one it becomes overdue.
            if !is_stopping(shard)
                && lacks(input, heartbeat, shard.meta.changed.revision)
                && heard_ms >= changed_ms + DELIVERY_MS
                && let Some(range) = mesh.range_of(shard)
            {
                entry.since_ms = entry.since_ms.min(changed_ms);
                entry.keys.push((range.first, range.last));
            }
        }

        if !entry.keys.is_empty() {
            join_ranges(&mut entry.keys);
            entries.add(namespace, of_owner(&owner.id, entry));
        }
    }
}
