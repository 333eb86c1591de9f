//! The transport between a peer and the mesh.

use std::time::Duration;

use futures::{FutureExt as _, future::BoxFuture};
use prost::Message as _;
use proto::v1::{AcknowledgeMoveRequest, HeartbeatRequest, HeartbeatResponse, KeyFailure, WatchShardsRequest};
use statemachine_rules::KEY_FAILURES_MAX;
use tokio::{sync::mpsc, time::Instant};

use crate::{
    CallOptions, Client, Result, methods,
    routing::Role,
    shards::{Heard, Known, Start, follow},
};

/// Timeout of one heartbeat, including retries. A later response has already used up much of its lease.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout per node, after which the heartbeat goes to another.
const HEARTBEAT_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest timeout per node after slow heartbeats, in a small mesh and in a large one.
const SLOW_ATTEMPT_MAX: Duration = Duration::from_secs(4);
const CROWDED_ATTEMPT_MAX: Duration = Duration::from_secs(10);
/// The room for failed keys in a heartbeat.
const FAILED_KEYS_BYTES_MAX: usize = 16 << 10;
/// The cap on a lease or heartbeat interval from the mesh: one day.
pub(super) const PERIOD_MAX: Duration = Duration::from_secs(86_400);

/// The calls that a peer makes to the mesh. [`ClientWire`] is the production implementation.
pub trait Wire: Send + Sync + 'static {
    /// Sends a heartbeat.
    fn heartbeat(&self, request: HeartbeatRequest) -> BoxFuture<'static, Result<HeartbeatResponse>>;
    /// Reports that a step of a move is done.
    fn acknowledge(&self, request: AcknowledgeMoveRequest) -> BoxFuture<'static, Result<()>>;
    /// Watches the shards that the request selects, starting with a snapshot, until the receiver is dropped. Ignores
    /// nodes that show the `known` mesh at an earlier epoch.
    fn follow(&self, request: WatchShardsRequest, known: Known) -> mpsc::Receiver<Heard>;
}

/// A [`Wire`] that uses a [`Client`].
pub struct ClientWire {
    client: Client,
    heartbeat_attempt: Duration,
}

impl ClientWire {
    /// Wraps a client that has the peer's own credential.
    pub fn new(client: Client) -> Self {
        Self {
            client: client.with_role(Role::Peer),
            heartbeat_attempt: HEARTBEAT_ATTEMPT_TIMEOUT,
        }
    }

    /// Lets a peer with a short lease try several nodes before it expires.
    pub(super) fn with_lease(mut self, lease: Option<Duration>) -> Self {
        self.heartbeat_attempt = self.heartbeat_attempt.min(lease.unwrap_or(Duration::MAX) / 4);
        self
    }

    /// Returns the timeouts of the next heartbeat. They are longer in a large mesh, and after a slow heartbeat.
    ///
    /// An abandoned heartbeat costs as much as an answered one, so fixed timeouts would turn a delay into an outage.
    fn heartbeat_options(&self) -> CallOptions {
        let pulse = *self.client.pulse();
        let spread = self.client.heartbeat_spread();
        let affordable = pulse.lease_left().map_or(Duration::MAX, |left| left / 2);
        let slow = (pulse.took * 2).min(match (spread.is_zero(), pulse.was_answered) {
            (true, _) => SLOW_ATTEMPT_MAX.min(affordable),
            (false, false) => CROWDED_ATTEMPT_MAX.min(affordable),
            // The leader lives, and a retry would only wait behind all other peers again.
            (false, true) => CROWDED_ATTEMPT_MAX,
        });
        let attempt = self.heartbeat_attempt.max(spread).max(slow);
        CallOptions {
            // It may wait one spread for the election, and one at the new leader.
            timeout: Some((HEARTBEAT_TIMEOUT + spread * 2).max(attempt + HEARTBEAT_ATTEMPT_TIMEOUT)),
            attempt_timeout: Some(attempt),
            ..CallOptions::default()
        }
    }
}

impl Wire for ClientWire {
    fn heartbeat(&self, mut request: HeartbeatRequest) -> BoxFuture<'static, Result<HeartbeatResponse>> {
        let (client, options) = (self.client.clone(), self.heartbeat_options());
        async move {
            (request.reachable_clusters, request.unreachable_clusters) = client.reachability();
            let companions = client.companions();
            request.stuck_map = companions.stuck_map().unwrap_or_default();
            // A node with a small `limits.body_bytes_max` may have refused the last heartbeat because of them.
            if !client.pulse().was_answered {
                request.failed_keys.clear();
            }

            let sent = Instant::now();
            client.pulse().begin(sent);
            let response = client.call::<methods::Heartbeat>(request, options).await;
            let response = response.map(|response| response.message);
            let lease = response
                .as_ref()
                .ok()
                .map(|response| duration(response.keeping_lease.or(response.lease)));
            client.pulse().end(sent, lease);
            companions.heartbeats.lock().record(response.is_ok());
            let mut response = response?;
            if client.is_strained() {
                // This leaves the leader time for peers without a new lease. Two such intervals fit before a suspicion.
                response.next = (duration(response.next) * 3 / 2).try_into().ok();
            }
            Ok(response)
        }
        .boxed()
    }

    fn acknowledge(&self, request: AcknowledgeMoveRequest) -> BoxFuture<'static, Result<()>> {
        let client = self.client.clone();
        async move { client.acknowledge_move(request).await.map(drop) }.boxed()
    }

    fn follow(&self, request: WatchShardsRequest, known: Known) -> mpsc::Receiver<Heard> {
        // A peer replaces its watch only if that node is behind or gone.
        self.client.avoid_last_stream();
        let start = Start {
            known,
            ..Start::default()
        };
        follow(self.client.clone(), request, start)
    }
}

/// Keeps the first failed keys, as far as a heartbeat has room for them.
pub(super) fn bound_failed_keys(failures: Vec<KeyFailure>) -> Vec<KeyFailure> {
    let mut bytes = 0;
    let fitting = failures.into_iter().take(KEY_FAILURES_MAX).take_while(|failure| {
        bytes += failure.encoded_len();
        bytes <= FAILED_KEYS_BYTES_MAX
    });
    fitting.collect()
}

/// Converts a lease or an interval from the mesh.
pub(super) fn duration(duration: Option<prost_types::Duration>) -> Duration {
    duration
        .and_then(|duration| Duration::try_from(duration).ok())
        .unwrap_or_default()
        .min(PERIOD_MAX)
}
