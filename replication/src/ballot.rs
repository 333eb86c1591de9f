//! The rules of one voter, as a pure value. Clusters, the witness and the model checker all use it.
//!
//! A voter gives two things. A *promise* to the active cluster excludes every vote for another cluster for
//! [`PROMISE`]. A *vote* for an epoch excludes every later promise in a lower epoch. A lease needs the promises of a
//! majority, and a new epoch needs the votes of a majority. So the old lease has ended before a new epoch begins.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use statemachine::{ClusterId, Epoch, Term, record::VoterVersion};

/// The length of a lease, counted by the active cluster from sending the renewal.
pub const LEASE: Duration = Duration::from_secs(5);
/// The length of a promise, counted by the voter from receiving the renewal.
pub const PROMISE: Duration = Duration::from_secs(6);

// A promise outlasts its lease if each clock's rate is off by at most 1 %.
const _: () = assert!(PROMISE.as_millis() * 99 >= LEASE.as_millis() * 101);

/// A voter's durable state, which must survive a restart. Each field only increases.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct VoterHardState {
    /// The highest epoch that the voter has voted for.
    pub vote: Epoch,
    /// The highest term that some cluster is known to have committed.
    pub term: Term,
    /// The newest voter configuration known. Every new epoch begins with a new version.
    pub version: VoterVersion,
}

impl VoterHardState {
    /// Returns the highest epoch that is in use or was voted for.
    #[must_use]
    pub fn highest_epoch(&self) -> Epoch {
        self.vote.max(self.term.epoch)
    }
}

/// A cluster's identity, with its committed term and voter configuration.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Claim<C = ClusterId> {
    /// The cluster.
    pub cluster: C,
    /// The last term in its history.
    pub term: Term,
    /// The voter configuration in its history.
    pub version: VoterVersion,
}

/// The command that a candidate needs a new epoch for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Bid {
    /// An emergency takeover, which may truncate history.
    Seize,
    /// The active cluster moves past the epoch of an abandoned takeover. History must not be truncated.
    Reclaim,
}

/// A promise to vote for no other cluster.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Promise<C> {
    /// The cluster that it was given to.
    pub holder: C,
    /// The epoch that it was given for.
    pub epoch: Epoch,
    /// Its end, on the voter's monotonic clock.
    pub until: Duration,
}

/// The reason why a voter gives no promise or no vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Denial {
    /// The voter has lost its state.
    #[error("it is new or was recovered, and has not heard from all other voters yet")]
    Uninformed,
    /// A newer term exists.
    #[error("it knows a newer term")]
    Superseded,
    /// The voter has voted for a higher epoch.
    #[error("it has voted for a higher epoch")]
    Outvoted,
    /// The voter is a cluster whose log does not name the epoch.
    #[error("it has not replicated the start of this epoch yet")]
    EpochNotStored,
    /// The candidate missed a voter change or a whole epoch.
    #[error("it knows a change of voters or an epoch that the candidate has missed")]
    StaleVoters,
    /// A promise to another cluster lasts, or may last, this much longer.
    #[error("its promise to another cluster lasts {} ms longer", .0.as_millis())]
    Promised(Duration),
    /// The voter is a cluster whose history does not describe the caller.
    #[error("it has no descriptor of this cluster")]
    NoDescriptor,
}

/// The state of one voter. The caller must persist `known` before it sends a promise or a vote.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Ballot<C = ClusterId> {
    /// The durable part.
    pub known: VoterHardState,
    /// False while a voter that lost its state has not heard from all the others.
    pub informed: bool,
    /// The latest promise since the start.
    pub promise: Option<Promise<C>>,
    /// The time by which promises from before the start have ended. Promises are not stored.
    pub quiet_until: Duration,
}

impl<C: Clone + Eq> Ballot<C> {
    /// Returns the state of a witness that starts, or of a cluster whose leader has just been confirmed.
    #[must_use]
    pub fn start(known: VoterHardState, informed: bool, now: Duration) -> Self {
        Self {
            known,
            informed,
            promise: None,
            quiet_until: if statemachine::is_planted("forgotten-promise") {
                now
            } else {
                now + PROMISE
            },
        }
    }

    /// Records a committed term and its voter configuration.
    pub fn observe(&mut self, term: Term, version: VoterVersion) {
        self.known.version = self.known.version.max(version);
        self.known.term = self.known.term.max(term);
    }

    /// Merges another voter's state. A voter that lost its state also adopts the vote, because it may have cast the
    /// same one.
    pub fn learn(&mut self, other: &VoterHardState) {
        self.observe(other.term, other.version);
        if !self.informed {
            self.known.vote = self.known.vote.max(other.vote);
        }
    }

    /// Gives the active cluster a promise. `stored` is the highest epoch that this voter would know after a restart.
    ///
    /// # Errors
    /// The rule that forbids it.
    pub fn renew(&mut self, active: &Claim<C>, stored: Epoch, now: Duration) -> Result<(), Denial> {
        self.observe(active.term, active.version);
        let epoch = active.term.epoch;
        if !self.informed {
            return Err(Denial::Uninformed);
        }
        if active.term < self.known.term {
            return Err(Denial::Superseded);
        }
        if epoch < self.known.vote {
            return Err(Denial::Outvoted);
        }
        if stored < epoch {
            return Err(Denial::EpochNotStored);
        }
        // Within an epoch the holder changes only by a hand-over, which the previous holder has committed itself.
        match self.conflicting_promise(&active.cluster, now) {
            Some(promise) if promise.epoch != epoch => return Err(Denial::Promised(promise.until - now)),
            Some(_) | None => self.give_promise(&active.cluster, epoch, now),
        }
        Ok(())
    }

    /// Checks that a candidate would get a vote for a high enough epoch. Changes nothing.
    ///
    /// # Errors
    /// The rule that forbids it. [`Denial::Promised`] means that no other rule does.
    pub fn pre_vote(&self, candidate: &Claim<C>, bid: Bid, now: Duration) -> Result<(), Denial> {
        if !self.informed {
            return Err(Denial::Uninformed);
        }
        if bid == Bid::Reclaim && candidate.term < self.known.term {
            return Err(Denial::Superseded);
        }
        if candidate.version < self.known.version {
            return Err(Denial::StaleVoters);
        }
        let promise = self.conflicting_promise(&candidate.cluster, now);
        let until = promise.map_or(now, |promise| promise.until).max(self.quiet_until);
        if until > now && !statemachine::is_planted("hasty-promotion") {
            return Err(Denial::Promised(until - now));
        }
        Ok(())
    }

    /// Votes for a candidate's epoch. The vote comes with a promise, which gives the candidate time to commit.
    ///
    /// # Errors
    /// The rule that forbids it.
    pub fn vote(&mut self, candidate: &Claim<C>, bid: Bid, epoch: Epoch, now: Duration) -> Result<(), Denial> {
        self.pre_vote(candidate, bid, now)?;
        let promise = self.promise.as_ref();
        let is_repeat = promise.is_some_and(|promise| promise.epoch == epoch && promise.until > now);
        if epoch <= self.known.term.epoch || (epoch <= self.known.vote && !is_repeat) {
            return Err(Denial::Outvoted);
        }
        self.known.vote = epoch;
        self.give_promise(&candidate.cluster, epoch, now);
        Ok(())
    }

    fn conflicting_promise(&self, cluster: &C, now: Duration) -> Option<&Promise<C>> {
        let promise = self.promise.as_ref();
        promise.filter(|promise| promise.holder != *cluster && promise.until > now)
    }

    fn give_promise(&mut self, holder: &C, epoch: Epoch, now: Duration) {
        self.promise = Some(Promise {
            holder: holder.clone(),
            epoch,
            until: now + PROMISE,
        });
    }
}
