//! Bounds the length of outstanding leases, which earlier leaders may have granted under older settings.
//! Also bounds new leases by the length that a passive cluster would wait for after an emergency promotion.

use raft::{Error, View};
use statemachine::{
    Revision,
    presence::Terms,
    record::{Config, Kind, Record, Settings},
};

/// Maximum number of changes searched for a longer lease.
pub(super) const CHANGES_MAX: usize = 64;

/// Cache of the bounds of the lease that follows `presence.lease`.
#[derive(Debug, Default)]
pub(super) struct UsualLease {
    /// The settings version for which the cached value is valid, and its expiry in mesh time.
    valid_for: Option<(u64, u64)>,
    longest_ms: u64,
    /// The last result of [`shortest_from`], with its settings version and revision.
    grantable: Option<((u64, Revision), u64)>,
}

impl UsualLease {
    /// Returns the lease to grant, in ms. A longer setting applies only once every passive cluster has it, or its
    /// history hold has expired.
    ///
    /// # Errors
    /// History could not be read.
    pub fn grantable_ms(&mut self, view: &View, now_ms: u64) -> Result<u64, Error> {
        let mesh = &view.state().mesh;
        let Some((replicated, _)) = mesh.oldest_hold(now_ms) else {
            return Ok(mesh.settings().presence_lease_ms);
        };
        let key = (mesh.config().map_or(0, |config| config.meta.version), replicated);
        let lease_ms = match self.grantable {
            Some((cached, lease_ms)) if cached == key => lease_ms,
            Some(_) | None => shortest_from(view, replicated)?,
        };
        self.grantable = Some((key, lease_ms));
        Ok(lease_ms)
    }

    /// Returns the longest lease that may still be valid, in ms.
    ///
    /// # Errors
    /// History could not be read.
    pub fn longest_ms(&mut self, view: &View, now_ms: u64) -> Result<u64, Error> {
        let mesh = &view.state().mesh;
        if statemachine::is_planted("forgotten-longer-lease") {
            return Ok(mesh.settings().presence_lease_ms);
        }
        let version = mesh.config().map_or(0, |config| config.meta.version);
        if self
            .valid_for
            .is_none_or(|(cached, until)| cached != version || until <= now_ms)
        {
            let since_ms = now_ms.saturating_sub(Terms::of(mesh.settings()).lookback_ms());
            self.longest_ms = longest_since(view, since_ms, Terms::lease_max_ms())?;
            let now_in_force = self.longest_ms == mesh.settings().presence_lease_ms;
            // An older, longer lease is rechecked every second until it is too old to matter.
            let until_ms = if now_in_force {
                u64::MAX
            } else {
                now_ms.saturating_add(1_000)
            };
            self.valid_for = Some((version, until_ms));
        }
        Ok(self.longest_ms)
    }
}

/// Returns the failure detection parameters at a retained revision, with the longest lease that was valid then.
/// `at_ms` is that revision's mesh time.
///
/// # Errors
/// History could not be read.
pub(super) fn longest_terms_at(view: &View, revision: Revision, at_ms: u64) -> Result<Terms, Error> {
    let (settings, last_change) = settings_at(view, revision)?;
    let terms = Terms::of(&settings);
    let since_ms = at_ms.saturating_sub(terms.lookback_ms());
    let lease_ms = longest_up_to(view, terms.lease_ms, last_change, since_ms, Terms::lease_max_ms())?;
    Ok(Terms { lease_ms, ..terms })
}

/// Returns the settings after a revision, and the revision that had last changed them.
fn settings_at(view: &View, revision: Revision) -> Result<(Settings, Option<Revision>), Error> {
    Ok(match view.record_at(Kind::Config, Config::ID, revision)? {
        Some(Record::Config(config)) => (
            Settings::from_overrides(&config.overrides),
            Some(config.meta.changed.revision),
        ),
        Some(_) | None => (Settings::default(), None),
    })
}

/// Read access to the history of one lease: that of the settings, or that of a namespace.
pub(super) trait LeaseHistory {
    /// Returns the current lease length, in ms.
    fn lease_ms(&self) -> u64;
    /// Returns the revision that last changed the lease, or `None` if it was never set.
    fn last_change(&self) -> Option<Revision>;
    /// Returns up to [`CHANGES_MAX`] retained revisions before `revision` that may have changed the lease, newest first.
    fn changes_before(&self, revision: Revision) -> Result<Vec<Revision>, Error>;
    /// Returns the oldest retained revision.
    fn oldest(&self) -> Revision;
    /// Returns a revision's mesh time in ms, or `None` if it is compacted.
    fn time_ms(&self, revision: Revision) -> Result<Option<u64>, Error>;
    /// Returns the lease length after a revision in ms, or `None` if it is compacted.
    fn lease_ms_at(&self, revision: Revision) -> Result<Option<u64>, Error>;
}

impl LeaseHistory for View {
    fn lease_ms(&self) -> u64 {
        self.state().mesh.settings().presence_lease_ms
    }

    fn last_change(&self) -> Option<Revision> {
        self.state().mesh.config().map(|config| config.meta.changed.revision)
    }

    fn changes_before(&self, revision: Revision) -> Result<Vec<Revision>, Error> {
        View::changes_before(self, Kind::Config, Config::ID, revision, CHANGES_MAX)
    }

    fn oldest(&self) -> Revision {
        View::oldest(self)
    }

    fn time_ms(&self, revision: Revision) -> Result<Option<u64>, Error> {
        let recorded = self.unit(revision)?;
        Ok(recorded.map(|recorded| recorded.unit.stamp.mesh_time_ms))
    }

    fn lease_ms_at(&self, revision: Revision) -> Result<Option<u64>, Error> {
        match settings_at(self, revision) {
            Ok((settings, _)) => Ok(Some(settings.presence_lease_ms)),
            Err(Error::Compacted { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Returns the shortest lease length in force at a retained revision from `from` on.
pub(super) fn shortest_from(history: &impl LeaseHistory, from: Revision) -> Result<u64, Error> {
    let mut shortest_ms = history.lease_ms();
    let mut next = history.last_change();
    while let Some(last) = next.filter(|last| *last > from) {
        let earlier = history.changes_before(last)?;
        let later = earlier.iter().filter(|revision| **revision > from);
        for revision in later.chain([&from]) {
            shortest_ms = shortest_ms.min(history.lease_ms_at(*revision)?.unwrap_or(u64::MAX));
        }
        next = earlier.last().copied();
    }
    Ok(shortest_ms)
}

/// Returns the longest lease length in force since `since_ms`, or `max_ms` if history cannot determine it.
pub(super) fn longest_since(history: &impl LeaseHistory, since_ms: u64, max_ms: u64) -> Result<u64, Error> {
    longest_up_to(history, history.lease_ms(), history.last_change(), since_ms, max_ms)
}

/// Returns the longest lease length in force from `since_ms` up to the change `last`, which set `lease_ms`.
fn longest_up_to(
    history: &impl LeaseHistory,
    lease_ms: u64,
    last: Option<Revision>,
    since_ms: u64,
    max_ms: u64,
) -> Result<u64, Error> {
    let mut longest_ms = lease_ms;
    let Some(last) = last else {
        return Ok(longest_ms);
    };
    let oldest = history.oldest();
    let earlier = history.changes_before(last)?;
    let is_truncated = earlier.len() >= CHANGES_MAX;
    let changes = std::iter::once(last).chain(earlier);
    for revision in changes.filter(|revision| *revision >= oldest) {
        let Some(changed_ms) = history.time_ms(revision)? else {
            return Ok(max_ms);
        };
        if changed_ms < since_ms {
            return Ok(longest_ms);
        }
        let before = revision.0.saturating_sub(1);
        if before == 0 {
            // The mesh was created with these settings.
            return Ok(longest_ms);
        }
        let Some(lease_ms) = history.lease_ms_at(Revision(before))? else {
            return Ok(max_ms);
        };
        longest_ms = longest_ms.max(lease_ms);
    }
    // Changes before the oldest retained revision are unknown. They matter if that revision is recent.
    let is_complete = oldest.0 <= 1 || history.time_ms(oldest)?.is_some_and(|oldest_ms| oldest_ms < since_ms);
    Ok(if is_complete && !is_truncated {
        longest_ms
    } else {
        max_ms
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const MOST_MS: u64 = 60_000;
    /// Mesh time between two revisions.
    const STEP_MS: u64 = 1_000;

    /// Settings changes as revision and new lease length. Revision `n` happened at `n` seconds.
    struct Changes {
        changes: Vec<(u64, u64)>,
        oldest: u64,
    }

    impl Changes {
        /// The longest lease since a revision.
        fn since(&self, revision: u64) -> u64 {
            longest_since(self, revision * STEP_MS, MOST_MS).unwrap()
        }
    }

    impl LeaseHistory for Changes {
        fn lease_ms(&self) -> u64 {
            self.changes.last().map_or(10_000, |(_, lease_ms)| *lease_ms)
        }

        fn last_change(&self) -> Option<Revision> {
            self.changes.last().map(|(revision, _)| Revision(*revision))
        }

        fn changes_before(&self, below: Revision) -> Result<Vec<Revision>, Error> {
            let revisions = self.changes.iter().rev().map(|(revision, _)| *revision);
            let kept = revisions.filter(|revision| *revision < below.0 && *revision >= self.oldest);
            Ok(kept.take(CHANGES_MAX).map(Revision).collect())
        }

        fn oldest(&self) -> Revision {
            Revision(self.oldest)
        }

        fn time_ms(&self, revision: Revision) -> Result<Option<u64>, Error> {
            Ok((revision.0 >= self.oldest).then_some(revision.0 * STEP_MS))
        }

        fn lease_ms_at(&self, revision: Revision) -> Result<Option<u64>, Error> {
            let mut before = self.changes.iter().filter(|(changed, _)| *changed <= revision.0);
            let lease_ms = before.next_back().map_or(10_000, |(_, lease_ms)| *lease_ms);
            Ok((revision.0 >= self.oldest).then_some(lease_ms))
        }
    }

    #[test]
    fn settings_that_were_never_changed_have_one_lease() {
        let never = Changes {
            changes: vec![],
            oldest: 1,
        };
        assert_eq!(never.since(0), 10_000);
        let from_the_beginning = Changes {
            changes: vec![(1, 7_000)],
            oldest: 1,
        };
        assert_eq!(from_the_beginning.since(0), 7_000);
    }

    #[test]
    fn longest_past_lease_counts_while_it_may_be_outstanding() {
        let several = Changes {
            changes: vec![(1, 20_000), (30, 5_000), (40, 15_000), (50, 3_000)],
            oldest: 1,
        };
        // Each lease length applies until the next change.
        assert_eq!(several.since(20), 20_000);
        assert_eq!(several.since(30), 20_000);
        assert_eq!(several.since(31), 15_000);
        assert_eq!(several.since(50), 15_000);
        assert_eq!(several.since(51), 3_000);
        // The current lease counts if it is the longest.
        let longer = Changes {
            changes: vec![(1, 5_000), (30, 2_000), (40, 30_000)],
            oldest: 1,
        };
        assert_eq!((longer.since(20), longer.since(60)), (30_000, 30_000));
    }

    #[test]
    fn grantable_lease_is_the_shortest_that_a_passive_cluster_may_have() {
        let several = Changes {
            changes: vec![(1, 8_000), (30, 5_000), (40, 15_000), (50, 30_000)],
            oldest: 1,
        };
        let from = |revision| shortest_from(&several, Revision(revision)).unwrap();
        assert_eq!([20, 39, 40, 49, 50].map(from), [5_000, 5_000, 15_000, 15_000, 30_000]);
    }

    #[test]
    fn short_lease_is_found_behind_any_number_of_changes() {
        let restless = Changes {
            changes: Vec::from_iter((1..=200).map(|revision| (revision, if revision == 9 { 5_000 } else { 30_000 }))),
            oldest: 1,
        };
        let from = |revision| shortest_from(&restless, Revision(revision)).unwrap();
        assert_eq!([1, 9, 10].map(from), [5_000, 5_000, 30_000]);
    }

    #[test]
    fn compacted_history_assumes_maximum_lease() {
        let changes = vec![(1, 20_000), (30, 5_000), (50, 3_000)];
        // The previous change is compacted, and may have been recent.
        let cut = |oldest| Changes {
            changes: changes.clone(),
            oldest,
        };
        assert_eq!(cut(40).since(20), MOST_MS);
        assert_eq!(cut(40).since(40), MOST_MS);
        // It precedes the oldest retained revision, which is too old to matter.
        assert_eq!(cut(40).since(41), 5_000);
        // The last change itself is compacted.
        assert_eq!(cut(60).since(50), MOST_MS);
        assert_eq!(cut(60).since(61), 3_000);
        // The oldest retained revision is a change, so the value before it is unknown.
        assert_eq!(cut(50).since(45), MOST_MS);
        assert_eq!(cut(50).since(51), 3_000);
    }

    #[test]
    fn too_many_changes_assume_maximum_lease() {
        let restless = |count: u64| Changes {
            changes: (1..=count).map(|revision| (revision, 5_000)).collect(),
            oldest: 1,
        };
        assert_eq!(restless(60).since(0), 5_000);
        assert_eq!(restless(200).since(0), MOST_MS);
        assert_eq!(restless(200).since(150), 5_000);
    }
}
