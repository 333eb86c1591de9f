//! The first two frames of a connection: hello and welcome.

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
    /// The negotiated protocol version.
    pub version: u32,
    /// True if the welcome challenged the sender to prove its membership.
    pub is_challenged: bool,
}

/// A refusal, and the protocol version in which to send it.
pub(super) type VersionedRefusal = (Refusal, u32);

impl Server {
    /// Reads the hello and authenticates its sender.
    pub(super) async fn handshake(
        &self,
        stream: &mut BoxStream,
        info: &ConnInfo,
    ) -> std::io::Result<Result<Sender, VersionedRefusal>> {
        // Rejects a certificate that is not a node's before reading any data.
        let unexpired = self.check_not_expired(info);
        let node = match unexpired.and_then(|()| authenticate_node(&self.own, info.identity.as_ref())) {
            Ok(node) => node,
            Err(refusal) => return Ok(Err((refusal, SUPPORTED.lowest))),
        };
        let Some(hello) = frame::read(stream, HELLO_BYTES_MAX).await? else {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        };
        let id = hello.id;
        let key_check = self.verifier.check_key(node, info.identity.as_ref());
        let (lane, version) = match key_check.and_then(|()| self.check_hello(node, hello)) {
            Ok(agreed) => agreed,
            Err(refusal) => return Ok(Err((refusal, Versions::offered(SUPPORTED.lowest, id).highest))),
        };
        let challenge = (version >= 2).then(|| self.challenge_for(node)).flatten();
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
            version,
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
        self.verifier
            .check_incarnation(node, &IncarnationReport::from_parts(&parts)?)?;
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
}
