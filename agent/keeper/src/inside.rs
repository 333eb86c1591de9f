//! The keeper: a process between the agent and a command. It ends the command even if the agent is killed or frozen.
//!
//! It exits only after all the command's descendants have, and holds the agent's exit proof until then.
//! Its input is a socket, on which the agent sends [`Order`]s. The end of that input kills the command.
//! The [`spawner`] starts it, and it has one thread that sleeps while nothing happens. Only [`output`] adds others.
//! If the keeper itself is killed, the kernel kills the descendants ([`tether`]), and the agent waits for them.

mod delivery;
mod lines;
pub(crate) mod log;
mod output;
mod search;
pub(crate) mod spawner;
pub(crate) mod tether;

use std::{
    fs::File,
    io,
    os::fd::{AsFd as _, BorrowedFd, OwnedFd},
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use rustix::{
    io::Errno,
    process::{
        Pid, Signal, WaitOptions, WaitStatus, getpid, set_child_subreaper, set_parent_process_death_signal, setpgid,
        wait,
    },
};

use self::{delivery::Termination, output::Pipes, tether::Tethers};
use crate::{
    Program,
    kernel::{self, ChildSignals, KillTimer, kill},
    order::{Order, boot_time_ms},
    procfs::{self, Tree},
    proof::ProofShare,
    report::{Report, Summary},
};

/// The interval between searches for orphans during a stop.
pub(crate) const CHECK_EVERY: Duration = Duration::from_millis(100);
/// The kernel kills a keeper that has not acted this long after its deadline, because it was stopped or suspended.
const OVERDUE_MS: u64 = 100;
/// The interval between errors about a process that the keeper cannot kill.
const COMPLAIN_EVERY: Duration = Duration::from_secs(5);
/// After the command's end, the keeper waits this long for the agent's streams to take the remaining lines.
const FLUSH_WITHIN: Duration = Duration::from_secs(1);
/// The exit code that stands for `SIGKILL`.
pub const KILLED: u8 = 137;
/// The exit code that stands for `SIGTERM`.
const TERMINATED: u8 = 143;
/// The exit code for a command that cannot be started, as for a wrong flag of `mesh`.
const UNSTARTED: u8 = 2;

struct Keeper<'a> {
    orders: BorrowedFd<'a>,
    pipes: &'a mut Pipes,
    child_signals: ChildSignals,
    tethers: Tethers,
    timer: KillTimer,
    /// The [`boot_time_ms`] at which the command is killed.
    deadline_ms: u64,
    proof: Option<ProofShare>,
    /// The command, until it is started.
    unstarted: Option<Command>,
    /// The command's process, until it is reaped.
    command: Option<Pid>,
    code: u8,
    /// The highest exit code of the servers that have outlived their wrapper in a stop.
    server_code: Option<u8>,
    termination: Option<Termination>,
}

/// Runs the command that an agent names on this socket, and returns its exit code as a shell would.
fn run(orders: &OwnedFd) -> u8 {
    let Ok(program) = Program::receive(orders.as_fd()) else {
        return KILLED;
    };
    if let Some(label) = program.label() {
        log::set_label(label);
    }

    // Arguments can be secrets, which `ps` stops showing for the command once that has become another program.
    let name = program.command.first().map_or("", String::as_str);
    let file_name = Path::new(name).file_name().and_then(|name| name.to_str());
    procfs::set_command_line(["mesh", "keeper", "--"].into_iter().chain(file_name));

    let mut pipes = Pipes::default();
    let mut summary = Summary::default();
    let code = keep(orders.as_fd(), &program, &mut pipes, &mut summary).unwrap_or_else(|error| {
        let line = format!("error: cannot run `{name}`: {error}");
        log::write(&format!(
            "{line}\nhint: check the command after `--`, and that it is executable\n"
        ));
        pipes.remember(&line);
        UNSTARTED
    });

    let deadline = Instant::now() + FLUSH_WITHIN;
    pipes.finish(deadline, &mut summary);
    log::flush(deadline);
    Report::Ended(summary).send(orders.as_fd());
    code
}

/// Returns the command's exit code, once all its descendants have ended.
fn keep(orders: BorrowedFd<'_>, program: &Program, pipes: &mut Pipes, summary: &mut Summary) -> io::Result<u8> {
    let mut command = program.to_command()?;
    if program.label().is_some() {
        pipes.connect(&mut command)?;
    }

    let mut keeper = Keeper::new(orders, pipes, command)?;
    let result = keeper.obey();
    summary.has_passed_deadline = boot_time_ms() >= keeper.deadline_ms;
    keeper.kill_descendants();
    if let Some(proof) = keeper.proof {
        proof.release();
    }
    result?;

    // A wrapper's code hides neither its server's code if the signal has ended the wrapper, nor a kill of that server.
    Ok(match keeper.server_code {
        Some(code) if keeper.code == TERMINATED || code == KILLED => code,
        _ => keeper.code,
    })
}

impl<'a> Keeper<'a> {
    fn new(orders: BorrowedFd<'a>, pipes: &'a mut Pipes, command: Command) -> io::Result<Self> {
        setpgid(None, None)?;
        set_child_subreaper(Some(getpid()))?;
        // A stopped keeper would not see the end of its input.
        set_parent_process_death_signal(Some(Signal::CONT))?;
        Ok(Self {
            orders,
            pipes,
            child_signals: ChildSignals::new()?,
            tethers: Tethers::start()?,
            timer: KillTimer::new()?,
            deadline_ms: u64::MAX,
            proof: None,
            unstarted: Some(command),
            command: None,
            code: KILLED,
            server_code: None,
            termination: None,
        })
    }

    /// Follows the agent's orders until all remaining descendants must be killed.
    fn obey(&mut self) -> io::Result<()> {
        loop {
            let [output, errors] = self.pipes.silent();
            let [has_order, has_signal, has_group_call, has_output, has_errors] = kernel::wait_for_input(
                [
                    Some(self.orders),
                    Some(self.child_signals.as_fd()),
                    self.tethers.calls(),
                    output,
                    errors,
                ],
                self.time_to_sleep(),
            );
            // An order that has waited may be followed by a renewal, so all orders come before the deadline.
            if has_order {
                if self.take_order()? {
                    continue;
                }
                return Ok(());
            }
            if boot_time_ms() >= self.deadline_ms {
                return Ok(());
            }

            self.pipes.pass_on([has_output, has_errors]);
            if has_group_call {
                self.tethers.admit_call();
            }
            if has_signal && !self.review_descendants() {
                return Ok(());
            }
            if let Some(termination) = &mut self.termination
                && !termination.advance(boot_time_ms())
            {
                tracing::warn!("the command has not exited in time after SIGTERM: killing it");
                return Ok(());
            }
        }
    }

    /// A keeper at rest wakes only for its deadline, so that an agent can have thousands.
    fn time_to_sleep(&self) -> Duration {
        let left = Duration::from_millis(self.deadline_ms.saturating_sub(boot_time_ms()));
        if self.termination.is_some() {
            return left.min(CHECK_EVERY);
        }
        // The kernel may prolong a sleep by half a percent.
        left - left / 100
    }

    /// Carries out the next order. Returns false if the keeper must end.
    fn take_order(&mut self) -> io::Result<bool> {
        let Ok((order, file)) = Order::receive(self.orders) else {
            return Ok(false);
        };
        match (order, self.command) {
            (Order::Inherit(inheritance), _) => {
                if let Some(command) = &mut self.unstarted {
                    inheritance.pass_to(command);
                }
            }
            (Order::RunUntil(time_ms), _) => self.run_until(time_ms)?,
            (Order::Hold { mark }, _) => {
                self.proof = file.map(File::from).map(|file| ProofShare { file, mark });
            }
            (Order::Forward(number), Some(command)) => delivery::forward(command, number),
            (Order::Terminate { .. }, _) if self.unstarted.is_some() => return Ok(false),
            (
                Order::Terminate {
                    signal,
                    grace_ms,
                    spared_until_ms,
                },
                command,
            ) => {
                let now_ms = boot_time_ms();
                if self.termination.is_none() {
                    self.termination = command.map(|command| Termination::new(command, signal, now_ms, grace_ms));
                }
                if let Some(termination) = &mut self.termination {
                    termination.spare_until(spared_until_ms);
                    termination.advance(now_ms);
                }
            }
            (Order::Forward(_) | Order::Spawn | Order::Program, _) => {}
        }
        Ok(true)
    }

    fn run_until(&mut self, time_ms: u64) -> io::Result<()> {
        self.deadline_ms = time_ms;
        self.timer.set(time_ms.max(boot_time_ms()).checked_add(OVERDUE_MS));
        if let Some(mut command) = self.unstarted.take_if(|_| boot_time_ms() < time_ms) {
            let child = command.stdin(delivery::foreground_input()?).spawn()?;
            self.command = Some(Pid::from_child(&child));
        }
        Ok(())
    }

    /// Follows an exit, or the news of a descendant from the [`search`]. Returns false if the command has ended.
    fn review_descendants(&mut self) -> bool {
        self.child_signals.clear();
        if self.unstarted.is_some() {
            return true;
        }
        // During a stop, a server keeps its grace after its wrapper has exited.
        if !self.reap() || self.command.is_none() && self.termination.is_none() {
            return false;
        }
        self.tethers.add_descendants();
        true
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

    /// Returns only once no descendant is left, because the keeper's exit is the proof of their end.
    fn kill_descendants(&mut self) {
        let mut complained_at = Instant::now();
        while self.reap() {
            let tree = Tree::read_own();
            let mut survivor = None;
            for process in tree.descendants(getpid()) {
                if !kill(process.id) && !process.has_exited {
                    survivor = Some(process);
                }
            }
            self.timer.set(None);

            if let Some(survivor) = survivor
                && complained_at.elapsed() >= COMPLAIN_EVERY
            {
                complained_at = Instant::now();
                tracing::error!(
                    process = %survivor.id,
                    name = survivor.name,
                    "cannot kill another user's process without CAP_KILL: kill it yourself, because it WORKS BESIDE ITS \
                     SUCCESSOR once the agent's lease has ended"
                );
            }

            let inputs = [Some(self.child_signals.as_fd()), self.tethers.calls()];
            if let [_, true] = kernel::wait_for_input(inputs, CHECK_EVERY) {
                self.tethers.admit_call();
            }
            self.child_signals.clear();
        }
    }
}

/// Reaps all children that have exited. Returns false if no child is left.
pub(crate) fn reap(mut on_exit: impl FnMut(Pid, WaitStatus)) -> bool {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((id, status))) => on_exit(id, status),
            Ok(None) => return true,
            Err(error) => return error != Errno::CHILD,
        }
    }
}

pub(crate) fn exit_code(status: WaitStatus) -> u8 {
    let code = status
        .exit_status()
        .or(status.terminating_signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(KILLED)
}
