//! Lets a server finish its requests while the peer still serves their shards.

use futures::future::BoxFuture;
use tokio::time::Instant;

use super::{Shard, StopReason};

/// A value that keeps new requests out. The peer drops it once their keys can no longer be claimed.
pub type DrainGuard = Box<dyn Send>;

/// The work for which a shard's move waits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blocker {
    /// A description for operators. It reaches the mesh, so it must contain no key and no path.
    pub detail: String,
    /// The time since which new requests wait too; `None` while they are served.
    pub holding_since: Option<Instant>,
}

/// The callbacks of a server that tracks its own requests, as `mesh agent` and the tower layer do.
///
/// Without them, a shard refuses requests as soon as its move asks for a stop, so one slow request stalls all its keys.
/// No method may block or panic, and each delay must have a time limit.
pub trait Drain: Send + Sync + 'static {
    /// Delays the stop of a moving shard, which is served meanwhile. `Err` cancels the move without a stop.
    /// The future is dropped if the move ends, or if the shard must stop for another reason.
    fn before_move(&self, shard: &Shard) -> BoxFuture<'static, Result<DrainGuard, String>>;

    /// Delays the listener's `stop` or `resize`. The shard can no longer be claimed.
    fn before_stop(&self, shard: &Shard, reason: StopReason) -> BoxFuture<'static, ()>;

    /// Returns the work that delays a shard's move or stop. The peer calls it for each heartbeat during that delay.
    fn blocker(&self, shard: &Shard) -> Option<Blocker> {
        let _ = shard;
        None
    }

    /// Announces that the peer hands its shards over, and should have left by `deadline`.
    fn on_hand_over(&self, deadline: Instant);

    /// Ends a hand-over early, because the server has stopped for good. The mesh then repairs the remaining shards.
    fn until_stopped(&self) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }

    /// Delays the stop of the shards that a hand-over has not moved. The peer keeps its lease meanwhile.
    fn before_leave(&self) -> BoxFuture<'static, DrainGuard>;
}
