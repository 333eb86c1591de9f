//! Single-use invitations for new nodes.

use serde::{Deserialize, Serialize};

use crate::Hash;

/// Allows a new node to join once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// SHA-256 of the secret in its join token.
    pub secret: Hash,
    /// Expiry, in ms of mesh time.
    pub expires_ms: u64,
    /// The API and node-to-node endpoints of the node that used the invitation, or `None` if it is unused.
    pub used_by: Option<(String, String)>,
}

/// The reason why a node may not join.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InvitationRefused {
    /// The node has no invitation, or the secret is wrong.
    Unknown,
    /// The invitation has expired.
    Expired,
    /// A node with other endpoints has used it.
    Used,
}

impl Invitation {
    /// Checks that a node may join with this secret. Returns true on first use, and false if the same node retries
    /// after a lost response.
    ///
    /// # Errors
    /// The secret is wrong, the invitation has expired, or another node has used it.
    pub(super) fn check_use(
        &self,
        secret: Hash,
        now_ms: u64,
        endpoints: &(String, String),
    ) -> Result<bool, InvitationRefused> {
        if self.secret != secret {
            return Err(InvitationRefused::Unknown);
        }
        match &self.used_by {
            Some(used_by) if used_by == endpoints => Ok(false),
            Some(_) => Err(InvitationRefused::Used),
            None if now_ms >= self.expires_ms => Err(InvitationRefused::Expired),
            None => Ok(true),
        }
    }
}
