//! Runs blocking disk calls.

use std::io;

/// The threading mode of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Hash)]
pub enum Threads {
    /// The log writer has a dedicated thread, and other disk work uses tokio's blocking pool. Disk calls never block
    /// the network.
    #[default]
    Dedicated,
    /// Everything runs in the caller's task. For simulations, in which disks take no real time and the order must be
    /// deterministic.
    Inline,
}

impl Threads {
    /// Runs `work`, which may block.
    pub(crate) async fn run<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
        match self {
            Self::Dedicated => tokio::task::spawn_blocking(work)
                .await
                .map_err(|e| io::Error::other(format!("blocking work did not finish: {e}"))),
            Self::Inline => Ok(work()),
        }
    }
}
