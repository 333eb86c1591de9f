//! HTTP/3 errors, and conversions of quinn's errors for `h3`.

use std::sync::Arc;

use h3::{
    error::{Code, ConnectionError, StreamError},
    quic::{ConnectionErrorIncoming, StreamErrorIncoming},
};
use quinn::{ReadError, VarInt, WriteError};

/// The reason why a request got no response, or a body ended early.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The configuration cannot be used with QUIC.
    #[error("invalid QUIC configuration: {0}")]
    Config(String),
    /// The connection is closed, which fails all its requests.
    #[error("the connection was lost: {0}")]
    Connection(String),
    /// The server is closing the connection and did not process the request. It is safe to retry elsewhere.
    #[error("the server takes no more requests on this connection")]
    Closing,
    /// Either side aborted the request, with a code of RFC 9114 §8.1.
    #[error("the request was aborted: {}", Code::from(*.0))]
    Stream(u64),
    /// The headers exceed either side's limit. Sizes are in bytes, counted as in RFC 9114 §4.2.2.
    #[error("the headers have {0} bytes, over the limit of {1}")]
    HeaderTooBig(u64, u64),
    /// A body's length differs from its `content-length`.
    #[error("the body has {got} bytes, but {declared} were declared")]
    Length {
        /// The value of `content-length`.
        declared: u64,
        /// Bytes received when the body ended or exceeded that value.
        got: u64,
    },
    /// Any other error of `h3`.
    #[error("{0}")]
    Other(String),
}

impl From<StreamError> for Error {
    fn from(error: StreamError) -> Self {
        match error {
            StreamError::StreamError { code, .. } | StreamError::RemoteTerminate { code, .. } => {
                Self::Stream(code.value())
            }
            StreamError::ConnectionError { 0: error, .. } => error.into(),
            StreamError::HeaderTooBig {
                actual_size, max_size, ..
            } => Self::HeaderTooBig(actual_size, max_size),
            StreamError::RemoteClosing => Self::Closing,
            other => Self::Other(other.to_string()),
        }
    }
}

impl From<ConnectionError> for Error {
    fn from(error: ConnectionError) -> Self {
        Self::Connection(error.to_string())
    }
}

impl From<quinn::ConnectionError> for Error {
    fn from(error: quinn::ConnectionError) -> Self {
        Self::Connection(error.to_string())
    }
}

/// Converts an error code to a QUIC varint.
pub(crate) fn varint(code: u64) -> VarInt {
    VarInt::try_from(code).unwrap_or(VarInt::MAX)
}

pub(crate) fn connection_lost(error: quinn::ConnectionError) -> ConnectionErrorIncoming {
    match error {
        quinn::ConnectionError::ApplicationClosed(close) => ConnectionErrorIncoming::ApplicationClose {
            error_code: close.error_code.into_inner(),
        },
        quinn::ConnectionError::TimedOut => ConnectionErrorIncoming::Timeout,
        other => ConnectionErrorIncoming::Undefined(Arc::new(other)),
    }
}

pub(crate) fn stream_lost(error: quinn::ConnectionError) -> StreamErrorIncoming {
    StreamErrorIncoming::ConnectionErrorIncoming {
        connection_error: connection_lost(error),
    }
}

pub(crate) fn terminated(code: Code) -> StreamErrorIncoming {
    StreamErrorIncoming::StreamTerminated {
        error_code: code.value(),
    }
}

pub(crate) fn convert_write_error(error: WriteError) -> StreamErrorIncoming {
    match error {
        WriteError::Stopped(code) => StreamErrorIncoming::StreamTerminated {
            error_code: code.into_inner(),
        },
        WriteError::ConnectionLost(error) => stream_lost(error),
        WriteError::ClosedStream | WriteError::ZeroRttRejected => StreamErrorIncoming::Unknown(Box::new(error)),
    }
}

pub(crate) fn convert_read_error(error: ReadError) -> StreamErrorIncoming {
    match error {
        ReadError::Reset(code) => StreamErrorIncoming::StreamTerminated {
            error_code: code.into_inner(),
        },
        ReadError::ConnectionLost(error) => stream_lost(error),
        ReadError::ClosedStream | ReadError::IllegalOrderedRead | ReadError::ZeroRttRejected => {
            StreamErrorIncoming::Unknown(Box::new(error))
        }
    }
}
