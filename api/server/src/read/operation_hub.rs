//! Wakes long polls when their operation changes. One task reads the broadcast of applied units for all of them.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use statemachine::{OperationId, Record, RecordedUnit};
use tokio::sync::{Notify, broadcast};
use tokio_util::sync::CancellationToken;

/// Waiters recheck after this long, because installing a snapshot can lose a wake-up.
pub(crate) const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The waiters, by operation.
#[derive(Default)]
pub(crate) struct OperationHub {
    waiters: Mutex<HashMap<OperationId, (usize, Arc<Notify>)>>,
}

/// A registration in the hub, removed on drop.
pub(crate) struct Waiter {
    hub: Arc<OperationHub>,
    id: OperationId,
    notify: Arc<Notify>,
}

impl OperationHub {
    /// Registers a waiter for an operation. It misses no change from now on.
    pub(crate) fn register(self: &Arc<Self>, id: &OperationId) -> Waiter {
        let mut waiters = self.waiters.lock();
        let (count, notify) = waiters.entry(id.clone()).or_default();
        *count += 1;
        Waiter {
            hub: Arc::clone(self),
            id: id.clone(),
            notify: Arc::clone(notify),
        }
    }

    /// Reads the broadcast until the server stops.
    pub(crate) async fn run(
        self: Arc<Self>,
        mut units: broadcast::Receiver<Arc<RecordedUnit>>,
        stop: CancellationToken,
    ) {
        loop {
            let received = tokio::select! {
                received = units.recv() => received,
                () = stop.cancelled() => return,
            };
            match received {
                Ok(recorded) => self.wake_changed(&recorded),
                Err(broadcast::error::RecvError::Lagged(_)) => self.wake_all(),
                Err(broadcast::error::RecvError::Closed) => return self.wake_all(),
            }
        }
    }

    fn wake_changed(&self, recorded: &RecordedUnit) {
        let waiters = self.waiters.lock();
        if waiters.is_empty() {
            return;
        }
        for change in recorded.unit.changes() {
            if let Some(Record::Operation(operation)) = change.after.as_ref().or(change.before.as_ref())
                && let Some((_, notify)) = waiters.get(&operation.id)
            {
                notify.notify_waiters();
            }
        }
    }

    fn wake_all(&self) {
        for (_, notify) in self.waiters.lock().values() {
            notify.notify_waiters();
        }
    }
}

impl Waiter {
    /// Returns the notification future. Enable it before reading the state.
    pub(crate) fn notified(&self) -> tokio::sync::futures::Notified<'_> {
        self.notify.notified()
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let mut waiters = self.hub.waiters.lock();
        if let Some((count, _)) = waiters.get_mut(&self.id) {
            *count -= 1;
            if *count == 0 {
                waiters.remove(&self.id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn dropped_waiters_are_removed() {
        let hub = Arc::new(OperationHub::default());
        let id: OperationId = "op-1".parse().unwrap();
        let (a, b) = (hub.register(&id), hub.register(&id));
        hub.wake_all();
        drop(a);
        assert_eq!(hub.waiters.lock().len(), 1);
        drop(b);
        assert!(hub.waiters.lock().is_empty());
    }
}
