//! Tells a service that takes requests of its shards: by hooks, in a file, or with a restart.

use std::{collections::BTreeSet, sync::Arc};

use agent_relay::custody::describe_overdue;
use api_client::{
    peer::{Listener, Owner, Resizing, Shard, StopReason, fail_stop},
    shards::Token,
};
use futures::{
    FutureExt as _, TryFutureExt as _,
    future::{BoxFuture, ready},
};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::{
    Service,
    hooks::{Hook, Hooks},
    shards_file::ShardsFile,
};

/// Tells a [`Service`] of its shards.
///
/// The SDK calls each method on a thread of its own, which may block. Calls for the same keys come in sequence.
pub struct ServiceDuty {
    service: Arc<Service>,
    hooks: Hooks,
    file: ShardsFile,
    /// The shards of which this peer is a reader.
    reading: Mutex<BTreeSet<Shard>>,
}

impl ServiceDuty {
    /// Writes an empty list to the shards file, if there is one.
    ///
    /// # Errors
    /// That file cannot be written.
    pub fn new(service: Arc<Service>) -> api_client::Result<Self> {
        Ok(Self {
            hooks: Hooks::new(Arc::clone(&service)),
            file: ShardsFile::create(service.settings.shards_file.clone())?,
            service,
            reading: Mutex::default(),
        })
    }

    /// Posts to a hook whose failure is only logged, and waits for it.
    fn notify(&self, shard: &Shard, hook: Hook) {
        let name = hook.name;
        if let Err(why) = Handle::current().block_on(self.hooks.post(hook)) {
            tracing::warn!(%shard, why, "cannot {name} the shard");
        }
    }

    /// Lists a change that has already happened, so a failure cannot prevent it.
    fn update_file(&self, stopped: &[(Shard, Token)], started: &[(Shard, Token)]) {
        if let Err(why) = self.file.replace(stopped, started) {
            tracing::warn!(why, "the shards file is out of date");
        }
    }
}

impl Listener for ServiceDuty {
    fn prepare(&self, shard: &Shard, owner: Option<&Owner>) -> BoxFuture<'static, Result<(), String>> {
        let checked = self.service.supervisor.context.settings.shards.check(shard);
        let posted = self.hooks.post(Hook::prepare(shard, owner));
        ready(checked).and_then(|()| posted).boxed()
    }

    fn abandon(&self, shard: &Shard) {
        self.notify(shard, Hook::abandon(shard));
    }

    fn start(&self, shard: &Shard, token: Token) -> Result<(), String> {
        self.service.supervisor.context.settings.shards.check(shard)?;
        self.reading.lock().remove(shard);

        // The service must have forgotten the keys' old values before it learns that they are its own.
        Handle::current().block_on(self.service.on_shard_start(shard, token))?;
        self.file.replace(&[], &[(shard.clone(), token)])?;
        Handle::current().block_on(self.hooks.post(Hook::start(shard, token)))
    }

    fn stop(&self, shard: &Shard, token: Token, reason: StopReason) -> BoxFuture<'static, ()> {
        let custody = &self.service.custody;
        let next_token = match custody.serving.get() {
            Some(serving) if reason == StopReason::Token => serving.continued_token(token),
            Some(_) | None => token,
        };
        self.service.on_shard_stop(shard, Some(next_token));

        // A stop that succeeds lets the next owner start, so it must fail while a request may still write.
        let running = custody.keys_of(shard).map_or(0, |keys| custody.count_requests(&keys));
        if running > 0 {
            fail_stop(describe_overdue(running));
        }

        self.update_file(&[(shard.clone(), token)], &[]);
        let posted = self.hooks.post(Hook::stop(shard, token, reason));
        posted.map(|posted| posted.unwrap_or_else(|why| fail_stop(why))).boxed()
    }

    fn follow(&self, shard: &Shard, owner: &Owner, is_reader: bool) {
        // A replica gets no requests, so the service need not know of it.
        if !is_reader {
            return self.unfollow(shard);
        }

        self.reading.lock().insert(shard.clone());
        self.service.on_read_start(shard);
        self.notify(shard, Hook::follow(shard, owner));
    }

    fn unfollow(&self, shard: &Shard) {
        let was_reader = self.reading.lock().remove(shard);
        if was_reader {
            self.service.on_shard_stop(shard, None);
            self.notify(shard, Hook::unfollow(shard));
        }
    }

    fn resizing(&self) -> Resizing {
        let settings = &self.service.settings;
        match &settings.hooks {
            _ if !settings.announces_shards() => Resizing::Swap,
            Some(hooks) if !hooks.has_resize => Resizing::Restart,
            Some(_) | None => Resizing::Call,
        }
    }

    fn resize(&self, old: &[(Shard, Token)], new: &[(Shard, Token)]) -> BoxFuture<'static, Result<(), String>> {
        debug_assert_eq!(self.resizing(), Resizing::Call, "the service does not expect /resize");
        self.update_file(old, new);
        self.hooks.post(Hook::resize(old, new))
    }
}
