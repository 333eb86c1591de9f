//! Applies probes to a [`Ballot`]. A cluster's leader and the witness share this.

use std::collections::BTreeSet;
use std::time::Duration;

use statemachine::record::{Voter, VoterVersion};
use statemachine::{ClusterId, Epoch, Revision, Term};

use crate::ballot::{Ballot, Claim, Denial, PROMISE};
use crate::wire::fencing::{ClusterReport, Hearing, Motion, Probe, VoterReport};

/// Maximum number of reporters that an uninformed voter remembers.
const REPORTERS_MAX: usize = 64;

/// A voter's ballot, with the active cluster that it reports to other voters.
#[derive(Debug)]
pub(crate) struct Elector {
    pub ballot: Ballot,
    /// The active cluster of the highest known term.
    pub active: Option<ClusterId>,
    /// The informed voters that have reported while this one is uninformed.
    reporters: BTreeSet<Voter>,
    /// The start of [`Hearing::silence`].
    heard: Duration,
    named: Option<(Term, Revision)>,
}

impl Elector {
    pub fn new(ballot: Ballot, active: Option<ClusterId>, now: Duration) -> Self {
        Self {
            ballot,
            active,
            reporters: BTreeSet::new(),
            heard: now,
            named: None,
        }
    }

    /// Merges the reports in another cluster's probe.
    pub fn merge_probe(&mut self, probe: &Probe) {
        let ClusterReport { claim, position, .. } = &probe.cluster;
        self.merge_report(&Voter::Cluster(claim.cluster.clone()), &probe.voter);
        if probe.motion == Motion::Renew {
            self.named = self.named.max(Some((claim.term, position.revision)));
        }
    }

    pub fn hearing(&self, now: Duration) -> Hearing {
        Hearing {
            silence: now.saturating_sub(self.heard),
            named: self.named,
            votes: self.ballot.informed,
            obstacle: None,
        }
    }

    /// Records a committed term.
    pub fn observe(&mut self, term: Term, version: VoterVersion, active: Option<&ClusterId>) {
        if term > self.ballot.known.term {
            self.active = active.cloned();
        }
        self.ballot.observe(term, version);
    }

    /// Merges another voter's report.
    pub fn merge_report(&mut self, from: &Voter, report: &VoterReport) {
        self.observe(report.known.term, report.known.version, report.active.as_ref());
        self.ballot.learn(&report.known);
        if report.informed && !self.ballot.informed && self.reporters.len() < REPORTERS_MAX {
            self.reporters.insert(from.clone());
        }
    }

    /// Lets a voter that lost its state take part again, once all of `others` have reported.
    pub fn rejoin(&mut self, mut others: impl Iterator<Item = Voter>) {
        self.ballot.informed |= others.all(|other| self.reporters.contains(&other));
    }

    /// Decides a motion. See [`Ballot::renew`] for `stored`.
    pub fn decide(&mut self, claim: &Claim, motion: Motion, stored: Epoch, now: Duration) -> Result<(), Denial> {
        if matches!(motion, Motion::Renew | Motion::Vote(..)) {
            self.heard = now;
        }
        match motion {
            Motion::None => Ok(()),
            Motion::Renew => self.ballot.renew(claim, stored, now),
            Motion::PreVote(bid) => self.ballot.pre_vote(claim, bid, now),
            Motion::Vote(bid, epoch) => self.ballot.vote(claim, bid, epoch, now),
        }
    }

    pub fn report(&self, now: Duration) -> VoterReport {
        let promise = self.ballot.promise.as_ref();
        VoterReport {
            known: self.ballot.known,
            active: self.active.clone(),
            informed: self.ballot.informed,
            promise: promise.map(|promise| (promise.holder.clone(), (now + PROMISE).saturating_sub(promise.until))),
        }
    }
}
