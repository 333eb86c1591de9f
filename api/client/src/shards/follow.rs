//! A watch on shards in a task of its own, which ends when nobody takes what it brings.

use std::time::Duration;

use proto::v1::WatchShardsRequest;
use tokio::sync::mpsc;

use super::resume::{Cursor, Heard, Reopen, Start};
use crate::{
    Client,
    watch::{Event, Watch, WatchShards},
};

/// Steps that may wait to be taken; more of them wait in the connection.
const WAITING_MAX: usize = 64;
/// Pause before the next attempt, where a node cannot be gone on with.
const PAUSE: Duration = Duration::from_millis(500);

/// Follows the shards that `request` selects, for as long as somebody takes what comes.
pub(crate) fn follow(client: Client, request: WatchShardsRequest, start: Start) -> mpsc::Receiver<Heard> {
    let (tell, heard) = mpsc::channel(WAITING_MAX);
    tokio::spawn(async move {
        let ended = tell.clone();
        let watching = Following {
            client,
            request,
            cursor: Cursor::new(start),
            tell,
        };
        tokio::select! {
            _ = watching.run() => {}
            () = ended.closed() => {}
        }
    });
    heard
}

struct Following {
    client: Client,
    request: WatchShardsRequest,
    cursor: Cursor,
    tell: mpsc::Sender<Heard>,
}

impl Following {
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
                self.tell.send(event).await.ok()?;
            }
        };
        self.tell.send(failure).await.ok()?;
        tokio::time::sleep(PAUSE).await;
        Some(())
    }
}
