//! Sends and serves probes. A probe exchanges reports, and may ask for a promise or a vote.

use std::time::Duration;

use raft::Error;
use statemachine::record::Voter;
use statemachine::{ClusterId, Role, Stamp, State, cluster};
use tokio::time::{Instant, sleep_until};

use super::session::Grant;
use super::{Fencing, step_deadline};
use crate::ballot::{Claim, Denial, LEASE};
use crate::wire;
use crate::wire::fencing::{ClusterReport, Motion, Probe, ProbeReply, Request, Response, VoterReport};

/// Time between probes.
const PERIOD: Duration = Duration::from_secs(1);
/// Time between probes while writes or a voter change wait for a reply.
const URGENT_PERIOD: Duration = Duration::from_millis(200);

impl Fencing {
    /// Sends a request to a cluster's leader or to the witness. The error is a text for operators.
    pub async fn call(&self, party: &Voter, request: Request, deadline: Instant) -> Result<Response, String> {
        let request = wire::Request::Fencing(request);
        let response = match party {
            Voter::Cluster(id) => self.ctx.call(id, request, deadline).await,
            Voter::Witness(address) => self.ctx.call_witness(address, request, deadline).await,
        };
        match response.map_err(|error| error.to_string())? {
            wire::Response::Fencing(response) => Ok(response),
            _ => Err(unexpected_response(party)),
        }
    }

    pub(super) async fn keep_probing(&self, party: &Voter) {
        loop {
            let started = Instant::now();
            if let Ok(ProbeReply {
                hand_over: Some(signed),
                ..
            }) = self.probe(party, Motion::Renew, step_deadline()).await
            {
                self.accept_relayed(signed).await;
            }
            sleep_until(started + self.probe_period()).await;
        }
    }

    fn probe_period(&self) -> Duration {
        let view = self.ctx.raft.view();
        let state = view.state();
        let is_urgent = match state.role() {
            Role::Active => !self.ctx.raft.may_serve() || super::voter_config(state).next.is_some(),
            Role::Passive => state.mesh.is_frozen(),
            Role::Empty | Role::Fenced => false,
        };
        if is_urgent { URGENT_PERIOD } else { PERIOD }
    }

    /// Probes a party and records the result. A renewal becomes a plain probe if this cluster wants no promise.
    pub async fn probe(&self, party: &Voter, motion: Motion, deadline: Instant) -> Result<ProbeReply, String> {
        let raft_term = self
            .confirm_leadership(deadline)
            .await
            .map_err(|error| error.to_string())?;
        let (probe, sent) = self
            .build_probe(raft_term, party, motion)
            .map_err(|error| error.to_string())?;
        let (term, renews) = (probe.cluster.claim.term, probe.motion == Motion::Renew);
        let result =
            self.call(party, Request::Probe(probe.into()), deadline)
                .await
                .and_then(|response| match response {
                    Response::Probe(reply) => Ok(*reply),
                    _ => Err(unexpected_response(party)),
                });
        let parties = self.probe_targets();
        let recorded = self.in_session(raft_term, |session, state, now| {
            session.contacts.retain(|party, _| parties.contains(party));
            session.grants.retain(|_, grant| grant.until > now);
            let contact = session.contacts.entry(party.clone()).or_default();
            match (
                std::mem::replace(&mut contact.error, result.as_ref().err().cloned()),
                &result,
            ) {
                (None, Err(error)) => tracing::warn!(%party, %error, "probe failed"),
                (Some(_), Ok(_)) => tracing::info!(%party, "probes succeed again"),
                _ => {}
            }
            let Ok(reply) = &result else { return };
            contact.record(reply, now);
            session.elector.merge_report(party, &reply.voter);
            if renews && reply.verdict.is_ok() {
                let version = reply
                    .cluster
                    .as_ref()
                    .map_or(reply.voter.known.version, |cluster| cluster.claim.version);
                session.grants.insert(
                    party.clone(),
                    Grant {
                        term,
                        until: sent + LEASE,
                        version,
                    },
                );
                self.extend_lease(session, state, now);
            }
        });
        if let Ok(reply) = &result {
            self.share_term(&reply.voter);
            if let (Voter::Cluster(id), Some(report)) = (party, &reply.cluster) {
                self.share_with_stream(id, report);
            }
        }
        self.probed.send_replace(());
        recorded.map_err(|error| error.to_string()).and(result)
    }

    /// Builds a probe, and returns it with the time from which its promise counts.
    fn build_probe(&self, raft_term: u64, party: &Voter, mut motion: Motion) -> Result<(Probe, Duration), Error> {
        let hand_over = self.hand_over_for(party);
        self.in_session(raft_term, |session, state, now| {
            let cluster = self.cluster_report(state);
            let Claim { term, version, .. } = cluster.claim;
            if motion == Motion::Renew && !self.wants_promise(party, session, state, now) {
                motion = Motion::None;
            }
            // The active cluster counts towards its own lease under the rules of any other voter.
            if motion == Motion::Renew && session.elector.decide(&cluster.claim, motion, term.epoch, now).is_ok() {
                session.grants.insert(
                    self.own_voter(),
                    Grant {
                        term,
                        until: now + LEASE,
                        version,
                    },
                );
            }
            (
                Probe {
                    cluster,
                    voter: session.elector.report(now),
                    motion,
                    hand_over,
                },
                now,
            )
        })
    }

    /// Serves another cluster's probe.
    pub async fn serve_probe(
        &self,
        from: &ClusterId,
        mut probe: Probe,
        deadline: Instant,
    ) -> Result<ProbeReply, Error> {
        if probe.cluster.claim.cluster != *from {
            return Err(Error::unavailable(wire::Refusal::WrongSender(from.clone()).to_string()));
        }
        let raft_term = self.confirm_leadership(deadline).await?;
        self.share_term(&probe.voter);
        if let Some(signed) = probe.hand_over.take() {
            self.accept_relayed(signed).await;
        }
        self.in_session(raft_term, |session, _, _| session.elector.merge_probe(&probe))?;
        self.share_with_stream(from, &probe.cluster);
        self.probed.send_replace(());
        self.decide(raft_term, &probe.cluster.claim, probe.motion, deadline)
            .await
    }

    /// Decides a motion as this cluster's voter. A vote is committed before it is returned.
    pub(super) async fn decide(
        &self,
        raft_term: u64,
        claim: &Claim,
        motion: Motion,
        deadline: Instant,
    ) -> Result<ProbeReply, Error> {
        let reply = self.in_session(raft_term, |session, state, now| {
            let fenced_at = state.cluster.fence().map(|fence| fence.term.epoch);
            let stored = state.mesh.epoch().max(fenced_at.unwrap_or_default());
            let verdict = match motion != Motion::None && self.lacks_descriptor(state, &claim.cluster) {
                true => Err(Denial::NoDescriptor),
                false => session.elector.decide(claim, motion, stored, now),
            };
            ProbeReply {
                cluster: Some(self.cluster_report(state)),
                verdict,
                voter: session.elector.report(now),
                hand_over: None,
            }
        })?;
        if let (Motion::Vote(_, epoch), Ok(())) = (motion, reply.verdict) {
            let vote = cluster::Command::Vote {
                stamp: Stamp::default(),
                epoch,
                candidate: claim.cluster.clone(),
            };
            self.ctx.raft.propose_cluster(vote, deadline).await?;
            // Another leader may have given a promise between the decision and the commit.
            self.check_raft_term(raft_term)?;
            // A slow `Seize` of this cluster may also have committed in between.
            let term = self.ctx.raft.view().state().mesh.term();
            if reply.cluster.as_ref().is_some_and(|before| before.claim.term != term) {
                return Err(Error::unavailable("the cluster's term changed during its vote"));
            }
            tracing::info!(candidate = %claim.cluster, %epoch, "voted for a new epoch");
        }
        Ok(reply)
    }

    /// Returns true if this cluster holds a mesh state that has no descriptor of another cluster.
    fn lacks_descriptor(&self, state: &State, cluster: &ClusterId) -> bool {
        state.role() != Role::Empty && cluster != self.ctx.cluster_id() && state.mesh.cluster(cluster).is_none()
    }

    fn share_term(&self, report: &VoterReport) {
        if let Some(active) = &report.active {
            self.stream.learn_term(report.known.term, active);
        }
    }

    /// Offers a cluster as a source. One without a descriptor counts only if it has a newer term.
    fn share_with_stream(&self, cluster: &ClusterId, report: &ClusterReport) {
        let view = self.ctx.raft.view();
        if self.lacks_descriptor(view.state(), cluster) && report.claim.term <= view.state().mesh.term() {
            return;
        }
        self.ctx.learn_endpoints(cluster, report.endpoints.clone());
        self.stream
            .observe(cluster, report.claim.term, report.position.revision, report.role);
    }
}

pub(crate) fn unexpected_response(party: &Voter) -> String {
    format!("{party} sent a response of the wrong kind")
}
