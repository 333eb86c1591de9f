//! Derives actions from the core's state: the shards to start, stop, prepare and acknowledge.

use std::{collections::BTreeSet, time::Duration};

use proto::v1::shard::r#move::Step;

use super::{
    super::event::{Acknowledgement, Action, ShardKey},
    Ack, AckState, Core, DirtyShards, Moving, Preparation, ServingGate, Token,
};

impl Core {
    /// Returns true if all work on a shard has definitely ended.
    fn has_stopped(&self, shard: &ShardKey) -> bool {
        !self.serving.contains_key(shard) && !self.stopping.contains(shard) && !self.stop_failed.contains(shard)
    }

    /// Returns true if no stop or preparation of the shard is running.
    fn is_free(&self, shard: &ShardKey) -> bool {
        !self.stopping.contains(shard) && !self.active_preparations.contains(shard)
    }

    /// Returns all actions that the current state requires.
    pub(super) fn reconcile(&mut self, now: Duration) -> Vec<Action> {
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
        let gate = self.gate(now);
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
        self.stop_and_start(now, gate, &shards, &mut actions);
        self.prepare(&shards, &mut actions);
        self.acknowledge(now, &shards, &mut actions);
        self.follow(&shards);
        actions
    }

    /// Returns every shard for which the core has any state.
    fn all_shards(&self) -> BTreeSet<ShardKey> {
        let known = self.view.keys().chain(self.serving.keys());
        known
            .chain(self.preparing.keys())
            .chain(self.acks.keys())
            .chain(self.standbys.following.keys())
            .cloned()
            .collect()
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
            if self.keeps_serving(gate, shard, token) {
                continue;
            }
            let why = self.stop_reason(now, shard);
            self.serving.remove(shard);
            self.affinity.remove(shard);
            self.stopping.insert(shard.clone());
            let shard = shard.clone();
            actions.push(Action::Stop { shard, token, why });
        }
        for shard in shards {
            let Some(token) = self.serving_token(gate, shard) else {
                continue;
            };
            if self.serving.contains_key(shard) || !self.is_free(shard) {
                continue;
            }
            // The preparation is now in use.
            self.preparing.remove(shard);
            self.stop_failed.remove(shard);
            self.serving.insert(shard.clone(), token);
            if self.view.get(shard).is_some_and(|state| state.affinity) {
                self.affinity.insert(shard.clone());
            }
            let shard = shard.clone();
            actions.push(Action::Start { shard, token });
        }
    }

    fn prepare(&mut self, shards: &BTreeSet<ShardKey>, actions: &mut Vec<Action>) {
        for shard in shards {
            let state = self.view.get(shard);
            if let Some((move_begun, _)) = self.preparing.get(shard) {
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
            let Some(Moving {
                begun,
                step: Step::Preparing,
                is_incoming: true,
            }) = state.and_then(|state| state.moving)
            else {
                continue;
            };
            if self.leaving.is_none() && self.is_free(shard) && !self.preparing.contains_key(shard) {
                self.preparing.insert(shard.clone(), (begun, Preparation::Running));
                self.active_preparations.insert(shard.clone());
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
                .filter(|(move_begun, _)| *move_begun == begun)?
            {
                (_, Preparation::Ready) => false,
                (_, Preparation::Failed) => true,
                (_, Preparation::Running) => return None,
            },
            Step::Stopping if state.is_owner && self.has_stopped(shard) => false,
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
