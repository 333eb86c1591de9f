//! Handles requests on the snapshot lane.

use bytes::Bytes;
use openraft::storage::Snapshot;

use crate::net::message::Message;
use crate::net::transfer::SnapshotReceiver;
use crate::server::Server;
use crate::state::snapshot_data::{Content, SnapshotData};
use crate::types::{Vote, VoteRow};

impl Server {
    pub(super) async fn handle_snapshot(
        &self,
        snapshots: &mut SnapshotReceiver,
        message: Message,
        parts: Vec<Bytes>,
    ) -> Result<Message, String> {
        match message {
            Message::SnapshotBegin { current } => {
                snapshots.begin(current).await?;
                Ok(Message::SnapshotTaken)
            }
            Message::SnapshotChunk { number } => {
                snapshots.receive_chunk(number, parts).await?;
                Ok(Message::SnapshotTaken)
            }
            Message::SnapshotEnd { chunks, vote } => {
                self.record_leader_contact(&vote).await;
                let staged = snapshots.end(chunks).await?;
                let meta = staged.meta();
                let snapshot = Snapshot {
                    meta,
                    snapshot: SnapshotData(Content::Staged(Box::new(staged))),
                };
                let done = self.raft.install_full_snapshot(Vote::from(vote), snapshot).await;
                let vote = VoteRow::from(&done.map_err(|e| e.to_string())?.vote);
                Ok(Message::SnapshotInstalled { vote })
            }
            other => Err(format!("{other:?} is not a snapshot message")),
        }
    }
}
