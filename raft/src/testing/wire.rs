//! Connections with latency, which can be cut while they are open.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

/// Bytes that are read at once.
const PIECE_BYTES: usize = 64 << 10;
/// Maximum number of pieces in flight per direction.
const PIECES: usize = 4_096;

/// The current latency and partitions of a network.
#[derive(Clone, Default, Debug)]
pub(super) struct Conditions {
    /// One-way latency of every link.
    pub latency: Duration,
    /// Maximum extra delay, which varies per piece.
    pub jitter: Duration,
    /// The blocked pairs of sender and receiver, by URI.
    pub cut: BTreeSet<(String, String)>,
}

/// The conditions of all links.
#[derive(Clone, Debug)]
pub(super) struct Wires(Arc<watch::Sender<Conditions>>);

impl Default for Wires {
    fn default() -> Self {
        Self(Arc::new(watch::Sender::new(Conditions::default())))
    }
}

impl Wires {
    pub(super) fn change(&self, change: impl FnOnce(&mut Conditions)) {
        self.0.send_modify(change);
    }

    /// Returns the two ends of a new connection.
    pub(super) fn connect(&self, from: &str, to: &str, bytes: usize) -> (DuplexStream, DuplexStream) {
        let (near, wire_near) = tokio::io::duplex(bytes);
        let (wire_far, far) = tokio::io::duplex(bytes);
        let (read_near, write_near) = tokio::io::split(wire_near);
        let (read_far, write_far) = tokio::io::split(wire_far);
        for (read, write, from, to) in [(read_near, write_far, from, to), (read_far, write_near, to, from)] {
            let (sender, pieces) = mpsc::channel(PIECES);
            let direction = (from.to_owned(), to.to_owned());
            tokio::spawn(read_pieces(read, sender, self.clone()));
            tokio::spawn(deliver_pieces(write, pieces, direction, self.0.subscribe()));
        }
        (near, far)
    }
}

type Piece = (Instant, BytesMut);

/// Reads the sent bytes, and stamps each piece with its arrival time.
async fn read_pieces(mut read: ReadHalf<DuplexStream>, pieces: mpsc::Sender<Piece>, wires: Wires) {
    let mut count: u32 = 0;
    loop {
        let mut piece = BytesMut::with_capacity(PIECE_BYTES);
        if !matches!(read.read_buf(&mut piece).await, Ok(1..)) {
            return;
        }
        count = count.wrapping_add(1);
        let arrives = {
            let Conditions { latency, jitter, .. } = &*wires.0.borrow();
            // Knuth's multiplicative hash: spread evenly, and the same in every run.
            Instant::now()
                + *latency
                + jitter.mul_f64(f64::from(count.wrapping_mul(2_654_435_761)) / f64::from(u32::MAX))
        };
        if pieces.send((arrives, piece)).await.is_err() {
            return;
        }
    }
}

/// Delivers due pieces in order. A cut link loses nothing, because TCP retransmits once the link is restored.
async fn deliver_pieces(
    mut write: WriteHalf<DuplexStream>,
    mut pieces: mpsc::Receiver<Piece>,
    direction: (String, String),
    mut conditions: watch::Receiver<Conditions>,
) {
    while let Some((arrives, mut piece)) = pieces.recv().await {
        sleep_until(arrives).await;
        if conditions.wait_for(|now| !now.cut.contains(&direction)).await.is_err()
            || write.write_all_buf(&mut piece).await.is_err()
        {
            return;
        }
    }
    write.shutdown().await.ok();
}
