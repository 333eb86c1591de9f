//! A leader's reactions to probes: fencing itself, clearing, changing the voters, and reclaiming the epoch.

use std::collections::BTreeSet;
use std::time::Duration;

use raft::Error;
use statemachine::cluster::FenceCause;
use statemachine::record::{ClusterPhase, Voter};
use statemachine::{ChangeVoters, Command, Reclaim, Revision, Role, SettleVoters, State, Term, TimelineId};
use tokio::time::sleep;

use super::{Fencing, Session, has_majority, step_deadline, voter_config};
use crate::ballot::Bid;

/// Pause after an attempt to change the voters or to reclaim. A success restarts the loop at once.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(500);
/// The lease that must be left under the new voters before a change proceeds.
const LEASE_MARGIN: Duration = Duration::from_secs(2);

/// A history that another party knows, and that the active cluster lacks.
struct Outdated {
    term: Term,
    /// The last revision of that history, or 0 if only its term is known.
    revision: Revision,
    cause: FenceCause,
}

impl Outdated {
    fn is_known_to(&self, state: &State) -> bool {
        (self.term, self.revision) <= (state.mesh.term(), state.mesh.position().revision)
    }
}

impl Fencing {
    /// Fences an active cluster whose history is outdated. Otherwise marks it as cleared to serve.
    pub(super) async fn guard_role(&self, parties: &BTreeSet<Voter>) {
        let mut probed = self.probed.subscribe();
        loop {
            let lease = self.ctx.raft.mesh_lease();
            let is_alone = !parties.iter().any(|party| matches!(party, Voter::Cluster(_)));
            // Until leadership is confirmed, the state may lack the clusters that were enrolled last.
            if is_alone && !lease.is_cleared_to_serve() && self.confirm_leadership(step_deadline()).await.is_err() {
                sleep(super::RETRY_PAUSE).await;
                continue;
            }
            let may_clear =
                |session: &Session, state: &State, _| is_unchallenged(session, state, &self.probe_targets());
            if !lease.is_cleared_to_serve() && self.read_session(may_clear) == Some(true) {
                lease.mark_cleared_to_serve();
            }
            if let Err(error) = self.fence_if_outdated().await {
                tracing::warn!(%error, "cannot fence this cluster yet");
            }
            probed.changed().await.ok();
        }
    }

    async fn fence_if_outdated(&self) -> Result<(), Error> {
        let find = |session: &Session, state: &State, _| reason_to_fence(session, state);
        let Some(suspected) = self.read_session(find).flatten() else {
            return Ok(());
        };

        // The newer history may be this cluster's own, committed but not yet applied on this node.
        self.confirm_leadership(step_deadline()).await?;
        if suspected.is_known_to(self.ctx.raft.view().state()) {
            return Ok(());
        }

        let Outdated { term, cause, .. } = suspected;
        tracing::warn!(%term, ?cause, "the other regions know a newer history: fencing this cluster");
        self.ctx.fence(term, cause, step_deadline()).await
    }

    /// Keeps the active cluster's voters equal to the wanted ones, and its epoch above their votes.
    pub(super) async fn maintain_voters(&self) {
        let mut probed = self.probed.subscribe();
        loop {
            probed.changed().await.ok();
            // A reclaim needs no lease, and would continue a history that may have been rolled back.
            if !self.ctx.raft.mesh_lease().is_cleared_to_serve() {
                continue;
            }

            let change = self.read_session(|session, state, now| self.next_change(session, state, now));
            let result = if let Some(command) = change.flatten() {
                self.ctx.propose("fencing", command, step_deadline()).await.map(drop)
            } else if let Some(sets) = self.read_session(reclaim_quorum).flatten() {
                self.reclaim(&sets).await
            } else {
                continue;
            };
            if let Err(error) = result {
                tracing::debug!(%error, "cannot update the voters or the epoch yet");
            }
            sleep(ATTEMPT_PAUSE).await;
        }
    }

    /// Returns the next step of joint consensus, if it is safe and the cluster keeps its lease.
    fn next_change(&self, session: &Session, state: &State, now: Duration) -> Option<Command> {
        if state.role() != Role::Active || state.mesh.is_frozen() || !self.ctx.raft.may_serve() {
            return None;
        }
        let (voters, term) = (voter_config(state), state.mesh.term());
        let backs = |set: &BTreeSet<Voter>| session.backed_until(set, term) > now + LEASE_MARGIN;
        let version = voters.version;
        if voters.next.is_none() {
            let next = state.mesh.wanted_voters();
            let is_due = next != voters.current && backs(&next);
            return is_due.then_some(Command::ChangeVoters(ChangeVoters { next, version }));
        }
        let has_stored = |voter: &Voter| session.grants.get(voter).is_some_and(|grant| grant.version == version);
        voters
            .sets()
            .all(|set| backs(set) && has_majority(set, has_stored))
            .then(|| {
                self.extend_lease(session, state, now);
                Command::SettleVoters(SettleVoters { version })
            })
    }

    /// Moves past the epoch of an abandoned takeover, whose voters no longer renew this cluster's lease.
    async fn reclaim(&self, sets: &[BTreeSet<Voter>]) -> Result<(), Error> {
        let poll = self.pre_vote(Bid::Reclaim, None, step_deadline()).await?;
        let from = poll.claim.term;
        let is_abandoned = poll
            .responders()
            .any(|(_, reply)| reply.voter.known.vote > from.epoch && reply.verdict.is_ok());
        if is_abandoned && poll.is_won(sets) && self.elect(Bid::Reclaim, &poll, sets, step_deadline()).await?.is_ok() {
            tracing::warn!(epoch = %poll.epoch, "reclaiming the epoch after an abandoned emergency promotion");
            let reclaim = Reclaim {
                epoch: poll.epoch,
                timeline: TimelineId(self.ctx.random_u128()),
                from,
            };
            self.ctx
                .propose("fencing", Command::Reclaim(reclaim), step_deadline())
                .await?;
        }
        Ok(())
    }
}

/// Returns the evidence that another cluster has replaced this active one, or that its disks were rolled back.
fn reason_to_fence(session: &Session, state: &State) -> Option<Outdated> {
    if state.role() != Role::Active {
        return None;
    }

    let reported = session.contacts.values().filter_map(|contact| {
        let report = contact.reply.as_ref()?.0.cluster.as_ref()?;
        Some((report.claim.term, report.position.revision))
    });
    let (term, revision) = reported.fold((session.elector.ballot.known.term, Revision(0)), Ord::max);

    // Only the active cluster of a term adds to it. If that is this cluster, it has lost its own writes.
    let writer = session.elector.active.clone()?;
    let cause = if state.cluster.cluster() == Some(&writer) {
        FenceCause::RolledBack
    } else {
        FenceCause::Superseded { by: writer }
    };
    let outdated = Outdated { term, revision, cause };
    (!outdated.is_known_to(state)).then_some(outdated)
}

/// Returns true if no other cluster exists, or if a whole round of probes showed no newer history.
///
/// The round needs a reply, unless all other clusters are in maintenance.
fn is_unchallenged(session: &Session, state: &State, parties: &BTreeSet<Voter>) -> bool {
    let is_finished = parties.iter().all(|party| session.contacts.contains_key(party));
    let mut replies = session.contacts.values().filter_map(|contact| contact.reply.as_ref());
    let has_reply = replies.any(|(reply, _)| reply.cluster.is_some() || reply.voter.informed);
    let is_newest = session.elector.ballot.known.term == state.mesh.term() && reason_to_fence(session, state).is_none();
    let needs_reply = parties.iter().any(|party| match party {
        Voter::Cluster(id) => state
            .mesh
            .cluster(id)
            .is_none_or(|other| other.state != ClusterPhase::Maintenance),
        Voter::Witness(_) => false,
    });
    is_newest && (!state.mesh.is_replicated() || (is_finished && (has_reply || !needs_reply)))
}

/// Returns the sets whose majorities a reclaim needs, if some voter has voted above the active cluster's epoch.
fn reclaim_quorum(session: &Session, state: &State, now: Duration) -> Option<Vec<BTreeSet<Voter>>> {
    let (voters, wanted, own) = (
        voter_config(state),
        state.mesh.wanted_voters(),
        session.elector.ballot.known,
    );
    if state.role() != Role::Active || own.term > state.mesh.term() || (voters.is_empty() && wanted.is_empty()) {
        return None;
    }
    let replies = voters
        .sets()
        .flatten()
        .chain(&wanted)
        .filter_map(|voter| session.recent_reply(voter, now));
    let highest = replies.map(|reply| reply.voter.known.vote).fold(own.vote, Ord::max);
    let sets = if voters.is_empty() {
        vec![wanted]
    } else {
        voters.sets().cloned().collect()
    };
    (highest > state.mesh.epoch()).then_some(sets)
}
