//! What a credential's list of scopes comes to, for the subject that it names.

use proto::methods::{Method, Scope};
use statemachine::{MeshId, PeerId};

use super::{Principal, peer_identity};
use crate::limits::permits::PermitHolder;

/// Actions of other scopes that `mesh.peer` includes. The SDK probes clusters with `auth.can-i`.
/// The watch is confined to the peer's own shards when it opens.
const PEER_ACTIONS: [&str; 3] = ["shards.watch", "auth.can-i", "auth.actions"];

impl Principal {
    /// Returns true if the caller may call the method, at least for its own records.
    pub(crate) fn may_call(&self, method: &Method) -> bool {
        self.holds(method.scope) || self.holds(Scope::Peer) && PEER_ACTIONS.contains(&method.action.as_str())
    }
}

impl<'a> From<&'a Principal> for PermitHolder<'a> {
    fn from(principal: &'a Principal) -> Self {
        Self {
            subject: &principal.subject,
            is_admin: principal.holds(Scope::Admin),
        }
    }
}

/// What a caller is granted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Grant {
    /// The highest scope of those that include lower ones.
    pub(super) scope: Option<Scope>,
    /// The peer that the caller is.
    pub(super) peer: Option<PeerId>,
}

impl Grant {
    /// Of these scopes, for this subject.
    ///
    /// # Errors
    /// `mesh.peer` is among them, and the subject is no peer of this mesh: what it says would be nobody's word.
    pub(super) fn of(mesh: &MeshId, subject: &str, scopes: impl Iterator<Item = Scope>) -> Result<Self, String> {
        let mut grant = Self::default();
        for scope in scopes {
            match scope {
                Scope::Peer => {
                    let found = peer_identity(mesh, subject);
                    grant.peer = Some(found.ok_or_else(|| {
                        format!(
                            "`mesh.peer` is granted to `{}`, which names no peer of this mesh: the subject has to be \
                             `spiffe://{mesh}/peer/ID`",
                            subject.chars().take(120).collect::<String>()
                        )
                    })?);
                }
                Scope::Read | Scope::Observe | Scope::Operate | Scope::Admin => {
                    grant.scope = grant.scope.max(Some(scope));
                }
            }
        }
        Ok(grant)
    }
}
