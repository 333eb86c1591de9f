//! A generation of rows, and the progress of pruning its history.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use statemachine::Revision;

/// A generation of rows. Its rows are kept while a reference to it exists.
#[derive(Debug)]
pub(crate) struct Generation(pub u32, pub PruneProgress);

impl Generation {
    pub(crate) fn new(number: u32) -> Self {
        Self(number, PruneProgress::default())
    }
}

/// Allocates generations, and tracks those whose rows are to be removed.
pub(crate) struct Generations {
    last: AtomicU32,
    retired: Mutex<Vec<(u32, Weak<Generation>)>>,
}

impl Generations {
    /// `last` is the highest number in use.
    pub(crate) fn after(last: u32) -> Self {
        Self {
            last: AtomicU32::new(last),
            retired: Mutex::default(),
        }
    }

    /// Returns an unused generation. Its rows are removed after its last reference is dropped.
    pub(crate) fn allocate(&self) -> Arc<Generation> {
        let number = self.last.fetch_add(1, Ordering::Relaxed).wrapping_add(1);
        let generation = Arc::new(Generation::new(number));
        self.retire(&generation);
        generation
    }

    /// Notes that a generation's rows are to be removed once no reader holds it.
    pub(crate) fn retire(&self, generation: &Arc<Generation>) {
        self.retired.lock().push((generation.0, Arc::downgrade(generation)));
    }

    /// Takes the numbers of the retired generations that no reader holds any more.
    pub(crate) fn take_unused(&self) -> Vec<u32> {
        let mut retired = self.retired.lock();
        let unused = retired.extract_if(.., |(_, holders)| holders.strong_count() == 0);
        unused.map(|(number, _)| number).collect()
    }
}

/// Progress of pruning and compressing one generation's history.
#[derive(Debug, Default)]
pub(crate) struct PruneProgress {
    /// Rows below this revision may be gone from the disk.
    begun: AtomicU64,
    /// Rows below this revision are known to be gone.
    pub(super) done: AtomicU64,
    /// The first revision that is in no block. Unknown while it is below the floor.
    pub(super) packed: AtomicU64,
    pub(super) busy: AtomicBool,
}

impl PruneProgress {
    /// Returns the oldest revision whose rows are guaranteed to exist. Call it after a read: the result is complete if
    /// it starts at this revision or later.
    pub(crate) fn oldest(&self) -> Revision {
        Revision(self.begun.load(Ordering::SeqCst))
    }

    pub(super) fn begin(&self, floor: Revision) {
        self.begun.fetch_max(floor.0, Ordering::SeqCst);
    }
}
