//! Orders the calls of a listener: each waits for the earlier calls on its shard's number and on its shard's keys.

use std::{collections::HashMap, sync::Arc};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::peer::{Shard, ShardKey, range_map::RangeMap};

/// The state in which a call leaves its shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Aftermath {
    Usual,
    /// A `start` or `stop` still runs, or a `resize` has failed. Work on the shard cannot be ended.
    Hangs,
    /// The `start` has failed, and was cleaned up.
    Unstarted,
}

/// Closes at the end of a call.
type Ending = watch::Receiver<Aftermath>;

#[derive(Default)]
struct LatestCalls {
    by_key: HashMap<ShardKey, Ending>,
    /// Only calls that run, wait or hang.
    by_extent: RangeMap<Ending>,
}

#[derive(Clone, Default)]
pub(super) struct CallOrder(Arc<Mutex<LatestCalls>>);

/// A call's place in the order. Dropping it lets the next calls run.
pub(super) struct Turn {
    order: CallOrder,
    shard: Shard,
    end: watch::Sender<Aftermath>,
}

impl Turn {
    pub(super) fn end(self, aftermath: Aftermath) {
        self.end.send_replace(aftermath);
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        if *self.end.borrow() != Aftermath::Hangs {
            let own = self.end.subscribe();
            let mut latest = self.order.0.lock();
            latest
                .by_extent
                .remove_if(self.shard.extent(), |call| call.same_channel(&own));
        }
    }
}

impl CallOrder {
    /// Queues a call for a shard. The future resolves once the earlier calls have ended.
    pub(super) fn enqueue(&self, shard: &Shard) -> (BoxFuture<'static, Aftermath>, Turn) {
        (self.earlier_calls(shard), self.take_turn(shard))
    }

    /// Returns a future that resolves once the calls that are queued now have ended.
    pub(super) fn earlier_calls(&self, shard: &Shard) -> BoxFuture<'static, Aftermath> {
        let latest = self.0.lock();
        let previous = latest.by_key.get(&shard.key).cloned();
        let overlapping: Vec<_> = latest.by_extent.overlapping(shard.extent()).cloned().collect();
        Box::pin(async move {
            let mut aftermath = match previous {
                Some(previous) => ended(previous).await,
                None => Aftermath::Usual,
            };
            for call in overlapping {
                if ended(call).await == Aftermath::Hangs {
                    aftermath = Aftermath::Hangs;
                }
            }
            aftermath
        })
    }

    /// Makes later calls wait until the result is dropped.
    pub(super) fn take_turn(&self, shard: &Shard) -> Turn {
        let (end, ending) = watch::channel(Aftermath::Usual);
        let mut latest = self.0.lock();
        latest.by_extent.insert(shard.extent(), ending.clone());
        latest.by_key.insert(shard.key.clone(), ending);
        let (order, shard) = (self.clone(), shard.clone());
        Turn { order, shard, end }
    }
}

async fn ended(mut call: Ending) -> Aftermath {
    while call.changed().await.is_ok() {}
    *call.borrow()
}
