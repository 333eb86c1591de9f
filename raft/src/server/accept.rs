//! Accepts connections, up to the limit, and runs one task for each.

use std::sync::Arc;

use tokio::io::AsyncWriteExt;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::env::{BoxStream, ConnInfo, Listen};
use crate::net::frame::{self, Frame};
use crate::net::identity::{Refusal, RefusalCode};
use crate::net::message::Message;
use crate::runtime::task::{AbortOnDrop, spawn};
use crate::server::handshake::Sender;
use crate::server::{ACCEPT_PAUSE, LOG_TARGET, Server};

impl Server {
    /// Accepts connections until the task is aborted.
    pub(crate) async fn run(self: Arc<Self>, mut listen: Box<dyn Listen>) {
        let permits = Arc::new(Semaphore::new(self.limits.connections));
        let mut connections: Vec<AbortOnDrop> = Vec::new();
        loop {
            let accepted = listen.accept().await;
            connections.retain(|connection| !connection.0.is_finished());
            match accepted {
                Ok((mut stream, info)) => match permits.clone().try_acquire_owned() {
                    Ok(permit) => {
                        let server = self.clone();
                        connections.push(AbortOnDrop(spawn(async move {
                            server.serve(stream, info).await;
                            drop(permit);
                        })));
                    }
                    Err(_) => {
                        let refusal = (RefusalCode::TooMany, "too many connections".to_owned());
                        self.record_refusal(&info, &refusal);
                        timeout(ACCEPT_PAUSE, refuse(&mut stream, refusal)).await.ok();
                    }
                },
                Err(error) => {
                    tracing::warn!(target: LOG_TARGET, %error, "cannot accept a node connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn serve(self: Arc<Self>, mut stream: BoxStream, info: ConnInfo) {
        match timeout(self.limits.connect_timeout, self.handshake(&mut stream, &info)).await {
            Ok(Ok(Ok(sender))) => {
                let Sender { node, lane, .. } = sender;
                if let Err(why) = self.clone().serve_connection(stream, &info, sender).await {
                    tracing::debug!(target: LOG_TARGET, %node, ?lane, why, "node connection closed");
                }
            }
            Ok(Ok(Err(refusal))) => {
                self.record_refusal(&info, &refusal);
                timeout(self.limits.write_timeout, refuse(&mut stream, refusal))
                    .await
                    .ok();
            }
            Ok(Err(error)) => tracing::debug!(target: LOG_TARGET, peer = %info.peer, %error, "no hello"),
            Err(_) => tracing::debug!(target: LOG_TARGET, peer = %info.peer, "no hello in time"),
        }
    }
}

async fn refuse(stream: &mut BoxStream, (code, detail): Refusal) -> std::io::Result<()> {
    frame::write(stream, &Frame::new(0, Message::Refused { code, detail })).await?;
    stream.flush().await?;
    stream.shutdown().await
}
