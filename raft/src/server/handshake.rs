//! The first two frames of a connection: hello and welcome.

use openraft::async_runtime::watch::WatchReceiver;
use statemachine::NodeId;
use tokio::io::AsyncWriteExt;

use crate::env::{BoxStream, ConnInfo};
use crate::net::frame::{self, Frame, HELLO_BYTES_MAX};
use crate::net::identity::{Refusal, RefusalCode, authenticate_node};
use crate::net::incarnation::IncarnationReport;
use crate::net::message::{Lane, Message};
use crate::net::version::{SUPPORTED, Versions};
use crate::server::Server;

/// The sender of an accepted connection.
#[derive(Clone, Copy)]
pub(super) struct Sender {
    pub node: NodeId,
    pub lane: Lane,
    /// True if the welcome challenged the sender to prove its membership.
    pub is_challenged: bool,
}

impl Server {
    /// Reads the hello and authenticates its sender.
    pub(super) async fn handshake(
        &self,
        stream: &mut BoxStream,
        info: &ConnInfo,
    ) -> std::io::Result<Result<Sender, Refusal>> {
        // Rejects a certificate that is not a node's before reading any data.
        let unexpired = self.check_not_expired(info);
        let node = match unexpired.and_then(|()| authenticate_node(&self.own, info.identity.as_ref())) {
            Ok(node) => node,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let Some(hello) = frame::read(stream, HELLO_BYTES_MAX).await? else {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        };
        let id = hello.id;
        let key_check = self.verifier.check_key(node, info.identity.as_ref());
        let (lane, version) = match key_check.and_then(|()| self.check_hello(node, hello)) {
            Ok(agreed) => agreed,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let challenge = self.challenge_for(node);
        let is_challenged = challenge.is_some();
        let mut parts = self.verifier.own.to_report().to_parts();
        parts.extend(challenge);
        let welcome = Frame {
            id,
            message: Message::Welcome { protocol: version },
            parts,
        };
        frame::write(stream, &welcome).await?;
        stream.flush().await?;
        Ok(Ok(Sender {
            node,
            lane,
            is_challenged,
        }))
    }

    /// Validates a hello. Returns the lane and the negotiated protocol version.
    fn check_hello(&self, node: NodeId, hello: Frame) -> Result<(Lane, u32), Refusal> {
        let Frame { id, message, parts } = hello;
        let Message::Hello {
            protocol,
            mesh,
            cluster,
            from,
            to,
            lane,
        } = message
        else {
            return Err((RefusalCode::Protocol, "the first message is not a hello".into()));
        };
        let offered = Versions::offered(protocol, id);
        let Some(version) = SUPPORTED.negotiate(offered) else {
            let detail = format!(
                "this node supports {SUPPORTED} of the node-to-node protocol, but the other node supports {offered}"
            );
            return Err((RefusalCode::Protocol, detail));
        };
        if mesh != self.own.mesh.as_str() {
            return Err((RefusalCode::ForeignMesh, format!("this is mesh {}", self.own.mesh)));
        }
        if cluster != self.own.cluster.as_str() {
            return Err((
                RefusalCode::ForeignCluster,
                format!("this is cluster {}", self.own.cluster),
            ));
        }
        if from != node.0 {
            let detail = format!("the certificate belongs to node {node}, but the hello names node {from}");
            return Err((RefusalCode::WrongNode, detail));
        }
        if to != self.own.node.0 {
            return Err((
                RefusalCode::WrongTarget,
                format!("this is node {}, not {to}", self.own.node),
            ));
        }
        self.check_not_removed(node)?;
        let mut report = IncarnationReport::from_parts(&parts)?;
        report.new |= self.may_have_missed_rebuild(node);
        self.verifier.check_incarnation(node, &report)?;
        if !self.pins.allows(node) && !self.is_initialized() {
            return Err((
                RefusalCode::NotPinned,
                format!(
                    "node {} has no data yet, and its token does not name node {node}",
                    self.own.node
                ),
            ));
        }
        Ok((lane, version))
    }

    /// Returns true if this node's record of `node` may predate a rebuild. Only the leader can send the newer record,
    /// and `node` may be that leader.
    ///
    /// It is safe to accept its hello from another directory then:
    ///
    /// - Most voters share this node's history, so no cluster that was formed anew has a leader.
    /// - Raft denies an old copy's requests, because its log is older than the record.
    /// - Votes and acknowledgements count only after a welcome, whose check has no such exception.
    fn may_have_missed_rebuild(&self, node: NodeId) -> bool {
        let mut known = &self.timing.contacts.answering() & &*self.verifier.unchanged.lock();
        known.insert(self.own.node.0);
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let voters: Vec<u64> = metrics.membership_config.voter_ids().collect();
        let has_majority = voters.iter().filter(|voter| known.contains(voter)).count() > voters.len() / 2;
        // The first heartbeat ends the time without a leader, before the other lanes have connected.
        let is_behind = metrics
            .last_applied
            .is_none_or(|id| *id.leader_id < metrics.current_term);
        has_majority && (self.leader_contact.is_leaderless() || is_behind && metrics.current_leader == Some(node.0))
    }
}
