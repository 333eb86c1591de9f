//! Commands that audit an order for one key's process. They change no record, and name the key only by its hash.

use serde::{Deserialize, Serialize};

use crate::NamespaceId;

/// Records that the requester may restart a key's process. The key's owner does that afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartKey {
    /// The key's namespace.
    pub namespace: NamespaceId,
    /// The key's hash.
    pub key_hash: u64,
}

/// Records that the requester may stop a key's process. The key's owner does that afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopKey {
    /// The key's namespace.
    pub namespace: NamespaceId,
    /// The key's hash.
    pub key_hash: u64,
}
