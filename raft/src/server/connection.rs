//! Serves one connection after its hello: checks each frame, dispatches it and writes the responses.

use std::sync::Arc;
use std::time::Duration;

use statemachine::NodeId;
use tokio::io::{AsyncWriteExt, BufReader, WriteHalf};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;

use crate::env::{BoxStream, ConnInfo};
use crate::net::frame::{self, Frame};
use crate::net::identity::{Refusal, RefusalCode};
use crate::net::message::{Lane, Message};
use crate::net::transfer::SnapshotReceiver;
use crate::runtime::task::{AbortOnDrop, spawn};
use crate::server::append::{Append, AppendHandler};
use crate::server::handshake::Sender;
use crate::server::{ACCEPT_PAUSE, LOG_TARGET, Server};

/// The state of one connection's request handlers.
struct Handlers {
    snapshots: SnapshotReceiver,
    appends: AppendHandler,
    /// One permit for each control request in progress.
    in_flight: Arc<Semaphore>,
}

impl Server {
    /// Reads and checks frames until the connection ends. An error is the reason to log.
    pub(super) async fn serve_connection(
        self: Arc<Self>,
        stream: BoxStream,
        info: &ConnInfo,
        sender: Sender,
    ) -> Result<(), String> {
        let Sender {
            node, is_challenged, ..
        } = sender;
        let mut has_proof = false;
        let (read, write) = tokio::io::split(stream);
        let mut read = BufReader::with_capacity(64 << 10, read);
        let (outgoing, frames) = mpsc::channel(self.limits.outgoing_frames);
        let writer = spawn(write_all(write, frames, self.limits.write_timeout));
        let _writer = AbortOnDrop(writer);
        let mut handlers = Handlers {
            in_flight: Arc::new(Semaphore::new(self.limits.requests_in_flight)),
            appends: AppendHandler::new(self.raft.clone(), outgoing.clone(), self.limits.appends_in_flight),
            snapshots: SnapshotReceiver::new(self.shared.clone()),
        };
        let status = info.identity.as_ref().map(|identity| identity.status.clone());
        let status = status.unwrap_or_default();
        let withdrawn = status.revoked();
        tokio::pin!(withdrawn);
        loop {
            let read = frame::read(&mut read, self.limits.frame_bytes);
            let read = tokio::select! {
                biased;
                () = &mut withdrawn => {
                    self.drain_requests(&handlers.in_flight).await;
                    return Err("the node's authority is not trusted any more".into());
                }
                read = timeout(self.limits.idle_timeout, read) => read,
            };
            let frame = match read {
                Ok(Ok(Some(frame))) => frame,
                Ok(Ok(None)) => return Ok(()),
                Ok(Err(error)) => return Err(error.to_string()),
                Err(_) => return Err("idle".into()),
            };
            if self.verifier.check_key(node, info.identity.as_ref()).is_err() {
                // As with a distrusted authority, a node that has the new key reconnects with it.
                return Err("the node's key was replaced".into());
            }
            let verdict = self
                .check_not_removed(node)
                .and_then(|()| self.check_not_expired(info))
                .and_then(|()| check_sender(node, &frame.message))
                .and_then(|()| self.check_membership(node, has_proof, &frame.message));
            if let Err(refusal) = verdict {
                if refusal.0 == RefusalCode::NotAMember && !is_challenged {
                    // This node had no chain yet when it greeted the sender. It sends the challenge on the next
                    // connection.
                    return Err("the sender must prove its membership".into());
                }
                return Err(self.send_refusal(info, refusal, &outgoing).await);
            }
            match frame.message {
                Message::Vouch { sequence, proof } => match self.check_proof(node, sequence, proof) {
                    Ok(()) => has_proof = true,
                    Err(refusal) => return Err(self.send_refusal(info, refusal, &outgoing).await),
                },
                _ => self.dispatch(frame, info, sender, &mut handlers, &outgoing).await?,
            }
        }
    }

    /// Passes a checked request to the handler of its lane. An error ends the connection.
    async fn dispatch(
        self: &Arc<Self>,
        frame: Frame,
        info: &ConnInfo,
        sender: Sender,
        handlers: &mut Handlers,
        outgoing: &mpsc::Sender<Frame>,
    ) -> Result<(), String> {
        let Sender { node, lane, .. } = sender;
        match (lane, frame.message) {
            (_, Message::Unsupported { message }) => {
                tracing::debug!(target: LOG_TARGET, %node, message, "received a message of a later protocol version");
                let response = Frame::new(frame.id, Message::Unsupported { message });
                outgoing.send(response).await.map_err(|e| e.to_string())?;
            }
            // The append would block this connection, and so the checkups that name the cause.
            (_, Message::Append { .. }) if self.timing.pace.get().has_hung_alone() => {
                let reason = self.timing.pace.get().to_string();
                let response = Frame::new(frame.id, Message::Failed { reason });
                outgoing.send(response).await.map_err(|e| e.to_string())?;
            }
            (
                Lane::Append | Lane::Control,
                Message::Append {
                    session,
                    vote,
                    prev,
                    commit,
                },
            ) => {
                self.record_leader_contact(&vote).await;
                let append = Append {
                    session,
                    vote,
                    prev,
                    commit,
                    rows: frame.parts,
                };
                handlers.appends.handle(frame.id, append).await?;
            }
            (
                Lane::Snapshot,
                message @ (Message::SnapshotBegin { .. } | Message::SnapshotChunk { .. } | Message::SnapshotEnd { .. }),
            ) => {
                let response = self
                    .handle_snapshot(&mut handlers.snapshots, message, frame.parts)
                    .await;
                let response = response.unwrap_or_else(|reason| Message::Failed { reason });
                outgoing
                    .send(Frame::new(frame.id, response))
                    .await
                    .map_err(|e| e.to_string())?;
            }
            (Lane::Control, message) => {
                let permit = handlers.in_flight.clone().acquire_owned().await;
                let permit = permit.map_err(|e| e.to_string())?;
                let (server, outgoing) = (self.clone(), outgoing.clone());
                let key = info.identity.as_ref().and_then(|identity| identity.key);
                spawn(async move {
                    let response = server.handle_control((node, key), message, frame.parts).await;
                    outgoing.send(Frame::new(frame.id, response)).await.ok();
                    drop(permit);
                });
            }
            (lane, message) => return Err(format!("{message:?} on lane {lane:?}")),
        }
        Ok(())
    }

    /// Sends a refusal on an established connection. Returns the reason to log.
    async fn send_refusal(&self, info: &ConnInfo, refusal: Refusal, outgoing: &mpsc::Sender<Frame>) -> String {
        self.record_refusal(info, &refusal);
        let (code, detail) = refusal;
        let reason = detail.clone();
        let refused = Frame::new(0, Message::Refused { code, detail });
        outgoing.send_timeout(refused, self.limits.write_timeout).await.ok();
        // Give the writer a moment to send it.
        tokio::time::sleep(ACCEPT_PAUSE).await;
        reason
    }

    /// Waits for the in-flight requests of a connection that is about to close.
    async fn drain_requests(&self, in_flight: &Semaphore) {
        let all = u32::try_from(self.limits.requests_in_flight).unwrap_or(u32::MAX);
        timeout(self.limits.request_timeout, in_flight.acquire_many(all))
            .await
            .map(drop)
            .ok();
        // Give the writer a moment to send the responses.
        tokio::time::sleep(ACCEPT_PAUSE).await;
    }
}

/// Refuses a message that names a leader or candidate other than its sender.
fn check_sender(node: NodeId, message: &Message) -> Result<(), Refusal> {
    let vote = match message {
        Message::Append { vote, .. } | Message::Vote { vote, .. } | Message::SnapshotEnd { vote, .. } => vote,
        Message::Transfer { from, .. } => from,
        _ => return Ok(()),
    };
    if vote.node != node.0 {
        let detail = format!("node {node} sent a message in the name of node {}", vote.node);
        return Err((RefusalCode::WrongNode, detail));
    }
    Ok(())
}

async fn write_all(mut write: WriteHalf<BoxStream>, mut frames: mpsc::Receiver<Frame>, write_timeout: Duration) {
    while let Some(frame) = frames.recv().await {
        let work = async {
            frame::write(&mut write, &frame).await?;
            while let Ok(frame) = frames.try_recv() {
                frame::write(&mut write, &frame).await?;
            }
            write.flush().await
        };
        match timeout(write_timeout, work).await {
            Ok(Ok(())) => {}
            // The reading side finds the connection closed.
            Ok(Err(_)) | Err(_) => return,
        }
    }
}
