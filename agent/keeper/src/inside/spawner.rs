//! The spawner: a process of the agent that starts its keepers as copies of itself.
//!
//! A program that is loaded anew needs about 2 MiB. A copy shares nearly all of that, and starts in a millisecond.
//! The agent cannot be copied instead, because it has threads. No guarantee depends on the spawner's life:
//! each keeper is a child of the agent, and the agent replaces a spawner that has died.

use std::{
    fs::File,
    io,
    os::fd::{AsFd as _, OwnedFd},
    panic,
    process::abort,
};

use libc::{SIGALRM, SIGHUP, SIGINT, SIGIO, SIGPROF, SIGPWR, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGVTALRM, SIGWINCH};
use rustix::{
    io::Errno,
    process::{Pid, Signal, WaitOptions, getpid, getppid, set_parent_process_death_signal, waitpid},
};

use super::search::Search;
use crate::{kernel, order::Order, procfs::Process, report::Report};

/// The first argument with which `mesh` is a spawner.
pub const SPAWNER_ARGUMENT: &str = "spawner";

/// Lists the signals that agents and keepers handle. A signal that can stop the agent is always among them.
/// Any other one stays ignored if it is ignored at the start, as under `nohup`.
pub(crate) fn handled_signals() -> impl Iterator<Item = i32> {
    let own = Process::read(getpid());
    let named = [SIGHUP, SIGUSR1, SIGUSR2, SIGALRM, SIGVTALRM, SIGPROF, SIGIO, SIGPWR];
    let forwarded = named.into_iter().chain(libc::SIGRTMIN()..=libc::SIGRTMAX());
    let unignored = forwarded.filter(move |number| !own.as_ref().is_some_and(|own| own.ignores(*number)));
    unignored.chain([SIGTERM, SIGINT, SIGQUIT, SIGWINCH])
}

/// Runs the spawner, and returns its exit code. It returns in each copy too, with the exit code of that copy.
///
/// Call it before this process has any other thread, and after its log has been sent to [`Lines`](crate::Lines).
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
    handled_signals().for_each(kernel::ignore_signal);
    set_parent_process_death_signal(Some(Signal::KILL)).ok();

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
        let report = match result {
            Ok(keeper) => Report::Started(keeper.as_raw_pid()),
            Err(error) => Report::Unstarted(error.raw_os_error()),
        };
        report.send(orders.as_fd());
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
    Some(replaced.map_or(super::UNSTARTED, |()| super::run(&orders)))
}
