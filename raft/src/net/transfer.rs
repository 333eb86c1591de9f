//! Sending and receiving a snapshot.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

use crate::engine::EngineError;
use crate::net::conn::Conn;
use crate::net::link::Link;
use crate::net::message::Message;
use crate::net::{Limits, NetError};
use crate::state::install::{IncomingSnapshot, StageError, StagedSnapshot};
use crate::state::rows::CurrentRow;
use crate::state::shared::StateStore;
use crate::state::snapshot_data::{Content, SnapshotData};
use crate::types::{Vote, VoteRow};

/// Why a snapshot was not sent.
pub(crate) enum SendError {
    /// The network or the receiver failed.
    Net(NetError),
    /// The rows could not be read.
    Local(EngineError),
}

impl From<NetError> for SendError {
    fn from(error: NetError) -> Self {
        Self::Net(error)
    }
}

/// Rate limiter for chunks. Unused budget does not accumulate, so there is no burst after waiting for the receiver.
struct RateLimiter {
    bytes_per_s: u64,
    next: Instant,
}

impl RateLimiter {
    fn new(bytes_per_s: u64) -> Self {
        Self {
            bytes_per_s: bytes_per_s.max(1),
            next: Instant::now(),
        }
    }

    /// Waits until these bytes may be sent.
    async fn acquire(&mut self, bytes: usize) {
        sleep_until(self.next).await;
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        let delay = Duration::from_micros(bytes.saturating_mul(1_000_000) / self.bytes_per_s);
        self.next = Instant::now() + delay;
    }
}

/// Closes the connection of a transfer that is given up. It may be stuck, and would stall the next transfer.
struct Unfinished<'a>(Option<&'a Conn>);

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        if let Some(conn) = self.0 {
            conn.close("its snapshot was given up");
        }
    }
}

/// Sends a snapshot to node `to`. Returns the receiver's vote once the snapshot is installed.
pub(crate) async fn send(
    (to, link): (u64, &Link),
    vote: Vote,
    snapshot: SnapshotData,
    limits: &Limits,
) -> Result<Vote, SendError> {
    let Content::Outgoing(mut outgoing) = snapshot.0 else {
        let error = EngineError::corrupt("snapshot", "it has no content to send");
        return Err(SendError::Local(error));
    };
    let conn = link.conn(Instant::now() + limits.connect_timeout).await?;
    let mut unfinished = Unfinished(Some(&conn));
    outgoing.hold.start_transfer(to, outgoing.total_bytes);
    let chunk_deadline = || Instant::now() + limits.chunk_timeout;
    let begin = Message::SnapshotBegin {
        current: outgoing.current.clone(),
    };
    expect_ack(conn.request(begin, Vec::new(), chunk_deadline()).await?)?;
    let mut number = 0;
    // Keeps one chunk in flight while the receiver writes the previous one.
    let mut in_flight = None;
    let mut limiter = RateLimiter::new(limits.snapshot_bytes_per_s);
    while let Some(chunk) = outgoing.next().await.map_err(SendError::Local)? {
        limiter.acquire(chunk.len()).await;
        outgoing.hold.record_sent(chunk.len());
        let deadline = chunk_deadline();
        let response = conn
            .send(Message::SnapshotChunk { number }, vec![chunk], deadline)
            .await?;
        if let Some((response, deadline)) = in_flight.replace((response, deadline)) {
            expect_ack(conn.wait(response, deadline).await?)?;
        }
        number += 1;
    }
    if let Some((response, deadline)) = in_flight {
        expect_ack(conn.wait(response, deadline).await?)?;
    }
    let end = Message::SnapshotEnd {
        chunks: number,
        vote: VoteRow::from(&vote),
    };
    let deadline = Instant::now() + limits.install_timeout;
    match conn.request(end, Vec::new(), deadline).await? {
        Message::SnapshotInstalled { vote } => {
            unfinished.0.take();
            outgoing.hold.mark_installed();
            Ok(vote.into())
        }
        other => Err(NetError::Protocol(format!("unexpected response {other:?}")).into()),
    }
}

fn expect_ack(response: Message) -> Result<(), NetError> {
    match response {
        Message::SnapshotTaken => Ok(()),
        other => Err(NetError::Protocol(format!("unexpected response {other:?}"))),
    }
}

/// The receiving end of one connection.
pub(crate) struct SnapshotReceiver {
    shared: Arc<StateStore>,
    stage: Option<IncomingSnapshot>,
}

impl SnapshotReceiver {
    pub(crate) fn new(shared: Arc<StateStore>) -> Self {
        Self { shared, stage: None }
    }

    /// Starts a transfer, and discards any unfinished one on this connection.
    pub(crate) async fn begin(&mut self, current: CurrentRow) -> Result<(), String> {
        tracing::info!(applied = ?current.applied, "a snapshot begins");
        self.stage = None;
        self.remove_abandoned().await?;
        self.stage = Some(IncomingSnapshot::begin(self.shared.clone(), current));
        Ok(())
    }

    /// Removes the rows of abandoned transfers.
    async fn remove_abandoned(&self) -> Result<(), String> {
        let shared = self.shared.clone();
        self.run(move || shared.remove_retired().map_err(StageError::Engine))
            .await
    }

    pub(crate) async fn receive_chunk(&mut self, number: u64, parts: Vec<Bytes>) -> Result<(), String> {
        let [chunk] = <[Bytes; 1]>::try_from(parts).map_err(|_| "a chunk must have exactly one part".to_owned())?;
        let mut stage = self.stage.take().ok_or("no snapshot has begun")?;
        let work = move || stage.write_chunk(number, &chunk).map(|()| stage);
        match self.run(work).await {
            Ok(stage) => {
                self.stage = Some(stage);
                Ok(())
            }
            Err(error) => {
                self.remove_abandoned().await?;
                Err(error)
            }
        }
    }

    pub(crate) async fn end(&mut self, chunks: u64) -> Result<StagedSnapshot, String> {
        let stage = self.stage.take().ok_or("no snapshot has begun")?;
        let finished = self.run(move || stage.finish(chunks)).await;
        if finished.is_err() {
            self.remove_abandoned().await?;
        }
        finished
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, StageError> + Send + 'static,
    ) -> Result<T, String> {
        let outcome = self.shared.threads.run(work).await.map_err(|e| e.to_string())?;
        outcome.map_err(|error| {
            match &error {
                // A full or failing disk always stops this node.
                StageError::Engine(error) => self.shared.fatal.set_engine_error(error),
                StageError::Refused(why) => tracing::warn!(why, "snapshot refused"),
            }
            error.to_string()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn chunks_are_rate_limited_without_burst_after_wait() {
        let began = Instant::now();
        let mut limiter = RateLimiter::new(1_000);
        limiter.acquire(500).await;
        assert_eq!(began.elapsed(), Duration::ZERO, "the first one need not wait");
        limiter.acquire(500).await;
        assert_eq!(began.elapsed().as_millis(), 500);
        // A slow receiver does not earn a burst.
        tokio::time::sleep(Duration::from_secs(10)).await;
        limiter.acquire(500).await;
        limiter.acquire(500).await;
        assert_eq!(began.elapsed().as_millis(), 11_000);
    }
}
