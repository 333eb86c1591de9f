//! Errors that prevent a measurement.

use std::path::PathBuf;

/// An error that prevents a measurement.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Programs could not be started or found.
    #[error(transparent)]
    Harness(#[from] harness::Error),
    /// An SDK call failed.
    #[error("{doing}: {error}")]
    Call {
        /// The activity that failed.
        doing: String,
        /// The client's error.
        error: api_client::Error,
    },
    /// A plain gRPC call failed.
    #[error("{doing}: {error}")]
    Grpc {
        /// The activity that failed.
        doing: String,
        /// The gRPC status.
        error: Box<tonic::Status>,
    },
    /// A connection could not be opened.
    #[error("{endpoint}: {why}")]
    Connect {
        /// The endpoint.
        endpoint: String,
        /// The cause.
        why: String,
    },
    /// A file cannot be read or written.
    #[error("{}: {error}", path.display())]
    File {
        /// The file's path.
        path: PathBuf,
        /// The I/O error.
        error: std::io::Error,
    },
    /// A socket or a pipe failed.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// A wait timed out.
    #[error("timed out after {seconds} s waiting for {what}")]
    Timeout {
        /// The awaited condition.
        what: String,
        /// The timeout.
        seconds: u64,
    },
    /// The measurement is invalid or cannot be made.
    #[error("{0}")]
    Invalid(String),
    /// The async runtime cannot be started.
    #[error("cannot start the runtime: {0}")]
    Runtime(std::io::Error),
}

/// A result of this crate.
pub type Result<T> = std::result::Result<T, Error>;
