//! Implements openraft's network traits.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::BoxFuture;
use futures::stream::{BoxStream, FuturesUnordered};
use futures::{Stream, StreamExt};
use openraft::RPCTypes;
use openraft::entry::RaftEntry;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::TransferLeaderError;
use openraft::raft::{
    AppendEntriesRequest, AppendError, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

use crate::consensus::commit_notices::CoalescedAppends;
use crate::consensus::timing::Timing;
use crate::net::conn::{Conn, PendingResponse};
use crate::net::message::{AppendOutcome, Lane, Message, TransferOutcome};
use crate::net::pool::Pool;
use crate::net::{NetError, transfer};
use crate::runtime::task::{AbortOnDrop, spawn};
use crate::state::health::Integrity;
use crate::state::snapshot_data::{SnapshotData, StateSnapshot};
use crate::types::{Endpoint, LogId, TypeConfig, Vote, VoteRow};

type RpcError = RPCError<TypeConfig>;
type AppendResult = openraft::raft::AppendResult<TypeConfig>;

/// Creates a [`Client`] per node.
#[derive(Clone)]
pub(crate) struct Factory {
    pub pool: Pool,
    pub integrity: Integrity,
    pub timing: Arc<Timing>,
}

impl Factory {
    fn client(&self, node: u64, endpoint: &Endpoint, appends: Lane) -> Client {
        Client {
            pool: self.pool.clone(),
            integrity: self.integrity.clone(),
            timing: self.timing.clone(),
            node,
            endpoint: endpoint.clone(),
            append_lane: appends,
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Factory {
    type Network = Client;

    async fn new_client(&mut self, target: u64, node: &Endpoint) -> Client {
        self.client(target, node, Lane::Append)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Endpoint) -> Client {
        self.client(target, node, Lane::Control)
    }
}

/// Sends Raft RPCs to one node.
pub(crate) struct Client {
    pool: Pool,
    integrity: Integrity,
    timing: Arc<Timing>,
    node: u64,
    endpoint: Endpoint,
    /// The lane for this client's appends. Heartbeats use [`Lane::Control`], so that they do not queue behind entries.
    append_lane: Lane,
}

/// The next append session number. Process-wide, because several clients may share a connection.
static SESSIONS: AtomicU64 = AtomicU64::new(1);

impl Client {
    async fn conn(&self, lane: Lane, deadline: Instant) -> Result<Arc<Conn>, NetError> {
        self.pool.link(self.node, &self.endpoint, lane).conn(deadline).await
    }

    async fn request(&self, lane: Lane, message: Message, deadline: Instant) -> Result<Message, NetError> {
        self.conn(lane, deadline)
            .await?
            .request(message, Vec::new(), deadline)
            .await
    }

    /// Returns the deadline for a response. openraft's own timeouts are not used, because they cannot adapt to round
    /// trips.
    fn deadline(&self) -> Instant {
        Instant::now() + self.timing.request_timeout()
    }

    /// Repeats a heartbeat until the follower responds.
    ///
    /// openraft keeps one heartbeat in flight per follower, and the response waits for the follower's disk. Repeating
    /// it at the configured interval keeps the follower from timing out. Any response acknowledges the first heartbeat.
    async fn heartbeat(&self, request: AppendEntriesRequest<TypeConfig>) -> Result<AppendResult, RpcError> {
        let deadline = self.deadline();
        let failed = |error| rpc_error(self.node, RPCTypes::AppendEntries, error);
        let conn = self.conn(self.append_lane, deadline).await.map_err(failed)?;
        let session = SESSIONS.fetch_add(1, Ordering::Relaxed);
        // The first heartbeat must not wait for a tick: timers round up to a millisecond, and linearizable reads wait for it.
        let first = send(&conn, request.clone(), session, deadline).await;
        let mut responses = FuturesUnordered::from_iter([await_append(&conn, self.node, first)]);
        let mut resend = interval_at(
            Instant::now() + self.timing.heartbeat_interval(),
            self.timing.heartbeat_interval(),
        );
        resend.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                Some((response, _)) = responses.next(), if !responses.is_empty() => return response,
                _ = resend.tick() => {
                    let sent = send(&conn, request.clone(), session, deadline).await;
                    responses.push(await_append(&conn, self.node, sent));
                }
            }
        }
    }

    async fn request_vote(
        &self,
        pre: bool,
        rpc: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let message = Message::Vote {
            pre,
            vote: VoteRow::from(&rpc.vote),
            last: rpc.last_log_id.map(Into::into),
            transfer: rpc.leadership_transfer_from.is_some(),
        };
        let response = self.request(Lane::Control, message, self.deadline()).await;
        match response.map_err(|e| rpc_error(self.node, RPCTypes::Vote, e))? {
            Message::Voted { vote, granted, last } => {
                Ok(VoteResponse::new(Vote::from(vote), last.map(LogId::from), granted))
            }
            other => Err(unexpected(&other)),
        }
    }
}

/// Converts a network error to openraft's error type.
pub(crate) fn rpc_error(target: u64, action: RPCTypes, error: NetError) -> RpcError {
    match error {
        NetError::Timeout => RPCError::Timeout(Timeout {
            action,
            id: 0,
            target,
            timeout: std::time::Duration::ZERO,
        }),
        NetError::Unreachable(_) | NetError::Refused { .. } => RPCError::Unreachable(Unreachable::new(&error)),
        NetError::Lost(_) | NetError::Protocol(_) | NetError::Remote(_) => RPCError::Network(NetworkError::new(&error)),
    }
}

fn unexpected(response: &Message) -> RpcError {
    let error = NetError::Protocol(format!("unexpected response {response:?}"));
    RPCError::Network(NetworkError::new(&error))
}

/// An append that awaits its response.
struct PendingAppend {
    last: Option<LogId>,
    response: Result<PendingResponse, NetError>,
    deadline: Instant,
}

/// Sends requests as they arrive. The capacity of `sent` limits the number in flight.
async fn send_appends<S>(
    conn: Arc<Conn>,
    requests: S,
    session: u64,
    timing: Arc<Timing>,
    sent: mpsc::Sender<PendingAppend>,
) where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin,
{
    let mut requests = CoalescedAppends::new(requests);
    while let Some(request) = requests.next().await {
        let Ok(permit) = sent.reserve().await else { return };
        let sent = send(&conn, request, session, Instant::now() + timing.request_timeout()).await;
        let failed = sent.response.is_err();
        permit.send(sent);
        if failed {
            return;
        }
    }
}

/// Sends one append without waiting for the response.
async fn send(
    conn: &Conn,
    request: AppendEntriesRequest<TypeConfig>,
    session: u64,
    deadline: Instant,
) -> PendingAppend {
    let last = request.entries.last().map(RaftEntry::log_id).or(request.prev_log_id);
    let rows = request.entries.into_iter().map(|mut entry| entry.row()).collect();
    let message = Message::Append {
        session,
        vote: VoteRow::from(&request.vote),
        prev: request.prev_log_id.map(Into::into),
        commit: request.leader_commit.map(Into::into),
    };
    let response = conn.send(message, rows, deadline).await;
    PendingAppend {
        last,
        response,
        deadline,
    }
}

/// Waits for an append's response. The flag is true if the session can continue.
async fn await_append(conn: &Conn, node: u64, sent: PendingAppend) -> (Result<AppendResult, RpcError>, bool) {
    let result = match sent.response {
        Ok(response) => conn.wait(response, sent.deadline).await,
        Err(error) => {
            conn.close("cannot queue an append");
            Err(error)
        }
    };
    match result {
        Ok(Message::Appended(AppendOutcome::Upto(upto))) => {
            let upto = upto.map(LogId::from);
            // After a partial append, the session's later requests no longer match the follower's log.
            let is_complete = upto == sent.last;
            (Ok(Ok(upto)), is_complete)
        }
        Ok(Message::Appended(AppendOutcome::Conflict(at))) => {
            let conflict = AppendError::Conflict {
                log_id: at.into(),
                hint: None,
            };
            (Ok(Err(conflict)), false)
        }
        Ok(Message::Appended(AppendOutcome::HigherVote(vote))) => {
            (Ok(Err(AppendError::HigherVote(vote.into()))), false)
        }
        Ok(other) => (Err(unexpected(&other)), false),
        Err(error) => (Err(rpc_error(node, RPCTypes::AppendEntries, error)), false),
    }
}

impl RaftNetworkV2<TypeConfig> for Client {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult, RpcError> {
        let request = futures::stream::iter([rpc]);
        let mut responses = self.stream_append(request, option).await?;
        match responses.next().await {
            Some(response) => response,
            None => Err(unexpected(&Message::Failed {
                reason: "no answer".into(),
            })),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            if self.append_lane == Lane::Control
                && let Some(request) = input.next().await
            {
                let limit = self.timing.heartbeat_timeout();
                let response = match timeout(limit, self.heartbeat(request)).await {
                    Ok(response) => response?,
                    Err(_) => return Err(rpc_error(self.node, RPCTypes::AppendEntries, NetError::Timeout)),
                };
                let response: BoxStream<'s, _> = Box::pin(futures::stream::iter([Ok(response)]));
                return Ok(response);
            }
            let node = self.node;
            let deadline = self.deadline();
            let conn = self
                .conn(self.append_lane, deadline)
                .await
                .map_err(|e| rpc_error(node, RPCTypes::AppendEntries, e))?;
            let limits = &self.pool.dialer.limits;
            let session = SESSIONS.fetch_add(1, Ordering::Relaxed);
            let (sender, in_flight) = mpsc::channel(limits.appends_in_flight);
            let feeder = spawn(send_appends(conn.clone(), input, session, self.timing.clone(), sender));
            let state = Some((in_flight, AbortOnDrop(feeder), conn));
            let responses = futures::stream::unfold(state, move |state| async move {
                let (mut in_flight, feeder, conn) = state?;
                let next = in_flight.recv().await?;
                let (response, can_continue) = await_append(&conn, node, next).await;
                Some((response, can_continue.then_some((in_flight, feeder, conn))))
            });
            let responses: BoxStream<'s, _> = Box::pin(responses);
            Ok(responses)
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(false, rpc).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(true, rpc).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: StateSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        if self.integrity.corruption().is_some() {
            let error = io::Error::other("cannot send a snapshot: this node's state is corrupt");
            return Err(StreamingError::Unreachable(Unreachable::new(&error)));
        }
        let link = self.pool.link(self.node, &self.endpoint, Lane::Snapshot);
        let limits = &self.pool.dialer.limits;
        tokio::select! {
            sent = transfer::send((self.node, &link), vote, snapshot.snapshot, limits) => match sent {
                Ok(vote) => Ok(SnapshotResponse::new(vote)),
                Err(transfer::SendError::Net(error)) => Err(match rpc_error(self.node, RPCTypes::InstallSnapshot, error) {
                    RPCError::Timeout(e) => StreamingError::Timeout(e),
                    RPCError::Unreachable(e) => StreamingError::Unreachable(e),
                    RPCError::Network(e) => StreamingError::Network(e),
                }),
                Err(transfer::SendError::Local(error)) => {
                    let error = io::Error::from(error);
                    Err(StreamingError::Network(NetworkError::new(&error)))
                }
            },
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let message = Message::Transfer {
            from: VoteRow::from(req.from_leader()),
            to: *req.to_node_id(),
            last: req.last_log_id().copied().map(Into::into),
        };
        let response = self.request(Lane::Control, message, self.deadline()).await;
        match response.map_err(|e| rpc_error(self.node, RPCTypes::TransferLeader, e))? {
            Message::Transferred(TransferOutcome::Accepted) => Ok(Ok(())),
            Message::Transferred(TransferOutcome::VoteChanged { expected, actual }) => {
                Ok(Err(TransferLeaderError::VoteChanged {
                    expected: expected.into(),
                    actual: actual.into(),
                }))
            }
            Message::Transferred(TransferOutcome::LogNotFlushed { expected, actual }) => {
                let (expected, actual) = (expected.map(Into::into), actual.map(Into::into));
                Ok(Err(TransferLeaderError::LogNotFlushed { expected, actual }))
            }
            other => Err(unexpected(&other)),
        }
    }
}
