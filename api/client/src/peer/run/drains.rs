//! Runs the program's [`Drain`](crate::peer::Drain) for each deferred stop, and before the peer leaves.

use std::collections::BTreeMap;

use futures::FutureExt as _;
use proto::v1::shard_failure::Call;
use tokio::{
    task::{AbortHandle, JoinSet},
    time::Instant,
};

use super::PeerTask;
use crate::peer::{DrainGuard, Shard, ShardKey, event::Event};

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
            }
            waits
        });
        for (key, deferral) in deferred {
            let Some(shard) = self.core.working_shard(key) else {
                continue;
            };
            let begun = deferral.begun;
            self.drains.moves.entry((key.clone(), begun)).or_insert_with(|| {
                let (drained, shard) = (drain.before_move(shard), shard.clone());
                self.drains
                    .tasks
                    .spawn(drained.map(move |result| DrainOutcome::Move(shard, begun, result)))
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
            Some(drain) if is_first => drop(self.drains.tasks.spawn(drain.before_leave().map(DrainOutcome::Leave))),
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
