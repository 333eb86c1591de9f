//! The program's callbacks for shards that are ranges of key hashes.

use std::sync::Arc;

use futures::future::BoxFuture;

use super::{Duty, Owner, Shard, StopReason};
use crate::{Error, shards::Token};

/// The callbacks of a [`Member`](super::Member). Unlike a [`Duty`], it learns each shard's range, and can follow a split or merge.
///
/// Calls run in sequence if their shards have the same number or overlapping ranges. Other calls may run concurrently.
/// Each call begins on a thread of its own and may block there. The futures that it returns must not block.
pub trait Listener: Send + Sync + 'static {
    /// Prepares to serve an incoming shard, as [`Duty::prepare_from`] does. `Err` cancels the move.
    fn prepare(&self, shard: &Shard, owner: Option<&Owner>) -> BoxFuture<'static, Result<(), String>> {
        let _ = (shard, owner);
        Box::pin(async { Ok(()) })
    }

    /// Discards the preparation of a shard whose move was cancelled.
    fn abandon(&self, shard: &Shard) {
        let _ = shard;
    }

    /// Starts serving the shard under this token. It can be claimed once this has returned.
    ///
    /// # Errors
    /// The cause, which `mesh status` shows. The start is then repeated, as for [`Duty::try_start`].
    fn start(&self, shard: &Shard, token: Token) -> Result<(), String>;

    /// Stops serving the shard, as [`Duty::stop`] does.
    fn stop(&self, shard: &Shard, token: Token, reason: StopReason) -> BoxFuture<'static, ()>;

    /// Makes this peer a standby or a reader of a shard. It is called again if `owner` or `is_reader` changes.
    ///
    /// A reader grants read claims once this has returned. The program must copy or expire the data that it serves.
    /// If this peer becomes the owner, [`Listener::start`] ends the following.
    fn follow(&self, shard: &Shard, owner: &Owner, is_reader: bool) {
        let _ = (shard, owner, is_reader);
    }

    /// Ends the following of a shard that this peer does not start. Held read claims are awaited first.
    fn unfollow(&self, shard: &Shard) {
        let _ = shard;
    }

    /// Returns the way in which this listener follows a split or merge. It must always return the same.
    fn resizing(&self) -> Resizing {
        Resizing::Restart
    }

    /// Replaces served shards by others that cover the same hashes. Both lists are in order of range.
    /// It is called only if [`Listener::resizing`] returns [`Resizing::Call`].
    ///
    /// No other peer has owned the keys in between, so their state stays valid. No claim to them is granted or held meanwhile.
    /// An `Err`, a panic or a timeout ends the peer.
    fn resize(&self, old: &[(Shard, Token)], new: &[(Shard, Token)]) -> BoxFuture<'static, Result<(), String>> {
        let _ = (old, new);
        Box::pin(async { Ok(()) })
    }

    /// Called once if the peer ends with an error, which [`Member::wait`](super::Member::wait) then returns.
    fn failed(&self, error: &Error) {
        let _ = error;
    }
}

/// The way in which a [`Listener`] follows a split or merge of shards that it serves.
///
/// If the peer learns of the change only from a snapshot, it always restarts: another peer may have owned the keys meanwhile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Resizing {
    /// The old shards stop with [`StopReason::Resized`], and then the new ones start.
    Restart,
    /// [`Listener::resize`] is called once.
    Call,
    /// The claims are swapped at once and without a call, as in a peer without a listener.
    /// A later `stop` may then name a shard that no `start` has named.
    Swap,
}

/// Adapter that calls a [`Duty`] as a [`Listener`].
pub(super) struct DutyListener(pub(super) Arc<dyn Duty>);

impl Listener for DutyListener {
    fn prepare(&self, shard: &Shard, owner: Option<&Owner>) -> BoxFuture<'static, Result<(), String>> {
        self.0.prepare_from(&shard.key, owner)
    }

    fn abandon(&self, shard: &Shard) {
        self.0.abandon(&shard.key);
    }

    fn start(&self, shard: &Shard, token: Token) -> Result<(), String> {
        self.0.try_start(&shard.key, token)
    }

    fn stop(&self, shard: &Shard, token: Token, reason: StopReason) -> BoxFuture<'static, ()> {
        self.0.stop(&shard.key, token, reason.into())
    }

    fn follow(&self, shard: &Shard, owner: &Owner, _: bool) {
        self.0.follow(&shard.key, owner);
    }

    fn unfollow(&self, shard: &Shard) {
        self.0.unfollow(&shard.key);
    }

    fn failed(&self, error: &Error) {
        self.0.failed(error);
    }
}
