//! Processes, as `/proc` shows them.

use std::{
    collections::{HashMap, HashSet},
    fs::{self, File},
    io,
    os::unix::fs::FileExt as _,
    path::Path,
};

use rustix::process::{Pid, Uid, getpid};

/// The unit of times in `/proc`, which is `USER_HZ`.
pub(crate) const TICKS_PER_SECOND: u64 = 100;

/// Programs for a container's process 1 that exit when their child does.
pub(crate) const INITS: [&str; 6] = [
    "catatonit",
    "docker-init",
    "dumb-init",
    "podman-init",
    "tini",
    "tini-static",
];

/// The fields of `/proc/PID/stat` that matter here.
pub(crate) struct Process {
    pub id: Pid,
    pub name: String,
    pub parent: Option<Pid>,
    pub group: Option<Pid>,
    /// The time of its start, in clock ticks since the boot.
    pub start_ticks: u64,
    /// Its time on processors, in clock ticks.
    pub own_ticks: u64,
    /// The time on processors of the descendants that it has reaped, in clock ticks.
    pub reaped_ticks: u64,
    /// True if it only waits to be reaped.
    pub has_exited: bool,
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
            own_ticks: number(14)? + number(15)?,
            reaped_ticks: number(16)? + number(17)?,
            // The first thread is a zombie as soon as it exits, although others may run on.
            has_exited: field(3)? == "Z" && number(20)? <= 1,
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

    /// A launcher may have any name. The memory map shows the JVM in it, but only to the process's own user.
    pub fn is_jvm(&self) -> bool {
        let read_maps = || fs::read(format!("/proc/{}/maps", self.id));
        self.name == "java" || read_maps().is_ok_and(|maps| String::from_utf8_lossy(&maps).contains("/libjvm.so"))
    }

    /// Reads a process if it descends from this one.
    pub fn read_descendant(id: Pid) -> Option<Self> {
        Self::read_below(id, &[getpid()])
    }

    /// Reads a process if it descends from one of `roots`.
    pub fn read_below(id: Pid, roots: &[Pid]) -> Option<Self> {
        Self::ancestor_below(id, roots).and_then(|_| Self::read(id))
    }

    /// Returns the child of one of `roots` that is this process or its ancestor.
    pub fn ancestor_below(id: Pid, roots: &[Pid]) -> Option<Pid> {
        let (mut ancestor, mut unreadable) = (id, None);
        loop {
            match Self::read(ancestor) {
                Some(found) if found.parent.is_some_and(|parent| roots.contains(&parent)) => return Some(ancestor),
                Some(found) => ancestor = found.parent?,
                // If the ancestor has just exited, its children have another parent now.
                None if unreadable.replace(ancestor) != Some(ancestor) => ancestor = id,
                None => return None,
            }
        }
    }
}

/// Processes at one time, by their parent.
pub(crate) struct Tree(HashMap<Option<Pid>, Vec<Process>>);

impl Tree {
    /// Reads all processes of the machine.
    pub fn read() -> Self {
        Self::of(ids())
    }

    pub fn read_own() -> Self {
        Self::read_below(getpid())
    }

    /// Reads at least a process's descendants, without a look at each other process if the kernel lists children.
    ///
    /// Such a list can miss a process while its sibling exits. So this cannot prove that a process has ended.
    pub fn read_below(root: Pid) -> Self {
        if !Path::new(&format!("/proc/{root}/task/{root}/children")).exists() {
            return Self::read();
        }

        let mut found = HashSet::new();
        let mut unvisited = vec![root];
        while let Some(parent) = unvisited.pop() {
            unvisited.extend(child_ids(parent).into_iter().filter(|child| found.insert(*child)));
        }
        let mut found = Vec::from_iter(found);
        found.sort_unstable_by_key(|id| id.as_raw_pid());
        Self::of(found.into_iter())
    }

    fn of(ids: impl Iterator<Item = Pid>) -> Self {
        let mut children = HashMap::<_, Vec<_>>::new();
        for process in ids.filter_map(Process::read) {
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

pub(crate) fn ids() -> impl Iterator<Item = Pid> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| parse_id(entry.file_name().to_str()?))
}

/// Each thread has a list of the children that it has started.
fn child_ids(parent: Pid) -> Vec<Pid> {
    let threads = fs::read_dir(format!("/proc/{parent}/task"))
        .into_iter()
        .flatten()
        .flatten();
    let mut ids = Vec::new();
    for list in threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok()) {
        ids.extend(list.split_whitespace().filter_map(parse_id));
    }
    ids
}

/// Replaces the command line that `ps` shows for this process, as far as it fits. Some kernels refuse that.
pub(crate) fn set_command_line<'a>(words: impl Iterator<Item = &'a str>) -> Option<()> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    let fields = Vec::from_iter(stat.rsplit_once(") ")?.1.split(' '));
    let [start, end] = [48, 49].map(|number| fields.get(number - 3)?.parse::<u64>().ok());

    let room = usize::try_from(end?.checked_sub(start?)?).ok()?;
    let line = words.flat_map(|word| word.bytes().chain([0]));
    let mut line = Vec::from_iter(line.take(room.checked_sub(1)?));
    line.resize(room, 0);
    let memory = File::options().write(true).open("/proc/self/mem").ok()?;
    memory.write_all_at(&line, start?).ok()
}

/// Returns the id that the kernel has handed out last.
pub(crate) fn latest_id() -> Option<Pid> {
    parse_id(fs::read_to_string("/proc/loadavg").ok()?.split_whitespace().last()?)
}

/// Returns the first value in a line of `/proc/PID/status`.
fn status_value(id: Pid, label: &str) -> Option<String> {
    labelled_value(id, "status", label)
}

fn labelled_value(id: Pid, file: &str, label: &str) -> Option<String> {
    let text = fs::read(format!("/proc/{id}/{file}")).ok()?;
    let text = String::from_utf8_lossy(&text);
    let values = text.lines().find_map(|line| line.strip_prefix(label))?;
    values.split_whitespace().next().map(str::to_owned)
}

pub(crate) fn process_of_thread(thread: Pid) -> Option<Pid> {
    parse_id(&status_value(thread, "Tgid:")?)
}

pub(crate) fn real_user(id: Pid) -> Option<Uid> {
    status_value(id, "Uid:")?.parse().ok().map(Uid::from_raw)
}

/// Returns a process's proportional share of resident memory. Another user's process shows only its whole resident size.
pub(crate) fn memory_bytes(id: Pid) -> Option<u64> {
    let kibibytes = labelled_value(id, "smaps_rollup", "Pss:").or_else(|| status_value(id, "VmRSS:"))?;
    Some(kibibytes.parse::<u64>().ok()? * 1_024)
}

/// Lists the inode numbers of a process's sockets. Another user's process gives the error `PermissionDenied`.
pub(crate) fn socket_inodes(id: Pid) -> io::Result<Vec<u32>> {
    let mut inodes = Vec::new();
    for descriptor in fs::read_dir(format!("/proc/{id}/fd"))? {
        match fs::read_link(descriptor?.path()) {
            Ok(target) => inodes.extend(parse_socket(&target)),
            // The descriptor has just been closed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(inodes)
}

fn parse_socket(target: &Path) -> Option<u32> {
    target
        .to_str()?
        .strip_prefix("socket:[")?
        .strip_suffix(']')?
        .parse()
        .ok()
}

/// Returns a bit for each signal that this process ignores. Unlike [`Process::ignores`], it knows real-time signals.
pub(crate) fn own_ignored_signals() -> u64 {
    let mask = status_value(getpid(), "SigIgn:").and_then(|mask| u64::from_str_radix(&mask, 16).ok());
    mask.unwrap_or(0)
}

/// Fails if the ids in `/proc` are not those that this process can signal.
pub(crate) fn check() -> io::Result<()> {
    match fs::read_link("/proc/self").ok().and_then(|id| parse_id(id.to_str()?)) {
        Some(id) if id == getpid() => Ok(()),
        _ => Err(io::Error::other("/proc does not show this PID namespace")),
    }
}
