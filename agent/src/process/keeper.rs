//! The keeper: a process between the agent and a command. It ends the command even if the agent is killed or frozen.
//!
//! It exits only after all the command's descendants have, and holds the agent's exit proof until then.
//! Its input is a socket, on which the agent sends [`Order`]s. The end of that input kills the command.
//! If the keeper itself is killed, the kernel kills the descendants ([`tether`]), and the agent waits for them ([`supervisor`]).

mod delivery;
mod kernel;
pub(super) mod order;
mod procfs;
mod proof;
pub(super) mod supervisor;
mod tether;

use std::{
    io,
    os::{fd::AsFd as _, unix::net},
    panic,
    process::{Command, abort},
    time::Duration,
};

use api_client::{Error, Result};
use libc::{
    SIGALRM, SIGHUP, SIGINT, SIGIO, SIGKILL, SIGPROF, SIGPWR, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGVTALRM, SIGWINCH,
};
use rustix::{
    io::Errno,
    process::{self, Pid, WaitOptions, WaitStatus, getpid, set_child_subreaper, set_parent_process_death_signal, wait},
};
use tokio::{
    io::Interest,
    net::UnixStream,
    signal::unix::{Signal, SignalKind, signal},
    time::{sleep, timeout},
};

pub use self::supervisor::supervise;
use self::{
    delivery::Termination,
    kernel::{KillTimer, send_signal},
    order::{Order, boot_time_ms},
    procfs::{Process, Tree},
    proof::ProofShare,
};

/// The interval between searches for orphans during a stop.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// The kernel kills a keeper that has not acted this long after its deadline, because it was stopped or suspended.
const OVERDUE_MS: u64 = 100;
/// The exit codes that stand for `SIGKILL` and `SIGTERM`.
const KILLED: u8 = 137;
const TERMINATED: u8 = 143;

struct Keeper {
    orders: UnixStream,
    exits: Signal,
    timer: KillTimer,
    proof: Option<ProofShare>,
    /// The command's process, until it is reaped.
    command: Option<Pid>,
    code: u8,
    /// The highest exit code of the servers that have outlived their wrapper in a stop.
    server_code: Option<u8>,
    termination: Option<Termination>,
}

/// Runs a command for an agent, and returns its exit code as a shell would.
///
/// # Errors
/// Standard input is not an agent's socket, or the command cannot be started.
pub async fn run(command: &[String]) -> Result<u8> {
    let (program, arguments) = command
        .split_first()
        .map_or(("", &[][..]), |(first, rest)| (first, rest));
    let failed = |error: io::Error| {
        let hint = "check the command after `--`, and that it is executable";
        Error::invalid(format!("cannot run `{program}`: {error}"), hint)
    };
    let _log = crate::log::start();
    // The agent takes any exit code to mean that no descendant is left.
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        print(panic);
        abort();
    }));
    let mut keeper = Keeper::new().map_err(failed)?;
    let result = keeper.obey(Command::new(program).args(arguments)).await;
    keeper.kill_descendants().await;
    if let Some(proof) = keeper.proof {
        proof.release();
    }
    let server_code = keeper.server_code.filter(|_| keeper.code == TERMINATED);
    result.map(|()| server_code.unwrap_or(keeper.code)).map_err(failed)
}

impl Keeper {
    fn new() -> io::Result<Self> {
        // A supervisor may signal all processes at once. Only the agent decides what the command gets.
        for number in forwarded_signals().chain([SIGTERM, SIGINT]) {
            drop(signal(number.into())?);
        }
        set_child_subreaper(Some(getpid()))?;
        // A stopped keeper would not see the end of its input.
        set_parent_process_death_signal(Some(process::Signal::CONT))?;
        tether::start()?;
        let input = net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        input.set_nonblocking(true)?;
        Ok(Self {
            orders: UnixStream::from_std(input)?,
            exits: signal(SignalKind::child())?,
            timer: KillTimer::new()?,
            proof: None,
            command: None,
            code: KILLED,
            server_code: None,
            termination: None,
        })
    }

    /// Follows the agent's orders until all remaining descendants must be killed.
    async fn obey(&mut self, command: &mut Command) -> io::Result<()> {
        let (mut unstarted, mut deadline_ms) = (Some(command), u64::MAX);
        loop {
            let left = Duration::from_millis(deadline_ms.saturating_sub(boot_time_ms()));
            let order = self
                .orders
                .async_io(Interest::READABLE, || Order::receive(self.orders.as_fd()));
            tokio::select! {
                biased;
                order = order => match (order, self.command) {
                    (Ok((Order::RunUntil(time_ms), _)), _) => {
                        deadline_ms = time_ms;
                        // An order that has waited may be followed by a renewal.
                        self.timer.set(time_ms.max(boot_time_ms()).checked_add(OVERDUE_MS));
                        if let Some(command) = unstarted.take_if(|_| boot_time_ms() < time_ms) {
                            let child = command.stdin(delivery::foreground_input()?).spawn()?;
                            self.command = Some(Pid::from_child(&child));
                        }
                    }
                    (Ok((Order::Hold { mark }, file)), _) => self.proof = file.map(|file| ProofShare { file, mark }),
                    (Ok((Order::Forward(number), _)), Some(command)) => delivery::forward(command, number),
                    (Ok((Order::Terminate { grace_ms }, _)), Some(command)) if self.termination.is_none() => {
                        self.termination = Some(Termination::new(command, boot_time_ms(), grace_ms));
                    }
                    (Ok((Order::Terminate { .. }, _)), _) if unstarted.is_some() => return Ok(()),
                    (Ok((Order::Forward(_) | Order::Terminate { .. }, _)), _) => {}
                    (Err(_), _) => return Ok(()),
                },
                () = sleep(left) => return Ok(()),
                _ = self.exits.recv(), if unstarted.is_none() => {
                    // During a stop, a server keeps its grace after its wrapper has exited.
                    if !self.reap() || self.command.is_none() && self.termination.is_none() {
                        return Ok(());
                    }
                }
                () = sleep(CHECK_EVERY), if self.termination.is_some() => {}
            }
            if let Some(termination) = &mut self.termination {
                if boot_time_ms() >= termination.kill_ms {
                    tracing::warn!("the command has not exited within --drain after SIGTERM: killing it");
                    return Ok(());
                }
                termination.advance(boot_time_ms());
            }
        }
    }

    /// Reaps children, and notes the exit code. Returns false if no descendant is left.
    fn reap(&mut self) -> bool {
        reap(|id, status| {
            if self.command.take_if(|command| *command == id).is_some() {
                self.code = exit_code(status);
            } else if self.termination.as_ref().is_some_and(|stop| stop.is_server(id)) {
                self.server_code = self.server_code.max(Some(exit_code(status)));
            }
        })
    }

    async fn kill_descendants(&mut self) {
        while self.reap() {
            for process in Tree::read().descendants(getpid()) {
                send_signal(process.id, SIGKILL);
            }
            self.timer.set(None);
            timeout(CHECK_EVERY, self.exits.recv()).await.ok();
        }
    }
}

/// Lists the signals that the agent passes on. One that is ignored at the start, as under `nohup`, stays ignored.
fn forwarded_signals() -> impl Iterator<Item = i32> {
    let own = Process::read(getpid());
    let named = [
        SIGHUP, SIGQUIT, SIGUSR1, SIGUSR2, SIGALRM, SIGVTALRM, SIGPROF, SIGWINCH, SIGIO, SIGPWR,
    ];
    let all = named.into_iter().chain(libc::SIGRTMIN()..=libc::SIGRTMAX());
    all.filter(move |number| !own.as_ref().is_some_and(|own| own.ignores(*number)))
}

/// Reaps all children that have exited. Returns false if no child is left.
fn reap(mut on_exit: impl FnMut(Pid, WaitStatus)) -> bool {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((id, status))) => on_exit(id, status),
            Ok(None) => return true,
            Err(error) => return error != Errno::CHILD,
        }
    }
}

fn exit_code(status: WaitStatus) -> u8 {
    let code = status
        .exit_status()
        .or(status.terminating_signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(KILLED)
}
