//! Offline creation of certificates, keys and tokens.
//!
//! A *node* certificate names a mesh, a cluster and a node. A *client* certificate names a client of the mesh. Both are
//! ECDSA P-256, valid for server and client authentication, and carry the identity as a SPIFFE id. A *token* is a JWT
//! whose public key is configured on the nodes. This module never uses the network or a running node.

pub mod authority;
pub mod backup_key;
pub mod files;
pub mod identity;
pub mod issue;
pub mod serial;
pub mod statement;
pub mod token;

use std::path::PathBuf;

use api_input::validity;

use crate::exit::{Exit, Failure};

/// The remedy for an expiring certificate.
pub(crate) const RENEW: &str =
    "Renew it with `meshkit-node certs renew-all`, or with `meshkit-node certs renew` if its host is down";

/// Completes "the certificate …" with date and remedy. The text does not change over time, so repeated errors stay
/// equal.
pub(crate) fn describe_expired(not_after_s: u64) -> String {
    format!("has expired (valid until {}). {RENEW}", validity::date(not_after_s))
}

/// An error while creating a certificate, key or token.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The output file already exists.
    #[error("{} exists already; --force replaces it", .0.display())]
    Exists(PathBuf),
    /// A file could not be read or written.
    #[error("{}: {source}", path.display())]
    File {
        /// The file's path.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// A file has invalid content.
    #[error("{}: {detail}", path.display())]
    Content {
        /// The file's path.
        path: PathBuf,
        /// The problem with the content.
        detail: String,
    },
    /// An argument is invalid.
    #[error("{0}")]
    Invalid(String),
    /// A cryptographic operation failed.
    #[error("{doing}: {detail}")]
    Crypto {
        /// The operation.
        doing: &'static str,
        /// The library's error message.
        detail: String,
    },
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let exit = match error {
            Error::Exists(_) | Error::Invalid(_) | Error::Content { .. } => Exit::Config,
            Error::File { .. } | Error::Crypto { .. } => Exit::Failed,
        };
        Self::new(exit, error.to_string())
    }
}

impl Error {
    fn crypto(doing: &'static str) -> impl Fn(rcgen::Error) -> Self {
        move |error| Self::Crypto {
            doing,
            detail: error.to_string(),
        }
    }
}
