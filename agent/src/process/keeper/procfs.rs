//! Processes, as `/proc` shows them.

use std::{collections::HashMap, fs, io};

use rustix::process::{Pid, getpid};

/// The fields of `/proc/PID/stat` that matter here.
pub(super) struct Process {
    pub id: Pid,
    pub name: String,
    pub parent: Option<Pid>,
    pub group: Option<Pid>,
    /// The time of its start, in clock ticks since the boot.
    pub start_ticks: u64,
    handled: u64,
    ignored: u64,
}

impl Process {
    pub fn read(id: Pid) -> Option<Self> {
        let stat = fs::read(format!("/proc/{id}/stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        // The name may hold any bytes, including brackets.
        let (name, rest) = stat.split_once('(')?.1.rsplit_once(") ")?;
        // Fields are numbered as in `proc_pid_stat(5)`.
        let field = |number: usize| rest.split(' ').nth(number - 3);
        let number = |number| field(number)?.parse::<u64>().ok();
        Some(Self {
            id,
            name: name.to_owned(),
            parent: parse_id(field(4)?),
            group: parse_id(field(5)?),
            start_ticks: number(22)?,
            handled: number(32)? | number(34)?,
            ignored: number(33)?,
        })
    }

    /// Returns true if the process catches a signal, or blocks it to wait for it. Real-time signals are not shown.
    pub fn handles(&self, signal: i32) -> bool {
        self.handled >> (signal - 1) & 1 == 1
    }

    /// Returns the program and its arguments, each followed by a zero byte.
    pub fn command_line(&self) -> String {
        fs::read_to_string(format!("/proc/{}/cmdline", self.id)).unwrap_or_default()
    }

    pub fn ignores(&self, signal: i32) -> bool {
        self.ignored >> (signal - 1) & 1 == 1
    }

    /// Reads a process if it descends from this one.
    pub fn read_descendant(id: Pid) -> Option<Self> {
        let (mut ancestor, mut unreadable) = (id, None);
        loop {
            match Self::read(ancestor) {
                Some(found) if found.parent == Some(getpid()) => return Self::read(id),
                Some(found) => ancestor = found.parent?,
                // If the ancestor has just exited, its children have another parent now.
                None if unreadable.replace(ancestor) != Some(ancestor) => ancestor = id,
                None => return None,
            }
        }
    }
}

/// All processes at one time, by their parent.
pub(super) struct Tree(HashMap<Option<Pid>, Vec<Process>>);

impl Tree {
    pub fn read() -> Self {
        let mut children = HashMap::<_, Vec<_>>::new();
        for process in ids().filter_map(Process::read) {
            children.entry(process.parent).or_default().push(process);
        }
        Self(children)
    }

    pub fn children(&self, parent: Pid) -> &[Process] {
        self.0.get(&Some(parent)).map_or(&[], Vec::as_slice)
    }

    /// Lists parents before their children.
    pub fn descendants(&self, root: Pid) -> Vec<&Process> {
        let (mut found, mut visited) = (Vec::from_iter(self.children(root)), 0);
        while let Some(parent) = found.get(visited) {
            found.extend(self.children(parent.id));
            visited += 1;
        }
        found
    }
}

fn parse_id(text: &str) -> Option<Pid> {
    Pid::from_raw(text.parse().ok().filter(|id| *id > 0)?)
}

pub(super) fn ids() -> impl Iterator<Item = Pid> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| parse_id(entry.file_name().to_str()?))
}

/// Returns the id that the kernel has handed out last.
pub(super) fn latest_id() -> Option<Pid> {
    parse_id(fs::read_to_string("/proc/loadavg").ok()?.split_whitespace().last()?)
}

pub(super) fn process_of_thread(thread: Pid) -> Option<Pid> {
    let status = fs::read(format!("/proc/{thread}/status")).ok()?;
    let status = String::from_utf8_lossy(&status);
    parse_id(status.lines().find_map(|line| line.strip_prefix("Tgid:\t"))?)
}

/// Fails if the ids in `/proc` are not those that this process can signal.
pub(super) fn check() -> io::Result<()> {
    match fs::read_link("/proc/self").ok().and_then(|id| parse_id(id.to_str()?)) {
        Some(id) if id == getpid() => Ok(()),
        _ => Err(io::Error::other("/proc does not show this PID namespace")),
    }
}
