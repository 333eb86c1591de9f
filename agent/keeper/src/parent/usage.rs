//! The resources that a command uses.

use std::time::Duration;

use rustix::process::Pid;

use crate::procfs::{self, Process, TICKS_PER_SECOND, Tree};

/// The resources that all processes of a command use.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// The resident memory. A page that several processes share counts in equal parts for each, so sums are meaningful.
    pub memory_bytes: u64,
    /// The time on processors since the command's start, including that of its processes that have exited.
    pub processor_time: Duration,
}

impl Usage {
    /// Measures the descendants of a keeper.
    pub(super) fn below(keeper: Pid) -> Self {
        let mut memory_bytes = 0;
        let mut ticks = Process::read(keeper).map_or(0, |keeper| keeper.reaped_ticks);
        for process in Tree::read_below(keeper).descendants(keeper) {
            memory_bytes += procfs::memory_bytes(process.id).unwrap_or(0);
            ticks += process.own_ticks + process.reaped_ticks;
        }

        Self {
            memory_bytes,
            processor_time: Duration::from_millis(ticks * 1_000 / TICKS_PER_SECOND),
        }
    }
}
