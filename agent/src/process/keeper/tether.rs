//! Ties the life of every descendant to the keeper's: if the keeper dies, the kernel kills all their process groups.
//!
//! A PID namespace would do that too, but it changes the ids that programs see. `ptrace` would lock debuggers out,
//! and a cgroup needs a survivor to kill it.

use std::{
    collections::{HashMap, HashSet},
    env, fs, io,
    sync::{Arc, Once},
    thread,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rustix::{
    io::Errno,
    process::{Pid, getpid, test_kill_process, test_kill_process_group},
};

use super::{
    kernel::{GroupCalls, KillOnClose},
    procfs::{self, Process},
};

/// The interval between searches for new descendants.
const SCAN_EVERY: Duration = Duration::from_secs(1);
/// Without the filter, a search also follows this soon after the start of any process.
const POLL_EVERY: Duration = Duration::from_millis(100);

#[derive(Default)]
struct Groups(Mutex<HashMap<Pid, KillOnClose>>);

/// Tethers all processes that the calling thread starts from now on.
pub(super) fn start() -> io::Result<()> {
    // The keeper leads a group, but no session: Linux would give each session a share of the CPU as large as the agent's.
    std::mem::forget(KillOnClose::new(getpid())?);
    let groups = Arc::new(Groups::default());
    let mut pause = POLL_EVERY;
    if let Ok(calls) = intercept() {
        pause = SCAN_EVERY;
        let groups = Arc::clone(&groups);
        thread::Builder::new().spawn(move || groups.admit_all(&calls))?;
    }
    // The filter may be refused, and it misses the calls of 32-bit programs.
    thread::Builder::new().spawn(move || groups.scan(pause)).map(drop)
}

/// Fails if keepers can tether a new group only at their next scan.
pub(super) fn probe() -> io::Result<()> {
    // The filter ends with its thread.
    let probe = thread::Builder::new().spawn(|| intercept().map(drop))?;
    probe.join().map_err(|_| io::ErrorKind::Other)?
}

fn intercept() -> io::Result<GroupCalls> {
    // Under systemd's `SystemCallFilter=`, the attempt can kill the process.
    let is_filtered = || fs::read_to_string("/proc/self/status").is_ok_and(|status| status.contains("Seccomp:\t2"));
    if env::var_os("INVOCATION_ID").is_some() && is_filtered() {
        return Err(io::Error::other("the systemd unit filters system calls"));
    }
    GroupCalls::intercept()
}

/// Returns true if a group has a member that is no descendant. A process may join any group of its session.
fn has_strangers(group: Pid) -> bool {
    let is_member = |id| Process::read(id).is_some_and(|process| process.group == Some(group));
    // The second test rules out a descendant that has just exited.
    procfs::ids().any(|id| is_member(id) && Process::read_descendant(id).is_none() && is_member(id))
}

impl Groups {
    /// Tethers a descendant's group, and the group that it may found later.
    fn add(&self, id: Pid) {
        static WARNING: Once = Once::new();
        let Some(process) = Process::read_descendant(id) else {
            return;
        };
        let mut groups = self.0.lock();
        for group in process.group.into_iter().chain([id]) {
            // Replacing an entry would kill its group.
            if groups.contains_key(&group) || group == getpid() || group != id && has_strangers(group) {
                continue;
            }
            match KillOnClose::new(group) {
                Ok(tether) => drop(groups.insert(group, tether)),
                Err(error) if Errno::from_io_error(&error) == Some(Errno::SRCH) => {}
                Err(error) => WARNING.call_once(|| {
                    tracing::warn!(%error, %id, "a process can outlive its keeper: raise `ulimit -n`");
                }),
            }
        }
    }

    fn admit_all(&self, calls: &GroupCalls) {
        loop {
            let result = calls.admit(|thread| self.add(procfs::process_of_thread(thread).unwrap_or(thread)));
            if let Err(error) = result
                && !matches!(error.kind(), io::ErrorKind::Interrupted | io::ErrorKind::NotFound)
            {
                return tracing::error!(%error, "cannot admit new process groups");
            }
        }
    }

    fn scan(&self, pause: Duration) {
        let is_unused =
            |id| test_kill_process(id) == Err(Errno::SRCH) && test_kill_process_group(id) == Err(Errno::SRCH);
        let (mut known, mut latest, mut scanned_at) = (HashSet::new(), None, Instant::now());
        loop {
            thread::sleep(pause);
            let before = std::mem::replace(&mut latest, procfs::latest_id());
            if latest.is_some() && latest == before && scanned_at.elapsed() < SCAN_EVERY {
                continue;
            }
            scanned_at = Instant::now();
            self.0.lock().retain(|group, _| !is_unused(*group));
            let found = HashSet::from_iter(procfs::ids());
            found.difference(&known).for_each(|id| self.add(*id));
            known = found;
        }
    }
}
