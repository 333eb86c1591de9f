//! The nodes and the witness as child processes.

use std::fs::File;
use std::future::Future;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

use crate::commands::printing::eprintln;
use crate::exit::{Exit, Failure};

use super::plan::{self, Plan, Process};

/// Time that a child gets to stop before it is killed. It exceeds a node's own shutdown timeout.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// Interval between checks for exited children.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Size of the log tail that is shown if the nodes do not become ready.
const LOG_TAIL_BYTES: u64 = 2_000;

struct ChildProcess {
    process: Process,
    pid: u32,
    child: Child,
    /// The exit status, once the child has exited.
    exit_status: Option<ExitStatus>,
    reported: bool,
}

/// All child processes. Dropping this kills those that still run.
pub struct Children {
    running: Vec<ChildProcess>,
}

impl Children {
    /// Starts all processes.
    ///
    /// The kernel kills the children when the *thread* that spawned them ends, so call this on the main thread.
    pub fn start(plan: &Plan) -> Result<Self, Failure> {
        let failed =
            |context: String| move |error: std::io::Error| Failure::new(Exit::Failed, format!("{context}: {error}"));
        let program = plan::program()?;
        let mut running = Vec::new();
        for process in plan.processes() {
            let log = process.file("log");
            let log = File::create(&log).map_err(failed(format!("{}", log.display())))?;
            let child = Command::new(&program)
                .args(process.arguments())
                .arg("--die-with-parent")
                .arg(std::process::id().to_string())
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(log)
                // A separate process group keeps Ctrl-C from the children. This process stops them itself.
                .process_group(0)
                .kill_on_drop(true)
                .spawn()
                .map_err(failed(format!("cannot start {}", process.name)))?;
            let pid = child.id().unwrap_or_default();
            running.push(ChildProcess {
                process: process.clone(),
                pid,
                child,
                exit_status: None,
                reported: false,
            });
        }
        Ok(Self { running })
    }

    /// Returns the process id of a child, even after it has exited.
    pub fn pid(&self, process: &Process) -> u32 {
        self.running
            .iter()
            .find(|child| child.process.identity == process.identity)
            .map_or(0, |child| child.pid)
    }

    /// Records which children have exited. Returns true if any node still runs.
    fn poll(&mut self) -> bool {
        let mut alive = false;
        for child in &mut self.running {
            if child.exit_status.is_none() {
                match child.child.try_wait() {
                    Ok(ended) => child.exit_status = ended,
                    Err(error) => eprintln!("cannot wait for {}: {error}", child.process.name),
                }
            }
            alive |= child.exit_status.is_none() && !child.process.is_witness();
        }
        alive
    }

    /// Prints the exit status of each exited child, once.
    pub fn report_exits(&mut self) {
        self.poll();
        for child in &mut self.running {
            let Some(status) = child.exit_status else { continue };
            if std::mem::replace(&mut child.reported, true) {
                continue;
            }
            eprintln!(
                "{} (pid {}) {}. It is not restarted automatically. To restart it, run:\n  meshkit-node {}",
                child.process.name,
                child.pid,
                describe_exit(status),
                child.process.arguments().join(" ")
            );
        }
    }

    /// Resolves when all nodes have exited. Reports each exit until then.
    pub async fn wait_until_all_exit(&mut self) {
        while self.poll() {
            self.report_exits();
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Reports exiting children until `stop` resolves, even if all have exited.
    pub async fn watch_until(&mut self, stop: impl Future<Output = ()>) {
        tokio::pin!(stop);
        loop {
            tokio::select! {
                () = &mut stop => return,
                () = tokio::time::sleep(POLL_INTERVAL) => self.report_exits(),
            }
        }
    }

    /// Sends SIGTERM to all children, and kills those that do not stop in time.
    pub async fn stop(&mut self) {
        self.poll();
        for child in self.running.iter().filter(|child| child.exit_status.is_none()) {
            let pid = i32::try_from(child.pid).ok().and_then(Pid::from_raw);
            if let Some(pid) = pid
                && let Err(error) = kill_process(pid, Signal::TERM)
            {
                eprintln!("cannot stop {} (pid {}): {error}", child.process.name, child.pid);
            }
        }
        let deadline = tokio::time::Instant::now() + STOP_TIMEOUT;
        for child in self.running.iter_mut().filter(|child| child.exit_status.is_none()) {
            if tokio::time::timeout_at(deadline, child.child.wait()).await.is_err() {
                eprintln!(
                    "{} (pid {}) did not stop in time; killing it",
                    child.process.name, child.pid
                );
                // This fails only if the child has just exited.
                let _ = child.child.kill().await;
            }
        }
    }

    /// Returns the tail of each child's log.
    pub fn log_tails(&self) -> String {
        let mut tails = String::new();
        for child in &self.running {
            let log = child.process.file("log");
            let tail = read_tail(&log).unwrap_or_else(|error| error.to_string());
            tails.push_str(&format!("--- {}\n{}\n", log.display(), tail.trim_end()));
        }
        tails
    }
}

pub(super) fn describe_exit(status: ExitStatus) -> String {
    match (status.signal(), status.code()) {
        (Some(signal), _) => format!("was killed by signal {signal}"),
        (None, Some(code)) => format!("ended with exit code {code}"),
        (None, None) => "ended".to_owned(),
    }
}

pub(super) fn read_tail(log: &std::path::Path) -> std::io::Result<String> {
    let mut file = File::open(log)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(LOG_TAIL_BYTES)))?;
    let mut bytes = Vec::new();
    file.take(LOG_TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
