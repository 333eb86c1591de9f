//! Proposals: stamped with the leader's clocks, encoded once, bounded in size and number.

mod admit;
pub(crate) mod group;
mod stamp;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::type_config::alias::ChangeMembershipErrorOf;
use parking_lot::Mutex;
use statemachine::clock::MeshClock;
use statemachine::codec::{self, Format};
use statemachine::{ApplyOutcome, Entry, NodeId, Proposal, RecordedUnit, Rejection, Request, Revision};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout_at};

use crate::consensus::lead::LeaderRole;
use crate::consensus::mesh_lease::MeshLease;
use crate::consensus::raft::{Raft, UNCONFIRMED, current_leader, redirect_error};
use crate::consensus::timing::Timing;
use crate::engine::fatal::FatalLatch;
use crate::env::Clock;
use crate::error::{Error, Leader, MembershipRefusal};
use crate::net::NetError;
use crate::net::message::{Lane, Message};
use crate::net::pool::Pool;
use crate::state::publish::Publisher;
use crate::types::{Command, TypeConfig};

/// Retry interval for a proposal that an expired leader lease has blocked.
const LEASE_PAUSE: Duration = Duration::from_millis(20);

/// The reason of the error for an entry that a later leader has removed from this node's log.
pub(crate) const DISCARDED: &str = "leadership changed before the entry was committed";

/// Limits on proposals.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Maximum number of proposals in flight.
    pub in_flight: usize,
    /// Maximum total bytes of the proposals in flight.
    pub in_flight_bytes: usize,
    /// Maximum bytes of one encoded entry.
    pub entry_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            in_flight: 8192,
            in_flight_bytes: 64 << 20,
            entry_bytes: 2 << 20,
        }
    }
}

/// A proposal that was committed and applied.
#[derive(Clone, Debug)]
pub struct Committed {
    /// Its log index.
    pub log_index: u64,
    /// The result of applying it.
    pub outcome: ApplyOutcome,
}

impl Committed {
    /// Returns the recorded unit, which rejected commands also have. `None` for entries that get no revision.
    pub fn unit(&self) -> Option<&Arc<RecordedUnit>> {
        match &self.outcome {
            ApplyOutcome::Recorded(unit) => Some(unit),
            ApplyOutcome::Refused(_)
            | ApplyOutcome::AlreadyApplied
            | ApplyOutcome::ReplicationRefused(_)
            | ApplyOutcome::Cluster(_)
            | ApplyOutcome::Batch(_)
            | ApplyOutcome::Seed(_) => None,
        }
    }
}

/// A proposal that was committed after forwarding to the leader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ForwardedProposal {
    /// Its log index. This node has applied it.
    pub log_index: u64,
    /// Its revision, if any. [`View::unit`](crate::View::unit) returns the outcome.
    pub revision: Option<Revision>,
    /// `NotActive` or `HandingOver`, if it got no revision for one of these reasons.
    pub refused: Option<Rejection>,
}

/// Proposes on behalf of this node.
pub(crate) struct Proposer {
    pub raft: Raft,
    pub own: NodeId,
    pub publisher: Publisher,
    pub clock: Arc<dyn Clock>,
    pub fatal: FatalLatch,
    pub limits: Limits,
    pub lead: Arc<LeaderRole>,
    pub timing: Arc<Timing>,
    queue: group::Queue,
    pub permits: Semaphore,
    pub bytes: Semaphore,
    pub lease: Arc<MeshLease>,
    /// The mesh clock, with the Raft term it belongs to and a flag that is set if the cluster was passive or fenced.
    pub mesh_clock: Mutex<Option<((u64, bool), MeshClock)>>,
}

impl Proposer {
    /// Returns the proposer, and the task that must run for its proposals to reach the log.
    pub(crate) fn new(
        lead: Arc<LeaderRole>,
        clock: Arc<dyn Clock>,
        fatal: FatalLatch,
        limits: Limits,
    ) -> (Self, group::Submitter) {
        let (queue, submitter) = group::channel(lead.raft.clone(), limits.in_flight);
        let proposer = Self {
            queue,
            raft: lead.raft.clone(),
            own: lead.own,
            publisher: lead.publisher.clone(),
            timing: lead.timing.clone(),
            permits: Semaphore::new(limits.in_flight),
            bytes: Semaphore::new(limits.in_flight_bytes),
            lease: Arc::new(MeshLease::new(&lead, clock.clone())),
            mesh_clock: Mutex::new(None),
            clock,
            fatal,
            limits,
            lead,
        };
        (proposer, submitter)
    }

    /// Returns how long proposals may wait for the previous group, given the proposals in flight and the round-trip
    /// time.
    pub(crate) fn linger(&self) -> Option<Duration> {
        group::linger(self.in_flight(), self.timing.contacts.round_trip())
    }

    fn in_flight(&self) -> usize {
        self.limits.in_flight.saturating_sub(self.permits.available_permits())
    }

    /// Proposes an unstamped entry, forwarding it if another node is the leader.
    pub(crate) async fn propose_or_forward(
        &self,
        pool: &Pool,
        entry: Entry,
        deadline: Instant,
    ) -> Result<ForwardedProposal, Error> {
        let (leader, endpoint) = match current_leader(&self.raft) {
            Some((leader, _)) if leader == self.own.0 => return self.propose_entry(entry, deadline).await,
            Some((leader, Some(endpoint))) => (leader, endpoint),
            Some((_, None)) | None => return Err(Error::unavailable("no leader is known")),
        };
        let bytes = codec::encode(Format::Entry, &entry);
        if bytes.len() > self.limits.entry_bytes {
            return Err(Error::TooLarge {
                bytes: bytes.len(),
                limit: self.limits.entry_bytes,
            });
        }
        let link = pool.link(leader, &endpoint, Lane::Control);
        let conn = link
            .conn(deadline)
            .await
            .map_err(|e| Error::unavailable(e.to_string()))?;
        let remaining = deadline.saturating_duration_since(Instant::now());
        let patience_ms = u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX);
        let response = conn
            .request(Message::Propose { patience_ms }, vec![bytes.into()], deadline)
            .await;
        match response {
            Ok(Message::Proposed { log_index, revision }) => Ok(ForwardedProposal {
                log_index,
                revision: revision.map(Revision),
                refused: None,
            }),
            Ok(Message::Rejected { rejection }) => Ok(ForwardedProposal {
                log_index: 0,
                revision: None,
                refused: Some(*rejection),
            }),
            Ok(Message::NotProposed { reason }) => Err(Error::unavailable(reason)),
            Ok(other) => Err(outcome_unknown(format!(
                "unexpected response from the leader: {other:?}"
            ))),
            Err(NetError::Timeout) => Err(Error::DeadlineExceeded { maybe_applied: true }),
            Err(error) => Err(outcome_unknown(error.to_string())),
        }
    }

    /// Stamps and proposes an entry, which another node may have forwarded.
    pub(crate) async fn propose_entry(&self, entry: Entry, deadline: Instant) -> Result<ForwardedProposal, Error> {
        let committed = match entry {
            Entry::Command(proposal) => {
                let Proposal {
                    stamp: _,
                    origin,
                    conditions,
                    command,
                } = *proposal;
                self.propose(
                    Request {
                        origin,
                        conditions,
                        command,
                    },
                    deadline,
                )
                .await?
            }
            Entry::Cluster(command) => self.propose_cluster(command, deadline).await?,
            Entry::Batch(batch) => self.propose_batch(batch, deadline).await?,
            Entry::Replicated(_) | Entry::Seed(_) => self.propose_from_other_cluster(&entry, deadline).await?,
        };
        let revision = committed.unit().map(|unit| unit.unit.position.revision);
        // Only these two rejections are forwarded. They occur only with a topology, so every node can decode the
        // message.
        let refused = match committed.outcome {
            ApplyOutcome::Refused(rejection @ (Rejection::NotActive { .. } | Rejection::HandingOver { .. })) => {
                Some(rejection)
            }
            _ => None,
        };
        Ok(ForwardedProposal {
            log_index: committed.log_index,
            revision,
            refused,
        })
    }

    async fn commit(&self, entry: &Entry, deadline: Instant) -> Result<Committed, Error> {
        if let Some(fatal) = self.fatal.get() {
            return Err(Error::Fatal(fatal));
        }
        let bytes = codec::encode(Format::Entry, entry);
        if bytes.len() > self.limits.entry_bytes {
            return Err(Error::TooLarge {
                bytes: bytes.len(),
                limit: self.limits.entry_bytes,
            });
        }
        let size = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        let (Ok(_permit), Ok(_bytes)) = (self.permits.try_acquire(), self.bytes.try_acquire_many(size)) else {
            let queued = self.in_flight();
            return Err(Error::Overloaded { queued });
        };
        if deadline <= Instant::now() {
            return Err(Error::DeadlineExceeded { maybe_applied: false });
        }
        let bytes = Bytes::from(bytes);
        let retry_deadline = deadline.min(Instant::now() + self.timing.election_duration());
        loop {
            let outcome = self.write(bytes.clone(), deadline).await;
            // Retries if the lease expired briefly and the entry was not appended. A late heartbeat on a busy machine
            // should not fail the client's request.
            let is_retryable = matches!(
                &outcome,
                Err(Error::Unavailable {
                    maybe_applied: false,
                    ..
                })
            );
            if !is_retryable || Instant::now() + LEASE_PAUSE >= retry_deadline || self.fatal.get().is_some() {
                return outcome;
            }
            sleep(LEASE_PAUSE).await;
        }
    }

    async fn write(&self, bytes: Bytes, deadline: Instant) -> Result<Committed, Error> {
        if self.lead.is_leadership_unconfirmed() {
            return Err(Error::unavailable(UNCONFIRMED));
        }
        match timeout_at(deadline, self.queue.write(Command(bytes))).await {
            Ok(Ok(written)) => match written.response.0 {
                Some(outcome) => Ok(Committed {
                    log_index: written.log_id.index,
                    outcome,
                }),
                None => Err(Error::Unavailable {
                    reason: "the entry was applied without a result".into(),
                    maybe_applied: true,
                }),
            },
            Ok(Err(error)) => Err(self.convert_error(error)),
            Err(_) => Err(Error::DeadlineExceeded { maybe_applied: true }),
        }
    }

    fn convert_error(&self, error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> Error {
        match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => redirect_error(&forward, false),
            RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => Error::Unavailable {
                reason: DISCARDED.into(),
                maybe_applied: true,
            },
            RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => membership_error(&error),
            // Only a voter change has a precondition: that no other change came before it.
            RaftError::APIError(ClientWriteError::PreconditionFailed(error)) => {
                let measure = ("1 change under way", "none under way");
                Error::membership(MembershipRefusal::ChangeUnderWay, error.to_string(), measure)
            }
            RaftError::Fatal(error) => match self.fatal.get() {
                Some(fatal) => Error::Fatal(fatal),
                None => Error::Unavailable {
                    reason: error.to_string(),
                    maybe_applied: true,
                },
            },
        }
    }

    /// Converts an openraft error like [`Proposer::convert_error`], and fills in the leader if known.
    pub(crate) fn convert_with_leader(&self, error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> Error {
        let error = self.convert_error(error);
        match (&error, current_leader(&self.raft)) {
            // openraft does not always know the leader's address.
            (Error::NotLeader { leader: None }, Some((node, Some(endpoint)))) if node != self.own.0 => {
                Error::NotLeader {
                    leader: Some(Leader {
                        node: NodeId(node),
                        api: endpoint.api,
                    }),
                }
            }
            _ => error,
        }
    }
}

/// Converts the error of a rejected membership change.
fn membership_error(error: &ChangeMembershipErrorOf<TypeConfig>) -> Error {
    let (refusal, measure) = match error {
        // The leader was just elected. A retry will succeed shortly.
        ChangeMembershipError::UncommittedLeaderLog(_) => return Error::unavailable(error.to_string()),
        ChangeMembershipError::InProgress(_) => (
            MembershipRefusal::ChangeUnderWay,
            ("1 change under way", "none under way"),
        ),
        ChangeMembershipError::LearnerNotFound(_) => (MembershipRefusal::NotAMember, ("no member", "a member")),
        ChangeMembershipError::NodeMetadataChanged(_) => (
            MembershipRefusal::MemberExists,
            ("a member with other addresses", "no member"),
        ),
        ChangeMembershipError::EmptyMembership(_) => (MembershipRefusal::LastVoter, ("0 voters left", "1 voter left")),
        ChangeMembershipError::UnsupportedMembershipTransition(_)
        | ChangeMembershipError::UnprovenReadWriteIntersection(_)
        | ChangeMembershipError::WriteVoterWithoutReceiveLogs(_)
        | ChangeMembershipError::UserDefined(_) => (
            MembershipRefusal::Other,
            ("another change of the members", "one that can be made in one step"),
        ),
    };
    Error::membership(refusal, error.to_string(), measure)
}

fn outcome_unknown(reason: String) -> Error {
    Error::Unavailable {
        reason,
        maybe_applied: true,
    }
}
