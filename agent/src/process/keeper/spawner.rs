//! The spawner: a process of the agent that starts its keepers as copies of itself.
//!
//! A program that is loaded anew needs about 2 MiB. A copy shares nearly all of that, and starts in a millisecond.
//! The agent cannot be copied instead, because it has threads. No guarantee depends on the spawner's life:
//! each keeper is a child of the agent, and the agent replaces a spawner that has died.

use std::{
    fs::File,
    io,
    os::{
        fd::{AsFd as _, BorrowedFd, OwnedFd},
        unix::process::CommandExt as _,
    },
    panic,
    process::{Command, abort},
    time::Duration,
};

use rustix::{
    io::Errno,
    net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socketpair},
    process::{Pid, Signal, WaitOptions, getppid, set_parent_process_death_signal, waitpid},
};

use super::{
    kernel::{self, send_signal},
    log,
    order::Order,
    search::Search,
    signals,
};

/// The first argument with which `mesh` is a spawner.
pub const SPAWNER_ARGUMENT: &str = "spawner";
/// The room in which each keeper writes its own command line, for `ps`.
const COMMAND_LINE_BYTES: usize = 256;
/// Only a machine that is far beyond its limits takes this long to copy a process.
const REPLY_WITHIN: Duration = Duration::from_secs(10);

pub(in crate::process) fn socket_pair() -> io::Result<(OwnedFd, OwnedFd)> {
    Ok(socketpair(
        AddressFamily::UNIX,
        SocketType::SEQPACKET,
        SocketFlags::CLOEXEC,
        None,
    )?)
}

/// The agent's side of its spawner.
pub(super) struct Spawner {
    pub id: Pid,
    socket: OwnedFd,
}

impl Spawner {
    pub fn start() -> io::Result<Self> {
        let (socket, input) = socket_pair()?;
        // This path stays valid after an upgrade has replaced the file.
        let process = Command::new("/proc/self/exe")
            .arg0("mesh")
            .args([SPAWNER_ARGUMENT, &" ".repeat(COMMAND_LINE_BYTES)])
            .env_remove("MESH_TOKEN")
            .stdin(input)
            .process_group(0)
            .spawn()?;
        let id = Pid::from_child(&process);
        Ok(Self { id, socket })
    }

    /// Starts a keeper that reads its orders from `input`, and returns its id. `socket` is the other end of `input`.
    pub fn spawn_keeper(&self, socket: BorrowedFd<'_>, input: OwnedFd) -> io::Result<Pid> {
        send_signal(self.id, libc::SIGCONT);
        Order::Spawn.send(self.socket.as_fd(), Some(input.as_fd()))?;
        drop(input);

        let mut reply = [0; 4];
        kernel::wait_for_input([Some(socket)], REPLY_WITHIN);
        match recv(socket, &mut reply, RecvFlags::DONTWAIT).map(|_| i32::from_be_bytes(reply)) {
            Ok(error @ ..0) => Err(io::Error::from_raw_os_error(-error)),
            Ok(id) => Pid::from_raw(id).ok_or_else(|| io::Error::other("the agent's spawner has died")),
            Err(_) => Err(io::Error::other("the agent's spawner does not respond")),
        }
    }
}

/// Runs the spawner, and returns its exit code. It returns in each copy too, with the exit code of that copy.
///
/// Call it before this process has any other thread.
#[must_use]
pub fn run_spawner() -> u8 {
    let Some(agent) = getppid() else { return 1 };
    prepare();

    let input = io::stdin();
    let mut search = Search::new(agent);
    loop {
        if let [true] = kernel::wait_for_input([Some(input.as_fd())], search.time_to_next()) {
            let Ok((Order::Spawn, orders)) = Order::receive(input.as_fd()) else {
                return 0;
            };
            if let Some(code) = orders.and_then(fork_keeper) {
                return code;
            }
        }
        search.run_if_due();
    }
}

/// Sets up the state that all keepers inherit.
fn prepare() {
    // A supervisor may signal all processes at once. Only the agent decides what a command gets.
    signals::handled().for_each(kernel::ignore_signal);
    set_parent_process_death_signal(Some(Signal::KILL)).ok();
    crate::log::send_to(|| log::Lines);

    // The agent takes any exit code of a keeper to mean that no descendant is left.
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        print(panic);
        abort();
    }));
}

/// Returns `None` in the spawner, and an exit code in its copies.
///
/// The first copy exits as soon as it has made the second. That one is the keeper, and the agent adopts it.
fn fork_keeper(orders: OwnedFd) -> Option<u8> {
    let reply = |result: Result<Pid, Errno>| {
        let number = result.map_or_else(|error| -error.raw_os_error(), Pid::as_raw_pid);
        send(&orders, &number.to_be_bytes(), SendFlags::NOSIGNAL).ok();
    };

    if let Some(copy) = kernel::fork().transpose() {
        match copy {
            Ok(copy) => drop(waitpid(Some(copy), WaitOptions::empty())),
            Err(error) => reply(Err(error)),
        }
        return None;
    }
    if let Some(keeper) = kernel::fork().transpose() {
        reply(keeper);
        return Some(0);
    }

    // The agent must see the end of the spawner's socket when the spawner dies.
    let replaced = File::open("/dev/null").and_then(|null| kernel::replace_input(null.as_fd()));
    Some(replaced.map_or(super::UNSTARTED, |()| super::run(orders)))
}
