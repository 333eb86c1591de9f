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
pub struct Lost {
    /// Logged, but not synced since.
    pub logged: usize,
    /// Unlogged, and not flushed since.
    pub unlogged: usize,
}

/// A write that is not durable yet.
#[derive(Clone)]
struct Pending {
    batch: Batch,
    durability: Durability,
    /// Offset of its end in the journal; 0 if it is unlogged.
    end: usize,
}

impl Pending {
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
    pub(super) life: u64,
    /// The rows visible to reads.
    pub(super) current: Rows,
    /// The durable rows.
    pub(super) safe: Rows,
    /// Writes that are not durable yet, in order.
    pending: Vec<Pending>,
    /// A slow logged write that has not returned yet.
    pub(super) under_way: Option<Batch>,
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
    pub(super) fn holding(rows: Rows) -> Self {
        Self {
            current: rows.clone(),
            safe: rows,
            ..Self::default()
        }
    }

    fn step(&mut self) {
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
        self.pending.len() + usize::from(self.under_way.is_some())
    }

    /// Returns true, and counts it, if `fault` fires now.
    pub(super) fn fires(&mut self, fault: Fault) -> bool {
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
    pub(super) fn restart(&mut self, keep: usize) -> Lost {
        let logged = self.pending_logged();
        let unlogged = self.pending.len() - logged;
        let pending = std::mem::take(&mut self.pending);
        for write in pending.into_iter().filter(Pending::is_logged).take(keep) {
            apply(&mut self.safe, &write.batch);
        }
        self.journal.restart();
        self.under_way = None;
        self.current = self.safe.clone();
        self.life += 1;
        Lost {
            logged: logged.saturating_sub(keep),
            unlogged,
        }
    }

    /// Appends the write in progress to the journal.
    pub(super) fn journal_under_way(&mut self) {
        if let Some(batch) = self.under_way.take() {
            let end = self.journal.append(&batch);
            let durability = Durability::Logged;
            self.pending.push(Pending { batch, durability, end });
        }
    }

    /// Restarts after a torn write, with the durable rows and the logged writes before the journal's cut.
    pub(super) fn restart_torn(&mut self) -> Lost {
        let end = match self.journal.examine() {
            Ok(end) => end,
            Err(damage) => {
                self.corrupt = Some(damage);
                0
            }
        };
        let whole = |write: &&Pending| write.is_logged() && write.end <= end;
        let keep = self.pending.iter().filter(whole).count();
        self.restart(keep)
    }

    /// Syncs the write-ahead log, which makes every logged write durable.
    pub(super) fn sync_log(&mut self) {
        // Unlogged writes are not covered. While there are any, logged writes stay queued behind
        // them so that a later flush replays all in order; `restart` counts them as survivors.
        if self.pending.iter().all(Pending::is_logged) {
            self.sync_all();
        } else {
            self.sync_logged_only();
        }
    }

    fn sync_logged_only(&mut self) {
        // Replaying a logged write both now and at the next flush is harmless: it is idempotent,
        // and the flush replays everything after it as well.
        for write in self.pending.iter().filter(|write| write.is_logged()) {
            apply(&mut self.safe, &write.batch);
        }
        self.journal.sync();
    }

    pub(super) fn sync_all(&mut self) {
        for write in std::mem::take(&mut self.pending) {
            apply(&mut self.safe, &write.batch);
        }
        self.journal.sync();
    }

    pub(super) fn write(&mut self, batch: Batch, durability: Durability) -> io::Result<()> {
        if self.fires(Fault::WriteError) {
            return Err(eio());
        }
        if self.fires(Fault::NoSpace) {
            return Err(io::Error::from_raw_os_error(28));
        }
        self.under_way = None;
        apply(&mut self.current, &batch);
        let end = match durability {
            Durability::Unlogged => 0,
            Durability::Logged | Durability::Synced => self.journal.append(&batch),
        };
        self.pending.push(Pending { batch, durability, end });
        self.writes += 1;
        self.step();
        if durability == Durability::Synced {
            self.sync(Self::sync_log)?;
        }
        Ok(())
    }

    pub(super) fn sync(&mut self, how: fn(&mut Self)) -> io::Result<()> {
        if self.fires(Fault::SyncError) {
            return Err(eio());
        }
        if !self.fires(Fault::LyingSync) {
            how(self);
        }
        self.journal.reported_synced();
        self.syncs += 1;
        self.step();
        Ok(())
    }

    /// Resets the device to empty, keeping its faults.
    pub(super) fn replace(&mut self) {
        *self = Self {
            life: self.life + 1,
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
                    let doomed: Vec<_> = rows.range(range).map(|(k, _)| k.clone()).collect();
                    for key in doomed {
                        rows.remove(&key);
                    }
                }
            }
        }
    }
}
