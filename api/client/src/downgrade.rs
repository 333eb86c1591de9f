//! Reasons for falling back from HTTP/3 to HTTP/2.

use std::fmt;

/// The reason why HTTP/3 is unavailable. Every request that falls back to HTTP/2 carries it, so that the mesh can count
/// them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Downgrade {
    /// No response over UDP within the HTTP/3 timeout.
    Timeout,
    /// The UDP port is closed, or the node accepts no more connections.
    Refused,
    /// There is no UDP route to the address.
    Unreachable,
    /// The handshake failed.
    Handshake,
    /// An established connection went silent.
    Lost,
}

impl Downgrade {
    /// Returns the value of the `Mesh-Transport-Downgrade` header.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Timeout => "timeout",
            Self::Refused => "refused",
            Self::Unreachable => "unreachable",
            Self::Handshake => "handshake",
            Self::Lost => "lost",
        }
    }

    /// Returns a description, such as "no response over UDP".
    pub fn describe(self) -> &'static str {
        match self {
            Self::Timeout => "no response over UDP",
            Self::Refused => "the UDP connection was refused",
            Self::Unreachable => "no UDP route to the node",
            Self::Handshake => "the handshake failed",
            Self::Lost => "the connection fell silent",
        }
    }
}

impl fmt::Display for Downgrade {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
