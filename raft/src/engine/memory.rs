//! An in-memory disk that loses unsynced writes on power loss, injects faults, and counts the faults that fired.
//!
//! A [`Disk`] is the device and outlives crashes. [`Disk::open`] returns an [`Engine`] on it. After a crash, all
//! engines opened earlier return errors.

mod device;
mod journal;

use std::fmt;
use std::io;
use std::ops::{Bound, ControlFlow};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use self::device::{Device, RowKey, eio};
use super::{Batch, Durability, Engine, EngineError, KeyRange, Row, Store, Table, Visit};

pub use self::device::{Fault, LostWrites};
pub use self::journal::Tail;

/// The time after which a slow write notices a new delay.
const DELAY_REREAD: Duration = Duration::from_millis(100);

/// A simulated disk with the tables of one [`Store`].
#[derive(Clone)]
pub struct Disk {
    store: Store,
    device: Arc<Mutex<Device>>,
}

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Disk")
            .field("store", &self.store)
            .finish_non_exhaustive()
    }
}

impl Disk {
    /// Creates an empty disk.
    pub fn new(store: Store) -> Self {
        Self {
            store,
            device: Arc::default(),
        }
    }

    /// Opens an engine. Any number may be open at a time, and they see the same content.
    pub fn open(&self) -> Arc<dyn Engine> {
        let life = self.device.lock().crashes;
        Arc::new(MemoryEngine {
            disk: self.clone(),
            crashes: life,
        })
    }

    /// Simulates a power loss. The first `survivors(n)` of the `n` logged but unsynced writes survive. All unlogged
    /// writes are lost.
    pub fn power_loss(&self, survivors: impl FnOnce(usize) -> usize) -> LostWrites {
        let mut device = self.device.lock();
        let logged = device.pending_logged();
        device.restart(survivors(logged).min(logged))
    }

    /// Simulates a power loss with torn writes. `tear` drops pages or the end of the journal's unsynced bytes, and the
    /// journal is then truncated at the tear. A write in progress may be partly on disk.
    pub fn power_loss_torn(&self, tear: impl FnOnce(&mut Tail<'_>)) -> LostWrites {
        let mut device = self.device.lock();
        device.journal_slow_write();
        tear(&mut device.journal.tail());
        device.restart_torn()
    }

    /// Returns a copy of this disk, including unsynced writes.
    pub fn fork(&self) -> Self {
        self.with_device(self.device.lock().clone())
    }

    fn with_device(&self, device: Device) -> Self {
        Self {
            store: self.store,
            device: Arc::new(Mutex::new(device)),
        }
    }

    /// Starts recording a copy of this disk after each write and each sync.
    pub fn record(&self) {
        let mut device = self.device.lock();
        device.steps = None;
        device.steps = Some(vec![(0, device.clone())]);
    }

    /// Returns the recorded disks. Their numbers give the order, also among steps of different disks.
    pub fn steps(&self) -> Vec<(u64, Self)> {
        let steps = self.device.lock().steps.take().unwrap_or_default();
        steps
            .into_iter()
            .map(|(number, device)| (number, self.with_device(device)))
            .collect()
    }

    /// Simulates a process crash: logged writes survive, unlogged ones are lost.
    pub fn process_death(&self) -> LostWrites {
        self.device.lock().restart(usize::MAX)
    }

    /// Injects `fault` into the next `times` operations that it applies to.
    pub fn inject(&self, fault: Fault, times: u64) {
        self.device.lock().inject(fault, times);
    }

    /// Sets the duration of a [`Fault::Slow`] write, also of one in progress. `Duration::MAX` makes the disk hang.
    pub fn set_delay(&self, delay: Duration) {
        self.device.lock().delay = delay;
    }

    /// Returns how often a fault has fired.
    pub fn fired(&self, fault: Fault) -> u64 {
        self.device.lock().fired(fault)
    }

    /// Returns the number of writes that a power loss could drop now.
    pub fn unsynced(&self) -> usize {
        self.device.lock().unsynced()
    }

    /// Completed writes so far.
    pub fn writes(&self) -> u64 {
        self.device.lock().writes
    }

    /// Completed syncs so far.
    pub fn syncs(&self) -> u64 {
        self.device.lock().syncs
    }

    /// Replaces the disk with an empty one, keeping the injected faults.
    pub fn replace(&self) {
        self.device.lock().replace();
    }

    /// Bytes of keys and values on it.
    pub fn bytes(&self) -> u64 {
        let device = self.device.lock();
        let rows = device.current.iter().map(|((_, key), value)| key.len() + value.len());
        u64::try_from(rows.sum::<usize>()).unwrap_or(u64::MAX)
    }

    /// Flips the lowest bit of byte `at` (modulo the length) of a stored value. Returns false if the row is missing.
    pub fn flip(&self, table: Table, key: &[u8], at: usize) -> bool {
        self.edit(table, key, |value| {
            let length = value.len();
            if let Some(byte) = value.get_mut(at % length.max(1)) {
                *byte ^= 1;
            }
        })
    }

    /// Truncates a stored value to `keep` bytes. Returns false if the row is missing.
    pub fn truncate(&self, table: Table, key: &[u8], keep: usize) -> bool {
        self.edit(table, key, |value| value.truncate(keep))
    }

    /// Removes a row, bypassing the engine. Returns false if the row is missing.
    pub fn lose_row(&self, table: Table, key: &[u8]) -> bool {
        let mut device = self.device.lock();
        let row = (table, key.to_vec());
        let found = device.current.remove(&row).is_some();
        device.durable.remove(&row);
        found
    }

    /// Returns the currently readable keys of a table.
    pub fn keys(&self, table: Table) -> Vec<Vec<u8>> {
        let device = self.device.lock();
        device
            .current
            .keys()
            .filter(|(t, _)| *t == table)
            .map(|(_, k)| k.clone())
            .collect()
    }

    /// Returns a new disk with the content of a checkpoint, if it exists.
    pub fn from_checkpoint(&self, at: &Path) -> Option<Self> {
        let rows = self.device.lock().checkpoints.get(at).cloned()?;
        Some(self.with_device(Device::from_rows(rows)))
    }

    fn edit(&self, table: Table, key: &[u8], change: impl Fn(&mut Vec<u8>)) -> bool {
        let mut device = self.device.lock();
        let row = (table, key.to_vec());
        let mut found = false;
        let device = &mut *device;
        for rows in [&mut device.current, &mut device.durable] {
            if let Some(value) = rows.get_mut(&row) {
                let mut bytes = value.to_vec();
                change(&mut bytes);
                *value = bytes.into();
                found = true;
            }
        }
        found
    }
}

/// An open engine on a [`Disk`].
struct MemoryEngine {
    disk: Disk,
    crashes: u64,
}

impl MemoryEngine {
    fn access<T>(&self, context: &str, work: impl FnOnce(&mut Device) -> io::Result<T>) -> Result<T, EngineError> {
        let mut device = self.disk.device.lock();
        let place = || format!("simulated {} disk: {context}", self.disk.store.as_str());
        if device.crashes != self.crashes {
            return Err(EngineError::io(place(), io::Error::other("the process has died")));
        }
        if let Some(damage) = &device.corrupt {
            return Err(EngineError::corrupt(place(), damage));
        }
        work(&mut device).map_err(|source| EngineError::io(place(), source))
    }
}

fn bounds(table: Table, from: &[u8], to: &[u8]) -> (Bound<RowKey>, Bound<RowKey>) {
    (
        Bound::Included((table, from.to_vec())),
        Bound::Excluded((table, to.to_vec())),
    )
}

fn row((key, value): (&(Table, Vec<u8>), &Bytes)) -> Row {
    (Bytes::copy_from_slice(&key.1), value.clone())
}

impl Engine for MemoryEngine {
    fn write(&self, batch: Batch, durability: Durability) -> Result<(), EngineError> {
        self.access("write", |device| device.write(batch, durability))
    }

    fn delete_range(&self, table: Table, from: &[u8], to: &[u8]) -> Result<(), EngineError> {
        let mut batch = Batch::new();
        batch.delete_range(table, from, to);
        self.write(batch, Durability::Logged)
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.access("flush", |device| device.sync(Device::sync_all))
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.access("read", |device| {
            if device.try_fire(Fault::ReadError) {
                return Err(eio());
            }
            Ok(device.current.get(&(table, key.to_vec())).cloned())
        })
    }

    fn scan(&self, table: Table, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, EngineError> {
        self.access("scan", |device| {
            if device.try_fire(Fault::ReadError) {
                return Err(eio());
            }
            if from >= to {
                return Ok(Vec::new());
            }
            Ok(device
                .current
                .range(bounds(table, from, to))
                .take(limit)
                .map(row)
                .collect())
        })
    }

    fn last(&self, table: Table, from: &[u8], to: &[u8]) -> Result<Option<Row>, EngineError> {
        self.access("scan", |device| {
            if device.try_fire(Fault::ReadError) {
                return Err(eio());
            }
            if from >= to {
                return Ok(None);
            }
            Ok(device.current.range(bounds(table, from, to)).next_back().map(row))
        })
    }

    fn export(&self, ranges: &[KeyRange], visit: &mut dyn FnMut(Visit) -> ControlFlow<()>) -> Result<(), EngineError> {
        let mut pinned = Vec::new();
        for KeyRange { table, from, to } in ranges {
            let rows = self.scan(*table, from, to, usize::MAX)?;
            pinned.extend(rows.into_iter().map(|row| Visit::Row(*table, row)));
        }
        for item in std::iter::once(Visit::Pinned).chain(pinned) {
            if visit(item).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn size(&self, KeyRange { table, from, to }: &KeyRange) -> u64 {
        let rows = self.scan(*table, from, to, usize::MAX).unwrap_or_default();
        rows.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum()
    }

    fn checkpoint(&self, to: &Path) -> Result<(), EngineError> {
        self.access("checkpoint", |device| {
            if device.checkpoints.contains_key(to) {
                return Err(io::Error::from(io::ErrorKind::AlreadyExists));
            }
            let rows = device.current.clone();
            device.checkpoints.insert(to.to_path_buf(), rows);
            Ok(())
        })
    }

    fn simulated_delay(&self, batch: &Batch) -> Option<BoxFuture<'static, ()>> {
        let mut device = self.disk.device.lock();
        if !device.try_fire(Fault::Slow) {
            return None;
        }
        device.slow_write = Some(batch.clone());
        let (device, began) = (self.disk.device.clone(), Instant::now());
        let remaining = move || device.lock().delay.saturating_sub(began.elapsed());
        Some(Box::pin(async move {
            while !remaining().is_zero() {
                sleep(remaining().min(DELAY_REREAD)).await;
            }
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(value: &'static str) -> Batch {
        let mut batch = Batch::new();
        batch.put(Table::Log, b"k".to_vec(), value);
        batch
    }

    fn read(disk: &Disk) -> Option<Bytes> {
        disk.open().get(Table::Log, b"k").ok().flatten()
    }

    #[test]
    fn power_loss_keeps_what_was_synced_and_no_more() {
        let disk = Disk::new(Store::Log);
        let engine = disk.open();
        engine.write(put("a"), Durability::Synced).ok();
        engine.write(put("b"), Durability::Logged).ok();
        engine.write(put("c"), Durability::Logged).ok();
        disk.power_loss(|n| {
            assert_eq!(n, 2);
            1
        });
        assert_eq!(read(&disk).as_deref(), Some(&b"b"[..]));
        assert!(
            engine.get(Table::Log, b"k").is_err(),
            "an engine opened before the crash fails"
        );
    }

    #[test]
    fn process_death_loses_only_what_was_not_logged() {
        let disk = Disk::new(Store::State);
        let engine = disk.open();
        engine.write(put("a"), Durability::Logged).ok();
        engine.write(put("b"), Durability::Unlogged).ok();
        disk.process_death();
        assert_eq!(read(&disk).as_deref(), Some(&b"a"[..]));
    }

    #[test]
    fn flush_makes_unlogged_writes_safe() {
        let disk = Disk::new(Store::State);
        let engine = disk.open();
        engine.write(put("a"), Durability::Unlogged).ok();
        engine.flush().ok();
        engine.write(put("b"), Durability::Unlogged).ok();
        disk.power_loss(|_| 0);
        assert_eq!(read(&disk).as_deref(), Some(&b"a"[..]));
    }

    #[test]
    fn a_lying_sync_is_counted_and_loses_data() {
        let disk = Disk::new(Store::Log);
        let engine = disk.open();
        disk.inject(Fault::LyingSync, 1);
        assert!(engine.write(put("a"), Durability::Synced).is_ok());
        disk.power_loss(|_| 0);
        assert_eq!(read(&disk), None);
        assert_eq!(disk.fired(Fault::LyingSync), 1);
    }

    #[test]
    fn a_write_that_has_not_returned_may_survive_a_power_cut() {
        let disk = Disk::new(Store::Log);
        let engine = disk.open();
        disk.inject(Fault::Slow, 2);
        for torn in [true, false] {
            engine.simulated_delay(&put("a"));
            let fork = disk.fork();
            fork.power_loss_torn(|tail| {
                assert!(tail.bytes() > 0);
                if torn {
                    tail.lose_page(0);
                }
            });
            assert_eq!(read(&fork).is_some(), !torn);
        }
        assert_eq!(read(&disk), None);
    }

    #[test]
    fn a_replaced_disk_is_empty_and_its_engines_are_dead() {
        let disk = Disk::new(Store::Log);
        let engine = disk.open();
        engine.write(put("a"), Durability::Synced).ok();
        let copy = disk.fork();
        disk.replace();
        assert!(engine.get(Table::Log, b"k").is_err());
        assert_eq!((read(&disk), disk.bytes()), (None, 0));
        assert_eq!(read(&copy).as_deref(), Some(&b"a"[..]));
    }

    #[test]
    fn faults_fire_the_injected_number_of_times() {
        let disk = Disk::new(Store::Log);
        let engine = disk.open();
        disk.inject(Fault::NoSpace, 2);
        assert!(engine.write(put("a"), Durability::Logged).is_err());
        assert!(engine.write(put("a"), Durability::Logged).is_err());
        assert!(engine.write(put("a"), Durability::Logged).is_ok());
        assert_eq!(disk.fired(Fault::NoSpace), 2);
    }
}
