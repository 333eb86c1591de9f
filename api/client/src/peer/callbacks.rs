//! Calls from the peer's task into the program's [`Duty`].

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use futures::{FutureExt as _, future::BoxFuture};

use super::{Duty, Owner, Resizing, Shard, StopReason, failures::describe_panic, serving::Readiness};
use crate::shards::Token;

/// Resolves once the holds that a call must wait for are dropped.
pub(super) type Released = BoxFuture<'static, ()>;

/// Adapter through which the peer calls a [`Duty`] or a [`Listener`](super::Listener).
pub(super) trait Callbacks: Send + Sync {
    fn prepare(&self, shard: &Shard, owner: Option<Owner>) -> BoxFuture<'static, Result<(), String>>;
    fn abandon(&self, shard: &Shard);
    /// Starts the shard and marks it as ready.
    fn start(&self, shard: &Shard, token: Token, readiness: Readiness);
    /// Follows the shard's owner, or stops following if there is none. A reader passes its readiness.
    fn follow(&self, shard: &Shard, owner: Option<Owner>, reader: Option<Readiness>, released: Released);
    /// Resolves to `Ok` if work on the shard has surely ended.
    fn stop(&self, shard: &Shard, token: Token, reason: StopReason) -> BoxFuture<'static, Result<(), String>>;
    fn resizing(&self) -> Resizing;
    /// Replaces shards whose claims could not be swapped at once, and marks the new ones as ready.
    fn resize(&self, _old: Vec<(Shard, Token)>, new: Vec<(Shard, Token, Readiness)>, _: Released) {
        new.iter().for_each(|(.., readiness)| readiness.mark());
    }
}

/// Calls the duty of a registered peer directly, without a deadline.
pub(super) struct Inline(pub(super) Arc<dyn Duty>);

impl Callbacks for Inline {
    fn prepare(&self, shard: &Shard, owner: Option<Owner>) -> BoxFuture<'static, Result<(), String>> {
        let (duty, shard) = (Arc::clone(&self.0), shard.key.clone());
        AssertUnwindSafe(async move { duty.prepare_from(&shard, owner.as_ref()).await })
            .catch_unwind()
            .map(|result| result.unwrap_or_else(|_| Err("`Duty::prepare` panicked".to_owned())))
            .boxed()
    }

    fn abandon(&self, shard: &Shard) {
        self.0.abandon(&shard.key);
    }

    fn start(&self, shard: &Shard, token: Token, readiness: Readiness) {
        readiness.mark();
        self.0.start(&shard.key, token);
    }

    fn stop(&self, shard: &Shard, token: Token, reason: StopReason) -> BoxFuture<'static, Result<(), String>> {
        let stopping = catch_unwind(AssertUnwindSafe(|| self.0.stop(&shard.key, token, reason.into())));
        Box::pin(async move {
            let stopped = async { AssertUnwindSafe(stopping?).catch_unwind().await };
            stopped
                .await
                .map_err(|panic| format!("`Duty::stop` {}", describe_panic(&*panic)))
        })
    }

    /// Only a joined peer can be a reader.
    fn follow(&self, shard: &Shard, owner: Option<Owner>, _: Option<Readiness>, _: Released) {
        match owner {
            Some(owner) => self.0.follow(&shard.key, &owner),
            None => self.0.unfollow(&shard.key),
        }
    }

    fn resizing(&self) -> Resizing {
        Resizing::Restart
    }
}

/// The callbacks of a joined peer without a duty.
pub(super) struct NoDuty;

impl Callbacks for NoDuty {
    fn prepare(&self, _: &Shard, _: Option<Owner>) -> BoxFuture<'static, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }

    fn abandon(&self, _: &Shard) {}

    fn start(&self, _: &Shard, _: Token, readiness: Readiness) {
        readiness.mark();
    }

    fn stop(&self, _: &Shard, _: Token, _: StopReason) -> BoxFuture<'static, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }

    fn follow(&self, _: &Shard, _: Option<Owner>, reader: Option<Readiness>, _: Released) {
        reader.iter().for_each(Readiness::mark);
    }

    fn resizing(&self) -> Resizing {
        Resizing::Swap
    }
}
