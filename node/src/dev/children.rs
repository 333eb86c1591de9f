//! The nodes and the witness as child processes.

use std::fs::File;
use std::future::Future;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

use crate::exit::{Exit, Failure};
use crate::printing::eprintln;

use super::plan::{self, Plan, Process};

/// How long a child may take to stop before it is killed. More than a node takes by itself.
const STOP_WITHIN: Duration = Duration::from_secs(15);

/// How often the children are looked at.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// How much of a log is shown when the nodes do not become ready.
const LOG_TAIL_BYTES: u64 = 2_000;

struct Running {
    process: Process,
    pid: u32,
    child: Child,
    /// How it ended, once it has.
    ended: Option<ExitStatus>,
    reported: bool,
}

/// All of them. Dropping it kills those that run.
pub struct Children {
    running: Vec<Running>,
}

impl Children {
    /// Starts all processes.
    ///
    /// The children ask the kernel to kill them when the *thread* that made them ends, so this
    /// has to be called on the process's main thread.
    pub fn start(plan: &Plan) -> Result<Self, Failure> {
        let failed = |what: String| move |error: std::io::Error| Failure::new(Exit::Failed, format!("{what}: {error}"));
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
                // Ctrl-C is for us alone; we tell the children.
                .process_group(0)
                .kill_on_drop(true)
                .spawn()
                .map_err(failed(format!("{} cannot be started", process.name)))?;
            let pid = child.id().unwrap_or_default();
            running.push(Running {
                process: process.clone(),
                pid,
                child,
                ended: None,
                reported: false,
            });
        }
        Ok(Self { running })
    }

    /// The process id of a child, also after it has ended.
    pub fn pid(&self, process: &Process) -> u32 {
        self.running
            .iter()
            .find(|child| child.process.identity == process.identity)
            .map_or(0, |child| child.pid)
    }

    /// Notes the children that have ended. Returns true if any node still runs.
    fn look(&mut self) -> bool {
        let mut alive = false;
        for child in &mut self.running {
            if child.ended.is_none() {
                match child.child.try_wait() {
                    Ok(ended) => child.ended = ended,
                    Err(error) => eprintln!("{}: cannot be waited for: {error}", child.process.name),
                }
            }
            alive |= child.ended.is_none() && !child.process.is_witness();
        }
        alive
    }

    /// Says of each child that has ended, once, how it did.
    pub fn report(&mut self) {
        self.look();
        for child in &mut self.running {
            let Some(status) = child.ended else { continue };
            if std::mem::replace(&mut child.reported, true) {
                continue;
            }
            eprintln!(
                "{} (pid {}) {}. It is not started again; to do so:\n  meshkit-node {}",
                child.process.name,
                child.pid,
                how(status),
                child.process.arguments().join(" ")
            );
        }
    }

    /// Resolves when no node runs any more; reports each that ends before.
    pub async fn all_dead(&mut self) {
        while self.look() {
            self.report();
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// Reports children that end, until `stop` resolves. Goes on when all are dead.
    pub async fn watch_until(&mut self, stop: impl Future<Output = ()>) {
        tokio::pin!(stop);
        loop {
            tokio::select! {
                () = &mut stop => return,
                () = tokio::time::sleep(LOOK_EVERY) => self.report(),
            }
        }
    }

    /// Asks all to stop, and kills what has not stopped in time.
    pub async fn stop(&mut self) {
        self.look();
        for child in self.running.iter().filter(|child| child.ended.is_none()) {
            let pid = i32::try_from(child.pid).ok().and_then(Pid::from_raw);
            if let Some(pid) = pid
                && let Err(error) = kill_process(pid, Signal::TERM)
            {
                eprintln!(
                    "{} (pid {}): cannot be told to stop: {error}",
                    child.process.name, child.pid
                );
            }
        }
        let deadline = tokio::time::Instant::now() + STOP_WITHIN;
        for child in self.running.iter_mut().filter(|child| child.ended.is_none()) {
            if tokio::time::timeout_at(deadline, child.child.wait()).await.is_err() {
                eprintln!(
                    "{} (pid {}) did not stop in time and is killed",
                    child.process.name, child.pid
                );
                // The only failure is that it has ended in this moment.
                let _ = child.child.kill().await;
            }
        }
    }

    /// The end of each node's log.
    pub fn last_lines(&self) -> String {
        let mut told = String::new();
        for child in &self.running {
            let log = child.process.file("log");
            let tail = tail(&log).unwrap_or_else(|error| error.to_string());
            told.push_str(&format!("--- {}\n{}\n", log.display(), tail.trim_end()));
        }
        told
    }
}

pub(super) fn how(status: ExitStatus) -> String {
    match (status.signal(), status.code()) {
        (Some(signal), _) => format!("was killed by signal {signal}"),
        (None, Some(code)) => format!("ended with exit code {code}"),
        (None, None) => "ended".to_owned(),
    }
}

pub(super) fn tail(log: &std::path::Path) -> std::io::Result<String> {
    let mut file = File::open(log)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(LOG_TAIL_BYTES)))?;
    let mut bytes = Vec::new();
    file.take(LOG_TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
