//! Runs the program's [`Drain`](crate::peer::Drain) for each deferred stop, and before the peer leaves.

use std::collections::BTreeMap;

use futures::FutureExt as _;
use proto::v1::{obstacle::Kind, shard_failure::Call};
use tokio::{
    task::{AbortHandle, JoinSet},
    time::Instant,
};

use super::PeerTask;
use crate::peer::{Blocker, DrainGuard, Serving, Shard, ShardKey, StopReason, event::Event, obstacles::Subject};

#[derive(Default)]
pub(super) struct Drains {
    pub(super) tasks: JoinSet<DrainOutcome>,
    /// The task of each move, by its shard and the revision at which it began.
    moves: BTreeMap<(ShardKey, u64), AbortHandle>,
    /// True once the hand-over has ended or timed out.
    pub(super) is_final: bool,
}

pub(super) enum DrainOutcome {
    Move(Shard, u64, Result<DrainGuard, String>),
    Stopped,
    Leave(DrainGuard),
}

impl PeerTask {
    /// Keeps one task for each move that the core defers.
    pub(super) fn update_drains(&mut self) {
        let Some(drain) = &self.peer.drain else { return };
        let deferred = self.core.deferred();
        self.drains.moves.retain(|(key, begun), task| {
            let waits = deferred.get(key).is_some_and(|deferral| deferral.begun == *begun);
            if !waits {
                task.abort();
                self.peer.serving.forget_failed_stop(key);
                let [draining, holding] = subjects(key);
                self.peer.serving.with_obstacles(|obstacles| {
                    obstacles.end(&draining, Instant::now());
                    // These stops go on holding requests.
                    if !matches!(
                        self.core.stopping(key),
                        Some((_, StopReason::Moving | StopReason::Leaving))
                    ) {
                        obstacles.end(&holding, Instant::now());
                    }
                });
            }
            waits
        });
        for (key, deferral) in deferred {
            let Some(shard) = self.core.working_shard(key) else {
                continue;
            };
            let begun = deferral.begun;
            self.drains.moves.entry((key.clone(), begun)).or_insert_with(|| {
                begin_draining(&self.peer.serving, key);
                let (drained, shard) = (drain.before_move(shard), shard.clone());
                self.drains
                    .tasks
                    .spawn(drained.map(move |result| DrainOutcome::Move(shard, begun, result)))
            });
        }
    }

    /// Asks the program for the work that delays each move.
    pub(super) fn update_blockers(&self) {
        let Some(drain) = &self.peer.drain else { return };
        let (serving, now) = (&self.peer.serving, Instant::now());
        for key in serving.with_obstacles(|obstacles| obstacles.blocked_shards()) {
            let blocker = self.core.working_shard(&key).and_then(|shard| drain.blocker(shard));
            let Some(Blocker { detail, holding_since }) = blocker else {
                continue;
            };
            let [draining, holding] = subjects(&key);
            serving.with_obstacles(|obstacles| {
                let (over, current) = match holding_since {
                    _ if self.core.stopping(&key).is_some() => return obstacles.describe(&holding, &detail),
                    Some(_) => (draining, holding),
                    None => (holding, draining),
                };
                obstacles.end(&over, holding_since.unwrap_or(now));
                obstacles.describe(&current, &detail);
                obstacles.begin(current, holding_since.unwrap_or(now), &detail);
            });
        }
    }

    pub(super) fn announce_hand_over(&mut self, deadline: Instant) {
        if let Some(drain) = &self.peer.drain {
            drain.on_hand_over(deadline);
            self.drains
                .tasks
                .spawn(drain.until_stopped().map(|()| DrainOutcome::Stopped));
        }
    }

    /// Leaves, as soon as the program has drained the shards that remain.
    pub(super) fn end_hand_over(&mut self) {
        let is_first = !std::mem::replace(&mut self.drains.is_final, true);
        match &self.peer.drain {
            Some(drain) if is_first => {
                for key in self.core.serving().keys() {
                    begin_draining(&self.peer.serving, key);
                }
                self.drains.tasks.spawn(drain.before_leave().map(DrainOutcome::Leave));
            }
            Some(_) => {}
            None => self.handle_event(Event::Leave),
        }
    }

    pub(super) fn on_drained(&mut self, outcome: DrainOutcome) {
        match outcome {
            DrainOutcome::Move(shard, begun, Ok(_guard)) => {
                self.core.mark_drained(&shard.key, begun);
                self.handle_event(Event::Tick);
            }
            DrainOutcome::Move(shard, _, Err(why)) => {
                tracing::warn!(%shard, why, "cannot drain the shard; cancelling its move");
                self.peer.serving.record_failure(&shard, Call::Stop, &why);
            }
            DrainOutcome::Stopped => self.end_hand_over(),
            DrainOutcome::Leave(_guard) => self.handle_event(Event::Leave),
        }
    }
}

fn subjects(shard: &ShardKey) -> [Subject; 2] {
    [Kind::Draining, Kind::Holding].map(|kind| Subject::Shard(kind, shard.clone()))
}

fn begin_draining(serving: &Serving, shard: &ShardKey) {
    let [draining, _] = subjects(shard);
    serving.with_obstacles(|obstacles| obstacles.begin(draining, Instant::now(), "a request is still running"));
}
