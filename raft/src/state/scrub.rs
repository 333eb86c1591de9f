//! The scrub: a slow, periodic check that rereads every disk block and recomputes the digests of all rows and in-memory
//! records. It finds bit flips in memory and in rarely read rows before another node relies on them.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use statemachine::rows::Table as StateTable;
use statemachine::{Mismatch, Revision, RowScrubber};
use tokio::time::sleep;

use crate::engine::{EngineError, KeyRange, Table, Visit};
use crate::runtime::blocking::Threads;
use crate::state::blocks;
use crate::state::health::Health;
use crate::state::rows::{CURRENT, CurrentRow, TABLES, bare_key, checked_value, generation_range};
use crate::state::shared::StateStore;

/// Scrub settings.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// Pause between the end of one pass and the start of the next.
    pub interval: Duration,
    /// Rate limit in bytes per second, for both disk and memory.
    pub bytes_per_s: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(3600),
            bytes_per_s: 16 << 20,
        }
    }
}

/// Length of a throttling interval, in milliseconds.
const INTERVAL_MS: u64 = 20;

/// Guard that stops the blocking scrub when its task is dropped.
struct StopOnDrop(Arc<AtomicBool>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Throttles the scrub, and stops it if its task was dropped or the disk is nearly full.
struct Throttle {
    bytes_per_interval: u64,
    done: u64,
    /// False in a simulation, in which time does not pass while a thread sleeps.
    pauses: bool,
    stop: Arc<AtomicBool>,
    health: Arc<Health>,
}

impl Throttle {
    fn should_continue(&mut self, bytes: usize) -> bool {
        self.done += u64::try_from(bytes).unwrap_or(u64::MAX);
        // One row may exceed the budget of many intervals.
        let pieces = self.done / self.bytes_per_interval;
        self.done %= self.bytes_per_interval;
        for _ in 0..pieces {
            // The scrub pins the rows and files that it reads, which would keep a full disk from being freed.
            if self.health.is_disk_low() {
                return false;
            }
            if self.pauses && !self.stop.load(Ordering::Relaxed) {
                std::thread::sleep(Duration::from_millis(INTERVAL_MS));
            }
        }
        !self.stop.load(Ordering::Relaxed)
    }
}

/// Runs until the task is aborted or corruption is found. Corruption is recorded in `health`.
pub(crate) async fn run(shared: Arc<StateStore>, health: Arc<Health>, settings: Settings) {
    let stop = StopOnDrop(Arc::default());
    while health.corruption().is_none() {
        sleep(settings.interval).await;
        let mut throttle = Throttle {
            bytes_per_interval: (settings.bytes_per_s.saturating_mul(INTERVAL_MS) / 1_000).max(1),
            done: 0,
            pauses: shared.threads == Threads::Dedicated,
            stop: stop.0.clone(),
            health: health.clone(),
        };
        let this = shared.clone();
        match shared.threads.run(move || this.scrub(&mut throttle)).await {
            Ok(Ok(Some(revision))) => tracing::info!(%revision, "scrub finished: no corruption found"),
            Ok(Ok(None)) => {}
            Ok(Err(mismatch)) => health.set_corrupt(format!("found by the scrub: {mismatch}")),
            Err(error) => tracing::warn!(%error, "the scrub did not finish"),
        }
    }
}

impl StateStore {
    /// Checks disk and memory once. Returns `None` if the pass was stopped, or a snapshot replaced the rows being read.
    fn scrub(&self, throttle: &mut Throttle) -> Result<Option<Revision>, Mismatch> {
        let on_disk = match self.verify_blocks(throttle).and_then(|()| self.scrub_rows(throttle)) {
            Ok(RecountOutcome::Complete(revision)) => revision,
            Ok(RecountOutcome::Stopped) => return Ok(None),
            Err(ScrubError::Mismatch(mismatch)) => return Err(mismatch),
            // The scrub reports only corruption. An unreadable disk makes apply fail anyway.
            Err(ScrubError::Read(error @ EngineError::Corrupt { .. })) => return Err(Mismatch(error.to_string())),
            Err(ScrubError::Read(error)) => {
                tracing::warn!(%error, "the scrub could not read the disk");
                return Ok(None);
            }
        };
        let view = self.publisher.view();
        view.state()
            .mesh
            .scrub_memory(&mut |bytes| throttle.should_continue(bytes))?;
        Ok(Some(on_disk))
    }

    /// Verifies the blocks on disk, bypassing all caches.
    fn verify_blocks(&self, throttle: &mut Throttle) -> Result<(), ScrubError> {
        let verified = self.engine.verify(&mut |bytes| {
            if throttle.should_continue(bytes) {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });
        verified.map_err(ScrubError::Read)
    }

    /// Verifies the rows, as readers see them, against the head.
    fn scrub_rows(&self, throttle: &mut Throttle) -> Result<RecountOutcome, ScrubError> {
        // Held so that installing a snapshot does not remove the rows.
        let generation = self.applier.lock().generation.clone();
        let mut ranges = vec![KeyRange {
            table: Table::StateMeta,
            from: CURRENT.to_vec(),
            to: [CURRENT, b"\0"].concat(),
        }];
        ranges.extend(TABLES.map(|table| generation_range(table, generation.0)));
        let mut tally = RowScrubber::default();
        let mut current = None;
        let mut outcome = Ok(());
        let mut stopped = false;
        let visited = blocks::export(&*self.engine, &ranges, &mut |visit| {
            let Visit::Row(table, (key, sealed)) = visit else {
                return ControlFlow::Continue(());
            };
            if !throttle.should_continue(key.len() + sealed.len()) {
                stopped = true;
                return ControlFlow::Break(());
            }
            let counted = match state_table(table) {
                None => CurrentRow::decode(&sealed)
                    .map_err(ScrubError::Read)
                    .map(|row| current = Some(row)),
                Some(name) => checked_value(table, &key, &sealed)
                    .map_err(ScrubError::Read)
                    .and_then(|bytes| {
                        tally
                            .add_row(name, &bare_key(&key), &bytes)
                            .map_err(ScrubError::Mismatch)
                    }),
            };
            match counted {
                Ok(()) => ControlFlow::Continue(()),
                Err(error) => {
                    outcome = Err(error);
                    ControlFlow::Break(())
                }
            }
        });
        visited.map_err(ScrubError::Read)?;
        // If a snapshot was installed between reading the generation and pinning the rows, there is nothing to compare.
        let replaced = current
            .as_ref()
            .is_none_or(|current| current.generation != generation.0);
        if stopped || (replaced && outcome.is_ok()) {
            return Ok(RecountOutcome::Stopped);
        }
        outcome?;
        let head = current.map(|current| current.head).unwrap_or_default();
        let finished = tally.finish(&head, &self.publisher.view().state().cluster);
        finished.map(RecountOutcome::Complete).map_err(ScrubError::Mismatch)
    }
}

enum RecountOutcome {
    Complete(Revision),
    Stopped,
}

enum ScrubError {
    Read(EngineError),
    Mismatch(Mismatch),
}

fn state_table(table: Table) -> Option<StateTable> {
    match table {
        Table::Records => Some(StateTable::Records),
        Table::History => Some(StateTable::History),
        Table::Index => Some(StateTable::Index),
        Table::Cluster => Some(StateTable::Cluster),
        Table::StateMeta | Table::Log | Table::LogMeta => None,
    }
}
