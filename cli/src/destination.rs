//! Destination of a command's output file: a new file, or a pipe such as standard output for `-`.

use std::{
    fs::{File, OpenOptions},
    io::{self, ErrorKind, Write as _},
    path::Path,
};

use api_input::standard::is_output;

use crate::{app::App, failure::Failure, part::PartialFile};

/// Kind of an output file's content.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Content {
    /// A terminal can show it.
    Text,
    Binary,
}

/// An open destination. The output is complete only after `finish`.
pub enum Destination {
    File(PartialFile),
    /// A named pipe, a process substitution such as `>(gzip > FILE)`, or a device such as `/dev/null`.
    Pipe(File),
    Stdout,
}

/// Returns true if output to this path is streamed instead of written to a new file.
pub fn is_pipe(path: &Path) -> bool {
    is_output(path)
        || path
            .metadata()
            .is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir())
}

impl Destination {
    /// Opens `path`. Overwrites an existing file only with `force`. If the destination is standard output, all further
    /// messages go to standard error.
    pub async fn open(app: &mut App<'_>, path: &Path, force: bool, content: Content) -> Result<Self, Failure> {
        if !is_pipe(path) {
            return PartialFile::create(path, force).map(Self::File);
        }
        if !is_output(path) {
            let path = path.to_owned();
            // Opening a named pipe blocks until it has a reader. Use another thread to keep Ctrl-C working.
            let opened = tokio::task::spawn_blocking(move || OpenOptions::new().write(true).open(path));
            return Ok(Self::Pipe(opened.await.map_err(io::Error::other)??));
        }
        if content == Content::Binary && app.streams.out_is_terminal {
            return Err(Failure::usage(
                "cannot write binary data to a terminal",
                "name a file, or pipe it into a program: `… - | gzip > FILE`",
            ));
        }
        app.streams.out_is_data = true;
        app.streams.colour = app.streams.err_colour;
        Ok(Self::Stdout)
    }

    pub fn write(&mut self, app: &mut App<'_>, bytes: &[u8]) -> Result<(), Failure> {
        match self {
            Self::File(part) => part.write(bytes),
            Self::Pipe(file) => file.write_all(bytes).map_err(write_failure),
            Self::Stdout => app.streams.out.write_all(bytes).map_err(write_failure),
        }
    }

    /// Syncs the file to disk, or flushes the pipe.
    pub fn finish(self, app: &mut App<'_>) -> Result<(), Failure> {
        match self {
            Self::File(part) => part.finish(),
            Self::Pipe(_) => Ok(()),
            Self::Stdout => app.streams.flush().map_err(write_failure),
        }
    }

    /// Returns a suffix for an error message that describes the partial output.
    pub fn partial_output_note(&self) -> &'static str {
        match self {
            Self::File(_) => "; the partial file was removed",
            Self::Pipe(_) | Self::Stdout => "; the output is incomplete",
        }
    }
}

/// Maps a write error. A closed pipe is fine for a listing, but a failure for a file, which is then incomplete.
fn write_failure(error: io::Error) -> Failure {
    match error.kind() {
        ErrorKind::BrokenPipe => Failure::ReaderEnded,
        _ => Failure::Output(error),
    }
}
