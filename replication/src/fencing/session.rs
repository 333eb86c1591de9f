//! In-memory state of one Raft leadership term: the cluster's ballot and its contacts with the other voters.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::Error;
use statemachine::cluster::{Fence, FenceCause};
use statemachine::record::{ClusterPhase, Voter, VoterVersion};
use statemachine::{Role, State, Term};
use tokio::time::Instant;

use super::{Fencing, voter_config};
use crate::ballot::{Ballot, Claim, LEASE, VoterHardState};
use crate::elector::Elector;
use crate::wire::fencing::{ClusterReport, Health, ProbeReply};

/// A new leader of the active cluster needs less time than this to obtain the lease.
const UNLEASED_GRACE: Duration = Duration::from_secs(2);

/// A leader's state. All times are on its monotonic clock.
#[derive(Debug)]
pub(crate) struct Session {
    pub raft_term: u64,
    pub started: Duration,
    pub elector: Elector,
    /// Has an entry for each party whose first probe has ended.
    pub contacts: BTreeMap<Voter, Contact>,
    /// The latest promise of each voter to this cluster, including its own.
    pub grants: BTreeMap<Voter, Grant>,
}

/// The results of probing one party.
#[derive(Debug, Default)]
pub(crate) struct Contact {
    /// The latest reply and its arrival.
    pub reply: Option<(ProbeReply, Duration)>,
    /// The failure of the latest probe.
    pub error: Option<String>,
    /// The arrival of the first of consecutive replies in which an active cluster reported that it may not serve.
    unleased_since: Option<Duration>,
}

impl Contact {
    pub fn record(&mut self, reply: &ProbeReply, now: Duration) {
        let report = reply.cluster.as_ref();
        let is_unleased = report.is_some_and(|report| report.role == Role::Active && !report.serving);
        self.unleased_since = is_unleased.then(|| self.unleased_since.unwrap_or(now));
        self.reply = Some((reply.clone(), now));
    }

    /// Returns true if the party is active and keeps reporting that it has no lease.
    pub fn lacks_lease(&self) -> bool {
        let reports = self.unleased_since.zip(self.reply.as_ref());
        self.error.is_none() && reports.is_some_and(|(first, (_, last))| *last >= first + UNLEASED_GRACE)
    }
}

/// A promise that this cluster holds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Grant {
    pub term: Term,
    /// The end of the lease that it supports.
    pub until: Duration,
    /// The voter configuration that the voter has stored.
    pub version: VoterVersion,
}

/// Returns true if the cluster may have lost votes and units that it had committed.
pub(crate) fn is_recovered(state: &State) -> bool {
    state
        .cluster
        .fence()
        .is_some_and(|fence| fence.cause.has_lost_history())
}

impl Session {
    /// Returns a party's latest reply, unless it is older than a lease.
    pub fn recent_reply(&self, party: &Voter, now: Duration) -> Option<&ProbeReply> {
        let (reply, at) = self.contacts.get(party)?.reply.as_ref()?;
        (now < *at + LEASE).then_some(reply)
    }

    /// Brings the ballot up to date with the cluster's log.
    fn sync_ballot(&mut self, state: &State, own: &Voter) {
        let (elector, voters) = (&mut self.elector, voter_config(state));
        elector.observe(state.mesh.term(), voters.version, state.mesh.active_cluster());
        if let Some(Fence {
            term,
            cause: FenceCause::Superseded { by },
        }) = state.cluster.fence()
        {
            elector.observe(*term, voters.version, Some(by));
        }
        if let Some(vote) = state.cluster.vote() {
            elector.ballot.known.vote = elector.ballot.known.vote.max(vote.epoch);
        }
        if is_recovered(state) {
            elector.rejoin(voters.sets().flatten().filter(|voter| *voter != own).cloned());
        } else {
            elector.ballot.informed = state.role() != Role::Empty;
        }
    }
}

fn leadership_changed() -> Error {
    Error::unavailable("the cluster's leadership changed")
}

impl Fencing {
    /// Confirms with a quorum that this node leads, and returns its Raft term.
    ///
    /// Every report, promise and vote needs this first, because a deposed leader does not know its successor's votes.
    pub async fn confirm_leadership(&self, deadline: Instant) -> Result<u64, Error> {
        let raft_term = self.ctx.raft.status().term;
        self.ctx.raft.confirm_leadership(deadline).await?;
        self.check_raft_term(raft_term)?;
        let mut session = self.session.lock();
        if session.as_ref().is_none_or(|session| session.raft_term < raft_term) {
            let started = self.ctx.clock.monotonic();
            let elector = Elector::new(Ballot::start(VoterHardState::default(), false, started), None, started);
            let (contacts, grants) = Default::default();
            *session = Some(Session {
                raft_term,
                started,
                elector,
                contacts,
                grants,
            });
        }
        Ok(raft_term)
    }

    pub(super) fn check_raft_term(&self, raft_term: u64) -> Result<(), Error> {
        (self.ctx.raft.status().term == raft_term)
            .then_some(())
            .ok_or_else(leadership_changed)
    }

    /// Runs `work` with the session of a Raft term, the latest state and the present time.
    pub fn in_session<T>(
        &self,
        raft_term: u64,
        work: impl FnOnce(&mut Session, &State, Duration) -> T,
    ) -> Result<T, Error> {
        let mut session = self.session.lock();
        let session = session
            .as_mut()
            .filter(|session| session.raft_term == raft_term)
            .ok_or_else(leadership_changed)?;
        let view = self.ctx.raft.view();
        session.sync_ballot(view.state(), &self.own_voter());
        Ok(work(session, view.state(), self.ctx.clock.monotonic()))
    }

    /// Reads the session without confirming leadership. Returns `None` if this node does not lead.
    pub fn read_session<T>(&self, read: impl FnOnce(&Session, &State, Duration) -> T) -> Option<T> {
        let raft_term = (*self.leadership.borrow())?.raft_term;
        self.in_session(raft_term, |session, state, now| read(session, state, now))
            .ok()
    }

    pub fn claim(&self, state: &State) -> Claim {
        Claim {
            cluster: self.ctx.cluster_id().clone(),
            term: state.mesh.term(),
            version: voter_config(state).version,
        }
    }

    pub fn cluster_report(&self, state: &State) -> ClusterReport {
        let (mesh, quorum) = (&state.mesh, self.ctx.raft.status().quorum);
        let enrolled = mesh.topology().into_iter().flat_map(|topology| &topology.clusters);
        let roster = enrolled.filter(|(id, enrolled)| {
            let in_service = mesh
                .cluster(id)
                .is_some_and(|cluster| cluster.state != ClusterPhase::Maintenance);
            let voter = Voter::Cluster((*id).clone());
            (enrolled.seeded && in_service) || voter_config(state).sets().any(|set| set.contains(&voter))
        });
        ClusterReport {
            claim: self.claim(state),
            role: state.role(),
            position: mesh.position(),
            serving: state.role() == Role::Active && self.ctx.raft.may_serve(),
            recovered: is_recovered(state),
            roster: roster.map(|(id, _)| id.clone()).collect(),
            endpoints: self.ctx.own_endpoints(),
            level: self.ctx.raft.lowest_level(),
            health: Health {
                voters: quorum.voters,
                responding: quorum.reachable,
                alarms: state.cluster.alarms().count(),
            },
        }
    }
}
