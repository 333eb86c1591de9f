//! Grants or refuses votes.

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::VoteRequest;
use statemachine::NodeId;

use crate::consensus::campaign::release_lease;
use crate::net::message::Message;
use crate::server::{LOG_TARGET, Server};
use crate::types::{LogIdRow, TypeConfig, VoteRow};

impl Server {
    pub(super) async fn handle_vote(
        &self,
        pre: bool,
        vote: VoteRow,
        last: Option<LogIdRow>,
        transfer: bool,
    ) -> Result<Message, String> {
        let (own_vote, own_last) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            (VoteRow::from(&metrics.vote), metrics.last_log_index)
        };
        let candidate = last.map(|last| last.index);
        let mut why = self
            .recovery
            .vote_denial_reason(pre, own_last, candidate, transfer)
            .await?;
        if self.integrity.corruption().is_some() {
            why = Some("its state is corrupt");
        } else if self.integrity.is_corrupt(NodeId(vote.node)) {
            why = Some("the candidate's state is corrupt");
        }
        if let Some(why) = why {
            tracing::info!(target: LOG_TARGET, candidate = vote.node, pre, why, "vote denied");
            return Ok(Message::Voted {
                vote: own_vote,
                granted: false,
                last: None,
            });
        }
        let mut request = VoteRequest::<TypeConfig>::new(vote.into(), last.map(Into::into));
        // The message does not name the leader that asked for the campaign. It is the only leader of the previous term.
        let follows_that_leader = own_vote.committed && own_vote.term + 1 == vote.term;
        request.leadership_transfer_from = (transfer && follows_that_leader).then(|| own_vote.into());
        // openraft's lease is longer than any that this node promises. A leader still uses openraft's.
        let vote_lock = self.leader_contact.lock_votes().await;
        let leads = self.raft.metrics().borrow_watched().state == ServerState::Leader;
        let is_sticky = !transfer && !leads && self.leader_contact.has_contact_within(self.timing.vote_denial_period());
        let vote_lock = (!is_sticky).then_some(vote_lock);
        if !transfer && !leads && !is_sticky {
            release_lease(&self.raft).await;
        }
        let response = if pre || is_sticky {
            // A pre-vote has no side effects, and reports this node's term and log to the candidate.
            self.raft.pre_vote(request).await
        } else {
            self.raft.vote(request).await
        };
        drop(vote_lock);
        let response = response.map_err(|e| e.to_string())?;
        let granted = response.vote_granted && !is_sticky;
        if granted && !pre {
            self.leader_contact.record_vote();
        }
        Ok(Message::Voted {
            vote: VoteRow::from(&response.vote),
            granted,
            last: response.last_log_id.map(Into::into),
        })
    }

    /// Records leader contact before openraft gets the message, because the leader relies on this node once it
    /// responds. A leader of an earlier term is rejected and does not count.
    pub(super) async fn record_leader_contact(&self, leader: &VoteRow) {
        let _vote_lock = self.leader_contact.lock_votes().await;
        if leader.term >= self.raft.metrics().borrow_watched().current_term {
            self.leader_contact.record_contact();
        }
    }
}
