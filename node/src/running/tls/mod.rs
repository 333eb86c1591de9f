//! TLS for the production listeners and dialler.
//!
//! All listeners present the node's certificate. The API listeners, over TCP and QUIC, accept clients with or without a
//! certificate from the mesh's CAs. The Raft listener requires one. The dialler requires a node of this cluster, or for
//! a link a node or the witness of this mesh.
//!
//! Listeners and dialler return a byte stream and the remote identity, so no later stage handles TLS. The identity is
//! revoked if its CA is removed.

pub mod dial;
mod endpoint;
pub mod expiry;
pub mod files;
mod keys;
pub mod listen;
pub mod quic;
mod renewed;
mod renewer;
mod signer;
mod trust;
mod verify;

pub use dial::TlsDial;
pub use files::Certificates;
pub use keys::Keys;
pub use listen::{ListenerKind, TlsListen};
pub use quic::QuicListener;
pub use renewer::RenewerDial;

use std::path::PathBuf;

use raft::env::Purpose;

use crate::exit::{Exit, Failure};

/// An error in the TLS files.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file is unreadable or has invalid content.
    #[error("{}: {detail}", path.display())]
    File {
        /// The file's path.
        path: PathBuf,
        /// The problem with the file.
        detail: String,
    },
    /// The files are valid, but do not match each other or this node.
    #[error("{0}")]
    Mismatch(String),
    /// By this machine's clock, the own certificate's validity has not begun.
    #[error("{0}")]
    NotYetValid(String),
}

impl Error {
    /// Returns the failure of a node or witness that cannot start with these files.
    pub fn at_start(&self) -> Failure {
        match self {
            // After a boot, the clock may be behind until the time service has set it. Supervisors restart after exit 1.
            Self::NotYetValid(why) => {
                Failure::new(Exit::Failed, format!("{why}. A restart helps once the clock is set"))
            }
            Self::File { .. } | Self::Mismatch(_) => Failure::new(Exit::Config, self.to_string()),
        }
    }
}

/// Installs aws-lc-rs as the process's crypto provider. Repeated calls have no effect.
pub fn install_provider() {
    // An error means that a provider is already installed, and only this function installs one.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
}

/// Returns the ALPN protocols for a purpose, in order of preference.
fn alpn(purpose: Purpose) -> Vec<Vec<u8>> {
    match purpose {
        Purpose::Raft => vec![b"meshkit-raft/1".to_vec()],
        Purpose::Api | Purpose::Link => vec![b"h2".to_vec(), b"http/1.1".to_vec()],
    }
}

#[cfg(test)]
mod tests;
