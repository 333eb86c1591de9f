//! Chooses the processes that get a signal.
//!
//! A signal to the command alone stops at a wrapper such as `sh -c`. A signal to all processes reaches a server twice if
//! its wrapper forwards it, and ends workers before their master has drained them.

use std::{
    collections::{HashMap, HashSet},
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt as _,
    path::Path,
};

use libc::{SIGCONT, SIGTERM};
use rustix::process::{Pid, getpid};

use crate::{
    kernel::send_signal,
    procfs::{INITS, Process, Tree},
};

const SHELLS: [&str; 7] = ["sh", "ash", "bash", "busybox", "dash", "ksh", "zsh"];
/// These pass few signals on, and only to their shell. They exit when that does.
const RUNNERS: [&str; 3] = ["npm", "pnpm", "yarn"];

/// This passes no signal on. It dies of one, and may then take all its processes with it, before they have saved.
const SANDBOX: &str = "bwrap";

/// Opens the command's input. It is writable, unlike the `/dev/null` that a shell opens for a background job.
pub(super) fn foreground_input() -> io::Result<File> {
    File::options().read(true).write(true).open("/dev/null")
}

fn is_in_foreground(process: &Process) -> bool {
    fs::symlink_metadata(format!("/proc/{}/fd/0", process.id)).is_ok_and(|link| link.mode() & 0o200 != 0)
}

fn is_shell(process: &Process) -> bool {
    fs::read_link(format!("/proc/{}/exe", process.id)).is_ok_and(|path| SHELLS.iter().any(|name| path.ends_with(name)))
}

fn is_runner(process: &Process) -> bool {
    let line = process.command_line();
    let mut names = line
        .split(['\0', ' '])
        .filter_map(|word| Path::new(word).file_stem()?.to_str());
    names
        .find(|name| *name != "node")
        .is_some_and(|name| RUNNERS.contains(&name))
}

#[derive(Clone, Copy)]
enum Delivery {
    /// A signal that the agent passes on.
    Forward(i32),
    /// A stop with this signal. A process that has no handler for it gets `SIGTERM` instead.
    Stop(i32),
}

impl Delivery {
    fn is_handled_by(self, process: &Process) -> bool {
        match self {
            Self::Forward(signal) => process.handles(signal),
            Self::Stop(signal) => process.handles(signal) || process.handles(SIGTERM),
        }
    }

    /// Lists the processes at or below `process` that must get a signal, parents first. None gets it from another one.
    fn recipients<'a>(self, tree: &'a Tree, process: &'a Process) -> Vec<&'a Process> {
        if process.name == SANDBOX {
            return self.recipients_in_sandbox(tree, process);
        }

        let is_stop = matches!(self, Self::Stop(_));
        let handles = self.is_handled_by(process);
        let is_runner = is_runner(process);
        let is_wrapper = is_shell(process) || is_stop && !handles && process.ignores(SIGTERM);

        // A shell's trap may signal background jobs, but it runs only after the foreground job has ended.
        let is_unreached = |child: &&Process| is_runner || is_wrapper && (!handles || is_in_foreground(child));
        let unreached = tree.children(process.id).iter().filter(is_unreached);
        let mut found = Vec::from_iter(unreached.flat_map(|child| self.recipients(tree, child)));

        // At a stop, a shell must not go on to its next command.
        if !is_runner && (handles || is_stop && !found.is_empty()) {
            found.insert(0, process);
        }
        found
    }

    /// A sandbox ends with its command, so no wrapper in it may die of the signal while a server lives.
    fn recipients_in_sandbox<'a>(self, tree: &'a Tree, sandbox: &Process) -> Vec<&'a Process> {
        let mut found = self.servers_below(tree, sandbox);
        if found.is_empty() {
            found = tree.descendants(sandbox.id);
            found.retain(|process| process.name != SANDBOX);
        }
        found
    }

    /// Lists the recipients below a process, and looks past all processes that have no handler.
    fn servers_below<'a>(self, tree: &'a Tree, process: &Process) -> Vec<&'a Process> {
        let servers = |child: &'a Process| match self.is_handled_by(child) && !is_runner(child) {
            true => self.recipients(tree, child),
            false => self.servers_below(tree, child),
        };
        tree.children(process.id).iter().flat_map(servers).collect()
    }

    /// Returns the recipients of a signal for `process`. If none handles it, the process itself gets it.
    fn resolve<'a>(self, tree: &'a Tree, process: &'a Process) -> Vec<&'a Process> {
        let found = self.recipients(tree, process);
        if found.is_empty() { vec![process] } else { found }
    }
}

/// Returns true if a process may take `signal` as its order to stop.
fn understands(tree: &Tree, process: &Process, signal: i32) -> bool {
    // An init passes every signal on to its child, and shows no handler while it waits for one.
    if INITS.contains(&&*process.name) {
        let mut children = tree.children(process.id).iter();
        return children.any(|child| understands(tree, child, signal));
    }
    process.handles(signal)
}

/// Passes a signal on to the command, or to the servers below its wrappers.
pub(super) fn forward(command: Pid, signal: i32) {
    let Some(command) = Process::read(command) else {
        return;
    };
    for recipient in Delivery::Forward(signal).resolve(&Tree::read_own(), &command) {
        send_signal(recipient.id, signal);
    }
}

/// The time at which a process gets its stop signal, once the keeper is its parent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Turn {
    /// The command, or a server whose wrappers had no handler and so have forwarded nothing.
    Now,
    /// After half of the grace. A wrapper may have forwarded the signal, and a second one could cut its last save.
    Late,
    /// After all others have exited. They may need it, as a server needs the `tee` of its log.
    Last,
    Done,
}

/// A graceful stop, in which the keeper sends each process a signal at most once.
pub(super) struct Termination {
    /// The stop signal for the processes that have a handler for it.
    signal: i32,
    /// The processes that got another stop signal than `SIGTERM`. A handler does not prove that it stops them.
    spared_sigterm: Vec<Pid>,
    turns: HashMap<Pid, Turn>,
    /// The processes that had a handler when the stop began.
    servers: Vec<Pid>,
    late_ms: u64,
    grace_ms: u64,
    /// The end of the grace of the server that got its signal last.
    kill_ms: u64,
    /// Nothing is killed before this time, even if the grace has ended.
    spared_until_ms: u64,
}

impl Termination {
    pub fn new(command: Pid, signal: i32, now_ms: u64, grace_ms: u64) -> Self {
        let tree = Tree::read_own();
        let stop = Delivery::Stop(signal);
        let (mut turns, mut servers) = (HashMap::from([(command, Turn::Now)]), Vec::new());
        let mut below_handler = HashSet::new();
        for parent in tree.descendants(getpid()) {
            let mut turn = Turn::Now;
            if below_handler.contains(&parent.id) || stop.is_handled_by(parent) && !is_runner(parent) {
                below_handler.extend(tree.children(parent.id).iter().map(|child| child.id));
                turn = Turn::Late;
            }
            for child in tree
                .children(parent.id)
                .iter()
                .filter(|child| stop.is_handled_by(child))
            {
                turns.insert(child.id, turn);
                servers.push(child.id);
            }
        }
        Self {
            signal,
            spared_sigterm: Vec::new(),
            turns,
            servers,
            late_ms: now_ms.saturating_add(grace_ms / 2),
            grace_ms,
            kill_ms: now_ms.saturating_add(grace_ms),
            spared_until_ms: 0,
        }
    }

    pub fn spare_until(&mut self, time_ms: u64) {
        self.spared_until_ms = time_ms;
    }

    pub fn is_server(&self, id: Pid) -> bool {
        self.servers.contains(&id)
    }

    /// A wrapper without a turn of its own waits for a late server below it, because that server would get its signal.
    fn turn(&self, tree: &Tree, process: &Process) -> Turn {
        self.turns.get(&process.id).copied().unwrap_or_else(|| {
            let is_late = |below: &&Process| self.turns.get(&below.id) == Some(&Turn::Late);
            match tree.descendants(process.id).iter().any(is_late) {
                true => Turn::Late,
                false => Turn::Last,
            }
        })
    }

    /// Signals the keeper's children whose turn has come. Orphans become such children without notice.
    /// Returns false once the grace has ended.
    pub fn advance(&mut self, now_ms: u64) -> bool {
        let tree = Tree::read_own();
        if now_ms >= self.kill_ms && !self.fall_back_to_sigterm(&tree, now_ms) && now_ms >= self.spared_until_ms {
            return false;
        }

        let is_late = now_ms >= self.late_ms;
        let children = tree.children(getpid());
        let others_have_exited = children.iter().all(|child| self.turn(&tree, child) == Turn::Last);
        for child in children {
            let turn = self.turn(&tree, child);
            let is_due = match turn {
                Turn::Now => true,
                Turn::Late => is_late,
                Turn::Last => others_have_exited || is_late && Delivery::Stop(self.signal).is_handled_by(child),
                Turn::Done => false,
            };
            if is_due {
                if turn == Turn::Late {
                    self.kill_ms = self.kill_ms.max(self.late_ms.saturating_add(self.grace_ms));
                }
                self.terminate(&tree, child);
            }
        }
        true
    }

    /// Sends `SIGTERM` to the processes that another stop signal has not ended, and begins a new grace.
    /// An earlier `SIGTERM` could interrupt a save. Returns false if there is no such process.
    fn fall_back_to_sigterm(&mut self, tree: &Tree, now_ms: u64) -> bool {
        let spared = std::mem::take(&mut self.spared_sigterm);
        let mut remaining = tree.descendants(getpid());
        remaining.retain(|process| spared.contains(&process.id) && !process.has_exited);
        if remaining.is_empty() {
            return false;
        }

        tracing::warn!(
            signal = self.signal,
            "the command has not exited within --drain after its stop signal: sending SIGTERM"
        );
        for process in remaining {
            send_signal(process.id, SIGTERM);
        }
        self.signal = SIGTERM;
        self.kill_ms = now_ms.saturating_add(self.grace_ms);
        true
    }

    fn terminate(&mut self, tree: &Tree, process: &Process) {
        for recipient in Delivery::Stop(self.signal).resolve(tree, process) {
            if self.turns.insert(recipient.id, Turn::Done) == Some(Turn::Done) {
                continue;
            }

            if self.signal != SIGTERM && understands(tree, recipient, self.signal) {
                self.spared_sigterm.push(recipient.id);
                send_signal(recipient.id, self.signal);
            } else {
                send_signal(recipient.id, SIGTERM);
            }
            send_signal(recipient.id, SIGCONT);
        }
        self.turns.insert(process.id, Turn::Done);
    }
}
