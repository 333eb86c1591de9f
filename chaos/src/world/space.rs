//! The free space of a simulated disk.

use std::{
    io,
    sync::atomic::{AtomicU64, Ordering},
};

use node::machine::disk;

/// The free space on a simulated disk, which a test controls.
#[derive(Debug)]
pub struct Space {
    /// The free bytes, excluding the reserve.
    free_bytes: AtomicU64,
    reserved_bytes: AtomicU64,
}

/// The default free space of a simulated disk.
const DISK_BYTES: u64 = 1 << 40;

impl Default for Space {
    fn default() -> Self {
        Self {
            free_bytes: AtomicU64::new(DISK_BYTES),
            reserved_bytes: AtomicU64::new(0),
        }
    }
}

impl Space {
    /// Makes the disk nearly full, or restores its free space.
    pub fn set_nearly_full(&self, short: bool) {
        self.free_bytes
            .store(if short { 1 << 20 } else { DISK_BYTES }, Ordering::Relaxed);
    }

    /// Returns true if the disk is nearly full.
    #[must_use]
    pub fn is_nearly_full(&self) -> bool {
        self.free_bytes.load(Ordering::Relaxed) < DISK_BYTES
    }
}

impl disk::Disk for Space {
    fn space(&self) -> io::Result<disk::Space> {
        Ok(disk::Space {
            free_bytes: self.free_bytes.load(Ordering::Relaxed),
            total_bytes: DISK_BYTES,
        })
    }

    fn reserved_bytes(&self) -> u64 {
        self.reserved_bytes.load(Ordering::Relaxed)
    }

    fn reserve(&self, bytes: u64) -> io::Result<()> {
        self.reserved_bytes.store(bytes, Ordering::Relaxed);
        Ok(())
    }
}
