//! The state that a command would have inherited without the agent, as far as agent and keeper change it for themselves.

use std::process::Command;

use libc::{SIGPIPE, SIGTERM};
use rustix::process::{Resource, Rlimit, getrlimit};

use super::{kernel, procfs};

#[derive(Clone, Copy)]
pub(crate) struct Inheritance {
    /// The soft limit of open files. A raised one breaks `select(2)`, and slows programs that close every descriptor.
    pub(crate) open_files: u64,
    /// A bit for each ignored signal, with signal 1 in the lowest.
    pub(crate) ignored_signals: u64,
}

impl Inheritance {
    /// Reads this process's state. Call it before the agent raises its limit, or handles a signal.
    pub(crate) fn read() -> Self {
        // Rust's runtime has ignored `SIGPIPE` already, and `SIGTERM` must be able to end the command.
        let never_ignored = 1 << (SIGPIPE - 1) | 1 << (SIGTERM - 1);
        Self {
            open_files: getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX),
            ignored_signals: procfs::own_ignored_signals() & !never_ignored,
        }
    }

    /// Gives the state to the command alone. The keeper needs the raised limit for its tethers.
    pub(crate) fn pass_to(self, command: &mut Command) {
        let maximum = getrlimit(Resource::Nofile).maximum;
        let current = Some(self.open_files.min(maximum.unwrap_or(u64::MAX)));
        kernel::set_before_exec(command, Rlimit { current, maximum }, self.ignored_signals);
    }
}
