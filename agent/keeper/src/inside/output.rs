//! Passes a command's output on to the agent's streams, with a label before each line.
//!
//! A write to those streams can block for ever, so the keeper's own thread never makes one. Each pipe gets a thread at
//! its first output, and a silent command costs none. While that thread waits, the pipe fills and the command waits too,
//! as it would without a keeper. So a line is lost only if a write fails, or if the command ends while a stream is
//! blocked. The keeper counts those lines, and the agent logs their number.

use std::{
    io::{self, PipeReader, PipeWriter},
    os::fd::{AsFd as _, BorrowedFd},
    process::Command,
    sync::Arc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rustix::{
    fs::fstat,
    io::{Errno, ioctl_fionbio, ioctl_fionread, read, write},
};

use super::{
    lines::{LastLines, Splitter},
    log,
};
use crate::{kernel, report::Summary};

/// The most that a pipe takes in one piece. So the lines of different keepers never mix.
const WRITE_BYTES_MAX: usize = libc::PIPE_BUF;
/// Each line of one read gets the label, so this also bounds a thread's memory.
const READ_BYTES_MAX: usize = 2_048;
/// The most that a process without privileges can make a pipe hold.
const PIPE_BYTES_MAX: usize = 1 << 20;
/// The pause before the next write to a full stream that does not block.
const RETRY_AFTER: Duration = Duration::from_millis(10);

/// The pipes of a command's output and of its errors. A command without a label has none.
#[derive(Default)]
pub(super) struct Pipes {
    pipes: [Option<Pipe>; 2],
    last_lines: Arc<Mutex<LastLines>>,
}

struct Pipe {
    source: Arc<Source>,
    /// `None` until the first output.
    thread: Option<JoinHandle<()>>,
}

/// The part of a pipe that its thread shares with the keeper. No lock is held during a call that can block.
struct Source {
    reader: PipeReader,
    target: Target,
    progress: Mutex<Progress>,
    last_lines: Arc<Mutex<LastLines>>,
}

struct Progress {
    splitter: Splitter,
    /// The lines that have been read, and not yet or not successfully written.
    unwritten_lines: usize,
}

#[derive(Clone, Copy)]
enum Target {
    Output,
    Errors,
}

impl Pipes {
    /// Makes a command write to new pipes.
    pub fn connect(&mut self, command: &mut Command) -> io::Result<()> {
        let output = self.open(Target::Output)?;

        // If the agent's two streams are one file, one pipe keeps the order of all lines.
        let identity = |stream: BorrowedFd<'_>| fstat(stream).map(|file| (file.st_dev, file.st_ino));
        let errors = if identity(io::stdout().as_fd()) == identity(io::stderr().as_fd()) {
            output.try_clone()?
        } else {
            self.open(Target::Errors)?
        };

        command.stdout(output).stderr(errors);
        Ok(())
    }

    fn open(&mut self, target: Target) -> io::Result<PipeWriter> {
        let (reader, writer) = io::pipe()?;
        ioctl_fionbio(&reader, true)?;

        let source = Arc::new(Source {
            reader,
            target,
            progress: Mutex::new(Progress {
                splitter: Splitter::new(WRITE_BYTES_MAX - log::prefix().len() - 1),
                unwritten_lines: 0,
            }),
            last_lines: Arc::clone(&self.last_lines),
        });
        self.pipes[target as usize] = Some(Pipe { source, thread: None });
        Ok(writer)
    }

    /// Returns the pipes that have had no output yet. The keeper waits for these.
    pub fn silent(&self) -> [Option<BorrowedFd<'_>>; 2] {
        self.pipes.each_ref().map(|pipe| {
            let pipe = pipe.as_ref().filter(|pipe| pipe.thread.is_none())?;
            Some(pipe.source.reader.as_fd())
        })
    }

    /// Gives a thread to each silent pipe that has input now, and closes each one that has ended instead.
    pub fn pass_on(&mut self, is_ready: [bool; 2]) {
        for (slot, is_ready) in self.pipes.iter_mut().zip(is_ready) {
            let Some(pipe) = slot.as_mut().filter(|pipe| is_ready && pipe.thread.is_none()) else {
                continue;
            };
            if ioctl_fionread(&pipe.source.reader) == Ok(0) {
                *slot = None;
                continue;
            }

            let source = Arc::clone(&pipe.source);
            match thread::Builder::new().spawn(move || source.copy_lines()) {
                Ok(thread) => pipe.thread = Some(thread),
                // The machine allows no further thread. The keeper must not spin, so these lines count as lost.
                Err(_) => pipe.source.discard_lines(),
            }
        }
    }

    /// Adds a line of the keeper to the last lines.
    pub fn remember(&self, line: &str) {
        self.last_lines.lock().push(line.as_bytes());
    }

    /// Waits until the remaining lines of a command that has ended are written, and sums its output up.
    pub fn finish(mut self, deadline: Instant, summary: &mut Summary) {
        self.pass_on([true; 2]);

        for pipe in self.pipes.iter().flatten() {
            while pipe.thread.as_ref().is_some_and(|thread| !thread.is_finished()) && Instant::now() < deadline {
                thread::sleep(Duration::from_micros(200));
            }
            pipe.source.discard_lines();
            summary.lost_lines += pipe.source.progress.lock().unwritten_lines;
        }
        summary.last_lines = self.last_lines.lock().to_text();
    }
}

impl Source {
    /// Runs until the pipe has ended.
    fn copy_lines(&self) {
        let mut labelled = Vec::new();
        loop {
            kernel::wait_for_input([Some(self.reader.as_fd())], Duration::MAX);
            labelled.clear();
            let result = self.read_lines(|line| {
                labelled.extend(log::prefix().as_bytes());
                labelled.extend(line);
                labelled.push(b'\n');
            });

            self.write_lines(&labelled);
            if !matches!(result, Ok(1..) | Err(Errno::AGAIN)) {
                return;
            }
        }
    }

    /// Empties the pipe without writing its lines.
    fn discard_lines(&self) {
        for _ in 0..=PIPE_BYTES_MAX / READ_BYTES_MAX {
            if !matches!(self.read_lines(|_| {}), Ok(1..)) {
                return;
            }
        }
    }

    /// Reads once, without waiting. Returns the number of bytes, which is 0 at the pipe's end.
    fn read_lines(&self, mut on_line: impl FnMut(&[u8])) -> Result<usize, Errno> {
        let progress = &mut *self.progress.lock();
        let mut last_lines = self.last_lines.lock();
        let on_line = |line: &[u8]| {
            progress.unwritten_lines += 1;
            last_lines.push(line);
            on_line(line);
        };

        let mut bytes = [0; READ_BYTES_MAX];
        let length = read(&self.reader, &mut bytes)?;
        match length {
            0 => progress.splitter.finish(on_line),
            _ => progress.splitter.push(&bytes[..length], on_line),
        }
        Ok(length)
    }

    /// Writes as many whole lines at once as a pipe takes in one piece.
    fn write_lines(&self, mut lines: &[u8]) {
        let is_line_feed = |byte: &u8| *byte == b'\n';
        while let Some(end) = lines.iter().take(WRITE_BYTES_MAX).rposition(is_line_feed) {
            let (piece, rest) = lines.split_at(end + 1);
            if self.target.write_all(piece).is_ok() {
                self.progress.lock().unwritten_lines -= piece.iter().copied().filter(is_line_feed).count();
            }
            lines = rest;
        }
    }
}

impl Target {
    /// Bypasses the standard library's buffer and lock. The exit of the keeper would wait for those.
    fn write_all(self, mut bytes: &[u8]) -> Result<(), Errno> {
        while !bytes.is_empty() {
            let written = match self {
                Self::Output => write(io::stdout(), bytes),
                Self::Errors => write(io::stderr(), bytes),
            };
            match written {
                Ok(length) => bytes = &bytes[length..],
                Err(Errno::AGAIN | Errno::INTR) => thread::sleep(RETRY_AFTER),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
