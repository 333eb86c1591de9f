//! The simulated peers of a development mesh: `meshkit-fleet`, as a child process beside the nodes.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::time::Instant;

use crate::LoadPattern;
use crate::commands::printing::eprintln;
use crate::exit::{Exit, Failure};

use super::children;
use super::layout::Layout;

/// The program that simulates the peers. It is built next to this one, but not packaged.
const PROGRAM: &str = "meshkit-fleet";

/// Interval between checks of the process.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Time that the process gets to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The fleet to simulate.
#[derive(Clone, Copy, Debug)]
pub struct Spec {
    /// Number of peers.
    pub peers: u32,
    /// Number of shards in the namespace [`NAMESPACE`].
    pub shards: u32,
    /// The load that the peers report.
    pub load: Option<LoadPattern>,
}

/// The namespace that the peers serve.
pub const NAMESPACE: &str = "demo";

/// Number of zones that the peers are spread over.
const ZONES: u32 = 3;

/// The process. Dropping it kills it.
#[derive(Debug)]
pub struct Fleet {
    child: Child,
    ready_file: PathBuf,
    log: PathBuf,
    reported: bool,
}

/// Returns the path of `meshkit-fleet`.
///
/// # Errors
/// The program is not in this program's directory.
pub fn program() -> Result<PathBuf, Failure> {
    let path = super::plan::program()?.with_file_name(PROGRAM);
    if path.is_file() {
        return Ok(path);
    }
    let why = format!(
        "cannot simulate peers: {} is missing. Use --service with your own processes, or build it in a checkout with \
         `cargo build --release --workspace`",
        path.display()
    );
    Err(Failure::new(Exit::Config, why))
}

impl Fleet {
    /// Starts the process. As with the nodes, call this on the main thread.
    pub fn start(layout: &Layout, program: &Path, mesh: &str, context: &Path, spec: Spec) -> Result<Self, Failure> {
        let (log, ready) = (layout.file("fleet.log"), layout.file("fleet.json"));
        let failed = |path: &Path| {
            let path = path.display().to_string();
            move |error: std::io::Error| Failure::new(Exit::Failed, format!("{path}: {error}"))
        };
        let child = Command::new(program)
            .args(["--namespace", NAMESPACE, "--mesh", mesh, "--log", "warn"])
            .args(["--zones", &ZONES.to_string(), "--peers", &spec.peers.to_string()])
            .args(["--shards", &spec.shards.to_string()])
            .args(spec.load.map(|pattern| format!("--load={pattern}")))
            .arg("--context")
            .arg(context)
            .arg("--jwt-key")
            .arg(layout.file("jwt.key"))
            .arg("--ready-file")
            .arg(&ready)
            .arg("--die-with-parent")
            .arg(std::process::id().to_string())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(&log).map_err(failed(&log))?)
            // A separate process group keeps Ctrl-C from the child. This process stops it itself.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(failed(program))?;
        Ok(Self {
            child,
            ready_file: ready,
            log,
            reported: false,
        })
    }

    /// Waits until all peers are alive and every shard is served.
    ///
    /// # Errors
    /// The process exits first, or `deadline` passes.
    pub async fn wait_ready(&mut self, deadline: Instant) -> Result<(), String> {
        while !self.ready_file.exists() {
            if let Ok(Some(status)) = self.child.try_wait() {
                return Err(format!(
                    "the simulated peers' process {}\n{}",
                    children::describe_exit(status),
                    self.log_tail()
                ));
            }
            if Instant::now() >= deadline {
                let tail = self.log_tail();
                return Err(format!(
                    "the peers are not all alive, or not every shard is served\n{tail}"
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Reports an exit of the process, until `stop` resolves. Does not restart it.
    pub async fn watch_until(&mut self, stop: impl Future<Output = ()>) {
        tokio::pin!(stop);
        loop {
            tokio::select! {
                () = &mut stop => return,
                () = tokio::time::sleep(POLL_INTERVAL) => self.report_exit(),
            }
        }
    }

    fn report_exit(&mut self) {
        if let Some(status) = self.exit_status()
            && !std::mem::replace(&mut self.reported, true)
        {
            eprintln!(
                "the simulated peers' process {}; its log is {}",
                children::describe_exit(status),
                self.log.display()
            );
        }
    }

    /// Sends SIGTERM, and kills the process if it does not stop in time.
    pub async fn stop(&mut self) {
        let pid = self
            .child
            .id()
            .and_then(|pid| i32::try_from(pid).ok())
            .and_then(Pid::from_raw);
        if let Some(pid) = pid
            && let Err(error) = kill_process(pid, Signal::TERM)
        {
            eprintln!("cannot stop the simulated peers: {error}");
        }
        if tokio::time::timeout(STOP_TIMEOUT, self.child.wait()).await.is_err() {
            // This fails only if the process has just exited.
            let _ = self.child.kill().await;
        }
    }

    fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    fn log_tail(&self) -> String {
        let tail = children::read_tail(&self.log).unwrap_or_else(|error| error.to_string());
        format!("--- {}\n{}", self.log.display(), tail.trim_end())
    }
}
