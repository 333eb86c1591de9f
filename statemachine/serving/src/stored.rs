//! The replicated part of the observations: selecting it, and reading it back from the history.

use std::{cmp::Reverse, collections::BTreeMap};

use crate::outage::LONG_MS;
use statemachine::{
    NamespaceId,
    record::{Cause, Observation, Observations},
};

/// A shorter obstacle is part of an ordinary move or start, and is not worth a write.
const STORED_MIN_MS: u64 = 2_000;
/// If more peers lost their leases with the control plane, one entry stands for all owners.
const SINGLE_LEASES_MAX: usize = 16;
/// The shortest time between two writes of a namespace's record.
const WRITE_GAP_MS: u64 = 2_000;
/// The time between its writes after a burst of [`WRITE_BURST`].
const FLAPPING_GAP_MS: u64 = 8_000;
const WRITE_BURST: u64 = 8;

/// Limits the writes of one namespace's record. Its times are mesh time.
#[derive(Debug, Default)]
pub(crate) struct WritePace {
    due_ms: u64,
    /// The time at which the writes so far would have ended at the slow pace.
    paced_ms: u64,
}

impl WritePace {
    /// Returns the time before which the record is not written again.
    pub fn due_ms(&self) -> u64 {
        self.due_ms
    }

    pub fn count_write(&mut self, now_ms: u64) {
        self.paced_ms = self.paced_ms.max(now_ms) + FLAPPING_GAP_MS;
        self.due_ms = (now_ms + WRITE_GAP_MS).max(self.paced_ms.saturating_sub(WRITE_BURST * FLAPPING_GAP_MS));
    }
}

/// Joins the versions of a record, oldest first, into all that they tell about one key hash.
#[must_use]
pub fn observations_of_key<'a>(
    namespace: &NamespaceId,
    hash: u64,
    versions: impl Iterator<Item = &'a Observations>,
) -> Observations {
    let mut joined = Observations::new(namespace.clone());
    let (mut ended, mut running) = (BTreeMap::new(), BTreeMap::new());
    for version in versions {
        joined.omitted = joined.omitted.max(version.omitted);
        for (name, entry) in std::mem::take(&mut running) {
            ended.insert(name, (entry, Some(version.meta.changed_wall_ms)));
        }
        for entry in version.entries.iter().filter(|entry| entry.touches(hash, hash)) {
            let name = (&entry.owner, entry.cause, entry.since_ms);
            match entry.until_ms {
                Some(_) => drop(ended.insert(name, (entry, entry.until_ms))),
                None => drop(running.insert(name, entry)),
            }
        }
    }
    ended.extend(running.into_iter().map(|(name, entry)| (name, (entry, None))));
    joined
        .entries
        .extend(ended.into_values().map(|(entry, until_ms)| Observation {
            until_ms,
            keys: Vec::new(),
            ..entry.clone()
        }));
    joined
}

/// Returns the record to write, or `None` if `stored` tells enough. Forgetting an ended entry needs no write.
pub(crate) fn to_store(observed: &Observations, stored: Option<&Observations>, now_ms: u64) -> Option<Observations> {
    let mut next = Observations::new(observed.namespace.clone());
    let empty = next.clone();
    let stored = stored.unwrap_or(&empty);
    let is_wanted = |entry: &&Observation| {
        let mut known = stored.of_owner(entry.owner.as_ref()).iter();
        entry.until_ms.unwrap_or(now_ms).saturating_sub(entry.since_ms) >= STORED_MIN_MS
            || known.any(|known| (known.cause, known.since_ms) == (entry.cause, entry.since_ms))
    };
    let mut wanted: Vec<Observation> = observed.entries.iter().filter(is_wanted).cloned().collect();
    join_lost_leases(&mut wanted);
    wanted.sort_by_key(|entry| (entry.owner.is_some(), Reverse(entry.until_ms.unwrap_or(u64::MAX))));
    let mut room = Observations::RANGES_MAX;
    for entry in wanted {
        if next.entries.len() < Observations::ENTRIES_MAX && entry.keys.len() <= room {
            room -= entry.keys.len();
            next.entries.push(entry);
        } else {
            next.omitted = next.omitted.saturating_add(1);
        }
    }
    next.entries.sort();
    let long = observed
        .starts
        .iter()
        .filter(|start| now_ms.saturating_sub(start.since_ms) >= LONG_MS);
    next.starts.extend(long.take(Observations::RANGES_MAX));
    next.last_outage = observed.last_outage;
    let is_known = next.entries.iter().all(|entry| stored.entries.contains(entry))
        && stored
            .entries
            .iter()
            .all(|entry| entry.until_ms.is_some() || next.entries.contains(entry))
        && (&next.starts, next.last_outage, next.omitted > 0)
            == (&stored.starts, stored.last_outage, stored.omitted > 0);
    (!is_known).then_some(next)
}

/// Replaces many leases that were lost with the control plane by the one that ended in the middle.
fn join_lost_leases(entries: &mut Vec<Observation>) {
    let is_lost = |entry: &Observation| entry.cause == Cause::ControlPlaneDown && entry.owner.is_some();
    if entries.iter().filter(|entry| is_lost(entry)).count() > SINGLE_LEASES_MAX {
        let mut lost: Vec<_> = entries.extract_if(.., |entry| is_lost(entry)).collect();
        lost.sort_by_key(|entry| entry.until_ms.unwrap_or(u64::MAX));
        entries.push(Observation {
            owner: None,
            ..lost.swap_remove(lost.len() / 2)
        });
    }
}
