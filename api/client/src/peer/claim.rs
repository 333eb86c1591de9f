//! The rights to serve one request.

use std::ops::Deref;

use statemachine_rules::range::HashRange;
use tokio::sync::watch;

use super::ShardKey;
use crate::shards::Token;

/// The right to serve one request for a shard. Get a new one for each request.
///
/// Claims to different keys are equal if their public fields are.
#[derive(Debug, Clone, Eq)]
#[non_exhaustive]
pub struct Claim {
    /// The shard.
    pub shard: ShardKey,
    /// The fencing token to send with every write.
    pub token: Token,
    /// True if the peer has no valid lease or no current view, so another peer may serve the shard too.
    /// Always false under exclusive ownership.
    pub believed: bool,
    /// The shard's key hashes, if its namespace is elastic.
    pub range: Option<HashRange>,
    /// The key's hash; `None` if the shard was claimed by number.
    pub(super) hash: Option<u64>,
}

impl PartialEq for Claim {
    fn eq(&self, other: &Self) -> bool {
        (&self.shard, self.token, self.believed, self.range) == (&other.shard, other.token, other.believed, other.range)
    }
}

/// The right to serve one read, on a shard's owner or on one of its readers. It has no token, so it allows no write.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReadClaim {
    /// The shard.
    pub shard: ShardKey,
    /// True if this peer is a reader, whose data may be stale. False on the owner.
    pub is_reader: bool,
    /// True if the peer has no valid lease or no current view. Always false under exclusive ownership.
    pub believed: bool,
    /// The shard's key hashes, if its namespace is elastic.
    pub range: Option<HashRange>,
    pub(super) hash: u64,
}

/// A claim that is held for the length of one request. Its shard's stop waits until it is dropped, so a hand-over never
/// overlaps with the request.
///
/// It does not extend the lease: send the token with every write. If a stop waits for longer than
/// [`Join::callback_timeout`](super::Join::callback_timeout), or 30 s for a registered peer, the peer ends.
#[derive(Debug)]
#[must_use = "the claim is released when this is dropped"]
pub struct Hold<C = Claim> {
    pub(super) claim: C,
    pub(super) held: watch::Receiver<()>,
}

impl<C> Hold<C> {
    /// Resolves once a stop, a resize or an unfollow waits for this hold. End a stream then, or the shard cannot move. Cancel-safe.
    pub async fn revoked(&mut self) {
        self.held.changed().await.ok();
        self.held.mark_changed();
    }
}

impl<C> Deref for Hold<C> {
    type Target = C;

    fn deref(&self) -> &C {
        &self.claim
    }
}

/// Channels whose receivers are the holds on some shards.
#[derive(Clone, Default)]
pub(super) struct Holds(Vec<watch::Sender<()>>);

impl Holds {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a channel, unless it has no hold or is already there.
    pub(super) fn add(&mut self, holds: watch::Sender<()>) {
        if !holds.is_closed() && !self.0.iter().any(|known| known.same_channel(&holds)) {
            self.0.push(holds);
        }
    }

    pub(super) fn extend(&mut self, other: Self) {
        other.0.into_iter().for_each(|holds| self.add(holds));
    }

    /// Resolves [`Hold::revoked`] of each hold.
    pub(super) fn revoke(&self) {
        for holds in &self.0 {
            holds.send_replace(());
        }
    }

    /// Resolves once every hold is dropped.
    pub(super) async fn released(&self) {
        for holds in &self.0 {
            holds.closed().await;
        }
    }
}
