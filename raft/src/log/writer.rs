//! The log's only writer: drains its queue, writes and syncs one batch, and notifies all callers.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use statemachine::codec::{self, Format};
use tokio::sync::{mpsc, oneshot};

use crate::engine::checksum::append_checksum;
use crate::engine::fatal::FatalLatch;
use crate::engine::{Batch, Durability, Engine, EngineError, Table};
use crate::log::tail::Tail;
use crate::log::{Limits, key, meta};
use crate::types::{LogId, LogIdRow, TypeConfig, Vote, VoteRow};

/// A key that never has a row.
const PROBE_KEY: &[u8] = b"probe";

/// A queued log operation.
pub(crate) enum Operation {
    Append {
        rows: Vec<(u64, Bytes)>,
        committed: Option<LogId>,
        done: IOFlushed<TypeConfig>,
    },
    Truncate {
        from: u64,
        to: u64,
        done: oneshot::Sender<io::Result<()>>,
    },
    Purge {
        from: u64,
        upto: LogId,
    },
    Vote {
        vote: Vote,
        done: oneshot::Sender<io::Result<()>>,
    },
    Committed(LogId),
    /// A synced write that changes nothing.
    Probe,
}

/// Counters of the log writer.
#[derive(Debug, Default)]
pub struct LogCounters {
    /// Batches written.
    pub batches: AtomicU64,
    /// Batches that were synced.
    pub syncs: AtomicU64,
    /// Entries written.
    pub entries: AtomicU64,
    /// Bytes of entries written.
    pub bytes: AtomicU64,
    /// True while a batch is being written.
    pub(crate) is_writing: AtomicBool,
}

/// Drains the queue until it is closed or the disk fails.
pub(crate) struct LogWriter {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) queue: mpsc::Receiver<(u64, Operation)>,
    pub(crate) tail: Arc<Mutex<Tail>>,
    pub(crate) fatal: FatalLatch,
    pub(crate) limits: Limits,
    pub(crate) counters: Arc<LogCounters>,
}

/// Operations that are written together.
#[derive(Default)]
struct Group {
    batch: Batch,
    synced: bool,
    last: u64,
    entries: u64,
    committed: Option<LogId>,
    appends: Vec<IOFlushed<TypeConfig>>,
    waiters: Vec<oneshot::Sender<io::Result<()>>>,
}

impl Group {
    fn add(&mut self, number: u64, operation: Operation) {
        self.last = self.last.max(number);
        match operation {
            Operation::Append { rows, committed, done } => {
                self.committed = self.committed.max(committed);
                self.synced |= !statemachine::is_planted("unsynced-append");
                self.entries += rows.len() as u64;
                for (index, row) in rows {
                    self.batch.put(Table::Log, key(index), row);
                }
                self.appends.push(done);
            }
            Operation::Truncate { from, to, done } => {
                self.synced = true;
                self.batch.delete_range(Table::Log, key(from), key(to));
                self.waiters.push(done);
            }
            Operation::Purge { from, upto } => {
                self.batch.delete_range(Table::Log, key(from), key(upto.index + 1));
                self.batch
                    .put(Table::LogMeta, meta::PURGED, encode(&LogIdRow::from(upto)));
            }
            Operation::Vote { vote, done } => {
                self.synced = true;
                self.batch
                    .put(Table::LogMeta, meta::VOTE, encode(&VoteRow::from(&vote)));
                self.waiters.push(done);
            }
            // Only the last one of a group matters.
            Operation::Committed(id) => self.committed = self.committed.max(Some(id)),
            Operation::Probe => {
                self.synced = true;
                self.batch.delete(Table::LogMeta, PROBE_KEY);
            }
        }
    }

    fn finish(&mut self) -> (Batch, Durability) {
        if let Some(id) = self.committed {
            self.batch
                .put(Table::LogMeta, meta::COMMITTED, encode(&LogIdRow::from(id)));
        }
        let durability = if self.synced {
            Durability::Synced
        } else {
            Durability::Logged
        };
        (std::mem::take(&mut self.batch), durability)
    }

    fn notify_waiters(self, result: Result<(), &EngineError>) {
        let io_result = || result.map_err(|e| io::Error::other(e.to_string()));
        for append in self.appends {
            append.io_completed(io_result());
        }
        for waiter in self.waiters {
            // The caller may have stopped waiting. The write still takes effect.
            waiter.send(io_result()).ok();
        }
    }
}

fn encode<T: serde::Serialize>(value: &T) -> Bytes {
    append_checksum(codec::encode(Format::Raft, value))
}

impl LogWriter {
    /// Runs until all senders are dropped or a write fails. Production runs it on a dedicated thread, where it may
    /// block and needs no runtime.
    pub(crate) async fn run(mut self) {
        while let Some((number, operation)) = self.queue.recv().await {
            let mut group = Group::default();
            group.add(number, operation);
            while group.batch.bytes() < self.limits.batch_bytes {
                match self.queue.try_recv() {
                    Ok((number, operation)) => group.add(number, operation),
                    Err(_) => break,
                }
            }
            if self.commit(group).await.is_err() {
                // Callers that still wait find the queue closed.
                return;
            }
        }
        let committed = self.tail.lock().unwritten_committed.take();
        if committed.is_some() {
            let group = Group {
                committed,
                ..Group::default()
            };
            self.commit(group).await.ok();
        }
    }

    async fn commit(&self, mut group: Group) -> Result<(), ()> {
        let (batch, durability) = group.finish();
        self.counters.is_writing.store(true, Ordering::Relaxed);
        if let Some(delay) = self.engine.simulated_delay(&batch) {
            delay.await;
        }
        let bytes = batch.bytes() as u64;
        match self.engine.write(batch, durability) {
            Ok(()) => {
                self.counters.is_writing.store(false, Ordering::Relaxed);
                self.counters.batches.fetch_add(1, Ordering::Relaxed);
                self.counters
                    .syncs
                    .fetch_add(u64::from(group.synced), Ordering::Relaxed);
                self.counters.entries.fetch_add(group.entries, Ordering::Relaxed);
                self.counters.bytes.fetch_add(bytes, Ordering::Relaxed);
                // An unsynced group holds no entries, so marking it complete evicts only durable entries.
                self.tail.lock().mark_durable(group.last);
                group.notify_waiters(Ok(()));
                Ok(())
            }
            Err(error) => {
                // The batch may be partly on disk. No later write can be acknowledged, so the node stops.
                self.fatal.set_engine_error(&error);
                group.notify_waiters(Err(&error));
                Err(())
            }
        }
    }
}
