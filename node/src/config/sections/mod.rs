//! The sections of the configuration file. Their doc comments become the text of `config print-default` and
//! `docs/reference/node-keys.md`.

mod api;
mod auth;
mod cluster;
mod observe;
mod raft;
mod regions;
mod storage;

pub use api::{Api, Limits, Tls};
pub use auth::{Auth, AuthBinding, AuthProvider};
pub use cluster::{Member, Mesh, Node};
pub use observe::{Audit, Log, LogFormat, LogLevel, Telemetry};
pub use raft::Raft;
pub use regions::{Attestation, Replication, Witness};
pub use storage::{Backup, Retention, Storage};

/// The largest integer that JSON represents exactly. Ids and counts do not exceed it.
pub(super) const INTEGER_MAX: u64 = (1 << 53) - 1;
