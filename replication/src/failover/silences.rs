//! The voters' reports of the active cluster's silence, as a pure value. Times are on the asker's monotonic clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use statemachine::record::Voter;
use statemachine::{Revision, Term};

use crate::fencing::has_majority;
use crate::wire::fencing::Hearing;

/// After a longer time without its reply, the voter or the asker may have been paused or cut off.
const GAP_MAX: Duration = Duration::from_secs(3);

#[derive(Debug)]
struct Reply {
    hearing: Hearing,
    asked: Duration,
    counted: Duration,
}

/// The latest reply of each voter.
#[derive(Debug, Default)]
pub(super) struct Silences(BTreeMap<Voter, Reply>);

impl Silences {
    /// Drops the replies that are old, or from other parties.
    pub fn retain(&mut self, voters: &BTreeSet<Voter>, now: Duration) {
        self.0
            .retain(|voter, reply| voters.contains(voter) && now <= reply.asked + GAP_MAX);
    }

    pub fn record(&mut self, voter: Voter, hearing: Hearing, asked: Duration) {
        let before = self.0.get(&voter);
        let watched = before.map_or(Duration::ZERO, |one| one.counted + asked.saturating_sub(one.asked));
        let counted = hearing.silence.min(watched);
        self.0.insert(
            voter,
            Reply {
                hearing,
                asked,
                counted,
            },
        );
    }

    pub fn restart(&mut self) {
        self.0.values_mut().for_each(|reply| reply.counted = Duration::ZERO);
    }

    pub fn hearing(&self, voter: &Voter) -> Option<&Hearing> {
        self.0.get(voter).map(|reply| &reply.hearing)
    }

    /// Returns the part of a voter's silence in which it kept replying. No pause and no jump of a clock adds to that.
    pub fn counted(&self, voter: &Voter) -> Duration {
        self.0.get(voter).map_or(Duration::ZERO, |reply| reply.counted)
    }

    /// Returns the age of the last renewal that any voter remembers.
    pub fn since_renewal(&self) -> Option<Duration> {
        let informed = self.0.values().filter(|reply| reply.hearing.named.is_some());
        informed.map(|reply| reply.hearing.silence).min()
    }

    /// Returns the last position that the active cluster has named, if a majority knows of no later lease.
    ///
    /// A restarted voter has forgotten its renewals. It counts only if it started within `wait` after that position's.
    pub fn last_named(&self, voters: &BTreeSet<Voter>, wait: Duration) -> Option<(Term, Revision)> {
        let silence = self.since_renewal()?;
        let vouches = |voter: &Voter| self.hearing(voter).is_some_and(|one| one.silence + wait >= silence);
        self.newest_named().filter(|_| has_majority(voters, vouches))
    }

    /// Returns the last position that the active cluster has named to any voter.
    pub fn newest_named(&self) -> Option<(Term, Revision)> {
        self.0.values().filter_map(|reply| reply.hearing.named).max()
    }
}

/// Checks that a cluster at `own` lacks at most `limit` revisions of the `named` position.
pub(super) fn check_loss(named: Option<(Term, Revision)>, own: (Term, Revision), limit: u64) -> Result<(), String> {
    let (term, revision) =
        named.ok_or("the loss has no bound, because voters have restarted since the last renewal")?;
    match revision.0.saturating_sub(own.1.0) {
        _ if term > own.0 => Err("it has missed a failover".to_owned()),
        lacking if term == own.0 && lacking > limit => Err(format!(
            "it lacks {lacking} revisions, and `replication.auto_failover_loss` is {limit}"
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voter(name: &str) -> Voter {
        Voter::Witness(name.to_owned())
    }

    fn voters() -> BTreeSet<Voter> {
        ["a", "b", "c"].map(voter).into()
    }

    fn hearing(silence_s: u64, revision: Option<u64>) -> Hearing {
        Hearing {
            silence: Duration::from_secs(silence_s),
            named: revision.map(|revision| (Term::default(), Revision(revision))),
            votes: true,
            obstacle: None,
        }
    }

    #[test]
    fn pause_jump_and_renewal_do_not_count_as_silence() {
        let mut silences = Silences::default();
        for (at_s, reported_s, counted_s) in [
            (0, 50, 0),
            (2, 52, 2),
            (3, 900, 3),
            (30, 927, 0),
            (32, 929, 2),
            (33, 0, 0),
        ] {
            let at = Duration::from_secs(at_s);
            silences.retain(&voters(), at);
            silences.record(voter("a"), hearing(reported_s, Some(1)), at);
            assert_eq!(silences.counted(&voter("a")).as_secs(), counted_s, "at {at_s} s");
        }
    }

    #[test]
    fn loss_is_bounded_by_the_voter_that_heard_the_active_cluster_last() {
        for (own, other, refusal) in [
            (hearing(900, Some(5)), hearing(10, Some(105)), ""),
            (hearing(900, Some(5)), hearing(10, Some(106)), "it lacks 101"),
            (hearing(15, Some(5)), hearing(10, None), ""),
            (hearing(900, Some(5)), hearing(10, None), "the loss has"),
            (hearing(10, None), hearing(10, None), "the loss has"),
        ] {
            let mut silences = Silences::default();
            silences.record(voter("a"), own, Duration::ZERO);
            silences.record(voter("b"), other, Duration::ZERO);
            let named = silences.last_named(&voters(), Duration::from_secs(10));
            let why = check_loss(named, (Term::default(), Revision(5)), 100)
                .err()
                .unwrap_or_default();
            assert_eq!(why.get(..12).unwrap_or_default(), refusal);
        }
    }
}
