//! The agent's side of a [`keeper`](super::keeper).

use std::{
    fs::File,
    io,
    os::{
        fd::{AsFd as _, OwnedFd},
        unix::process::ExitStatusExt as _,
    },
    sync::Arc,
    time::Duration,
};

use rustix::{
    net::{AddressFamily, Shutdown, SocketFlags, SocketType, shutdown, socketpair},
    process::{Pid, Signal, kill_process_group},
};
use tokio::{
    process::Command,
    sync::watch,
    time::{Instant, timeout},
};

use super::keeper::{Order, boot_time_ms};

/// A command under its keeper. Dropping the last clone kills it.
#[derive(Clone)]
pub(super) struct Child {
    socket: Arc<OwnedFd>,
    exit: watch::Receiver<Option<u8>>,
}

impl Child {
    /// Starts a keeper. The command starts with the first [`Child::run_until`].
    pub fn new(command: &[String], variables: &[(&str, String)]) -> io::Result<Self> {
        let (socket, input) = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        // This path stays valid after an upgrade has replaced the file.
        let mut keeper = Command::new("/proc/self/exe")
            .arg0("mesh")
            .args(["keeper", "--"])
            .args(command)
            .env_remove("MESH_TOKEN")
            .envs(variables.iter().map(|(name, value)| (name, value)))
            .stdin(input)
            .process_group(0)
            .spawn()?;
        let group = keeper.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        let (report, exit) = watch::channel(None);
        tokio::spawn(async move {
            let status = keeper.wait().await.unwrap_or_default();
            // A keeper that was killed has not ended its command.
            if let Some(group) = group.filter(|_| status.signal().is_some()) {
                kill_process_group(group, Signal::KILL).ok();
            }
            let code = status.code().or(status.signal().map(|signal| 128 + signal));
            report.send_replace(Some(code.and_then(|code| code.try_into().ok()).unwrap_or(1)));
        });
        let socket = Arc::new(socket);
        Ok(Self { socket, exit })
    }

    /// Lets the command run until a time, or else without a limit. The keeper holds the lock of `proof` until it exits.
    pub fn run_until(&self, deadline: Option<Instant>, proof: Option<&File>) -> io::Result<()> {
        // Read first, so that a pause between the two clocks only shortens the time.
        let now_ms = boot_time_ms();
        let left_ms = deadline.and_then(|deadline| u64::try_from((deadline - Instant::now()).as_millis()).ok());
        let order = Order::RunUntil(left_ms.map_or(u64::MAX, |left_ms| now_ms + left_ms));
        order.send(self.socket.as_fd(), proof.map(File::as_fd))
    }

    /// Waits until the command and all its descendants have ended, and returns its exit code.
    pub async fn exited(&self) -> u8 {
        let mut exit = self.exit.clone();
        let code = exit.wait_for(Option::is_some).await;
        code.ok().and_then(|code| *code).unwrap_or(1)
    }

    /// Sends `SIGTERM`, and `SIGKILL` after `grace`. Returns the exit code.
    pub async fn stop(&self, grace: Duration) -> u8 {
        if !grace.is_zero() && Order::Terminate.send(self.socket.as_fd(), None).is_ok() {
            match timeout(grace, self.exited()).await {
                Ok(code) => return code,
                Err(_) => tracing::warn!(?grace, "the command has not exited after SIGTERM: killing it"),
            }
        }
        shutdown(&self.socket, Shutdown::Write).ok();
        self.exited().await
    }
}
