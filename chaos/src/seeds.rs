//! Runs many seeds in parallel, each in its own process.

pub mod campaign;

use std::{
    io::{self, Read},
    process::{Command, Output, Stdio},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use parking_lot::Mutex;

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

/// Returns the result of a seed's process in words.
#[must_use]
pub fn verdict(output: &Output) -> &'static str {
    match output.status.code() {
        Some(0) => "held",
        Some(3) => "insufficient coverage",
        Some(1) => "VIOLATED",
        _ => "DIED",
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
fn run_one(arguments: &[&str], seed: u64) -> io::Result<Output> {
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
