//! Runs many seeds in parallel, each in its own process.

pub mod campaign;

use std::{
    fmt,
    io::{self, Read},
    process::{Command, Output, Stdio},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use parking_lot::Mutex;

use crate::world::report::violated_invariants;

/// A seed that runs for longer in real time is killed, because a task may loop without advancing simulated time.
const SEED_TIMEOUT: Duration = Duration::from_secs(1_800);

/// Runs this program with `arguments` for `count` seeds from `first`, `jobs` at a time. Calls `on_output` with each output.
///
/// # Errors
/// A process could not be started.
pub fn run(
    first: u64,
    count: u64,
    jobs: usize,
    arguments: &[&str],
    on_output: impl FnMut(u64, &Output) + Send,
) -> io::Result<()> {
    let (seeds, on_output) = (Mutex::new(first..first.saturating_add(count)), Mutex::new(on_output));
    in_parallel(jobs, || {
        loop {
            let Some(seed) = seeds.lock().next() else { return Ok(()) };
            let output = run_one(arguments, seed)?;
            on_output.lock()(seed, &output);
        }
    })
}

/// The result of a seed's process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ending {
    /// Every invariant held.
    Held,
    /// The run passed, although it violated these invariants about reports.
    Tolerated(Vec<String>),
    /// No violation failed the run, but it tested too little.
    LowCoverage,
    /// The run failed, and violated these invariants.
    Violated(Vec<String>),
    /// The simulation panicked, failed or was killed, so no invariant judged it.
    Died,
}

impl Ending {
    /// The first words of a tolerated run's ending.
    const TOLERATED: &str = "wrong report";

    /// Reads a process's exit code and its report.
    #[must_use]
    pub fn of(output: &Output) -> Self {
        let invariants = violated_invariants(&String::from_utf8_lossy(&output.stdout));
        match (output.status.code(), invariants.is_empty()) {
            (Some(0), true) => Self::Held,
            (Some(0), false) => Self::Tolerated(invariants),
            (Some(3), _) => Self::LowCoverage,
            (Some(1), false) => Self::Violated(invariants),
            _ => Self::Died,
        }
    }
}

impl fmt::Display for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Held => f.write_str("held"),
            Self::Tolerated(invariants) => write!(f, "{} ({})", Self::TOLERATED, invariants.join(", ")),
            Self::LowCoverage => f.write_str("insufficient coverage"),
            Self::Violated(invariants) => write!(f, "VIOLATED ({})", invariants.join(", ")),
            Self::Died => f.write_str("DIED"),
        }
    }
}

/// Runs `work` on `jobs` threads, until it has ended on all.
pub(crate) fn in_parallel(jobs: usize, work: impl Fn() -> io::Result<()> + Sync) -> io::Result<()> {
    thread::scope(|scope| {
        let threads: Vec<_> = (0..jobs.max(1)).map(|_| scope.spawn(&work)).collect();
        threads.into_iter().try_for_each(join)
    })
}

/// Runs this program with `arguments` for one seed.
pub(crate) fn run_one(arguments: &[&str], seed: u64) -> io::Result<Output> {
    let mut child = Command::new(std::env::current_exe()?)
        .args(arguments)
        .args(["--seed", &seed.to_string()])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
    let (open, closed) = mpsc::channel::<()>();
    thread::scope(|scope| {
        let stderr = scope.spawn(|| read_all(stderr));
        let stdout = scope.spawn(|| {
            let _open = open;
            read_all(stdout)
        });
        if closed.recv_timeout(SEED_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            child.kill()?;
        }
        Ok(Output {
            status: child.wait()?,
            stdout: join(stdout)?,
            stderr: join(stderr)?,
        })
    })
}

fn read_all(pipe: Option<impl Read>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    pipe.ok_or(io::ErrorKind::BrokenPipe)?.read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn join<T>(thread: thread::ScopedJoinHandle<'_, io::Result<T>>) -> io::Result<T> {
    thread.join().map_err(|_| io::Error::other("a runner panicked"))?
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use std::{os::unix::process::ExitStatusExt, process::ExitStatus};

    use super::*;
    use crate::world::{findings::Findings, report::write_findings};

    /// Returns the output of a process with this exit code, whose invariant `second` held or not.
    pub(super) fn output(code: i32, holds: bool) -> Output {
        let (mut second, mut stdout) = (Findings::default(), Vec::new());
        second.check(holds, || "invariant third: VIOLATED".to_owned());
        write_findings(&mut stdout, &[("first", Findings::default()), ("second", second)], &[]).unwrap();
        Output {
            status: ExitStatus::from_raw(code << 8),
            stdout,
            stderr: Vec::new(),
        }
    }

    #[test]
    fn ending_names_the_violated_invariants_unless_the_process_died() {
        let second = vec!["second".to_owned()];
        assert_eq!(Ending::of(&output(0, true)), Ending::Held);
        assert_eq!(Ending::of(&output(0, false)), Ending::Tolerated(second.clone()));
        assert_eq!(Ending::of(&output(1, false)), Ending::Violated(second));
        assert_eq!(Ending::of(&output(3, true)), Ending::LowCoverage);

        let killed = Output {
            status: ExitStatus::from_raw(libc::SIGKILL),
            ..output(0, false)
        };
        for died in [output(1, true), output(101, false), killed] {
            assert_eq!(Ending::of(&died), Ending::Died);
        }
    }
}
