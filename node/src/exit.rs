//! Exit codes, and the failures that cause them.

use std::fmt;
use std::process::ExitCode;

use raft::{Fatal, FatalKind};

/// The exit codes. A supervisor must not restart the node after codes 2 to 6, which need an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// Stopped on request.
    Stopped = 0,
    /// Any other failure. A restart may help.
    Failed = 1,
    /// The configuration or the command line is invalid.
    Config = 2,
    /// The data directory is in use, belongs to another node, or was written by a newer release.
    Directory = 3,
    /// Data on disk is corrupt.
    Corrupt = 4,
    /// The disk failed to write or sync.
    Disk = 5,
    /// The cluster has removed this node.
    Removed = 6,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// The reason for an unrequested stop.
#[derive(Debug)]
pub struct Failure {
    /// The process's exit code.
    pub exit: Exit,
    /// The message for the operator. It names the file and the remedy, if known.
    pub message: String,
}

impl Failure {
    /// Creates a failure.
    pub fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self {
            exit,
            message: message.into(),
        }
    }
}

impl std::error::Error for Failure {}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl From<Fatal> for Failure {
    fn from(fatal: Fatal) -> Self {
        let exit = match fatal.kind {
            FatalKind::Corrupt => Exit::Corrupt,
            FatalKind::Disk => Exit::Disk,
            FatalKind::Foreign => Exit::Directory,
            FatalKind::Removed => Exit::Removed,
            FatalKind::Internal => Exit::Failed,
        };
        Self::new(exit, fatal.to_string())
    }
}
