//! Notifies the service manager of readiness, status, liveness and shutdown.
//!
//! The protocol is systemd's (sd_notify(3)): datagrams of `KEY=value` lines to the socket that `NOTIFY_SOCKET` names.
//! `WATCHDOG=1` is sent only after the apply loop has made progress, and while no write of the log is stuck. A process
//! whose timers run while either hangs should be restarted.
//!
//! Unlike `/readyz`, `READY=1` does not wait for the mesh's feature level. Raising that may need the restart of the
//! next node, which an operator's script begins only after this one's.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use raft::{Handle, Status};
use tokio_util::task::AbortOnDropHandle;

/// Interval between requests to extend the start timeout, while the node waits for its cluster.
const EXTEND_INTERVAL: Duration = Duration::from_secs(5);

/// The extension of the start timeout in each request.
const EXTEND_BY: Duration = Duration::from_secs(30);

/// A changed status line is sent at most this often.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// The connection to the service manager.
#[derive(Clone, Debug)]
pub struct Manager {
    socket: Arc<UnixDatagram>,
    address: SocketAddr,
    /// Interval between watchdog notifications, if the watchdog is on: a third of its timeout.
    watchdog_interval: Option<Duration>,
}

impl Manager {
    /// Returns the manager that started this process, if it expects notifications.
    ///
    /// # Errors
    /// `NOTIFY_SOCKET` names an unusable socket.
    pub fn from_env() -> io::Result<Option<Self>> {
        let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
        let Some(path) = variable("NOTIFY_SOCKET") else {
            return Ok(None);
        };
        let number = |name: &str| variable(name)?.to_str()?.parse::<u64>().ok();
        // Ignore a watchdog that is meant for another process.
        let ours = number("WATCHDOG_PID").is_none_or(|pid| pid == u64::from(std::process::id()));
        let watchdog = number("WATCHDOG_USEC").filter(|us| *us > 0 && ours);
        Self::new(&path, watchdog.map(Duration::from_micros)).map(Some)
    }

    /// Returns a manager at `path` (a leading `@` means the abstract namespace), with the watchdog timeout `watchdog`.
    ///
    /// # Errors
    /// As [`Manager::from_env`].
    pub fn new(path: &OsStr, watchdog: Option<Duration>) -> io::Result<Self> {
        let address = match path.as_bytes().strip_prefix(b"@") {
            Some(name) => SocketAddr::from_abstract_name(name)?,
            None => SocketAddr::from_pathname(path)?,
        };
        let socket = UnixDatagram::unbound()?;
        // A manager that does not read must not block the node.
        socket.set_nonblocking(true)?;
        Ok(Self {
            socket: Arc::new(socket),
            address,
            watchdog_interval: watchdog.map(|watchdog| watchdog / 3),
        })
    }

    fn send(&self, state: &str) {
        if let Err(error) = self.socket.send_to_addr(state.as_bytes(), &self.address) {
            tracing::debug!(%error, state, "cannot notify the service manager");
        }
    }

    /// Reports that the node is stopping, with the reason.
    pub fn report_stopping(&self, why: &str) {
        self.send(&format!("STOPPING=1\nSTATUS={}", one_line(why)));
    }

    /// Reports the node's state to the manager until the returned handle is dropped.
    pub fn start_reporting(&self, handle: Handle) -> AbortOnDropHandle<()> {
        let manager = self.clone();
        AbortOnDropHandle::new(tokio::spawn(async move { manager.report(handle).await }))
    }

    async fn report(&self, handle: Handle) {
        let mut status = handle.watch_status();
        let mut last = loop {
            let (ready, line) = {
                let status = status.borrow_and_update();
                (status.is_ready(), describe(&status))
            };
            if ready {
                self.send(&format!("READY=1\nSTATUS={line}"));
                break line;
            }
            // A node that waits for its cluster is not ready, but not stuck either.
            self.send(&format!("EXTEND_TIMEOUT_USEC={}\nSTATUS={line}", EXTEND_BY.as_micros()));
            let ended = async { status.wait_for(Status::is_ready).await.is_err() };
            if tokio::time::timeout(EXTEND_INTERVAL, ended).await == Ok(true) {
                return;
            }
        };
        let lines = async {
            loop {
                tokio::time::sleep(STATUS_INTERVAL).await;
                let line = describe(&status.borrow_and_update());
                if line != last {
                    self.send(&format!("STATUS={line}"));
                    last = line;
                }
                if status.changed().await.is_err() {
                    return;
                }
            }
        };
        match self.watchdog_interval {
            Some(every) => tokio::join!(lines, self.feed_watchdog(&handle, every)).0,
            None => lines.await,
        }
    }

    /// Notifies the watchdog as long as the apply loop makes progress.
    async fn feed_watchdog(&self, handle: &Handle, interval: Duration) {
        let mut applied = handle.watch_applied();
        loop {
            applied.mark_unchanged();
            let mut progress = pin!(async {
                tokio::select! {
                    probe = handle.probe_progress() => probe.is_ok(),
                    // Under a large backlog the probe waits long, so any applied entry also counts as progress.
                    changed = applied.changed() => changed.is_ok(),
                }
            });
            let mut waited = Duration::ZERO;
            // This wait has no deadline of its own: the watchdog ends the process.
            let progressed = loop {
                match tokio::time::timeout(interval, &mut progress).await {
                    Ok(progressed) => break progressed,
                    Err(_) => {
                        waited += interval;
                        tracing::error!(
                            for_ms = u64::try_from(waited.as_millis()).unwrap_or(u64::MAX),
                            "apply loop stalled; withholding watchdog notifications"
                        );
                    }
                }
            };
            if !progressed {
                // The node is stopping, which is reported elsewhere.
                return;
            }
            match handle.pace() {
                pace if pace.is_stuck() => tracing::error!(cause = %pace, "withholding watchdog notifications"),
                _ => self.send("WATCHDOG=1"),
            }
            tokio::time::sleep(interval).await;
        }
    }
}

/// Returns the status line for `systemctl status`.
fn describe(status: &Status) -> String {
    if let Some(fatal) = &status.fatal {
        return one_line(&format!("stopping: {fatal}"));
    }
    if !status.initialized && (status.leader.is_some() || status.snapshot_received_bytes.is_some()) {
        return format!("node {}: is being rebuilt by its cluster", status.node);
    }
    if !status.initialized {
        return format!("node {}: waiting to be contacted by its cluster", status.node);
    }
    let leader = match &status.leader {
        Some(leader) if leader.node == status.node => "leads".to_owned(),
        Some(leader) => format!("follows node {}", leader.node),
        None => "there is no leader".to_owned(),
    };
    let quorum = if status.quorum.ok { "" } else { ", no quorum" };
    let recovering = if status.recovering {
        ", not voting until it has caught up"
    } else {
        ""
    };
    format!(
        "node {}: {leader}, term {}{quorum}{recovering}",
        status.node, status.term
    )
}

fn one_line(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

#[cfg(test)]
mod tests;
