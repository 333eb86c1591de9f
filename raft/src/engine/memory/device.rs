//! The state of a simulated disk: durable rows, pending writes, crashes and faults.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;

use super::journal::Journal;
use crate::engine::{Batch, Change, Durability, Table};

pub(super) type RowKey = (Table, Vec<u8>);
pub(super) type Rows = BTreeMap<RowKey, Bytes>;

/// A fault that can be injected into a [`Disk`](super::Disk).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, PartialOrd, Ord)]
pub enum Fault {
    /// A write fails with EIO.
    WriteError,
    /// A write fails with ENOSPC.
    NoSpace,
    /// A sync fails with EIO and makes nothing durable.
    SyncError,
    /// A read fails with EIO.
    ReadError,
    /// A sync reports success and does nothing: a disk that lies, or a missing fsync.
    LyingSync,
    /// A synced write takes the time set by [`Disk::set_delay`](super::Disk::set_delay).
    Slow,
}

/// Numbers of writes lost in a crash.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LostWrites {
    /// Logged, but not synced since.
    pub logged: usize,
    /// Unlogged, and not flushed since.
    pub unlogged: usize,
}

/// A write that is not durable yet.
#[derive(Clone)]
struct PendingWrite {
    batch: Batch,
    durability: Durability,
    /// Offset of its end in the journal; 0 if it is unlogged.
    end: usize,
}

impl PendingWrite {
    fn is_logged(&self) -> bool {
        self.durability != Durability::Unlogged
    }
}

/// The next step number, shared by all devices.
static STEPS: AtomicU64 = AtomicU64::new(0);

/// A simulated device with its rows and faults.
#[derive(Clone, Default)]
pub(super) struct Device {
    /// Number of crashes. Engines opened before the last crash fail.
    pub(super) crashes: u64,
    /// The rows visible to reads.
    pub(super) current: Rows,
    /// The durable rows.
    pub(super) durable: Rows,
    /// Writes that are not durable yet, in order.
    pending: Vec<PendingWrite>,
    /// A slow logged write that has not returned yet.
    pub(super) slow_write: Option<Batch>,
    /// Logged writes as bytes.
    pub(super) journal: Journal,
    /// The corruption that makes every engine on this device fail.
    pub(super) corrupt: Option<String>,
    /// If recording, a copy of the device after each write and sync, numbered across all devices.
    pub(super) steps: Option<Vec<(u64, Device)>>,
    faults: BTreeMap<Fault, u64>,
    fired: BTreeMap<Fault, u64>,
    pub(super) delay: Duration,
    pub(super) writes: u64,
    pub(super) syncs: u64,
    pub(super) checkpoints: BTreeMap<PathBuf, Rows>,
}

impl Device {
    /// Creates a device with these durable rows.
    pub(super) fn from_rows(rows: Rows) -> Self {
        Self {
            current: rows.clone(),
            durable: rows,
            ..Self::default()
        }
    }

    fn record_step(&mut self) {
        if let Some(mut steps) = self.steps.take() {
            steps.push((STEPS.fetch_add(1, Ordering::Relaxed), self.clone()));
            self.steps = Some(steps);
        }
    }

    pub(super) fn inject(&mut self, fault: Fault, times: u64) {
        self.faults.insert(fault, times);
    }

    pub(super) fn fired(&self, fault: Fault) -> u64 {
        self.fired.get(&fault).copied().unwrap_or(0)
    }

    /// Returns the number of writes that are not durable yet.
    pub(super) fn unsynced(&self) -> usize {
        self.pending.len() + usize::from(self.slow_write.is_some())
    }

    /// Returns true, and counts it, if `fault` fires now.
    pub(super) fn try_fire(&mut self, fault: Fault) -> bool {
        match self.faults.get_mut(&fault) {
            Some(left) if *left > 0 => {
                *left -= 1;
                *self.fired.entry(fault).or_default() += 1;
                true
            }
            _ => false,
        }
    }

    pub(super) fn pending_logged(&self) -> usize {
        self.pending.iter().filter(|write| write.is_logged()).count()
    }

    /// Restarts with the durable rows and the first `keep` logged writes.
    pub(super) fn restart(&mut self, keep: usize) -> LostWrites {
        let logged = self.pending_logged();
        let unlogged = self.pending.len() - logged;
        let pending = std::mem::take(&mut self.pending);
        for write in pending.into_iter().filter(PendingWrite::is_logged).take(keep) {
            apply(&mut self.durable, &write.batch);
        }
        self.journal.restart();
        self.slow_write = None;
        self.current = self.durable.clone();
        self.crashes += 1;
        LostWrites {
            logged: logged.saturating_sub(keep),
            unlogged,
        }
    }

    /// Appends the write in progress to the journal.
    pub(super) fn journal_slow_write(&mut self) {
        if let Some(batch) = self.slow_write.take() {
            let end = self.journal.append(&batch);
            let durability = Durability::Logged;
            self.pending.push(PendingWrite { batch, durability, end });
        }
    }

    /// Restarts after a torn write, with the durable rows and the logged writes before the journal's cut.
    pub(super) fn restart_torn(&mut self) -> LostWrites {
        let end = match self.journal.examine() {
            Ok(end) => end,
            Err(damage) => {
                self.corrupt = Some(damage);
                0
            }
        };
        let whole = |write: &&PendingWrite| write.is_logged() && write.end <= end;
        let keep = self.pending.iter().filter(whole).count();
        self.restart(keep)
    }

    /// Syncs the write-ahead log, which makes every logged write durable.
    pub(super) fn sync_log(&mut self) {
        // Unlogged writes are not covered. While there are any, logged writes stay queued behind
        // them so that a later flush replays all in order; `restart` counts them as survivors.
        if self.pending.iter().all(PendingWrite::is_logged) {
            self.sync_all();
        } else {
            self.sync_logged_only();
        }
    }

    fn sync_logged_only(&mut self) {
        // Replaying a logged write both now and at the next flush is harmless: it is idempotent,
        // and the flush replays everything after it as well.
        for write in self.pending.iter().filter(|write| write.is_logged()) {
            apply(&mut self.durable, &write.batch);
        }
        self.journal.sync();
    }

    pub(super) fn sync_all(&mut self) {
        for write in std::mem::take(&mut self.pending) {
            apply(&mut self.durable, &write.batch);
        }
        self.journal.sync();
    }

    pub(super) fn write(&mut self, batch: Batch, durability: Durability) -> io::Result<()> {
        if self.try_fire(Fault::WriteError) {
            return Err(eio());
        }
        if self.try_fire(Fault::NoSpace) {
            return Err(io::Error::from_raw_os_error(28));
        }
        self.slow_write = None;
        apply(&mut self.current, &batch);
        let end = match durability {
            Durability::Unlogged => 0,
            Durability::Logged | Durability::Synced => self.journal.append(&batch),
        };
        self.pending.push(PendingWrite { batch, durability, end });
        self.writes += 1;
        self.record_step();
        if durability == Durability::Synced {
            self.sync(Self::sync_log)?;
        }
        Ok(())
    }

    pub(super) fn sync(&mut self, sync_fn: fn(&mut Self)) -> io::Result<()> {
        if self.try_fire(Fault::SyncError) {
            return Err(eio());
        }
        if !self.try_fire(Fault::LyingSync) {
            sync_fn(self);
        }
        self.journal.mark_reported_synced();
        self.syncs += 1;
        self.record_step();
        Ok(())
    }

    /// Resets the device to empty, keeping its faults.
    pub(super) fn replace(&mut self) {
        *self = Self {
            crashes: self.crashes + 1,
            faults: std::mem::take(&mut self.faults),
            fired: std::mem::take(&mut self.fired),
            delay: self.delay,
            ..Self::default()
        };
    }
}

/// Returns the error of a failing device.
pub(super) fn eio() -> io::Error {
    io::Error::from_raw_os_error(5)
}

fn apply(rows: &mut Rows, batch: &Batch) {
    for change in batch.changes() {
        match change {
            Change::Put { table, key, value } => {
                rows.insert((*table, key.clone()), value.clone());
            }
            Change::Delete { table, key } => {
                rows.remove(&(*table, key.clone()));
            }
            Change::DeleteRange { table, from, to } => {
                if from < to {
                    let range = (*table, from.clone())..(*table, to.clone());
                    let keys: Vec<_> = rows.range(range).map(|(k, _)| k.clone()).collect();
                    for key in keys {
                        rows.remove(&key);
                    }
                }
            }
        }
    }
}
