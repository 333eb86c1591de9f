//! Runs a shard watch in its own task, which ends when the receiver is dropped.

use std::time::Duration;

use proto::v1::WatchShardsRequest;
use tokio::sync::mpsc;

use super::resume::{Cursor, Heard, Reopen, Start, is_diverged};
use crate::{
    Client,
    watch::{Event, Watch, WatchShards},
};

/// Capacity of the update channel. Further updates wait in the connection.
const CHANNEL_CAPACITY: usize = 64;
/// The delay before a failed watch is reopened.
const RETRY_DELAY: Duration = Duration::from_millis(500);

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
        let failure = loop {
            let events = match watch.next().await {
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
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Some(())
    }
}
