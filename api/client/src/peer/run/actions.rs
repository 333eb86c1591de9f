//! Turns the core's actions into calls of the program and of the mesh.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use futures::{
    FutureExt as _,
    future::{join, join_all},
};
use proto::v1::{AcknowledgeMoveRequest, obstacle::Kind, shard_failure::Call};
use tokio::time::{Instant, timeout};

use super::PeerTask;
use crate::{
    Error,
    peer::{
        Owner, Shard, StopReason, Wire,
        callbacks::Released,
        claim::Holds,
        event::{Acknowledgement, Action, Event},
        obstacles::Subject,
    },
    shards::Token,
};

impl PeerTask {
    /// Executes an action. Its callback waits for `holds`.
    pub(super) fn execute(&mut self, action: Action, holds: Holds) {
        let callbacks = Arc::clone(&self.peer.callbacks);
        match action {
            Action::Beat { seen_revision, .. } => self.send_heartbeat(seen_revision),
            Action::Follow(known) => self.restart_watch(known),
            Action::Prepare { shard, begun } => {
                if let Some(shard) = self.core.shard(&shard) {
                    self.prepare(shard.clone(), begun);
                }
            }
            Action::Abandon { shard } => {
                if let Some((shard, abandoned)) = self.preparing.remove(&shard) {
                    abandoned.store(true, Ordering::Release);
                    callbacks.abandon(&shard);
                }
            }
            Action::Start { shard, token } => {
                self.preparing.remove(&shard);
                if let Some(shard) = self.core.working_shard(&shard) {
                    callbacks.start(shard, token, self.peer.serving.readiness(&shard.key));
                }
            }
            Action::Stop { shard, token, .. } => {
                if let Some((shard, reason)) = self.core.stopping(&shard) {
                    self.stop(shard.clone(), token, reason, holds);
                }
            }
            Action::Resize { old, new } => self.resize(old, new, holds),
            Action::Standby {
                shard,
                owner,
                is_reader,
            } => self.follow(&shard, owner, is_reader, holds),
            Action::Acknowledge(acknowledgement) => self.acknowledge(acknowledgement),
        }
    }

    /// Waits until no claim is held. At the time limit the peer fails, but the wait goes on.
    fn await_holds(&self, verb: &'static str, shard: &Shard, holds: Holds) -> Released {
        let (shard, limit, failure) = (shard.clone(), self.peer.hold_timeout, self.peer.failure.clone());
        Box::pin(async move {
            if timeout(limit, holds.released()).await.is_err() {
                let waited = crate::duration::format(limit);
                let detail = format!("cannot {verb} shard {shard}: a claim is still held after {waited}");
                let error = Error::deadline(detail, "drop each `Hold` at the end of its request");
                tracing::error!(%error, "peer ends");
                failure.send_modify(|first| {
                    first.get_or_insert(error);
                });
                holds.released().await;
            }
        })
    }

    /// Calls the program's stop once no claim is held.
    fn stop(&mut self, shard: Shard, token: Token, reason: StopReason, holds: Holds) {
        let callbacks = Arc::clone(&self.peer.callbacks);
        let drained = self.peer.drain.as_ref().map(|drain| drain.before_stop(&shard, reason));
        let stopped = if (holds.is_empty() && drained.is_none()) || statemachine_rules::is_planted("unheld-claim") {
            callbacks.stop(&shard, token, reason)
        } else {
            let (released, shard) = (self.await_holds("stop", &shard, holds), shard.clone());
            Box::pin(async move {
                join(released, join_all(drained)).await;
                callbacks.stop(&shard, token, reason).await
            })
        };
        let serving = self.peer.serving.clone();
        let delayed = self.begin_stop_obstacles(&shard, reason);
        self.spawn(async move {
            let stopped = stopped.await;
            for subject in delayed {
                serving.with_obstacles(|obstacles| obstacles.end(&subject, Instant::now()));
            }
            let Err(why) = stopped else {
                return Event::Stopped { shard: shard.key };
            };
            tracing::error!(%shard, why, "cannot stop the shard: work on it may still be running");
            serving.record_failure(&shard, Call::Stop, &why);
            Event::StopFailed { shard: shard.key }
        });
    }

    /// Reports the stop for a move as an obstacle of the shards that have its keys now, and returns their subjects.
    fn begin_stop_obstacles(&self, shard: &Shard, reason: StopReason) -> Vec<Subject> {
        if !matches!(reason, StopReason::Moving | StopReason::Leaving) {
            return Vec::new();
        }
        let begin = |number| {
            let mut key = shard.key.clone();
            key.shard = number;
            let (subject, detail) = (
                Subject::Shard(Kind::Holding, key),
                "a request or the shard's stop is still running",
            );
            self.peer
                .serving
                .with_obstacles(|obstacles| obstacles.begin(subject.clone(), Instant::now(), detail));
            subject
        };
        self.core.numbers_of(shard).into_iter().map(begin).collect()
    }

    fn resize(&self, old: Vec<(Shard, Token)>, new: Vec<(Shard, Token)>, holds: Holds) {
        let serving = &self.peer.serving;
        let is_swapped = new.iter().all(|(shard, _)| serving.is_started(&shard.key));
        let Some((first, _)) = old.first().filter(|_| !is_swapped) else {
            return;
        };
        let drain = self.peer.drain.as_ref();
        let drained = old
            .iter()
            .filter_map(|(shard, _)| Some(drain?.before_stop(shard, StopReason::Resized)));
        let released = join(self.await_holds("resize", first, holds), join_all(drained))
            .map(drop)
            .boxed();
        let new = new.into_iter().map(|(shard, token)| {
            let readiness = serving.readiness(&shard.key);
            (shard, token, readiness)
        });
        self.peer.callbacks.resize(old, new.collect(), released);
    }

    fn follow(&self, shard: &Shard, owner: Option<Owner>, is_reader: bool, holds: Holds) {
        let reader = is_reader.then(|| self.peer.serving.readiness(&shard.key));
        let limit = self.peer.hold_timeout;
        // A read that is held for too long endangers no other peer, so this peer goes on.
        let released = Box::pin(async move { timeout(limit, holds.released()).await.unwrap_or_default() });
        self.peer.callbacks.follow(shard, owner, reader, released);
    }

    fn prepare(&mut self, shard: Shard, begun: u64) {
        let (callbacks, permits) = (Arc::clone(&self.peer.callbacks), Arc::clone(&self.preparations));
        let (owner, serving) = (self.core.source(&shard.key).cloned(), self.peer.serving.clone());
        let abandoned = Arc::new(AtomicBool::new(false));
        self.preparing
            .insert(shard.key.clone(), (shard.clone(), Arc::clone(&abandoned)));
        self.spawn(async move {
            let _permit = permits.acquire_owned().await;
            if abandoned.load(Ordering::Acquire) {
                // Abandoned while it waited for a permit. The program's `abandon` was already called.
                return Event::Prepared {
                    shard: shard.key,
                    begun,
                    ready: false,
                };
            }
            let result = callbacks.prepare(&shard, owner).await;
            if let Err(why) = &result {
                tracing::warn!(%shard, why, "cannot prepare the shard; cancelling its move");
                serving.record_failure(&shard, Call::Prepare, why);
            }
            let (shard, ready) = (shard.key, result.is_ok());
            Event::Prepared { shard, begun, ready }
        });
    }

    fn acknowledge(&mut self, acknowledgement: Acknowledgement) {
        let Acknowledgement {
            shard,
            begun,
            step,
            token,
            failed,
        } = acknowledgement;
        let request = AcknowledgeMoveRequest {
            namespace: shard.namespace.to_string(),
            shard: shard.shard,
            begun,
            step: step.into(),
            token: Some(token.into()),
            failed,
            ..AcknowledgeMoveRequest::default()
        };
        let (wire, permits): (Arc<dyn Wire>, _) = (Arc::clone(&self.peer.wire), Arc::clone(&self.acks));
        self.spawn(async move {
            let _permit = permits.acquire_owned().await;
            let done = match wire.acknowledge(request).await {
                Ok(()) => true,
                Err(error) => {
                    tracing::info!(%shard, begun, %error, "move acknowledgement failed");
                    // A final rejection means that the move has ended or waits for another step. The view will show
                    // that.
                    !error.retryable() && !error.outcome_unknown()
                }
            };
            Event::Told {
                shard,
                begun,
                step,
                done,
            }
        });
    }
}
