//! Streams a point-in-time backup of the mesh state in bounded pieces, while the node keeps running.
//!
//! A backup writes nothing. Like a snapshot, it reads from a pinned view of the engine.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use statemachine::backup::{Encoder, Header, PART_FULL_BYTES, Row, TABLES};
use statemachine::{ClusterId, rows};
use tokio::sync::{mpsc, oneshot};

use crate::engine::{EngineError, Table, Visit};
use crate::error::Error;
use crate::runtime::blocking::Threads;
use crate::state::blocks;
use crate::state::prune::is_kept;
use crate::state::rows::{bare_key, checked_value, engine_table, generation_range};
use crate::state::shared::StateStore;

/// Number of buffered pieces. If the buffer is full, reading pauses.
const PIECES_READY: usize = 4;

/// A backup being read. Dropping it stops the read.
#[derive(Debug)]
pub struct Backup {
    header: Header,
    pieces: mpsc::Receiver<Piece>,
    ended: bool,
}

#[derive(Debug)]
enum Piece {
    Bytes(Bytes),
    /// The last bytes.
    End(Bytes),
    Failed(EngineError),
}

impl Backup {
    /// Returns the backup's header.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Returns the next bytes, or `None` at the end. Waits for the disk without a timeout, so the caller must set one.
    ///
    /// # Errors
    /// [`Error::History`]: rows could not be read, or are damaged.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        if self.ended {
            return Ok(None);
        }
        match self.pieces.recv().await {
            Some(Piece::Bytes(bytes)) => Ok(Some(bytes)),
            Some(Piece::End(bytes)) => {
                self.ended = true;
                Ok(Some(bytes))
            }
            Some(Piece::Failed(error)) => {
                tracing::error!(%error, "a backup could not be read");
                Err(Error::History(error.to_string()))
            }
            None => Err(Error::unavailable("reading the backup was interrupted")),
        }
    }

    /// Begins to read the applied state. `cluster` and `wall_ms` go into the header.
    pub(crate) async fn begin(shared: Arc<StateStore>, cluster: ClusterId, wall_ms: u64) -> Result<Self, Error> {
        let threads = shared.threads;
        let source = Source {
            shared,
            cluster,
            wall_ms,
        };
        match threads {
            Threads::Dedicated => {
                let (sender, pieces) = mpsc::channel(PIECES_READY);
                let (begun, header_receiver) = oneshot::channel();
                tokio::task::spawn_blocking(move || {
                    let mut begun = Some(begun);
                    source.read(&mut |event| match event {
                        Event::Begun(header) => begun.take().is_some_and(|begun| begun.send(header).is_ok()),
                        // Fails if the receiver was dropped.
                        Event::Piece(piece) => sender.blocking_send(piece).is_ok(),
                    });
                });
                let header = header_receiver.await.map_err(|_| no_mesh_error())?;
                Ok(Self {
                    header,
                    pieces,
                    ended: false,
                })
            }
            Threads::Inline => {
                let (mut header, mut all) = (None, Vec::new());
                source.read(&mut |event| {
                    match event {
                        Event::Begun(begun) => header = Some(begun),
                        Event::Piece(piece) => all.push(piece),
                    }
                    true
                });
                let (sender, pieces) = mpsc::channel(all.len().max(1));
                for piece in all {
                    sender.try_send(piece).ok();
                }
                Ok(Self {
                    header: header.ok_or_else(no_mesh_error)?,
                    pieces,
                    ended: false,
                })
            }
        }
    }
}

fn no_mesh_error() -> Error {
    Error::unavailable("cannot make a backup: there is no mesh yet")
}

enum Event {
    Begun(Header),
    Piece(Piece),
}

/// The source of a backup.
struct Source {
    shared: Arc<StateStore>,
    cluster: ClusterId,
    wall_ms: u64,
}

impl Source {
    /// Reads the whole backup, or stops early if `sink` returns false. Blocks.
    fn read(self, sink: &mut dyn FnMut(Event) -> bool) {
        // The lock pauses apply, so that rows and state belong to the same entry.
        let applier = self.shared.applier.lock();
        let Some(header) = Header::of(&applier.state, self.cluster, self.wall_ms) else {
            return;
        };
        // Held until the end, so that installing a snapshot does not remove the rows.
        let generation = applier.generation.clone();
        let floor = if statemachine::is_planted("incomplete-backup") {
            header.floor.next()
        } else {
            header.floor
        };
        let mut applier = Some(applier);
        let (mut encoder, first) = Encoder::begin(header.clone());
        let mut beginning = Some((header, Bytes::from(first)));
        let ranges = TABLES.map(|table| generation_range(engine_table(table), generation.0));
        let (mut rows, mut bytes) = (Vec::new(), 0);
        let (mut failed, mut keep_reading) = (None, true);
        let outcome = blocks::export(&*self.shared.engine, &ranges, &mut |visit| {
            let (table, (key, sealed)) = match visit {
                Visit::Pinned => {
                    applier.take();
                    if let Some((header, first)) = beginning.take() {
                        keep_reading = sink(Event::Begun(header)) && sink(Event::Piece(Piece::Bytes(first)));
                    }
                    return continue_if(keep_reading);
                }
                Visit::Row(table, row) => (table, row),
            };
            if !is_kept(table, &key, floor) {
                return ControlFlow::Continue(());
            }
            match row(table, &key, &sealed) {
                Ok(row) => {
                    bytes += row.bytes();
                    rows.push(row);
                }
                Err(error) => {
                    failed = Some(error);
                    return ControlFlow::Break(());
                }
            }
            if bytes >= PART_FULL_BYTES {
                bytes = 0;
                let part = encoder.encode_rows(std::mem::take(&mut rows));
                keep_reading = sink(Event::Piece(Piece::Bytes(part.into())));
            }
            continue_if(keep_reading)
        });
        if let Some(error) = failed.or(outcome.err()) {
            sink(Event::Piece(Piece::Failed(error)));
            return;
        }
        if keep_reading && !rows.is_empty() {
            keep_reading = sink(Event::Piece(Piece::Bytes(encoder.encode_rows(rows).into())));
        }
        if keep_reading {
            let (_, last) = encoder.finish();
            sink(Event::Piece(Piece::End(last.into())));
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

fn row(table: Table, key: &Bytes, sealed: &Bytes) -> Result<Row, EngineError> {
    let value = checked_value(table, key, sealed)?;
    let known = rows::Table::ALL.into_iter().find(|known| engine_table(*known) == table);
    known
        .and_then(|known| Row::new(known, bare_key(key).to_vec(), value.to_vec()))
        .ok_or_else(|| {
            EngineError::io(
                "backup",
                io::Error::other(format!("table {table} does not belong in a backup")),
            )
        })
}
