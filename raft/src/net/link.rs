//! A link to another node, which connects on demand and reconnects after a loss.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::env::{BoxStream, Clock, Dial, PeerIdentity, Purpose, Target};
use crate::net::conn::Conn;
use crate::net::frame::{self, Frame, HELLO_BYTES_MAX};
use crate::net::identity::{Identity, RefusalCode, check_not_expired, node_of};
use crate::net::life::{Life, Lives};
use crate::net::message::{Lane, Message};
use crate::net::refused_by::RefusedBy;
use crate::net::version::SPOKEN;
use crate::net::{Limits, NetError, vouch};
use crate::runtime::task::{AbortOnDrop, spawn_seeded};
use crate::types::Endpoint;

const BACKOFF_FIRST: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// Interval between expiry checks of the remote certificate. A single timer would miss wall clock changes.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Everything needed to dial.
pub(crate) struct Dialer {
    pub own: Identity,
    pub dial: Arc<dyn Dial>,
    pub clock: Arc<dyn Clock>,
    pub limits: Limits,
    pub refused_by: RefusedBy,
    pub lives: Lives,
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
    wanted: Arc<Notify>,
    way: watch::Receiver<LinkState>,
    _task: AbortOnDrop,
}

impl Link {
    pub(crate) fn new(dialer: Arc<Dialer>, node: u64, endpoint: Endpoint, lane: Lane) -> Self {
        let wanted = Arc::new(Notify::new());
        let (sender, way) = watch::channel(LinkState::None);
        // The first user creates the link, possibly from a task outside this crate, which has no seed. A predictable
        // seed is sufficient here.
        let seed = (dialer.own.node.0 << 32) ^ (node << 8) ^ lane as u64;
        let task = spawn_seeded(seed, keep(dialer, node, endpoint.clone(), lane, wanted.clone(), sender));
        Self {
            endpoint,
            wanted,
            way,
            _task: AbortOnDrop(task),
        }
    }

    /// Returns the connection, connecting first if needed.
    ///
    /// # Errors
    /// The next attempt failed, or the deadline passed. An attempt continues after its caller times out, because a
    /// handshake may outlast a heartbeat's deadline.
    pub(crate) async fn conn(&self, deadline: Instant) -> Result<Arc<Conn>, NetError> {
        let mut way = self.way.clone();
        match &*way.borrow_and_update() {
            LinkState::Up(conn) if !conn.is_lost() => return Ok(conn.clone()),
            LinkState::Up(_) | LinkState::None | LinkState::Down(_) => {}
        }
        self.wanted.notify_one();
        loop {
            match timeout_at(deadline, way.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(NetError::Unreachable("shutting down".into())),
                Err(_) => return Err(NetError::Timeout),
            }
            match &*way.borrow_and_update() {
                LinkState::Up(conn) if !conn.is_lost() => return Ok(conn.clone()),
                LinkState::Down(error) => return Err(error.clone()),
                LinkState::Up(_) | LinkState::None => {}
            }
        }
    }
}

/// Maintains the connection until the link is dropped.
async fn keep(
    dialer: Arc<Dialer>,
    node: u64,
    endpoint: Endpoint,
    lane: Lane,
    wanted: Arc<Notify>,
    way: watch::Sender<LinkState>,
) {
    let mut backoff = BACKOFF_FIRST;
    loop {
        wanted.notified().await;
        let attempt = dialer.connect(node, &endpoint, lane);
        let outcome = match timeout(dialer.limits.connect_timeout, attempt).await {
            Ok(outcome) => outcome,
            Err(_) => {
                let within = dialer.limits.connect_timeout.as_millis();
                let why = format!(
                    "{} does not answer within {within} ms (connect_timeout_ms)",
                    endpoint.raft
                );
                Err(NetError::Unreachable(why))
            }
        };
        match outcome {
            Ok((conn, identity)) => {
                backoff = BACKOFF_FIRST;
                way.send_replace(LinkState::Up(conn.clone()));
                let why = tokio::select! {
                    biased;
                    why = conn.lost() => why,
                    why = dialer.identity_invalidated(identity.as_ref()) => {
                        conn.close(why);
                        why.to_owned()
                    }
                };
                tracing::debug!(node, ?lane, why, "connection lost");
                way.send_replace(LinkState::None);
            }
            Err(error) => {
                tracing::debug!(node, ?lane, %error, "no connection");
                way.send_replace(LinkState::Down(error));
                sleep(backoff).await;
                backoff = (backoff * 2).min(BACKOFF_MAX);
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
        let node = node_of(&self.own, Some(identity)).ok();
        loop {
            let look = async {
                match identity.not_after_s {
                    Some(_) => sleep(EXPIRY_CHECK_INTERVAL).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = identity.standing.withdrawn() => return "the other side's authority is not trusted any more",
                () = look => {}
            }
            if identity.has_expired(self.clock.wall_ms() / 1000) {
                return "the other side's certificate has expired: renew it with `meshkit-node certs renew`";
            }
            if node.is_some_and(|node| self.lives.judge_key(node, Some(identity)).is_err()) {
                return "the other side's key was replaced";
            }
        }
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
        let good = check_not_expired(info.identity.as_ref(), self.clock.wall_ms() / 1000);
        let found = good.and_then(|()| node_of(&self.own, info.identity.as_ref()));
        match found.and_then(|found| self.lives.judge_key(found, info.identity.as_ref()).map(|()| found)) {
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
        self.hello(&mut stream, node, lane).await?;
        Ok((Conn::new(stream, &self.limits), info.identity))
    }

    async fn hello(&self, stream: &mut BoxStream, to: u64, lane: Lane) -> Result<(), NetError> {
        let hello = Message::Hello {
            protocol: SPOKEN.lowest,
            mesh: self.own.mesh.to_string(),
            cluster: self.own.cluster.to_string(),
            from: self.own.node.0,
            to,
            lane,
        };
        let lost = |e: std::io::Error| NetError::Lost(e.to_string());
        let hello = Frame {
            id: SPOKEN.highest.into(),
            message: hello,
            parts: self.lives.own.to_report().to_parts(),
        };
        frame::write(stream, &hello).await.map_err(lost)?;
        stream.flush().await.map_err(lost)?;
        let answer = frame::read(stream, HELLO_BYTES_MAX).await.map_err(lost)?;
        let parts = answer.as_ref().map(|frame| frame.parts.clone()).unwrap_or_default();
        match answer.map(|frame| frame.message) {
            Some(Message::Welcome { protocol }) if SPOKEN.contains(protocol) => {
                self.refused_by.clear(to);
                let (life, question) = parts.split_at(parts.len().min(1));
                let life = Life::of_parts(life);
                let verdict = life.and_then(|life| self.lives.judge(statemachine::NodeId(to), &life));
                verdict.map_err(|(code, detail)| {
                    tracing::warn!(node = to, %code, detail, "refused another node's data directory");
                    NetError::Unreachable(format!("this node refuses it ({code}): {detail}"))
                })?;
                if let Some(answer) = vouch::answer(&self.lives, self.own.node, to, question) {
                    frame::write(stream, &Frame::new(0, answer)).await.map_err(lost)?;
                }
                stream.flush().await.map_err(lost)
            }
            Some(Message::Welcome { protocol }) => Err(NetError::Protocol(format!(
                "version {protocol} is not known to this release"
            ))),
            Some(Message::Refused { code, detail }) => {
                if matches!(code, RefusalCode::Removed | RefusalCode::StaleDirectory) {
                    self.refused_by.note(to, code);
                }
                tracing::warn!(node = to, %code, detail, "another node refuses this one");
                Err(NetError::Refused { code, detail })
            }
            Some(_) => Err(NetError::Protocol("unexpected response to the hello".into())),
            None => Err(NetError::Lost("closed before the hello was answered".into())),
        }
    }
}
