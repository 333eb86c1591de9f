//! Derives actions from the core's state: the shards to start, stop, prepare and acknowledge.

use std::{collections::BTreeSet, time::Duration};

use proto::v1::shard::r#move::Step;

use super::{
    super::event::{Acknowledgement, Action, ShardKey},
    Ack, AckState, Core, DirtyShards, Moving, Preparation, ServingGate, Shard, StopReason, Token,
};

impl Core {
    /// Returns a shard that is stopping, and the reason.
    pub fn stopping(&self, key: &ShardKey) -> Option<(&Shard, StopReason)> {
        Some((self.working.get(key)?, *self.stopping.get(key)?))
    }

    pub(super) fn on_prepared(&mut self, key: &ShardKey, begun: u64, ready: bool) {
        self.dirty.add(key);
        if let Some(shard) = self.active_preparations.remove(key) {
            self.wake_waiters_of(&shard);
        }
        if let Some((_, _, preparation)) = self.preparing.get_mut(key).filter(|(_, move_, _)| *move_ == begun) {
            *preparation = if ready { Preparation::Ready } else { Preparation::Failed };
        }
    }

    pub(super) fn on_stop_ended(&mut self, key: &ShardKey, has_failed: bool) {
        self.dirty.add(key);
        if self.stopping.remove(key).is_some()
            && let Some(shard) = self.working.remove(key)
        {
            if has_failed {
                self.stop_failed.insert(shard.extent(), ());
            }
            self.wake_waiters_of(&shard);
        }
    }

    /// Returns all actions that the current state requires.
    pub(super) fn reconcile(&mut self, now: Duration, may_resize: bool) -> Vec<Action> {
        let mut actions = Vec::new();
        if self.heartbeat_due.is_some_and(|due| due <= now) {
            self.heartbeat_due = None;
            let (seen_revision, leaving) = (self.view_position.unwrap_or_default().revision, self.leaving.is_some());
            actions.push(Action::Beat { seen_revision, leaving });
        }
        if std::mem::take(&mut self.is_watch_lagging)
            || self.watch_epoch.is_some_and(|stream| stream < self.known.epoch)
        {
            // A node that was left behind may never report the new epoch or revision, so replace the watch.
            self.watch_epoch = None;
            actions.push(Action::Follow(self.known.clone()));
        }
        let gate = self.next_gate(now);
        let touched = std::mem::replace(&mut self.dirty, DirtyShards::Some(BTreeSet::new()));
        let shards = match touched {
            DirtyShards::Some(mut shards) if gate == self.gate => {
                let due = self.acks.iter().filter(|(_, ack)| ack.is_due(now));
                shards.extend(due.map(|(shard, _)| shard.clone()));
                shards
            }
            DirtyShards::Some(_) | DirtyShards::All => self.all_shards(),
        };
        self.gate = gate;
        self.release_replaced(&shards, &mut actions);
        if may_resize {
            self.resize(gate, &shards, &mut actions);
        }
        self.stop_and_start(now, gate, &shards, &mut actions);
        self.extend_keeping();
        debug_assert!(
            gate.leased || gate.kept || self.serving.keys().all(|shard| self.has_affinity(shard)),
            "an exclusive shard is served without a lease"
        );
        self.prepare(&shards, &mut actions);
        self.acknowledge(now, &shards, &mut actions);
        self.follow(&shards, &mut actions);
        actions
    }

    /// Returns every shard for which the core has any state.
    fn all_shards(&self) -> BTreeSet<ShardKey> {
        let known = self.view.keys().chain(self.serving.keys());
        known
            .chain(self.preparing.keys())
            .chain(self.acks.keys())
            .chain(self.following.keys())
            .cloned()
            .collect()
    }

    /// Ends the following and the preparation of replaced shards, before any call for their numbers or keys.
    fn release_replaced(&mut self, keys: &BTreeSet<ShardKey>, actions: &mut Vec<Action>) {
        for key in keys {
            if self
                .following
                .get(key)
                .is_some_and(|(shard, _)| self.is_replaced(shard))
            {
                self.unfollow(key, actions);
            }
            if self
                .preparing
                .get(key)
                .is_some_and(|(shard, ..)| self.is_replaced(shard))
            {
                self.preparing.remove(key);
                actions.push(Action::Abandon { shard: key.clone() });
            }
        }
    }

    fn stop_and_start(
        &mut self,
        now: Duration,
        gate: ServingGate,
        shards: &BTreeSet<ShardKey>,
        actions: &mut Vec<Action>,
    ) {
        for shard in shards {
            let Some(token) = self.serving.get(shard).copied() else {
                continue;
            };
            if self.defer_stop(gate, shard, token) || self.keeps_serving(gate, shard, token) {
                continue;
            }
            if let Some(swap) = self.swap_token(gate, shard, token) {
                actions.push(swap);
                continue;
            }

            let reason = self.stop_reason(now, shard);
            self.serving.remove(shard);
            self.affinity.remove(shard);
            self.stopping.insert(shard.clone(), reason);
            let (shard, why) = (shard.clone(), reason.into());
            actions.push(Action::Stop { shard, token, why });
        }
        for shard in shards {
            let Some(token) = self.serving_token(gate, shard) else {
                continue;
            };
            let startable = |new: &&Shard| !self.serving.contains_key(shard) && self.is_free(new);
            let Some(new) = self.shard(shard).filter(startable) else {
                continue;
            };
            self.serve(new.clone(), token);
            let shard = shard.clone();
            actions.push(Action::Start { shard, token });
        }
    }

    pub(super) fn serve(&mut self, shard: Shard, token: Token) {
        // The preparation is now in use.
        self.preparing.remove(&shard.key);
        self.stop_failed.remove_if(shard.extent(), |()| true);
        self.serving.insert(shard.key.clone(), token);
        if self.is_affinity_shard(&shard.key) {
            self.affinity.insert(shard.key.clone());
        }
        self.working.insert(shard);
    }

    fn stop_reason(&self, now: Duration, key: &ShardKey) -> StopReason {
        let is_lease_stale = self.lease.is_some_and(|lease| lease.epoch < self.known.epoch);
        let needs_lease = !self.gate.kept && (!self.has_affinity(key) || self.lease_revoked);
        let replaced = self.working.get(key).filter(|shard| self.is_replaced(shard));
        match self.view.get(key).filter(|_| replaced.is_none()) {
            _ if self.leaving.is_some() => StopReason::Leaving,
            _ if needs_lease && (is_lease_stale || !self.has_current_view()) => StopReason::Epoch,
            _ if needs_lease && !self.has_lease(now) => StopReason::Lease,
            Some(shard) if shard.is_owner && shard.moving.is_some() => StopReason::Moving,
            Some(shard) if shard.is_served_by_owner() && self.gate.kept => StopReason::Epoch,
            Some(shard) if shard.is_served_by_owner() => StopReason::Token,
            None if replaced.is_some_and(|shard| self.is_resized(shard)) => StopReason::Resized,
            Some(_) | None => StopReason::Lost,
        }
    }

    fn prepare(&mut self, shards: &BTreeSet<ShardKey>, actions: &mut Vec<Action>) {
        for shard in shards {
            let state = self.view.get(shard);
            if let Some((_, move_begun, _)) = self.preparing.get(shard) {
                // Keep it if the peer already owns the shard, which starts as soon as there is a lease.
                let keep = state.is_some_and(|state| {
                    state.is_owner
                        || state
                            .moving
                            .is_some_and(|moving| moving.is_incoming && moving.begun == *move_begun)
                });
                if !keep {
                    self.preparing.remove(shard);
                    actions.push(Action::Abandon { shard: shard.clone() });
                }
            }
            let Some(state) = state else { continue };
            let Some(Moving {
                begun,
                step: Step::Preparing,
                is_incoming: true,
            }) = state.moving
            else {
                continue;
            };
            if self.leaving.is_none() && self.is_free(&state.shard) && !self.preparing.contains_key(shard) {
                let preparation = (state.shard.clone(), begun, Preparation::Running);
                self.preparing.insert(shard.clone(), preparation);
                self.active_preparations.insert(state.shard.clone());
                let shard = shard.clone();
                actions.push(Action::Prepare { shard, begun });
            }
        }
    }

    /// Returns the acknowledgement that a shard needs: its move, step and token, and whether the step failed.
    fn required_ack(&self, shard: &ShardKey) -> Option<(u64, Step, Token, bool)> {
        // Tokens contain the mesh epoch, so one from an earlier epoch would be rejected.
        let state = self.view.get(shard).filter(|_| self.has_current_view())?;
        let Moving {
            begun,
            step,
            is_incoming: is_target,
        } = state.moving?;
        let failed = match step {
            Step::Preparing if is_target => match self
                .preparing
                .get(shard)
                .filter(|(_, move_begun, _)| *move_begun == begun)?
            {
                (.., Preparation::Ready) => false,
                (.., Preparation::Failed) => true,
                (.., Preparation::Running) => return None,
            },
            Step::Stopping if state.is_owner && self.has_stopped(&state.shard) => false,
            Step::Unspecified | Step::Preparing | Step::Stopping => return None,
        };
        Some((begun, step, self.token(state), failed))
    }

    fn acknowledge(&mut self, now: Duration, shards: &BTreeSet<ShardKey>, actions: &mut Vec<Action>) {
        for shard in shards {
            let Some((begun, step, token, failed)) = self.required_ack(shard) else {
                self.acks.remove(shard);
                continue;
            };
            let previous = self.acks.get(shard);
            let previous = previous.filter(|ack| (ack.begun, ack.step) == (begun, step));
            // If another process takes over the owner's name during a move, the token rises and the mesh rejects the
            // old one.
            let is_outdated = |ack: &Ack| ack.state == AckState::Done && ack.token != token;
            if previous.is_some_and(|ack| !ack.is_due(now) && !is_outdated(ack)) {
                continue;
            }
            let sent = AckState::InFlight;
            self.acks.insert(
                shard.clone(),
                Ack {
                    begun,
                    step,
                    token,
                    state: sent,
                },
            );
            actions.push(Action::Acknowledge(Acknowledgement {
                shard: shard.clone(),
                begun,
                step,
                token,
                failed,
            }));
        }
    }
}

impl Ack {
    /// Returns true if a retry is due.
    fn is_due(&self, now: Duration) -> bool {
        matches!(self.state, AckState::RetryAt(at) if at <= now)
    }
}
