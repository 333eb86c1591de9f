//! Implements openraft's log storage trait.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};

use crate::log::reader::LogReader;
use crate::log::tail::{Tail, index_after};
use crate::log::writer::{LogCounters, Operation};
use crate::types::{LogId, TypeConfig, Vote};

/// Maximum time that the committed mark waits to be written with an append.
const MARK_DELAY: Duration = Duration::from_millis(10);

/// Reports the durability and size of this node's log.
#[derive(Clone)]
pub(crate) struct LogProgress(Arc<Mutex<Tail>>);

impl LogProgress {
    /// Waits until the entry at `index` is durable, if it is in the log. Never returns if the log writer has failed,
    /// which stops the node.
    pub(crate) async fn wait_durable(&self, index: u64) {
        let unsynced = self.0.lock().unsynced(index);
        if let Some((operation, mut completions)) = unsynced {
            completions.wait_for(|completed| *completed >= operation).await.ok();
        }
    }

    /// Returns the index at which roughly the last `bytes` of the log begin, or `None` if it is shorter.
    pub(crate) fn start_of_last(&self, bytes: u64) -> Option<u64> {
        self.0.lock().length.start_of_last(bytes)
    }

    /// Returns the approximate bytes of the entries from `index` on.
    pub(crate) fn bytes_since(&self, index: u64) -> u64 {
        self.0.lock().length.bytes_since(index)
    }
}

/// The log. Cloning shares it.
#[derive(Clone)]
pub struct LogStore {
    pub(crate) reader: LogReader,
    pub(crate) queue: mpsc::Sender<(u64, Operation)>,
    pub(crate) counters: Arc<LogCounters>,
    /// Notified if the committed mark has changed.
    pub(crate) mark_due: Arc<Notify>,
}

impl LogStore {
    pub(crate) fn progress(&self) -> LogProgress {
        LogProgress(self.reader.tail.clone())
    }

    /// Writes the committed marks that no append has carried, until the task is aborted.
    ///
    /// Under load this saves a write and a thread wake-up for every commit. No acknowledgement depends on the mark: it is
    /// never synced, and a node that lost it learns it again from the leader.
    pub(crate) async fn save_commit_marks(self) {
        loop {
            self.mark_due.notified().await;
            tokio::time::sleep(MARK_DELAY).await;
            let mark = self.reader.tail.lock().unwritten_committed.take();
            // It takes no operation number, because it could overtake an append with a lower one.
            if let Some(id) = mark
                && self.send(0, Operation::Committed(id)).await.is_err()
            {
                return;
            }
        }
    }

    /// Starts a synced write, unless the queue is full.
    pub(crate) fn probe(&self) {
        self.queue.try_send((0, Operation::Probe)).ok();
    }

    async fn send(&self, number: u64, operation: Operation) -> io::Result<()> {
        self.queue.send((number, operation)).await.map_err(|_| stopped())
    }
}

fn stopped() -> io::Error {
    io::Error::other("the log writer has stopped")
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let tail = self.reader.tail.lock();
        Ok(LogState {
            last_purged_log_id: tail.purged,
            last_log_id: tail.last,
        })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        self.reader.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let (done, saved) = oneshot::channel();
        let number = self.reader.tail.lock().next_operation();
        self.send(number, Operation::Vote { vote: *vote, done }).await?;
        saved.await.map_err(|_| stopped())??;
        self.reader.tail.lock().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let Some(id) = committed else { return Ok(()) };
        let mut tail = self.reader.tail.lock();
        (tail.committed, tail.unwritten_committed) = (Some(id), Some(id));
        self.mark_due.notify_one();
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.reader.tail.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, done: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = crate::types::entry::LogEntry> + Send,
        I::IntoIter: Send,
    {
        let (number, rows, committed) = {
            let mut rows = Vec::new();
            let mut tail = self.reader.tail.lock();
            let number = tail.next_operation();
            for mut entry in entries {
                if !tail.continues_at(entry.index()) {
                    let (index, end) = (entry.index(), tail.end_index());
                    let refused = format!("cannot append entry {index}: entry {end} is the next one of this log");
                    return Err(io::Error::other(refused));
                }
                rows.push((entry.index(), entry.row()));
                tail.push(number, entry);
            }
            (number, rows, tail.unwritten_committed.take())
        };
        self.send(number, Operation::Append { rows, committed, done }).await
    }

    async fn truncate_after(&mut self, keep: Option<LogId>) -> Result<(), io::Error> {
        let (done, truncated) = oneshot::channel();
        let (number, from, to) = {
            let mut tail = self.reader.tail.lock();
            let to = tail.end_index();
            tail.truncate_after(keep);
            if tail.end_index() == to {
                return Ok(());
            }
            (tail.next_operation(), tail.end_index(), to)
        };
        self.send(number, Operation::Truncate { from, to, done }).await?;
        truncated.await.map_err(|_| stopped())?
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        let (number, from) = {
            let mut tail = self.reader.tail.lock();
            if tail.purged >= Some(upto) {
                return Ok(());
            }
            let from = index_after(tail.purged);
            tail.purge(upto);
            (tail.next_operation(), from)
        };
        self.send(number, Operation::Purge { from, upto }).await
    }
}
