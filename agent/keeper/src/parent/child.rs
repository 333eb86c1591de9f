//! One command under its keeper.

use std::{
    fs::File,
    io,
    os::fd::AsFd as _,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use rustix::{
    net::{Shutdown, shutdown},
    process::Pid,
};
use tokio::{
    task::spawn_blocking,
    time::{Instant, timeout},
};

use super::{children, link::Link, listener, signals, spawner, usage::Usage};
use crate::{
    Error, Program,
    order::{Order, boot_time_ms},
};

/// Only a machine that is far beyond its limits takes this long to copy a process.
const START_WITHIN: Duration = Duration::from_secs(10);

/// A command under its keeper. Dropping the last clone kills it.
#[derive(Clone)]
pub struct Child(Arc<Handle>);

struct Handle {
    link: Arc<Link>,
    /// The last deadline that was sent to the keeper, as a [`boot_time_ms`].
    deadline_ms: AtomicU64,
}

impl Handle {
    /// The end of its input makes the keeper kill the command.
    fn end_orders(&self) {
        // It cannot fail for a pair of sockets.
        shutdown(&self.link.socket, Shutdown::Write).ok();
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.end_orders();
    }
}

impl Child {
    /// Starts a keeper. The command starts with the first [`Child::run_until`].
    ///
    /// The future may be dropped at any time. The keeper then exits, without having run the command.
    ///
    /// # Errors
    /// The machine cannot start another process, or the command has been [refused](super::foreign).
    pub async fn spawn(program: &Program) -> io::Result<Self> {
        let (socket, input) = spawner::socket_pair()?;
        let child = Self(Arc::new(Handle {
            link: Arc::new(Link::new(socket, program.label())),
            deadline_ms: AtomicU64::new(u64::MAX),
        }));

        let started = timeout(START_WITHIN, children::spawn(&child.0.link, input, program)).await;
        started.map_err(|_| io::Error::other("the agent's spawner does not respond"))??;
        Ok(child)
    }

    /// Lets the command run until a time, or else without a limit. `proof` then waits for all its descendants.
    ///
    /// Without `proof`, it takes no lock and never blocks, so the thread that renews a lease may call it.
    ///
    /// # Errors
    /// The keeper has ended or takes no orders, or the proof cannot be written.
    pub fn run_until(&self, deadline: Option<Instant>, proof: Option<&File>) -> io::Result<()> {
        if let Some(proof) = proof {
            children::share_proof(&self.0.link, proof)?;
        }

        // Read first, so that a pause between the two clocks only shortens the time.
        let now_ms = boot_time_ms();
        let left = deadline.map_or(Duration::MAX, |deadline| deadline - Instant::now());
        let deadline_ms = now_ms.saturating_add(milliseconds(left));
        self.send(Order::RunUntil(deadline_ms))?;
        self.0.deadline_ms.store(deadline_ms, Ordering::Relaxed);
        Ok(())
    }

    /// Begins a graceful stop with `SIGTERM` or the agent's own stop signal, and returns at once.
    ///
    /// A server has `pace` to exit after its signal, and some servers get that signal after half of `pace`. The keeper
    /// then kills all that is left, but no sooner than `at_least` from now. If both times are zero, it sends no signal.
    ///
    /// A second call signals no process again. The command then has the longer of the two new times, counted from that call.
    pub fn terminate(&self, pace: Duration, at_least: Duration) {
        let spared_for = pace.max(at_least);
        let order = Order::Terminate {
            signal: signals::stop_signal(),
            grace_ms: milliseconds(pace),
            spared_until_ms: boot_time_ms().saturating_add(milliseconds(spared_for)),
        };

        if spared_for.is_zero() || self.send(order).is_err() {
            self.0.end_orders();
        }
        children::wake(&self.0.link);
    }

    /// Has the command killed with all its descendants, and returns at once.
    pub fn kill(&self) {
        self.0.end_orders();
        children::wake(&self.0.link);
    }

    /// Waits until the command and all its descendants have ended, and returns its exit code.
    pub async fn exited(&self) -> u8 {
        *self.0.link.exit.wait().await
    }

    /// Returns the command's exit code, if it has ended with all its descendants.
    pub fn exit_code(&self) -> Option<u8> {
        self.0.link.exit.get().copied()
    }

    /// Returns true if the last deadline that has reached the keeper is over.
    /// After the exit, it tells if that deadline was over when the command ended.
    pub fn has_passed_deadline(&self) -> bool {
        match self.0.link.summary() {
            Some(summary) => summary.has_passed_deadline,
            None => boot_time_ms() >= self.0.deadline_ms.load(Ordering::Relaxed),
        }
    }

    /// Returns a function that lists the command's living processes, each parent before its children.
    pub fn processes(&self) -> Arc<dyn Fn() -> Vec<Pid> + Send + Sync> {
        let link = Arc::downgrade(&self.0.link);
        Arc::new(move || {
            let link = link.upgrade();
            link.map(|link| children::processes_under(&link)).unwrap_or_default()
        })
    }

    /// Checks that clients can reach the command's server only through the agent, and that a kill ends that server.
    ///
    /// # Errors
    /// No TCP socket listens on the port, or one is not on loopback, or one does not belong to the command.
    pub async fn check_listener(&self, port: u16) -> Result<(), Error> {
        let processes = self.processes();
        let checked = spawn_blocking(move || listener::check(port, &*processes)).await;
        checked.unwrap_or_else(|error| Err(listener::unchecked(port, &error.into())))
    }

    /// Measures all the command's processes. It reads several files for each, so call it outside a runtime.
    pub fn usage(&self) -> Usage {
        children::running_id(&self.0.link).map(Usage::below).unwrap_or_default()
    }

    /// Returns the last lines of [labelled](crate::Output::Labelled) output that are not empty, once the command has exited.
    ///
    /// These are at most 5 lines of at most 200 characters, without control characters.
    pub fn last_lines(&self) -> Vec<String> {
        let summary = self.0.link.summary();
        summary.map(|summary| summary.last_lines.clone()).unwrap_or_default()
    }

    fn send(&self, order: Order) -> io::Result<()> {
        order.send(self.0.link.socket.as_fd(), None)
    }
}

fn milliseconds(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}
