//! One command under its keeper.

use std::{
    fs::File,
    io,
    os::fd::{AsFd as _, OwnedFd},
    sync::Arc,
    time::Duration,
};

use rustix::{
    net::{Shutdown, shutdown},
    process::Pid,
};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use super::{children, signals};
use crate::order::{Order, Program, boot_time_ms};

/// A command under its keeper. Dropping the last clone kills it.
#[derive(Clone)]
pub struct Child {
    socket: Arc<OwnedFd>,
    exit: watch::Receiver<Option<u8>>,
}

impl Child {
    /// Starts a keeper. The command starts with the first [`Child::run_until`].
    pub fn new(program: &Program) -> io::Result<Self> {
        let (socket, exit) = children::spawn(program)?;
        Ok(Self { socket, exit })
    }

    /// Lets the command run until a time, or else without a limit. `proof` then waits for all its descendants.
    pub fn run_until(&self, deadline: Option<Instant>, proof: Option<&File>) -> io::Result<()> {
        if let Some(proof) = proof {
            children::share_proof(&self.socket, proof)?;
        }
        // Read first, so that a pause between the two clocks only shortens the time.
        let now_ms = boot_time_ms();
        let left_ms = deadline.and_then(|deadline| u64::try_from((deadline - Instant::now()).as_millis()).ok());
        let order = Order::RunUntil(left_ms.map_or(u64::MAX, |left_ms| now_ms + left_ms));
        order.send(self.socket.as_fd(), None)
    }

    /// Returns a function that lists the command's living processes.
    pub fn processes(&self) -> Arc<dyn Fn() -> Vec<Pid> + Send + Sync> {
        let socket = Arc::downgrade(&self.socket);
        Arc::new(move || {
            socket
                .upgrade()
                .map(|socket| children::processes_under(&socket))
                .unwrap_or_default()
        })
    }

    /// Returns the command's exit code, if it has ended with all its descendants.
    pub fn exit_code(&self) -> Option<u8> {
        *self.exit.borrow()
    }

    /// Waits until the command and all its descendants have ended, and returns its exit code.
    pub async fn exited(&self) -> u8 {
        let mut exit = self.exit.clone();
        let code = exit.wait_for(Option::is_some).await;
        code.ok().and_then(|code| *code).unwrap_or(1)
    }

    /// Sends `SIGTERM` or the agent's own stop signal, and `SIGKILL` after `grace`. Returns the exit code.
    pub async fn stop(&self, grace: Duration) -> u8 {
        children::wake(&self.socket);
        let grace_ms = grace.as_millis().try_into().unwrap_or(u64::MAX);
        let signal = signals::stop_signal();
        let order = Order::Terminate { signal, grace_ms };
        if !grace.is_zero() && order.send(self.socket.as_fd(), None).is_ok() {
            // The keeper ends the grace, which begins later for some servers.
            // If another stop signal has no effect, `SIGTERM` follows with a grace of its own.
            let graces = if signal == libc::SIGTERM { 2 } else { 3 };
            match timeout(graces * grace, self.exited()).await {
                Ok(code) => return code,
                Err(_) => tracing::warn!(?grace, "the keeper has not ended the command in time: killing it"),
            }
        }
        shutdown(&self.socket, Shutdown::Write).ok();
        self.exited().await
    }
}
