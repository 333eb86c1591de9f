//! The signals that an agent gets. Each one either begins its stop, or is passed on to its commands.
//!
//! A container's runtime stops the agent with the stop signal of the image, which was chosen for the image's server:
//! `SIGQUIT` for nginx and php-fpm, and `SIGWINCH` for Apache. So these stop the agent, and later end that server.

use std::{
    env,
    io::{self, IsTerminal as _},
    path::Path,
    sync::OnceLock,
    time::{Duration, Instant},
};

use libc::{SIGINT, SIGQUIT, SIGTERM, SIGWINCH};
use parking_lot::Mutex;
use tokio::{
    signal::unix::{Signal, signal},
    sync::Notify,
};

use super::children;
use crate::{
    inside::spawner::handled_signals,
    order::Order,
    procfs::{Process, Tree},
};

static STOPS: Notify = Notify::const_new();
/// The signal that the first request to stop has chosen for the commands.
static STOP_SIGNAL: OnceLock<i32> = OnceLock::new();
/// The time at which a signal was last passed on.
static FORWARDED_AT: Mutex<Option<Instant>> = Mutex::new(None);

/// Makes this process react to signals as an agent.
pub(super) fn listen() -> io::Result<()> {
    for number in handled_signals() {
        tokio::spawn(react(signal(number.into())?, number));
    }
    Ok(())
}

async fn react(mut signals: Signal, number: i32) {
    while signals.recv().await.is_some() {
        match number {
            SIGTERM | SIGINT => request_stop(SIGTERM),
            // A JVM prints its threads, and runs on.
            SIGQUIT if !runs_java() => request_stop(SIGQUIT),
            // A terminal's new size is not meant for the service, and it would stop Apache.
            SIGWINCH if io::stderr().is_terminal() => {}
            // `docker run` passes a terminal's new size on, so only the server that would stop anyway may take it for a stop.
            SIGWINCH if has_process(is_apache) => request_stop(SIGWINCH),
            _ => forward(number),
        }
    }
}

fn request_stop(signal: i32) {
    STOP_SIGNAL.get_or_init(|| signal);
    STOPS.notify_one();
}

fn forward(signal: i32) {
    *FORWARDED_AT.lock() = Some(Instant::now());
    children::send_to_all(Order::Forward(signal));
}

fn has_process(is_wanted: fn(&Process) -> bool) -> bool {
    let tree = Tree::read();
    let keepers = children::running_keepers().into_iter();
    keepers.flat_map(|keeper| tree.descendants(keeper)).any(is_wanted)
}

fn is_apache(process: &Process) -> bool {
    matches!(&*process.name, "httpd" | "apache2")
}

fn runs_java() -> bool {
    if children::running_keepers().is_empty() {
        // An agent under `--per-shard` may own no shard now. A request for a thread dump must not stop it either.
        let mut command = env::args_os().skip_while(|word| word != "--");
        return command.any(|word| names_java(&word.to_string_lossy()));
    }
    has_process(Process::is_jvm)
}

/// The argument may be a script for a shell.
fn names_java(argument: &str) -> bool {
    let mut words = argument.split_whitespace();
    words.any(|word| Path::new(word).ends_with("java"))
}

/// Waits for the next request to stop. It has only one caller at a time.
pub async fn next_stop() {
    STOPS.notified().await;
}

/// Returns the signal that ends a command gracefully now.
pub fn stop_signal() -> i32 {
    STOP_SIGNAL.get().copied().unwrap_or(SIGTERM)
}

/// Returns true if the agent has passed a signal on during the past `time`.
pub fn has_forwarded_within(time: Duration) -> bool {
    FORWARDED_AT.lock().is_some_and(|at| at.elapsed() <= time)
}
