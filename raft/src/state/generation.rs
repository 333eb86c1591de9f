//! A generation of rows, and the progress of pruning its history.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use statemachine::Revision;

/// A generation of rows. Its rows are kept while a reference to it exists.
#[derive(Debug)]
pub(crate) struct Generation(pub u32, pub Pruned);

impl Generation {
    pub(crate) fn new(number: u32) -> Self {
        Self(number, Pruned::default())
    }
}

/// How far history has been let go of in one generation of rows.
#[derive(Debug, Default)]
pub(crate) struct Pruned {
    /// Rows below this revision may be gone from the disk.
    begun: AtomicU64,
    /// Rows below this revision are known to be gone.
    pub(super) done: AtomicU64,
    pub(super) busy: AtomicBool,
}

impl Pruned {
    /// The oldest revision whose rows are certainly there. Asked after a read: what was read is whole where it begins here
    /// or later.
    pub(crate) fn oldest(&self) -> Revision {
        Revision(self.begun.load(Ordering::SeqCst))
    }

    pub(super) fn begin(&self, floor: Revision) {
        self.begun.fetch_max(floor.0, Ordering::SeqCst);
    }
}
