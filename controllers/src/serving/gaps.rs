//! The times in which this node saw no working leader. Every node follows them, because it may be the next leader.

use std::{mem, sync::Arc, time::Duration};

use parking_lot::Mutex;
use raft::env::Clock;
use statemachine::Role;
use tokio::time::sleep;

/// A time without a quorum that ended earlier than this and in another term was ended by another leader.
const TAKE_OVER_MAX: Duration = Duration::from_secs(3);
/// A leader that has lasted this long has noticed and recorded the silent peers.
const SETTLED_AFTER: Duration = Duration::from_secs(10);
/// The longest time between two checks.
const CHECK_EVERY: Duration = Duration::from_secs(1);
const PAUSE_MIN: Duration = Duration::from_secs(4);

/// A period on the node's monotonic clock, which includes suspends.
#[derive(Clone, Copy)]
pub(super) struct Gap {
    pub since: Duration,
    until: Duration,
    /// True if it may have begun earlier: before this process, or while this cluster was passive.
    pub has_unseen_start: bool,
    /// The term at its end.
    term: u64,
}

#[derive(Default)]
struct State {
    /// The time and the term of the last check.
    checked: Option<(Duration, u64)>,
    has_quorum: bool,
    /// The last time without a quorum.
    leaderless: Option<Gap>,
    /// The last time of elections, pauses and short-lived leaders.
    unsettled: Option<Gap>,
}

impl State {
    fn check(&mut self, now: Duration, term: u64, has_quorum: bool, role: Role) {
        let before = self.checked.replace((now, term));
        let (checked, old_term) = before.unwrap_or((now, term));
        let had_quorum = mem::replace(&mut self.has_quorum, has_quorum);
        let is_paused = now > checked + PAUSE_MIN;
        let extend = |old: Option<Gap>, since| Gap {
            since: old.map_or(since, |old| old.since),
            until: now,
            has_unseen_start: old.map_or(before.is_none(), |old| old.has_unseen_start),
            term,
        };
        if !had_quorum {
            self.leaderless = Some(extend(self.leaderless, now));
        } else if !has_quorum {
            // A short quorum does not end the first gap, but may have renewed leases.
            let recent = self.leaderless.filter(|gap| now < gap.until + TAKE_OVER_MAX);
            self.leaderless = Some(Gap {
                since: now,
                ..extend(recent, now)
            });
        }
        if !(had_quorum && has_quorum) || term != old_term || is_paused {
            self.unsettled = Some(extend(self.unsettled, checked));
        }
        self.unsettled.take_if(|gap| now >= gap.until + SETTLED_AFTER);
        // Another cluster has granted the leases, so these were no gaps of the mesh. That cluster's gaps are unknown.
        if has_quorum && role == Role::Passive {
            self.leaderless = None;
            self.unsettled = Some(Gap {
                has_unseen_start: true,
                ..extend(None, now)
            });
        }
    }
}

/// This node's latest gaps. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Gaps(Arc<Mutex<State>>);

impl Gaps {
    /// Records each gap, until the node stops.
    ///
    /// An active cluster's leader without the mesh lease grants no lease either, so it counts as lacking a quorum.
    pub async fn follow(self, handle: raft::Handle, clock: Arc<dyn Clock>) {
        let (mut status, mut serving) = (handle.watch_status(), handle.watch_serving());
        let summary = |status: &raft::Status| (status.term, status.quorum.ok, status.is_leader());
        loop {
            let seen @ (term, has_quorum, leads) = summary(&status.borrow());
            let (now, role) = (clock.monotonic(), handle.view().state().role());
            let is_barred = leads && !handle.may_serve() && role == Role::Active;
            self.0.lock().check(now, term, has_quorum && !is_barred, role);
            let has_stopped = tokio::select! {
                biased;
                changed = status.wait_for(|next| summary(next) != seen) => changed.is_err(),
                changed = serving.changed() => changed.is_err(),
                () = sleep(CHECK_EVERY) => false,
            };
            if has_stopped {
                return;
            }
        }
    }

    pub(super) fn has_quorum(&self) -> bool {
        self.0.lock().has_quorum
    }

    /// Returns a time without a quorum that has just ended, once.
    pub(super) fn take_leaderless(&self, now: Duration) -> Option<Gap> {
        let State {
            checked, leaderless, ..
        } = &mut *self.0.lock();
        leaderless.take_if(|gap| {
            let is_own = checked.is_some_and(|(_, term)| term == gap.term);
            now < gap.until + if is_own { SETTLED_AFTER } else { TAKE_OVER_MAX }
        })
    }

    /// Returns the time up to now in which no leader has lasted.
    pub(super) fn unsettled(&self) -> Option<Gap> {
        self.0.lock().unsettled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_lived_leaders_and_pauses_prolong_the_unsettled_time_but_not_the_leaderless_one() {
        let mut state = State::default();
        let mut run = |seconds: std::ops::Range<u64>, term, has_quorum| {
            seconds.for_each(|second| state.check(Duration::from_secs(second), term, has_quorum, Role::Active));
            [state.leaderless, state.unsettled].map(|gap| gap.map(|gap| (gap.since.as_secs(), gap.has_unseen_start)))
        };
        assert_eq!(run(0..2, 0, false), [Some((0, true)); 2]);
        assert_eq!(run(2..20, 1, true)[1], None);
        run(20..30, 1, false);
        run(30..35, 2, true);
        run(35..44, 3, true);
        assert_eq!(run(60..62, 3, false), [Some((60, false)), Some((19, false))]);
    }

    #[test]
    fn cluster_that_returns_as_a_passive_one_has_no_gap_at_its_failback() {
        for (returned_as, has_gap) in [(Role::Active, true), (Role::Passive, false)] {
            let mut state = State::default();
            for (second, has_quorum, role) in [
                (0, true, Role::Active),
                (22, false, Role::Active),
                (23, true, returned_as),
                (24, true, Role::Active),
            ] {
                state.check(Duration::from_secs(second), 1, has_quorum, role);
            }
            assert_eq!(state.leaderless.is_some(), has_gap);
            assert_eq!(
                state.unsettled.map(|gap| gap.since.as_secs()),
                Some(if has_gap { 0 } else { 23 })
            );
        }
    }
}
