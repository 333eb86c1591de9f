//! Snapshots: a point-in-time copy of the current generation's rows, in bounded chunks.
//!
//! A snapshot writes nothing. It is read from a pinned view of the engine while it is sent.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use statemachine::Revision;
use statemachine::codec::{self, Format};
use tokio::sync::{mpsc, oneshot};

use crate::engine::checksum::{append_checksum, verify_and_strip_checksum};
use crate::engine::{Engine, EngineError, KeyRange, Table, Visit};
use crate::runtime::blocking::Threads;
use crate::state::prune::is_kept;
use crate::state::rebuild::LogHold;
use crate::state::rows::{CurrentRow, TABLES, bare_key, checked_value, generation_range};

/// Number of chunks buffered for sending.
const CHUNKS_READY: usize = 4;

/// Flag in the table number of a row that belongs to a staged seed.
pub(crate) const STAGED: u8 = 0x80;

/// The rows that a snapshot carries.
#[derive(Clone, Copy)]
pub(crate) struct Scope {
    /// The current generation.
    pub generation: u32,
    /// History of the current generation below this revision is left out.
    pub floor: Revision,
    /// The generation of a staged seed.
    pub staging: Option<u32>,
}

impl Scope {
    fn ranges(self) -> Vec<KeyRange> {
        let generations = [self.generation].into_iter().chain(self.staging);
        let ranges = generations.flat_map(|generation| TABLES.map(|table| generation_range(table, generation)));
        ranges.collect()
    }

    /// Returns the table number under which a row is sent, or `None` if the row is left out.
    fn number(self, table: Table, key: &Bytes) -> Option<u8> {
        let number = table_number(table)?;
        if key.starts_with(&self.generation.to_be_bytes()) {
            is_kept(table, key, self.floor).then_some(number)
        } else {
            Some(number | STAGED)
        }
    }
}

/// A snapshot being read.
pub(crate) struct OutgoingSnapshot {
    pub current: CurrentRow,
    /// Chunks, then the end. A channel that closes without an end was cut short.
    pub chunks: mpsc::Receiver<Result<Piece, EngineError>>,
    /// Keeps the log that its receiver needs.
    pub hold: LogHold,
    /// Bytes of all its rows, roughly.
    pub total_bytes: u64,
}

/// An item of an outgoing snapshot.
pub(crate) enum Piece {
    Chunk(Bytes),
    /// Marks the end of the chunks.
    End,
}

impl OutgoingSnapshot {
    /// The next chunk; `None` at the end.
    ///
    /// # Errors
    /// The rows could not be read, or the reading task ended early.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, EngineError> {
        match self.chunks.recv().await {
            Some(Ok(Piece::Chunk(chunk))) => Ok(Some(chunk)),
            Some(Ok(Piece::End)) => Ok(None),
            Some(Err(error)) => Err(error),
            None => Err(EngineError::io("snapshot", io::Error::other("it was cut short"))),
        }
    }
}

/// A row of a chunk. Keys are without generation, values without checksum.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ChunkRow {
    pub table: u8,
    pub key: Bytes,
    pub value: Bytes,
}

/// Number of a table in a chunk. Never reused.
pub(crate) fn table_number(table: Table) -> Option<u8> {
    match table {
        Table::Records => Some(1),
        Table::History => Some(2),
        Table::Index => Some(3),
        Table::Cluster => Some(4),
        Table::Log | Table::LogMeta | Table::StateMeta => None,
    }
}

/// The table of a number in a chunk.
pub(crate) fn table_of(number: u8) -> Option<Table> {
    TABLES.into_iter().find(|table| table_number(*table) == Some(number))
}

/// A chunk of rows, with its checksum.
pub(crate) fn encode_chunk(rows: &[ChunkRow]) -> Bytes {
    append_checksum(codec::encode(Format::Snapshot, rows))
}

/// The rows of a chunk.
///
/// # Errors
/// A description of the damage.
pub(crate) fn decode_chunk(chunk: &Bytes) -> Result<Vec<ChunkRow>, String> {
    codec::decode(Format::Snapshot, &verify_and_strip_checksum(chunk)?).map_err(|e| e.to_string())
}

/// Begins reading the rows of `current`, which must not change before this returns.
pub(crate) async fn export(
    engine: Arc<dyn Engine>,
    current: CurrentRow,
    scope: Scope,
    hold: LogHold,
    (chunk_bytes, threads): (usize, Threads),
) -> io::Result<OutgoingSnapshot> {
    let total = Arc::new(AtomicU64::new(0));
    match threads {
        Threads::Dedicated => {
            let (sender, chunks) = mpsc::channel(CHUNKS_READY);
            let (pinned, is_pinned) = oneshot::channel();
            let counted = total.clone();
            tokio::task::spawn_blocking(move || {
                counted.store(size(&*engine, scope), Ordering::Relaxed);
                let mut pinned = Some(pinned);
                read(&*engine, scope, chunk_bytes, &mut |event| match event {
                    Event::Pinned => {
                        pinned.take().map(|pinned| pinned.send(()));
                        true
                    }
                    // Fails if the receiver was dropped.
                    Event::Piece(piece) => sender.blocking_send(piece).is_ok(),
                });
            });
            is_pinned
                .await
                .map_err(|_| io::Error::other("the state store could not be read"))?;
            Ok(OutgoingSnapshot {
                current,
                chunks,
                hold,
                total_bytes: total.load(Ordering::Relaxed),
            })
        }
        Threads::Inline => {
            let mut all = Vec::new();
            read(&*engine, scope, chunk_bytes, &mut |event| {
                if let Event::Piece(piece) = event {
                    all.push(piece);
                }
                true
            });
            let (sender, chunks) = mpsc::channel(all.len().max(1));
            for chunk in all {
                sender.try_send(chunk).ok();
            }
            Ok(OutgoingSnapshot {
                current,
                chunks,
                hold,
                total_bytes: size(&*engine, scope),
            })
        }
    }
}

/// Estimates the bytes of a snapshot.
fn size(engine: &dyn Engine, scope: Scope) -> u64 {
    scope.ranges().iter().map(|range| engine.size(range)).sum()
}

enum Event {
    Pinned,
    Piece(Result<Piece, EngineError>),
}

/// Reads a generation, and stops early if `sink` returns false.
fn read(engine: &dyn Engine, scope: Scope, chunk_bytes: usize, sink: &mut dyn FnMut(Event) -> bool) {
    let ranges = scope.ranges();
    let mut rows = Vec::new();
    let mut bytes = 0;
    let mut failed = None;
    let mut keep_reading = true;
    let outcome = engine.export(&ranges, &mut |visit| {
        let (table, (key, sealed)) = match visit {
            Visit::Pinned => {
                keep_reading = sink(Event::Pinned);
                return continue_if(keep_reading);
            }
            Visit::Row(table, row) => (table, row),
        };
        let Some(number) = scope.number(table, &key) else {
            return ControlFlow::Continue(());
        };
        match checked_value(table, &key, &sealed) {
            Ok(value) => {
                bytes += key.len() + value.len();
                rows.push(ChunkRow {
                    table: number,
                    key: bare_key(&key),
                    value,
                });
            }
            Err(error) => {
                failed = Some(error);
                return ControlFlow::Break(());
            }
        }
        if bytes >= chunk_bytes {
            bytes = 0;
            keep_reading = sink(Event::Piece(Ok(Piece::Chunk(encode_chunk(&std::mem::take(&mut rows))))));
        }
        continue_if(keep_reading)
    });
    match failed.or(outcome.err()) {
        Some(error) => {
            sink(Event::Piece(Err(error)));
        }
        None => {
            let last_chunk = || Event::Piece(Ok(Piece::Chunk(encode_chunk(&rows))));
            if keep_reading && (rows.is_empty() || sink(last_chunk())) {
                sink(Event::Piece(Ok(Piece::End)));
            }
        }
    }
}

fn continue_if(keep_reading: bool) -> ControlFlow<()> {
    if keep_reading {
        ControlFlow::Continue(())
    } else {
        ControlFlow::Break(())
    }
}
