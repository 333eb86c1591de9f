//! Ties the life of every descendant to the keeper's: if the keeper dies, the kernel kills all their process groups.
//!
//! A PID namespace would do that too, but it changes the ids that programs see. `ptrace` would lock debuggers out,
//! and a cgroup needs a survivor to kill it.

use std::{
    collections::HashMap,
    env, fs, io,
    os::fd::{AsFd as _, BorrowedFd},
    sync::Once,
    thread,
};

use rustix::{
    io::Errno,
    process::{Pid, getpid, test_kill_process, test_kill_process_group},
};

use crate::{
    kernel::{GroupCalls, KillOnClose},
    procfs::{self, Process, Tree},
};

pub(super) struct Tethers {
    groups: HashMap<Pid, KillOnClose>,
    /// `None` if the filter was refused.
    calls: Option<GroupCalls>,
}

/// Fails if keepers can tether a new group only after the next search.
pub(crate) fn probe() -> io::Result<()> {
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

impl Tethers {
    /// Tethers all processes that the calling thread starts from now on. The keeper must lead a group.
    pub fn start() -> io::Result<Self> {
        // The keeper leads no session: Linux would give each session a share of the CPU as large as the agent's.
        std::mem::forget(KillOnClose::new(getpid())?);
        Ok(Self {
            groups: HashMap::new(),
            calls: intercept().ok(),
        })
    }

    /// Returns the descriptor that has input while a process waits for [`Tethers::admit_call`].
    pub fn calls(&self) -> Option<BorrowedFd<'_>> {
        self.calls.as_ref().map(|calls| calls.as_fd())
    }

    pub fn admit_call(&mut self) {
        let Some(calls) = &self.calls else { return };
        let result = calls.admit(|thread| add(&mut self.groups, procfs::process_of_thread(thread).unwrap_or(thread)));
        if let Err(error) = result
            && !matches!(error.kind(), io::ErrorKind::Interrupted | io::ErrorKind::NotFound)
        {
            tracing::error!(%error, "cannot admit new process groups");
            self.calls = None;
        }
    }

    /// Tethers the new descendants, and forgets the groups that have ended.
    pub fn add_descendants(&mut self) {
        let is_unused =
            |id| test_kill_process(id) == Err(Errno::SRCH) && test_kill_process_group(id) == Err(Errno::SRCH);
        self.groups.retain(|group, _| !is_unused(*group));

        for process in Tree::read_own().descendants(getpid()) {
            if !self.groups.contains_key(&process.id) {
                add(&mut self.groups, process.id);
            }
        }
    }
}

/// Tethers a descendant's group, and the group that it may found later.
fn add(groups: &mut HashMap<Pid, KillOnClose>, id: Pid) {
    static WARNING: Once = Once::new();
    let Some(process) = Process::read_descendant(id) else {
        return;
    };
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
