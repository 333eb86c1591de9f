//! The earliest issue time that the mesh accepts for a subject's credentials.

use serde::{Deserialize, Serialize};

use super::Meta;

/// Revokes all tokens and client certificates of one subject that were issued before a time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// The subject after binding.
    pub subject: String,
    /// The earliest accepted issue time, in seconds since 1970.
    pub not_before_s: u64,
    /// The admin who set this time.
    pub actor: String,
    /// The admin's reason.
    pub reason: String,
    /// The record's version and timestamps.
    pub meta: Meta,
}

impl Revocation {
    /// Returns true if a credential with this issue time is revoked. An unknown time counts as old.
    #[must_use]
    pub fn covers(&self, issued_s: Option<u64>) -> bool {
        issued_s.is_none_or(|issued_s| issued_s < self.not_before_s)
    }
}
