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

use libc::{SIGALRM, SIGHUP, SIGINT, SIGIO, SIGPROF, SIGPWR, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGVTALRM, SIGWINCH};
use parking_lot::Mutex;
use rustix::process::getpid;
use tokio::{
    signal::unix::{Signal, signal},
    sync::Notify,
};

use super::{
    order::Order,
    procfs::{Process, Tree},
    supervisor,
};

static STOPS: Notify = Notify::const_new();
/// The signal that the first request to stop has chosen for the commands.
static STOP_SIGNAL: OnceLock<i32> = OnceLock::new();
/// The time at which a signal was last passed on.
static FORWARDED_AT: Mutex<Option<Instant>> = Mutex::new(None);

/// Lists the signals that agents and keepers handle. A signal that can stop the agent is always among them.
/// Any other one stays ignored if it is ignored at the start, as under `nohup`.
pub(super) fn handled() -> impl Iterator<Item = i32> {
    let own = Process::read(getpid());
    let named = [SIGHUP, SIGUSR1, SIGUSR2, SIGALRM, SIGVTALRM, SIGPROF, SIGIO, SIGPWR];
    let forwarded = named.into_iter().chain(libc::SIGRTMIN()..=libc::SIGRTMAX());
    let unignored = forwarded.filter(move |number| !own.as_ref().is_some_and(|own| own.ignores(*number)));
    unignored.chain([SIGTERM, SIGINT, SIGQUIT, SIGWINCH])
}

/// Makes this process react to signals as an agent.
pub(super) fn listen() -> io::Result<()> {
    for number in handled() {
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
    supervisor::send_to_all(Order::Forward(signal));
}

fn has_process(is_wanted: fn(&Process) -> bool) -> bool {
    let tree = Tree::read();
    let keepers = supervisor::running_keepers().into_iter();
    keepers.flat_map(|keeper| tree.descendants(keeper)).any(is_wanted)
}

fn is_apache(process: &Process) -> bool {
    matches!(&*process.name, "httpd" | "apache2")
}

fn runs_java() -> bool {
    if supervisor::running_keepers().is_empty() {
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
pub(crate) async fn next_stop() {
    STOPS.notified().await;
}

/// Returns the signal that ends a command gracefully now.
pub(in crate::process) fn stop_signal() -> i32 {
    STOP_SIGNAL.get().copied().unwrap_or(SIGTERM)
}

/// Returns true if the agent has passed a signal on during the past `time`.
pub(crate) fn has_forwarded_within(time: Duration) -> bool {
    FORWARDED_AT.lock().is_some_and(|at| at.elapsed() <= time)
}
