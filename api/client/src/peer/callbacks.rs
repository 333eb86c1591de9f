//! Calls from the peer's task into the program's [`Duty`].

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use futures::{FutureExt as _, future::BoxFuture};

use super::{Duty, Owner, Serving, ShardKey, Why, failures::describe_panic};
use crate::shards::Token;

/// Adapter through which the peer calls a [`Duty`].
pub(super) trait Callbacks: Send + Sync {
    fn prepare(&self, shard: &ShardKey, owner: Option<Owner>) -> BoxFuture<'static, Result<(), String>>;
    fn abandon(&self, shard: &ShardKey);
    /// Starts the shard and marks it as started in `serving`.
    fn start(&self, shard: &ShardKey, token: Token, serving: &Serving);
    /// Follows the shard's owner, or stops following if there is none.
    fn follow(&self, shard: &ShardKey, owner: Option<Owner>);
    /// Resolves to `Ok` if work on the shard has surely ended.
    fn stop(&self, shard: &ShardKey, token: Token, why: Why) -> BoxFuture<'static, Result<(), String>>;
}

/// Calls the duty of a registered peer directly, without a deadline.
pub(super) struct Inline(pub(super) Arc<dyn Duty>);

impl Callbacks for Inline {
    fn prepare(&self, shard: &ShardKey, owner: Option<Owner>) -> BoxFuture<'static, Result<(), String>> {
        let (duty, shard) = (Arc::clone(&self.0), shard.clone());
        AssertUnwindSafe(async move { duty.prepare_from(&shard, owner.as_ref()).await })
            .catch_unwind()
            .map(|result| result.unwrap_or_else(|_| Err("`Duty::prepare` panicked".to_owned())))
            .boxed()
    }

    fn abandon(&self, shard: &ShardKey) {
        self.0.abandon(shard);
    }

    fn start(&self, shard: &ShardKey, token: Token, serving: &Serving) {
        serving.mark_started(shard);
        self.0.start(shard, token);
    }

    fn stop(&self, shard: &ShardKey, token: Token, why: Why) -> BoxFuture<'static, Result<(), String>> {
        let stopping = catch_unwind(AssertUnwindSafe(|| self.0.stop(shard, token, why)));
        Box::pin(async move {
            let stopped = async { AssertUnwindSafe(stopping?).catch_unwind().await };
            stopped
                .await
                .map_err(|panic| format!("`Duty::stop` {}", describe_panic(&*panic)))
        })
    }

    fn follow(&self, shard: &ShardKey, owner: Option<Owner>) {
        match owner {
            Some(owner) => self.0.follow(shard, &owner),
            None => self.0.unfollow(shard),
        }
    }
}

/// The callbacks of a joined peer without a duty.
pub(super) struct NoDuty;

impl Callbacks for NoDuty {
    fn prepare(&self, _: &ShardKey, _: Option<Owner>) -> BoxFuture<'static, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }

    fn abandon(&self, _: &ShardKey) {}

    fn start(&self, shard: &ShardKey, _: Token, serving: &Serving) {
        serving.mark_started(shard);
    }

    fn stop(&self, _: &ShardKey, _: Token, _: Why) -> BoxFuture<'static, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }

    fn follow(&self, _: &ShardKey, _: Option<Owner>) {}
}
