//! The search for new processes, which the spawner makes for all keepers together.
//!
//! A keeper without the seccomp filter gets no news of a process that starts below its command, and the filter misses
//! the calls of 32-bit programs. So the search sends `SIGCHLD` to that keeper, which then [tethers](super::tether) the process.

use std::{
    collections::HashSet,
    time::{Duration, Instant},
};

use rustix::process::Pid;

use crate::{
    kernel::send_signal,
    procfs::{self, Process},
};

/// A search follows this soon after the start of any process on the machine.
const EVERY: Duration = Duration::from_millis(100);
/// Some containers hide that a process has started.
const AT_LEAST_EVERY: Duration = Duration::from_secs(1);

pub(super) struct Search {
    agent: Pid,
    known: HashSet<Pid>,
    /// The id that the kernel had handed out last, before the last search.
    latest_id: Option<Pid>,
    searched_at: Instant,
}

impl Search {
    pub fn new(agent: Pid) -> Self {
        Self {
            agent,
            known: HashSet::new(),
            latest_id: None,
            searched_at: Instant::now(),
        }
    }

    pub fn time_to_next(&self) -> Duration {
        EVERY.checked_sub(self.searched_at.elapsed()).unwrap_or(EVERY)
    }

    pub fn run_if_due(&mut self) {
        let elapsed = self.searched_at.elapsed();
        if elapsed < EVERY {
            return;
        }
        let latest_id = procfs::latest_id();
        if latest_id.is_some() && latest_id == self.latest_id && elapsed < AT_LEAST_EVERY {
            return;
        }
        self.latest_id = latest_id;
        self.searched_at = Instant::now();

        // A process does nothing at a needless `SIGCHLD`, so the agent's other children may get it too.
        let found = HashSet::from_iter(procfs::ids());
        let new = found.difference(&self.known);
        let keepers: HashSet<_> = new
            .filter_map(|id| Process::ancestor_below(*id, &[self.agent]))
            .collect();
        for keeper in keepers {
            send_signal(keeper, libc::SIGCHLD);
        }
        self.known = found;
    }
}
