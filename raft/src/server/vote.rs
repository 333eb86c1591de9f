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
    pub(super) async fn vote(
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
        let mut why = self.recovery.abstains(pre, own_last, candidate, transfer).await?;
        if self.soundness.corrupt().is_some() {
            why = Some("its state is corrupt");
        } else if self.soundness.is_corrupt(NodeId(vote.node)) {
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
        request.leadership_transfer = transfer;
        // openraft's lease is longer than any that this node promises. A leader still uses openraft's.
        let ballot = self.leader_contact.ballot().await;
        let leads = self.raft.metrics().borrow_watched().state == ServerState::Leader;
        let loyal = !transfer && !leads && self.leader_contact.is_loyal(self.timing.loyalty());
        let ballot = (!loyal).then_some(ballot);
        if !transfer && !leads && !loyal {
            release_lease(&self.raft).await;
        }
        let answer = if pre || loyal {
            // A pre-vote has no side effects, and reports this node's term and log to the candidate.
            self.raft.pre_vote(request).await
        } else {
            self.raft.vote(request).await
        };
        drop(ballot);
        let answer = answer.map_err(|e| e.to_string())?;
        let granted = answer.vote_granted && !loyal;
        if granted && !pre {
            self.leader_contact.note_vote();
        }
        Ok(Message::Voted {
            vote: VoteRow::from(&answer.vote),
            granted,
            last: answer.last_log_id.map(Into::into),
        })
    }

    /// Records leader contact before openraft gets the message, because the leader relies on this node once it
    /// responds. A leader of an earlier term is rejected and does not count.
    pub(super) async fn record_leader_contact(&self, leader: &VoteRow) {
        let _ballot = self.leader_contact.ballot().await;
        if leader.term >= self.raft.metrics().borrow_watched().current_term {
            self.leader_contact.note();
        }
    }
}
