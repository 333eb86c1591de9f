//! The agent's end of a keeper's socket, and all that the agent has learnt of that keeper.

use std::{
    io,
    os::fd::{AsFd as _, OwnedFd},
    sync::OnceLock,
};

use rustix::{io::Errno, process::Pid};
use tokio::sync::SetOnce;

use crate::{
    kernel,
    report::{Report, Summary},
};

/// The reason why no keeper exists.
#[derive(Clone, Copy)]
enum Unstarted {
    Refused(Errno),
    SpawnerDied,
}

pub(super) struct Link {
    pub socket: OwnedFd,
    /// The label of the command's output.
    label: Option<String>,
    start: SetOnce<Result<Pid, Unstarted>>,
    /// A keeper that was killed has sent none.
    summary: OnceLock<Summary>,
    /// The exit code, once all the keeper's descendants have ended.
    pub exit: SetOnce<u8>,
}

impl Link {
    pub fn new(socket: OwnedFd, label: Option<&str>) -> Self {
        Self {
            socket,
            label: label.map(str::to_owned),
            start: SetOnce::new(),
            summary: OnceLock::new(),
            exit: SetOnce::new(),
        }
    }

    /// Returns the keeper's process id, once the spawner has reported it.
    pub fn id(&self) -> Option<Pid> {
        self.start.get()?.ok()
    }

    pub fn is_starting(&self) -> bool {
        !self.start.initialized()
    }

    pub fn has_failed_to_start(&self) -> bool {
        self.start.get().is_some_and(Result::is_err)
    }

    pub fn summary(&self) -> Option<&Summary> {
        self.summary.get()
    }

    /// Waits until the keeper exists.
    pub async fn started(&self) -> io::Result<()> {
        let socket = kernel::watch_input(self.socket.as_fd())?;
        loop {
            tokio::select! {
                // The task that reaps children may read the report first.
                start = self.start.wait() => {
                    return start.map(drop).map_err(|reason| match reason {
                        Unstarted::Refused(error) => error.into(),
                        Unstarted::SpawnerDied => io::Error::other("the agent's spawner has died"),
                    });
                }
                ready = socket.readable(), if self.is_starting() => ready?.clear_ready(),
            }
            self.read_reports();
        }
    }

    /// Reads the reports that have arrived. Only the first of each kind counts.
    pub fn read_reports(&self) {
        loop {
            let start = match Report::receive(self.socket.as_fd()) {
                Ok(None) => return,
                Ok(Some(Report::Started(id))) => Pid::from_raw(id).ok_or(Unstarted::SpawnerDied),
                Ok(Some(Report::Unstarted(number))) => Err(Unstarted::Refused(Errno::from_raw_os_error(number))),
                Ok(Some(Report::Ended(summary))) => {
                    self.summary.get_or_init(|| summary);
                    continue;
                }
                Err(_) => {
                    self.start.set(Err(Unstarted::SpawnerDied)).ok();
                    return;
                }
            };
            self.start.set(start).ok();
        }
    }

    /// Announces that the keeper and all its descendants have ended.
    pub fn end(&self, code: u8) {
        self.read_reports();
        if let Some(summary) = self.summary().filter(|summary| summary.lost_lines > 0) {
            tracing::warn!(
                label = self.label,
                lines = summary.lost_lines,
                "lines that a process has printed are lost, because the agent's output was blocked or has failed"
            );
        }
        self.exit.set(code).ok();
    }
}
