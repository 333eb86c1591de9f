//! A link to another node, which connects on demand and reconnects after a loss.

use std::sync::Arc;
use std::time::Duration;

use statemachine::Backoff;
use tokio::io::AsyncWriteExt;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::env::{BoxStream, Clock, Dial, LOOKUP_WAIT, PeerIdentity, Purpose, Target};
use crate::net::conn::Conn;
use crate::net::frame::{self, Frame, HELLO_BYTES_MAX};
use crate::net::identity::{Identity, RefusalCode, authenticate_node, check_not_expired};
use crate::net::incarnation::{IncarnationReport, NodeVerifier};
use crate::net::message::{Lane, Message};
use crate::net::refused_by::RefusedBy;
use crate::net::version::SUPPORTED;
use crate::net::{Limits, NetError, vouch};
use crate::runtime::task::{AbortOnDrop, spawn_seeded};
use crate::types::Endpoint;

const BACKOFF: Backoff = Backoff::from_millis(20, 500);

/// Interval between expiry checks of the remote certificate. A single timer would miss wall clock changes.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Everything needed to dial.
pub(crate) struct Dialer {
    pub own: Identity,
    pub dial: Arc<dyn Dial>,
    pub clock: Arc<dyn Clock>,
    pub limits: Limits,
    pub refused_by: RefusedBy,
    pub verifier: NodeVerifier,
    /// Runs the links. Their first user may be on the API's runtime, whose overload must not delay consensus.
    pub runtime: tokio::runtime::Handle,
}

#[derive(Clone)]
enum LinkState {
    /// No connection was requested yet, or an attempt is in progress.
    None,
    Up(Arc<Conn>),
    /// The last attempt failed.
    Down(NetError),
}

/// The link to one node for one lane. Dropping it closes the connection.
pub(crate) struct Link {
    pub(crate) endpoint: Endpoint,
    connect_request: Arc<Notify>,
    state: watch::Receiver<LinkState>,
    _task: AbortOnDrop,
}

impl Link {
    pub(crate) fn new(dialer: Arc<Dialer>, node: u64, endpoint: Endpoint, lane: Lane) -> Self {
        let wanted = Arc::new(Notify::new());
        let (sender, state) = watch::channel(LinkState::None);
        // The first user creates the link, possibly from a task outside this crate, which has no seed. A predictable
        // seed is sufficient here.
        let seed = (dialer.own.node.0 << 32) ^ (node << 8) ^ lane as u64;
        let _in_runtime = dialer.runtime.enter();
        let task = spawn_seeded(
            seed,
            maintain_connection(dialer.clone(), node, endpoint.clone(), lane, wanted.clone(), sender),
        );
        Self {
            endpoint,
            connect_request: wanted,
            state,
            _task: AbortOnDrop(task),
        }
    }

    /// Returns the connection, connecting first if needed.
    ///
    /// # Errors
    /// The next attempt failed, or the deadline passed. An attempt continues after its caller times out, because a
    /// handshake may outlast a heartbeat's deadline.
    pub(crate) async fn conn(&self, deadline: Instant) -> Result<Arc<Conn>, NetError> {
        let mut state = self.state.clone();
        match &*state.borrow_and_update() {
            LinkState::Up(conn) if !conn.is_lost() => return Ok(conn.clone()),
            LinkState::Up(_) | LinkState::None | LinkState::Down(_) => {}
        }
        self.connect_request.notify_one();
        loop {
            match timeout_at(deadline, state.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(NetError::Unreachable("shutting down".into())),
                Err(_) => return Err(NetError::Timeout),
            }
            match &*state.borrow_and_update() {
                LinkState::Up(conn) if !conn.is_lost() => return Ok(conn.clone()),
                LinkState::Down(error) => return Err(error.clone()),
                LinkState::Up(_) | LinkState::None => {}
            }
        }
    }
}

/// Maintains the connection until the link is dropped.
async fn maintain_connection(
    dialer: Arc<Dialer>,
    node: u64,
    endpoint: Endpoint,
    lane: Lane,
    wanted: Arc<Notify>,
    state: watch::Sender<LinkState>,
) {
    let mut backoff = BACKOFF.first;
    loop {
        wanted.notified().await;
        match dialer.resolve_and_connect(node, &endpoint, lane).await {
            Ok((conn, identity)) => {
                backoff = BACKOFF.first;
                state.send_replace(LinkState::Up(conn.clone()));
                let why = tokio::select! {
                    biased;
                    why = conn.lost() => why,
                    why = dialer.identity_invalidated(identity.as_ref()) => {
                        conn.close(why);
                        why.to_owned()
                    }
                };
                tracing::debug!(node, ?lane, why, "connection lost");
                state.send_replace(LinkState::None);
            }
            Err(error) => {
                tracing::debug!(node, ?lane, %error, "no connection");
                state.send_replace(LinkState::Down(error));
                sleep(backoff).await;
                backoff = BACKOFF.after(backoff);
            }
        }
    }
}

impl Dialer {
    /// Resolves with the reason when the remote identity becomes invalid: untrusted, expired or replaced.
    async fn identity_invalidated(&self, identity: Option<&PeerIdentity>) -> &'static str {
        let Some(identity) = identity else {
            return std::future::pending().await;
        };
        let node = authenticate_node(&self.own, Some(identity)).ok();
        loop {
            let next_check = async {
                match identity.not_after_s {
                    Some(_) => sleep(EXPIRY_CHECK_INTERVAL).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = identity.status.revoked() => return "the other side's authority is not trusted any more",
                () = next_check => {}
            }
            if identity.has_expired(self.clock.wall_ms() / 1000) {
                return "the other side's certificate has expired: renew it with `meshkit-node certs renew`";
            }
            if node.is_some_and(|node| self.verifier.check_key(node, Some(identity)).is_err()) {
                return "the other side's key was replaced";
            }
        }
    }

    async fn resolve_and_connect(
        &self,
        node: u64,
        endpoint: &Endpoint,
        lane: Lane,
    ) -> Result<(Arc<Conn>, Option<PeerIdentity>), NetError> {
        let (address, within) = (&endpoint.raft, self.limits.connect_timeout);
        let resolved = self.dial.resolve(address, Instant::now() + LOOKUP_WAIT).await;
        resolved.map_err(|error| NetError::Unreachable(format!("{address}: {error}")))?;
        timeout(within, self.connect(node, endpoint, lane)).await.map_err(|_| {
            let within = within.as_millis();
            NetError::Unreachable(format!(
                "{address} does not answer within {within} ms (connect_timeout_ms)"
            ))
        })?
    }

    async fn connect(
        &self,
        node: u64,
        endpoint: &Endpoint,
        lane: Lane,
    ) -> Result<(Arc<Conn>, Option<PeerIdentity>), NetError> {
        let expected = statemachine::NodeId(node);
        let target = Target {
            node: Some(expected),
            address: endpoint.raft.clone(),
            purpose: Purpose::Raft,
        };
        let (mut stream, info) = self
            .dial
            .dial(&target)
            .await
            .map_err(|e| NetError::Unreachable(format!("{}: {e}", target.address)))?;
        let unexpired = check_not_expired(info.identity.as_ref(), self.clock.wall_ms() / 1000);
        let found = unexpired.and_then(|()| authenticate_node(&self.own, info.identity.as_ref()));
        match found.and_then(|found| self.verifier.check_key(found, info.identity.as_ref()).map(|()| found)) {
            Ok(found) if found == expected => {}
            Ok(found) => {
                return Err(NetError::Unreachable(format!(
                    "the address belongs to node {found}, not {node}"
                )));
            }
            Err((code, detail)) => {
                return Err(NetError::Unreachable(format!(
                    "the certificate at that address is refused ({code}): {detail}"
                )));
            }
        }
        self.handshake(&mut stream, node, lane).await?;
        Ok((Conn::new(stream, &self.limits), info.identity))
    }

    async fn handshake(&self, stream: &mut BoxStream, to: u64, lane: Lane) -> Result<(), NetError> {
        let hello = Message::Hello {
            protocol: SUPPORTED.lowest,
            mesh: self.own.mesh.to_string(),
            cluster: self.own.cluster.to_string(),
            from: self.own.node.0,
            to,
            lane,
        };
        let lost = |e: std::io::Error| NetError::Lost(e.to_string());
        let hello = Frame {
            id: SUPPORTED.highest.into(),
            message: hello,
            parts: self.verifier.own.to_report().to_parts(),
        };
        frame::write(stream, &hello).await.map_err(lost)?;
        stream.flush().await.map_err(lost)?;
        let response = frame::read(stream, HELLO_BYTES_MAX).await.map_err(lost)?;
        let parts = response.as_ref().map(|frame| frame.parts.clone()).unwrap_or_default();
        match response.map(|frame| frame.message) {
            Some(Message::Welcome { protocol }) if SUPPORTED.contains(protocol) => {
                self.refused_by.clear(to);
                let (report, challenge) = parts.split_at(parts.len().min(1));
                let report = IncarnationReport::from_parts(report);
                let verdict =
                    report.and_then(|report| self.verifier.check_incarnation(statemachine::NodeId(to), &report));
                verdict.map_err(|(code, detail)| {
                    tracing::warn!(node = to, %code, detail, "refused another node's data directory");
                    NetError::Unreachable(format!("this node refuses it ({code}): {detail}"))
                })?;
                if let Some(response) = vouch::answer_challenge(&self.verifier, self.own.node, to, challenge) {
                    frame::write(stream, &Frame::new(0, response)).await.map_err(lost)?;
                }
                stream.flush().await.map_err(lost)
            }
            Some(Message::Welcome { protocol }) => Err(NetError::Protocol(format!(
                "version {protocol} is not known to this release"
            ))),
            Some(Message::Refused { code, detail }) => {
                if matches!(code, RefusalCode::Removed | RefusalCode::StaleDirectory) {
                    self.refused_by.record(to, code);
                }
                tracing::warn!(node = to, %code, detail, "another node refuses this one");
                Err(NetError::Refused { code, detail })
            }
            Some(_) => Err(NetError::Protocol("unexpected response to the hello".into())),
            None => Err(NetError::Lost("closed before the hello was answered".into())),
        }
    }
}
