//! The keeper: a process between the agent and a command. It ends the command even if the agent is killed or frozen.
//!
//! It exits only after all the command's descendants have, and holds the agent's exit proof until then.
//! Its input is a socket, on which the agent sends [`Order`]s. The end of that input kills the command.
//! The [`spawner`] starts it, and it has one thread that sleeps while nothing happens.
//! If the keeper itself is killed, the kernel kills the descendants ([`tether`]), and the agent waits for them.

mod delivery;
pub(crate) mod log;
mod search;
pub(crate) mod spawner;
pub(crate) mod tether;

use std::{
    fs::File,
    io,
    os::fd::{AsFd as _, OwnedFd},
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

use self::{delivery::Termination, tether::Tethers};
use crate::{
    kernel::{self, ChildSignals, KillTimer, kill},
    order::{Order, Program, boot_time_ms},
    procfs::{self, Tree},
    proof::ProofShare,
};

/// The interval between searches for orphans during a stop.
pub(crate) const CHECK_EVERY: Duration = Duration::from_millis(100);
/// The kernel kills a keeper that has not acted this long after its deadline, because it was stopped or suspended.
const OVERDUE_MS: u64 = 100;
/// The interval between errors about a process that the keeper cannot kill.
const COMPLAIN_EVERY: Duration = Duration::from_secs(5);
/// The exit code that stands for `SIGKILL`.
pub const KILLED: u8 = 137;
/// The exit code that stands for `SIGTERM`.
const TERMINATED: u8 = 143;
/// The exit code for a command that cannot be started, as for a wrong flag of `mesh`.
const UNSTARTED: u8 = 2;

struct Keeper {
    orders: OwnedFd,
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
fn run(orders: OwnedFd) -> u8 {
    let Ok(program) = Program::receive(orders.as_fd()) else {
        return KILLED;
    };
    let title = ["mesh", "keeper", "--"].into_iter();
    procfs::set_command_line(title.chain(program.command.iter().map(String::as_str)));

    let code = keep(orders, &program).unwrap_or_else(|error| {
        let name = program.command.first().map_or("", String::as_str);
        log::write(format!(
            "error: cannot run `{name}`: {error}\nhint: check the command after `--`, and that it is executable\n"
        ));
        UNSTARTED
    });
    log::flush();
    code
}

fn keep(orders: OwnedFd, program: &Program) -> io::Result<u8> {
    let mut keeper = Keeper::new(orders, program.to_command()?)?;
    let result = keeper.obey();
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

impl Keeper {
    fn new(orders: OwnedFd, command: Command) -> io::Result<Self> {
        setpgid(None, None)?;
        set_child_subreaper(Some(getpid()))?;
        // A stopped keeper would not see the end of its input.
        set_parent_process_death_signal(Some(Signal::CONT))?;
        Ok(Self {
            orders,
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
            let [has_order, has_signal, has_group_call] = kernel::wait_for_input(
                [
                    Some(self.orders.as_fd()),
                    Some(self.child_signals.as_fd()),
                    self.tethers.calls(),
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

            if has_group_call {
                self.tethers.admit_call();
            }
            if has_signal && !self.review_descendants() {
                return Ok(());
            }
            if let Some(termination) = &mut self.termination
                && !termination.advance(boot_time_ms())
            {
                tracing::warn!("the command has not exited within --drain after SIGTERM: killing it");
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
        let Ok((order, file)) = Order::receive(self.orders.as_fd()) else {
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
            (Order::Terminate { signal, grace_ms }, Some(command)) if self.termination.is_none() => {
                let now_ms = boot_time_ms();
                let termination = Termination::new(command, signal, now_ms, grace_ms);
                self.termination.insert(termination).advance(now_ms);
            }
            (Order::Terminate { .. }, _) if self.unstarted.is_some() => return Ok(false),
            (Order::Forward(_) | Order::Terminate { .. } | Order::Spawn | Order::Program, _) => {}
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
