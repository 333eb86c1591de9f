//! Fails a test as soon as a process that it depends on has exited. Otherwise a later timeout blames something else.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{self, ThreadId};

use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

struct Dependency {
    /// The thread of the test. Other tests of the same program are not affected.
    test: ThreadId,
    pid: Pid,
    name: String,
}

fn dependencies() -> MutexGuard<'static, Vec<Dependency>> {
    static ALL: Mutex<Vec<Dependency>> = Mutex::new(Vec::new());
    ALL.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Dependency {
    /// Describes the exit of the process, if it has exited. Does not reap it.
    fn exit(&self) -> Option<String> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let status = waitid(WaitId::Pid(self.pid), options).ok()??;
        let cause = match status.exit_status() {
            Some(code) => format!("exited with code {code}"),
            None => format!("was killed by signal {}", status.terminating_signal()?),
        };
        Some(format!("{} {cause}, but the test needs it", self.name))
    }
}

pub(crate) fn watch(pid: Pid, name: &str) {
    let (test, name) = (thread::current().id(), name.to_owned());
    dependencies().push(Dependency { test, pid, name });
}

/// Stops watching a process. If its test is failing outside a wait, prints its exit as the likely cause.
pub(crate) fn release(pid: Pid) {
    for released in dependencies().extract_if(.., |dependency| dependency.pid == pid) {
        if let Some(exit) = released.exit().filter(|_| thread::panicking()) {
            eprintln!("{exit}");
        }
    }
}

/// Panics if a dependency of this thread has exited. Callers would take an error for their own timeout.
pub(crate) fn assert_none_exited() {
    let is_own = |dependency: &&Dependency| dependency.test == thread::current().id();
    let exits = Vec::from_iter(dependencies().iter().filter(is_own).filter_map(Dependency::exit));
    assert!(exits.is_empty() || thread::panicking(), "{}", exits.join("; "));
}
