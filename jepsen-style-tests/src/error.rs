//! Errors that prevent a run. A violation is a result, not an error.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

/// An error that prevents a run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Programs could not be started, killed or found.
    #[error(transparent)]
    Harness(#[from] harness::Error),
    /// A call that the run itself needs has failed. Workload calls are recorded instead.
    #[error("{doing}: {error}")]
    Call {
        /// The activity that failed.
        doing: String,
        /// The client's error.
        error: api_client::Error,
    },
    /// A file cannot be read or written.
    #[error("{}: {error}", path.display())]
    File {
        /// The file's path.
        path: PathBuf,
        /// The I/O error.
        error: std::io::Error,
    },
    /// A line of a history cannot be parsed.
    #[error("{}:{line}: {error}", path.display())]
    Line {
        /// The history's path.
        path: PathBuf,
        /// The line number, from 1.
        line: usize,
        /// The parse error.
        error: serde_json::Error,
    },
    /// A wait timed out.
    #[error("timed out after {seconds} s waiting for {what}")]
    Timeout {
        /// The awaited condition.
        what: String,
        /// The timeout.
        seconds: u64,
    },
    /// A fault did not fire.
    #[error("the fault had no effect: {0}")]
    NoEffect(String),
    /// A relay cannot be started, or has exited.
    #[error("cannot control a relay: {0}")]
    Relay(std::io::Error),
    /// A watch could not be read.
    #[error("cannot read a watch: {why}")]
    Watch {
        /// The cause.
        why: String,
    },
    /// The async runtime cannot be started.
    #[error("cannot start the runtime: {0}")]
    Runtime(std::io::Error),
}

impl Error {
    /// Returns a function that adds a file's path to an I/O error.
    pub(crate) fn file(path: &Path) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.to_owned();
        move |error| Self::File { path, error }
    }

    /// Returns the error for a wait that timed out.
    pub fn timeout(what: &str, after: Duration) -> Self {
        Self::Timeout {
            what: what.to_owned(),
            seconds: after.as_secs(),
        }
    }
}

/// A result of this crate.
pub type Result<T> = std::result::Result<T, Error>;

/// Adds the current activity to a failed call's error.
pub(crate) trait Doing<T> {
    /// `doing` is a present participle, such as `reading the audit trail`.
    fn doing(self, doing: &str) -> Result<T>;
}

impl<T> Doing<T> for api_client::Result<T> {
    fn doing(self, doing: &str) -> Result<T> {
        self.map_err(|error| Error::Call {
            doing: doing.to_owned(),
            error,
        })
    }
}
