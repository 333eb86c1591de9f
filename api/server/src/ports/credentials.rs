//! The server's interface to the list of credentials that expire, and to the renewal of the node's certificate.

use std::net::SocketAddr;

use bytes::Bytes;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

/// The path at which a node or witness lists its credentials, and takes a renewed certificate.
///
/// The call is a POST of JSON. Like the link, it is not part of the public contract.
pub const CREDENTIALS_PATH: &str = "/meshkit.link.v1.LinkService/Credentials";

/// Maximum size of a request on [`CREDENTIALS_PATH`]. It has at most one certificate chain.
pub const CREDENTIALS_REQUEST_BYTES_MAX: usize = 64 << 10;

/// The credentials of the mesh, as this node knows them.
pub trait Credentials: Send + Sync + 'static {
    /// Returns this node's list. A leader adds the lists of all other nodes and of the witness.
    fn inventory(&self) -> Inventory;

    /// Serves one call on [`CREDENTIALS_PATH`]. The error is the reason for a refusal.
    fn exchange(&self, caller: CredentialsCaller, request: Bytes) -> BoxFuture<'_, Result<Bytes, String>>;
}

/// The sender of a call on [`CREDENTIALS_PATH`], as its valid certificate names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CredentialsCaller {
    /// A node of this mesh. It may only read.
    Node,
    /// `meshkit-node certs renew-all`, at this address.
    Renewer(SocketAddr),
}

/// The credentials that some hosts use or have seen, and the files that they could not reload.
///
/// Hosts of different releases exchange this as JSON, so a new field needs a default.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// A credential appears once for each host that knows it.
    pub credentials: Vec<Credential>,
    /// The sections whose last reload failed.
    pub failed_reloads: Vec<FailedReload>,
}

impl Inventory {
    /// Adds another host's list.
    pub fn extend(&mut self, other: &Self) {
        self.credentials.extend_from_slice(&other.credentials);
        self.failed_reloads.extend_from_slice(&other.failed_reloads);
    }
}

/// A certificate, token or statement that expires. Times are seconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    /// One of the constants of this type, or a kind of a later release.
    pub kind: String,
    /// A node such as `east/2`, `witness`, a CA's fingerprint, or a caller's subject.
    pub holder: String,
    /// The service whose processes join with it; may be empty.
    pub service: String,
    /// The time of issue; 0 if it is unknown.
    pub issued_s: u64,
    /// The time of expiry.
    pub expires_s: u64,
    /// The times at which a caller presented it. `None` for a host's own credentials.
    pub presented: Option<Presented>,
}

impl Credential {
    /// The kind of a node's certificate.
    pub const NODE: &str = "node_certificate";
    /// The kind of the witness's certificate.
    pub const WITNESS: &str = "witness_certificate";
    /// The kind of the certificate of a CA or an intermediate.
    pub const CA: &str = "ca_certificate";
    /// The kind of an attestation statement.
    pub const ATTESTATION: &str = "attestation_statement";
    /// The kind of a caller's token.
    pub const TOKEN: &str = "token";
    /// The kind of a caller's certificate.
    pub const CLIENT: &str = "client_certificate";

    /// Describes a credential that a host itself uses.
    #[must_use]
    pub fn of_host(kind: &str, holder: &str, issued_s: u64, expires_s: u64) -> Self {
        Self {
            kind: kind.to_owned(),
            holder: holder.to_owned(),
            service: String::new(),
            issued_s,
            expires_s,
            presented: None,
        }
    }

    /// Returns the time from its issue to its expiry.
    #[must_use]
    pub const fn lifetime_s(&self) -> u64 {
        self.expires_s.saturating_sub(self.issued_s)
    }
}

/// The first and the last time at which a credential was presented.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Presented {
    /// The first time since the node started.
    pub first_s: u64,
    /// The last time.
    pub last_s: u64,
}

/// A section of a host's configuration whose files could not be used at the last reload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedReload {
    /// A node such as `east/2`, or `witness`.
    pub host: String,
    /// `tls`, `auth`, `attestation`, `log`, or `configuration` for the whole file.
    pub section: String,
    /// The error.
    pub why: String,
}
