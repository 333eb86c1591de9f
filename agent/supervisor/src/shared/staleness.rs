//! Under `--cache restart`, keeps a process from using or saving a value that another owner may have changed.
//!
//! A process that remembers a shard which it has lost may never save again, so all its further updates would be lost too.
//! It is therefore *suspended*: it gets no request until that shard has returned unchanged, or a new process runs.

use std::{future::pending, sync::Arc, time::Duration};

use agent_relay::custody::{KEYS, Purpose};
use api_client::{
    peer::{Lease, Shard, StopReason},
    shards::Token,
};
use tokio::time::sleep;

use super::{
    Service,
    memory::{Mark, Memory},
};
use crate::machine::Reason;

const CHECK_EVERY: Duration = Duration::from_millis(50);

impl Service {
    pub(super) fn remembers(&self, shard: &Shard) -> bool {
        let memory = self.memory.as_ref();
        memory.is_some_and(|memory| memory.lock().remembers(shard))
    }

    /// Every change that can add or remove a lost shard goes through here, so that the suspension follows it.
    pub(super) fn change_memory(&self, change: impl FnOnce(&mut Memory)) {
        let Some(memory) = &self.memory else { return };
        let mut memory = memory.lock();
        change(&mut memory);

        let must_wait = self.custody.limits.exits_first && memory.lost().next().is_some();
        if must_wait != self.suspension.borrow().is_some() {
            let gate = must_wait.then(|| self.custody.add_gate(KEYS, Purpose::Suspension));
            self.suspension.send_replace(gate);
        }
    }

    /// Restarts the service if another owner may have changed a key of the shard that it remembers.
    pub(super) async fn on_shard_start(&self, shard: &Shard, token: Token) -> Result<(), String> {
        let Some(memory) = &self.memory else { return Ok(()) };
        let keys = self.custody.keys_of(shard);
        let _starting = keys.map(|keys| self.custody.add_gate(keys, Purpose::Start));

        // A service that is told of its shards must be running for that, so its start waits for any restart.
        let mut _restarting = None;
        if !self.custody.limits.exits_first || memory.lock().is_stale(shard, token) {
            _restarting = Some(self.restarting.lock().await);
        }
        if memory.lock().is_stale(shard, token) {
            tracing::info!(%shard, "restarting the service, which has served this shard before");
            let replaced = self.replace_process().await;
            replaced.map_err(|error| error.detail().to_owned())?;
        }

        self.change_memory(|memory| memory.serve(shard, self.idle_mark));
        Ok(())
    }

    pub(super) fn on_read_start(&self, shard: &Shard) {
        // A process that exits first gets no reads of other peers' keys.
        if !self.custody.limits.exits_first {
            self.change_memory(|memory| memory.serve(shard, Mark::Read));
        }
    }

    /// Waits for a stopping shard's requests. If no other owner can exist yet, the service then saves and exits.
    pub(super) async fn before_shard_stop(self: Arc<Self>, shard: Shard, reason: StopReason) {
        let serving = self.custody.serving.get();
        let may_save = serving.is_some_and(|serving| serving.is_stop_awaited(&shard, reason));
        if !may_save && self.remembers(&shard) {
            self.on_shard_stop(&shard, None);
        }
        Arc::clone(&self.custody).before_stop(shard.clone(), reason).await;

        // After an ordinary move, the process has already exited. Shards that stop together share one restart.
        if may_save && self.custody.limits.exits_first && self.remembers(&shard) {
            let _restarting = self.restarting.lock().await;
            if self.remembers(&shard) {
                tracing::info!(%shard, "restarting the service, so that it saves a shard that has stopped");
                self.replace_process().await.ok();
            }
        }
    }

    /// Notes that a shard is no longer served, with the token under which it may return unchanged.
    pub(super) fn on_shard_stop(&self, shard: &Shard, next_token: Option<Token>) {
        self.change_memory(|memory| memory.stop(shard, next_token));
    }

    /// Resolves once a save could overwrite another owner's data.
    pub(super) async fn until_stale(&self) {
        let Some(memory) = &self.memory else {
            return pending().await;
        };
        if self.settings.hooks.is_some() || memory.lock().is_blank() {
            return pending().await;
        }
        if !memory.lock().has_foreign_keys() {
            self.custody.lease_ended().await;
        }
    }

    /// Replaces a suspended process as soon as it is certain that a shard will not return. Runs until the agent exits.
    pub(super) async fn replace_when_stale(self: Arc<Self>) {
        let mut suspension = self.suspension.subscribe();
        while !self.is_stopped() {
            suspension.wait_for(Option::is_some).await.ok();
            sleep(CHECK_EVERY).await;

            let _restarting = self.restarting.lock().await;
            if self.has_lost_for_good() && !self.is_stopped() {
                tracing::info!("restarting the service, which remembers a shard that it has lost");
                self.replace_process().await.ok();
            }
        }
    }

    /// Restarts the service shortly before each end of the lease, so that it saves while no other peer can own its keys.
    pub(super) async fn save_before_each_lease_ends(self: Arc<Self>) {
        let mut is_ending = self.supervisor.is_lease_ending.subscribe();
        let mut gate = None;
        // The channel stays open, because this task keeps its sender.
        while is_ending.wait_for(|is_ending| !is_ending).await.is_ok() {
            drop(gate);
            is_ending.wait_for(|is_ending| *is_ending).await.ok();
            gate = Some(self.custody.add_gate(KEYS, Purpose::Suspension));

            let _restarting = self.restarting.lock().await;
            if self.may_save_changes() && !self.is_stopped() {
                tracing::warn!("restarting the service, so that it saves before the lease ends");
                self.end_process(Reason::LeaseEnding).await;
                // A failure ends the agent.
                self.start_again().await.ok();
            }
        }
    }

    /// Returns true if the process may have changes, and may still save them. One that has missed that time is suspended instead.
    fn may_save_changes(&self) -> bool {
        let Some((memory, serving)) = self.memory.as_ref().zip(self.custody.serving.get()) else {
            return false;
        };
        let has_lease = matches!(serving.lease(), Lease::Held { .. });
        let memory = memory.lock();
        has_lease && !memory.is_blank() && !memory.has_foreign_keys()
    }

    fn has_lost_for_good(&self) -> bool {
        let Some((memory, serving)) = self.memory.as_ref().zip(self.custody.serving.get()) else {
            return false;
        };
        let memory = memory.lock();
        memory.lost().any(|(namespace, hash)| serving.has_lost(namespace, hash))
    }
}
