//! Confines the watches of callers without `mesh.observe`: a peer to its own shards, a service to its own namespaces.
//!
//! Another service can reuse a deleted name, and shard records do not name their service. A shard watch is therefore
//! tied to one lifetime of its namespace or joined peer. Outside that lifetime it gets `compacted`, so the client takes
//! a new snapshot.

use proto::{
    codes::Code,
    v1::{WatchNamespacesRequest, WatchShardsRequest},
};
use statemachine::{MeshState, NamespaceId, PeerId, Record, Revision, ServiceId};

use super::request::decode;
use crate::{Error, auth::Proof, call::Call, core::Core};

/// The part of the mesh that a confined watch may show.
#[derive(Debug)]
pub(super) enum Confinement {
    /// The calling peer's shards, which the request's filters select, from this revision on.
    OwnShards(Revision),
    /// The namespace records of a service.
    Namespaces(ServiceId),
    /// The shards of the namespace that was created at this revision.
    Shards(NamespaceId, Revision),
    /// Nothing, because the namespace does not exist.
    MissingNamespace(NamespaceId),
}

/// The target of a confined caller's request, before it is checked against the state.
pub(super) enum ConfinedTarget {
    OwnShards(PeerId),
    Namespace(ServiceId, NamespaceId),
    Shards(NamespaceId),
}

impl ConfinedTarget {
    /// Returns the target of an encoded request, or `None` if the caller holds the method's scope.
    ///
    /// # Errors
    /// `scope_missing`, which is audited, if the request's filters are too wide.
    pub(super) fn of(core: &Core, call: &Call, message: &[u8]) -> Result<Option<Self>, Error> {
        let Err(error) = call.principal.require(call.method.scope) else {
            return Ok(None);
        };
        let namespace = |field: &str, text: &str| {
            NamespaceId::new(&text.trim().to_ascii_lowercase()).map_err(|_| {
                format!("`mesh.join` covers only the service's own namespaces: set `{field}` to one of them")
            })
        };
        let target = match (call.method.name.as_str(), &call.principal.peer, &call.principal.service) {
            ("WatchShards", Some(peer), _) => {
                let request: WatchShardsRequest = decode(message)?;
                let names_itself = request.peer == peer.as_str() || request.owner == peer.as_str();
                // Endpoint changes are sent for all owners, regardless of the filters.
                match names_itself && !request.follow_endpoints {
                    true => Ok(Self::OwnShards(peer.clone())),
                    false => Err(format!(
                        "`mesh.peer` covers only the peer's own shards: set `peer={peer}` and leave out `followEndpoints`"
                    )),
                }
            }
            ("WatchShards", _, Some(_)) => {
                namespace("namespace", &decode::<WatchShardsRequest>(message)?.namespace).map(Self::Shards)
            }
            ("WatchNamespaces", _, Some(service)) => {
                let id = namespace("id", &decode::<WatchNamespacesRequest>(message)?.id);
                id.map(|id| Self::Namespace(service.clone(), id))
            }
            _ => return Err(core.deny(call, String::new(), error)),
        };
        target
            .map(Some)
            .map_err(|hint| core.deny(call, String::new(), error.hint(hint)))
    }

    /// Returns the confinement for a watch that opens on `mesh`.
    ///
    /// # Errors
    /// `scope_missing`, which is audited, if the namespace belongs to another service.
    pub(super) fn resolve(self, core: &Core, call: &Call, mesh: &MeshState) -> Result<Confinement, Error> {
        if let Self::Namespace(_, id) | Self::Shards(id) = &self
            && let Some(namespace) = mesh.namespace(id)
        {
            core.check_namespace_access(call, namespace)?;
        }
        Ok(match self {
            Self::OwnShards(id) => {
                let joined = mesh.peer(&id).filter(|_| call.principal.proof == Proof::PeerSecret);
                Confinement::OwnShards(joined.map_or(Revision(0), |peer| peer.meta.created.revision))
            }
            Self::Namespace(service, _) => Confinement::Namespaces(service),
            Self::Shards(id) => match mesh.namespace(&id) {
                Some(namespace) => Confinement::Shards(id, namespace.meta.created.revision),
                None => Confinement::MissingNamespace(id),
            },
        })
    }
}

impl Confinement {
    /// Returns the namespace whose shards are watched, if the caller is a service.
    pub(super) fn namespace(&self) -> Option<&NamespaceId> {
        match self {
            Self::Shards(id, _) | Self::MissingNamespace(id) => Some(id),
            Self::OwnShards(_) | Self::Namespaces(_) => None,
        }
    }

    /// Returns true if the caller may see a record that the request selects.
    pub(super) fn allows(&self, record: &Record) -> bool {
        match self {
            Self::OwnShards(_) | Self::Shards(..) => true,
            Self::Namespaces(service) => {
                matches!(record, Record::Namespace(namespace) if namespace.service_name() == service.as_str())
            }
            Self::MissingNamespace(_) => false,
        }
    }

    /// Refuses to resume from a revision at which the name may have belonged to another service.
    pub(super) fn check_resume(&self, from: Revision) -> Result<(), Error> {
        match self {
            Self::OwnShards(joined) if from < *joined => Err(restart_error("the token is older than the peer")),
            Self::Shards(_, created) if from < *created => Err(restart_error("the token is older than the namespace")),
            Self::MissingNamespace(_) => Err(restart_error("the namespace does not exist")),
            Self::OwnShards(_) | Self::Shards(..) | Self::Namespaces(_) => Ok(()),
        }
    }

    /// Refuses to continue if the namespace was created or deleted since the watch opened.
    pub(super) fn check_current(&self, mesh: &MeshState) -> Result<(), Error> {
        let created_at = |id| mesh.namespace(id).map(|namespace| namespace.meta.created.revision);
        match self {
            Self::Shards(id, created) if created_at(id) != Some(*created) => {
                Err(restart_error("the namespace was deleted"))
            }
            Self::MissingNamespace(id) if created_at(id).is_some() => {
                Err(restart_error("the namespace was just created"))
            }
            Self::OwnShards(_) | Self::Namespaces(_) | Self::Shards(..) | Self::MissingNamespace(_) => Ok(()),
        }
    }
}

fn restart_error(reason: &str) -> Error {
    Error::new(Code::Compacted, format!("cannot continue the watch: {reason}"))
        .hint("open it again with `snapshot=true` and without a token")
}
