//! Resolves a credential's scopes and subject to permissions.

use proto::methods::{Method, Scope};
use statemachine::{MeshId, PeerId, ServiceId, record::Namespace};

use super::{Principal, identity::service_identity, peer_identity};
use crate::{Error, limits::permits::PermitHolder};

/// Actions of other scopes that `mesh.peer` includes. The SDK probes clusters with `auth.can-i`.
/// The watch is confined to the peer's own shards when it opens.
const PEER_ACTIONS: [&str; 3] = ["shards.watch", "auth.can-i", "auth.actions"];

/// Actions of other scopes that `mesh.join` includes. Their handlers confine them to the service's namespaces.
const JOIN_ACTIONS: [&str; 6] = [
    "namespaces.get",
    "namespaces.watch",
    "shards.locate",
    "shards.watch",
    "auth.can-i",
    "auth.actions",
];

impl Principal {
    /// Returns true if the caller may call the method, at least for its own records.
    pub(crate) fn may_call(&self, method: &Method) -> bool {
        let action = method.action.as_str();
        self.has_scope(method.scope)
            || self.peer.is_some() && PEER_ACTIONS.contains(&action)
            || self.service.is_some() && JOIN_ACTIONS.contains(&action)
    }

    /// Refuses a caller that holds neither `scope` nor `mesh.join` for the namespace's service.
    pub(crate) fn require_for(&self, scope: Scope, namespace: &Namespace) -> Result<(), Error> {
        match &self.service {
            Some(service) if namespace.service_name() == service.as_str() => Ok(()),
            Some(service) => self.require(scope).map_err(|error| {
                error.hint(format!(
                    "this credential is for service `{service}`: use a credential of the service that owns namespace `{}`",
                    namespace.id
                ))
            }),
            None => self.require(scope),
        }
    }
}

impl<'a> From<&'a Principal> for PermitHolder<'a> {
    fn from(principal: &'a Principal) -> Self {
        Self {
            subject: &principal.subject,
            is_admin: principal.has_scope(Scope::Admin),
        }
    }
}

/// A caller's permissions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Grant {
    /// The highest hierarchical scope.
    pub(super) scope: Option<Scope>,
    /// The caller's peer id.
    pub(super) peer: Option<PeerId>,
    /// The service that the caller may join.
    pub(super) service: Option<ServiceId>,
}

impl Grant {
    /// Resolves the scopes for a subject.
    ///
    /// # Errors
    /// The scopes include `mesh.peer` or `mesh.join`, but the subject names no peer or service of this mesh.
    pub(super) fn resolve(mesh: &MeshId, subject: &str, scopes: impl Iterator<Item = Scope>) -> Result<Self, String> {
        let unbound = |scope: Scope, kind: &str| {
            format!(
                "`{scope}` is granted to `{}`, which names no {kind} of this mesh: the subject has to be \
                 `spiffe://{mesh}/{kind}/ID`",
                subject.chars().take(120).collect::<String>()
            )
        };
        let mut grant = Self::default();
        for scope in scopes {
            match scope {
                Scope::Peer => grant.peer = Some(peer_identity(mesh, subject).ok_or_else(|| unbound(scope, "peer"))?),
                Scope::Join => {
                    grant.service = Some(service_identity(mesh, subject).ok_or_else(|| unbound(scope, "service"))?);
                }
                Scope::Read | Scope::Observe | Scope::Operate | Scope::Admin => {
                    grant.scope = grant.scope.max(Some(scope));
                }
            }
        }
        Ok(grant)
    }
}
