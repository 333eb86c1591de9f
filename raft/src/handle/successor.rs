//! Selects the target of a leadership transfer.
//!
//! A leader commits nothing once it starts a transfer. So the target must be able to lead immediately: it responds, has
//! nearly the whole log, and can vote. A node that is being rebuilt counts for commits but cannot vote. So a majority
//! of the voters must also be able to vote.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use statemachine::NodeId;
use statemachine::cluster::AlarmKind;
use tokio::time::{Instant, sleep};

use crate::error::{Error, MembershipRefusal};
use crate::handle::Handle;
use crate::handle::membership::not_a_member;
use crate::net::NetError;
use crate::net::message::{Lane, Message};
use crate::state::health::disqualifying_alarm;
use crate::status::{Member, Role, Status};
use crate::types::VoteRow;

/// Maximum lag of a successor, in entries. It receives them between the start of the transfer and its campaign.
const LAG_MAX: u64 = 4_096;

/// Poll interval while no voter can take over.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Handle {
    /// Returns the most caught-up voter that has no alarm and can lead immediately. Leader only.
    ///
    /// # Errors
    /// One line with the reason why each other voter cannot take over.
    pub async fn find_fit_successor(&self, deadline: Instant) -> Result<NodeId, String> {
        let status = self.status();
        let view = self.view();
        let cluster = &view.state().cluster;
        let mut reasons = Vec::new();
        for member in self.candidates(&status) {
            // Its alarm may not be committed yet.
            let self_reported = self.node.timing.contacts.unfit(member.node.0);
            let reason = match (disqualifying_alarm(cluster, member.node), self_reported) {
                (Some(alarm), _) => Some(format!("has the alarm {}", alarm.as_str())),
                (None, Some(why)) => Some(why.to_owned()),
                (None, None) => self.unready_reason(&member, deadline).await,
            };
            match reason {
                None => {
                    let shortfall = self.vote_shortfall(&status, deadline).await;
                    return shortfall.map_or(Ok(member.node), Err);
                }
                Some(reason) => reasons.push(format!("node {} {reason}", member.node)),
            }
        }
        Err(reasons.join(", "))
    }

    /// Returns the transfer target, or `None` if that is this node. Waits up to one election for a voter to become
    /// ready.
    pub(super) async fn choose_successor(
        &self,
        to: Option<NodeId>,
        deadline: Instant,
    ) -> Result<Option<NodeId>, Error> {
        let retry_deadline = deadline.min(Instant::now() + self.node.timing.election_duration());
        loop {
            let status = self.status();
            if status.role != Role::Leader {
                return Err(Error::NotLeader { leader: status.leader });
            }
            if to == Some(self.node()) {
                return Ok(None);
            }
            let mut reasons = Vec::new();
            for member in self.eligible_targets(to, &status)? {
                if let Some(reason) = self.unready_reason(&member, deadline).await {
                    reasons.push(format!("node {} {reason}", member.node));
                    continue;
                }
                let Some(shortfall) = self.vote_shortfall(&status, deadline).await else {
                    return Ok(Some(member.node));
                };
                reasons.push(shortfall);
                break;
            }
            if Instant::now() + POLL_INTERVAL >= retry_deadline {
                let reason = format!("cannot transfer leadership: {}", reasons.join(", "));
                let measure = ("0 voters that can lead at once", "1 voter that can");
                return Err(Error::membership(MembershipRefusal::Other, reason, measure));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the possible transfer targets, best first.
    fn eligible_targets(&self, to: Option<NodeId>, status: &Status) -> Result<Vec<Member>, Error> {
        if let Some(node) = to {
            self.check_may_vote(node)?;
        }
        let view = self.view();
        let alarm = |node| disqualifying_alarm(&view.state().cluster, node);
        if let Some((node, alarm)) = to.and_then(|node| Some((node, alarm(node)?))) {
            let word = alarm.as_str();
            let reason = format!("node {node} has the alarm {word}, so it cannot lead");
            let measure = (format!("the alarm {word}"), "no alarm");
            return Err(Error::membership(MembershipRefusal::Other, reason, measure));
        }
        let mut candidates = self.candidates(status);
        candidates.retain(|member| match to {
            Some(node) => member.node == node,
            None => alarm(member.node) != Some(AlarmKind::Corrupt),
        });
        candidates.sort_by_key(|member| alarm(member.node).is_some());
        match candidates.is_empty() {
            true => Err(no_candidate(to, status)),
            false => Ok(candidates),
        }
    }

    /// Returns the other voters, most caught-up first.
    fn candidates(&self, status: &Status) -> Vec<Member> {
        let others = status.members.iter().filter(|m| m.voter && m.node != self.node());
        let mut others: Vec<Member> = others.cloned().collect();
        others.sort_by_key(|member| std::cmp::Reverse(member.matched_index));
        others
    }

    /// Returns the reason if a voter cannot lead immediately. The text follows the voter's name in a message.
    async fn unready_reason(&self, member: &Member, deadline: Instant) -> Option<String> {
        let node = &self.node;
        if statemachine::is_planted("blind-handover") {
            return None;
        }
        if let Some((_, pace)) = self.sick_nodes().iter().find(|(sick, _)| *sick == member.node) {
            return Some(format!("is too slow: {pace}"));
        }
        if member
            .last_contact
            .is_none_or(|ago| ago > node.timing.unconfirmed_after())
        {
            return Some("does not answer".to_owned());
        }
        match member.lag_entries {
            None => return Some("is being rebuilt".to_owned()),
            Some(lag) if lag > LAG_MAX => return Some(format!("lacks {lag} entries of the log")),
            Some(_) => {}
        }
        if node.integrity.corruption().is_some() {
            // Other nodes deny every pre-vote of a corrupt node, so the probe would prove nothing.
            return None;
        }
        match self
            .can_vote(member, deadline.min(Instant::now() + node.timing.request_timeout()))
            .await
        {
            Ok(true) => None,
            Ok(false) => Some("has no vote yet: it is being rebuilt, or was only just started".to_owned()),
            Err(error) => Some(format!("does not answer ({error})")),
        }
    }

    /// Returns the reason if no other node could be elected now. Assumes that this node votes for it.
    async fn vote_shortfall(&self, status: &Status, deadline: Instant) -> Option<String> {
        let node = &self.node;
        if statemachine::is_planted("blind-handover") || node.integrity.corruption().is_some() {
            return None;
        }
        let (needed, voters) = (status.quorum.needed, status.quorum.voters);
        let deadline = deadline.min(Instant::now() + node.timing.request_timeout());
        let others = self.candidates(status);
        let mut probes: FuturesUnordered<_> = others.iter().map(|member| self.can_vote(member, deadline)).collect();
        let mut votes = 1;
        while votes < needed
            && let Some(result) = probes.next().await
        {
            votes += usize::from(result.is_ok_and(|has_vote| has_vote));
        }
        (votes < needed).then(|| {
            format!(
                "only {votes} of the {voters} voters can vote now, and an election needs {needed}: the others are down or \
                 being rebuilt"
            )
        })
    }

    /// Returns true if a node can vote. Probes with a pre-vote, which has no side effects. A node that cannot vote
    /// omits its log id from the response.
    async fn can_vote(&self, member: &Member, deadline: Instant) -> Result<bool, NetError> {
        let endpoint = super::Endpoint {
            raft: member.raft.clone(),
            api: member.api.clone(),
        };
        let vote = VoteRow {
            term: self.status().term,
            node: self.node().0,
            committed: false,
        };
        let message = Message::Vote {
            pre: true,
            vote,
            last: None,
            transfer: false,
        };
        let link = self.node.pool.link(member.node.0, &endpoint, Lane::Control);
        match link
            .conn(deadline)
            .await?
            .request(message, Vec::new(), deadline)
            .await?
        {
            Message::Voted { last, .. } => Ok(last.is_some()),
            other => Err(NetError::Protocol(format!("unexpected response {other:?}"))),
        }
    }
}

fn no_candidate(to: Option<NodeId>, status: &Status) -> Error {
    match to {
        Some(node) if status.members.iter().any(|m| m.node == node) => {
            let reason = format!("node {node} does not vote");
            Error::membership(MembershipRefusal::NotAVoter, reason, ("a learner", "a voter"))
        }
        Some(node) => not_a_member(node),
        None => {
            let measure = ("0 other voters", "1 other voter");
            Error::membership(MembershipRefusal::NoOtherVoter, "there is no other voter", measure)
        }
    }
}
