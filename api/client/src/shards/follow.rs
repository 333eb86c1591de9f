//! Runs a shard watch in its own task, which ends when the receiver is dropped.

use std::{pin::pin, time::Duration};

use proto::v1::WatchShardsRequest;
use tokio::sync::mpsc;

use super::resume::{Cursor, Heard, Reopen, Start, is_diverged};
use crate::{
    Client, Error,
    clock::LeaseInstant,
    watch::{Event, Watch, WatchShards},
};

/// Capacity of the update channel. Further updates wait in the connection.
const CHANNEL_CAPACITY: usize = 64;
/// The delay before a failed watch is reopened.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The longest interval between two runs of the task in a process that is not paused.
const TICK: Duration = Duration::from_millis(1_500);
/// After a longer pause of the process, the messages that wait in the connection may be too old to confirm anything.
const PAUSE_MAX: Duration = Duration::from_secs(4);

/// Watches the shards that `request` selects, until the receiver is dropped.
pub(crate) fn follow(client: Client, request: WatchShardsRequest, start: Start) -> mpsc::Receiver<Heard> {
    let (sender, events) = mpsc::channel(CHANNEL_CAPACITY);
    tokio::spawn(async move {
        let ended = sender.clone();
        let task = WatchTask {
            client,
            request,
            cursor: Cursor::new(start),
            sender,
        };
        tokio::select! {
            _ = task.run() => {}
            () = ended.closed() => {}
        }
    });
    events
}

struct WatchTask {
    client: Client,
    request: WatchShardsRequest,
    cursor: Cursor,
    sender: mpsc::Sender<Heard>,
}

impl WatchTask {
    /// Returns only if the receiver is gone.
    async fn run(mut self) -> Option<()> {
        loop {
            let watch = self.client.watch::<WatchShards>(WatchShardsRequest {
                token: self.cursor.token().to_owned(),
                snapshot: true,
                ..self.request.clone()
            });
            self.forward(watch).await?;
        }
    }

    /// Passes events on until the watch must be replaced. Returns `None` if the receiver is gone.
    async fn forward(&mut self, mut watch: Watch<WatchShards>) -> Option<()> {
        let mut awake = LeaseInstant::now();
        let failure = loop {
            let Some(next) = unless_paused(&mut awake, watch.next()).await else {
                let detail = "this process was paused, so its watch is opened again";
                let paused = Error::local("unavailable", tonic::Code::Unavailable, detail, "");
                return self.sender.send(self.cursor.fail(paused.into_retryable())).await.ok();
            };
            let events = match next {
                Ok(Event::Message { message, .. }) => match self.cursor.advance(message) {
                    Ok(events) => events,
                    Err(Reopen::OtherMesh) => return Some(()),
                    Err(Reopen::Older(why)) => {
                        watch.elsewhere();
                        break Heard::Older(why);
                    }
                },
                Ok(Event::Interrupted { why, .. }) => vec![self.cursor.fail(why)],
                Err(why) => break self.cursor.fail(why),
            };
            for event in events {
                self.sender.send(event).await.ok()?;
            }
        };
        // The receiver has no view until the snapshot arrives. A watch without a token cannot diverge again.
        let is_urgent = matches!(&failure, Heard::Broken(why) if is_diverged(why));
        self.sender.send(failure).await.ok()?;
        if !is_urgent {
            tokio::time::sleep(self.client.reopen_delay(RETRY_DELAY)).await;
        }
        Some(())
    }
}

/// Waits for `work`, and keeps `awake` current. Returns `None` if the process has not run for too long since `awake`.
async fn unless_paused<T>(awake: &mut LeaseInstant, work: impl Future<Output = T>) -> Option<T> {
    let mut work = pin!(work);
    loop {
        let outcome = tokio::time::timeout(TICK, &mut work).await;
        if awake.elapsed() > PAUSE_MAX {
            return None;
        }
        *awake = LeaseInstant::now();
        if let Ok(done) = outcome {
            return Some(done);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::tests::suspend;

    #[tokio::test(start_paused = true)]
    async fn a_message_after_a_pause_is_dropped_but_one_after_a_long_wait_is_not() {
        let mut awake = LeaseInstant::now();
        let slow = tokio::time::sleep(PAUSE_MAX * 3);
        assert_eq!(unless_paused(&mut awake, slow).await, Some(()));
        suspend(PAUSE_MAX + TICK);
        assert_eq!(unless_paused(&mut awake, async {}).await, None);
    }
}
