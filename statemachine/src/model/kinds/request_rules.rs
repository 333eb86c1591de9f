//! The request rules that a namespace declares, and those that a process reports with its join.

use serde::{Deserialize, Serialize};
use statemachine_rules::requests::Rules;

use crate::{NamespaceId, Revision};

/// The encoding of [`Rules`], whose crate knows no encodings.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Rules")]
pub(crate) struct StoredRules {
    keys: Vec<String>,
    reads: Vec<String>,
    streams: Vec<String>,
}

/// The rules that a namespace declares.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeclaredRules {
    /// The three lists.
    #[serde(with = "StoredRules")]
    pub rules: Rules,
    /// The last revision that replaced or removed declared key rules; 0 if none has.
    /// A process from before it may still use the former rules.
    pub keys_replaced: Revision,
}

/// The rules that a process reported with its join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerRules {
    /// The namespace whose requests it reads.
    pub namespace: NamespaceId,
    /// The key rules that it used at its join, and its own reads and streams.
    /// It takes key rules that the namespace appends later, without reporting that.
    #[serde(with = "StoredRules")]
    pub rules: Rules,
}
