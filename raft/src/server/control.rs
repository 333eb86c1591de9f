//! Handles requests on the control lane: votes, leader transfers, read indexes, proposals, joins and checkups.

use std::time::Duration;

use bytes::Bytes;
use openraft::raft::{TransferLeaderError, TransferLeaderRequest};
use statemachine::cluster::MemberKey;
use statemachine::codec::{self, Format};
use statemachine::{NodeId, Revision};
use tokio::time::Instant;

use crate::consensus::propose::ForwardedProposal;
use crate::net::keys;
use crate::net::message::{Message, TransferOutcome};
use crate::server::{LOG_TARGET, Server, join};
use crate::types::{TypeConfig, VoteRow};

impl Server {
    pub(super) async fn handle_control(
        &self,
        (node, key): (NodeId, Option<MemberKey>),
        message: Message,
        parts: Vec<Bytes>,
    ) -> Message {
        let response = match message {
            Message::Vote {
                pre,
                vote,
                last,
                transfer,
            } => self.handle_vote(pre, vote, last, transfer).await,
            Message::Transfer { .. } if self.recovery.is_recovering() => {
                Err("this node does not campaign before it has recovered".to_owned())
            }
            Message::Transfer { .. } if self.integrity.corruption().is_some() => {
                Err("this node cannot campaign: its state is corrupt".to_owned())
            }
            // A node without a membership is being rebuilt. Its response reports that to the others.
            Message::Checkup { revision } | Message::CheckupSeeded { revision, .. } if !self.is_initialized() => {
                Ok(self.checkup(revision, 0).await)
            }
            Message::Propose { .. }
            | Message::ReadIndex
            | Message::ReadActive
            | Message::Checkup { .. }
            | Message::CheckupSeeded { .. }
                if !self.is_member(node) =>
            {
                Err(format!("node {node} is not a member of this cluster"))
            }
            Message::Transfer { from, to, last } => {
                let last = last.map(Into::into);
                let request = TransferLeaderRequest::<TypeConfig>::new(from.into(), to, last);
                let outcome = self.raft.handle_transfer_leader(request).await;
                outcome.map(transfer_response).map_err(|e| e.to_string())
            }
            Message::ReadIndex => {
                let deadline = Instant::now() + self.timing.request_timeout();
                let index = self.reads.index_as_leader(deadline).await;
                index
                    .map(|index| Message::ReadIndexIs { index })
                    .map_err(|e| e.to_string())
            }
            Message::Propose { patience_ms } => self.propose((node, key), patience_ms, parts).await,
            Message::Join { secret, endpoint } => join::admit(&self.raft, &self.proposer, node, secret, endpoint).await,
            Message::Checkup { revision } => Ok(self.checkup(revision, 0).await),
            Message::CheckupSeeded { revision, seeded_at } => Ok(self.checkup(revision, seeded_at).await),
            Message::ReadActive => self.read_active().await,
            other => Err(format!("{other:?} is not a request")),
        };
        response.unwrap_or_else(|reason| Message::Failed { reason })
    }

    async fn checkup(&self, revision: u64, seeded_at: u64) -> Message {
        let vitals = self.prober.own_vitals(Revision(revision), seeded_at).await;
        Message::CheckedUpWithPace(vitals, self.timing.pace.get())
    }

    async fn read_active(&self) -> Result<Message, String> {
        match self
            .reads
            .active_index_as_leader(Instant::now() + self.timing.request_timeout())
            .await
        {
            Ok(Ok(index)) => Ok(Message::ReadIndexIs { index }),
            Ok(Err(rejection)) => Ok(Message::Rejected {
                rejection: Box::new(rejection),
            }),
            Err(error) => Err(error.to_string()),
        }
    }

    async fn propose(
        &self,
        (node, key): (NodeId, Option<MemberKey>),
        patience_ms: u64,
        parts: Vec<Bytes>,
    ) -> Result<Message, String> {
        let [entry] = <[Bytes; 1]>::try_from(parts).map_err(|_| "an entry must have exactly one part".to_owned())?;
        let entry = codec::decode(Format::Entry, &entry).map_err(|e| e.to_string())?;
        if let Err(reason) = keys::check_forwardable(node, key, &entry) {
            tracing::warn!(target: LOG_TARGET, %node, reason, "forwarded proposal refused");
            return Ok(Message::NotProposed { reason });
        }
        let timeout = Duration::from_millis(patience_ms).min(self.limits.install_timeout);
        match self.proposer.propose_entry(entry, Instant::now() + timeout).await {
            Ok(ForwardedProposal {
                refused: Some(rejection),
                ..
            }) => Ok(Message::Rejected {
                rejection: Box::new(rejection),
            }),
            Ok(ForwardedProposal {
                log_index,
                revision,
                refused: None,
            }) => Ok(Message::Proposed {
                log_index,
                revision: revision.map(|r| r.0),
            }),
            Err(error) if error.maybe_applied() => Err(error.to_string()),
            Err(error) => Ok(Message::NotProposed {
                reason: error.to_string(),
            }),
        }
    }
}

fn transfer_response(outcome: Result<(), TransferLeaderError<TypeConfig>>) -> Message {
    Message::Transferred(match outcome {
        Ok(()) => TransferOutcome::Accepted,
        Err(TransferLeaderError::VoteChanged { expected, actual }) => TransferOutcome::VoteChanged {
            expected: VoteRow::from(&expected),
            actual: VoteRow::from(&actual),
        },
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => TransferOutcome::LogNotFlushed {
            expected: expected.map(Into::into),
            actual: actual.map(Into::into),
        },
    })
}
