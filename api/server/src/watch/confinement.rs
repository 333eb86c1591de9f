//! Confines the watches of callers without `mesh.observe`. A peer gets its own shards, and a service and its joined
//! peers get its namespaces. A caller with limited scopes gets the records within them.
//!
//! Another service can reuse a deleted name, and shard records do not name their service. A shard watch is therefore
//! tied to one lifetime of its namespace or joined peer. Outside that lifetime it gets `compacted`, so the client takes
//! a new snapshot.

use proto::{
    codes::Code,
    v1::{WatchAuditRequest, WatchNamespacesRequest, WatchShardsRequest},
};
use statemachine::{MeshState, NamespaceId, PeerId, Record, Revision, ServiceId, record::OperationKind};

use super::{
    request::decode,
    topic::{self, Topic},
};
use crate::{
    Error,
    auth::{Proof, rights::Reach},
    call::Call,
    core::Core,
};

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
    /// The records within limited scopes.
    Limited(LimitedWatch),
}

/// The confinement of a caller with limited scopes.
#[derive(Debug)]
pub(super) struct LimitedWatch {
    pub(super) reach: Reach,
    /// The caller, whose own requests the audit trail shows.
    pub(super) subject: String,
    /// For a watch of shards: the revisions at which the namespaces within reach were created.
    namespaces: Option<Vec<Revision>>,
}

/// Returns the revisions at which the namespaces within reach were created.
fn lifetimes<'a>(mesh: &'a MeshState, reach: &'a Reach) -> impl Iterator<Item = Revision> + 'a {
    let own = mesh.namespaces_after(None).filter(|one| reach.has_namespace(one));
    own.map(|namespace| namespace.meta.created.revision)
}

/// Returns true if any namespace was deleted after a revision. The state does not show to which service it belonged.
fn has_deletion_after(mesh: &MeshState, revision: Revision) -> bool {
    mesh.operations_before(None).any(|operation| {
        let meta = &operation.meta;
        let is_gone = |id| {
            mesh.namespace(id)
                .is_none_or(|now| now.meta.created.revision > meta.created.revision)
        };
        meta.changed.revision > revision && matches!(&operation.kind, OperationKind::ShapeNamespace(id) if is_gone(id))
    })
}

/// The target of a confined caller's request, before it is checked against the state.
pub(super) enum ConfinedTarget {
    OwnShards(PeerId),
    Namespace(ServiceId, NamespaceId),
    Shards(NamespaceId),
    /// The records within limited scopes. The request may name a namespace.
    Limited(Option<NamespaceId>),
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
                format!("this credential covers only the service's own namespaces: set `{field}` to one of them")
            })
        };
        let is_limited = call.principal.is_limited_for(call.method);
        let target = match (
            call.method.name.as_str(),
            &call.principal.peer,
            call.principal.own_service(),
        ) {
            ("WatchShards", peer, service) if peer.is_some() || is_limited => {
                let request: WatchShardsRequest = decode(message)?;
                let names = |peer: &PeerId| request.peer == peer.as_str() || request.owner == peer.as_str();
                match peer {
                    // Endpoint changes are sent for all owners, regardless of the filters.
                    Some(peer) if names(peer) && !request.follow_endpoints => Ok(Self::OwnShards(peer.clone())),
                    Some(_) if service.is_some() && !is_limited && !request.namespace.is_empty() => {
                        namespace("namespace", &request.namespace).map(Self::Shards)
                    }
                    Some(peer) if !is_limited => Err(format!(
                        "`mesh.peer` covers only the peer's own shards: set `peer={peer}` and leave out `followEndpoints`"
                    )),
                    Some(_) | None => Ok(Self::Limited(namespace("namespace", &request.namespace).ok())),
                }
            }
            ("WatchAudit", ..) if is_limited => {
                core.check_may_read_canonical(call, decode::<WatchAuditRequest>(message)?.include_canonical)?;
                Ok(Self::Limited(None))
            }
            _ if is_limited => Ok(Self::Limited(None)),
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
    pub(super) fn resolve(
        self,
        core: &Core,
        call: &Call,
        mesh: &MeshState,
        has_shards: bool,
    ) -> Result<Confinement, Error> {
        if let Self::Namespace(_, id) | Self::Shards(id) | Self::Limited(Some(id)) = &self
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
            Self::Limited(_) => {
                let reach = call.reach();
                Confinement::Limited(LimitedWatch {
                    namespaces: has_shards.then(|| lifetimes(mesh, &reach).collect()),
                    subject: call.principal.subject.clone(),
                    reach,
                })
            }
        })
    }
}

impl Confinement {
    /// Returns true if the caller may learn the endpoints of the owners of a namespace's shards.
    pub(super) fn allows_owners_of(&self, mesh: &MeshState, namespace: &NamespaceId) -> bool {
        match self {
            Self::Shards(id, _) => id == namespace,
            Self::Limited(limited) => limited.reach.has_namespace_id(mesh, namespace),
            Self::OwnShards(_) | Self::Namespaces(_) | Self::MissingNamespace(_) => false,
        }
    }

    /// Returns true if the caller may see a record that the request selects. Limited scopes narrow each record first.
    pub(super) fn allows(&self, record: &Record) -> bool {
        match self {
            Self::OwnShards(_) | Self::Shards(..) | Self::Limited(_) => true,
            Self::Namespaces(service) => {
                matches!(record, Record::Namespace(namespace) if namespace.service_name() == service.as_str())
            }
            Self::MissingNamespace(_) => false,
        }
    }

    /// Refuses to resume from a revision at which the name may have belonged to another service.
    pub(super) fn check_resume(&self, mesh: &MeshState, from: Revision) -> Result<(), Error> {
        match self {
            Self::OwnShards(joined) if from < *joined => Err(restart_error("the token is older than the peer")),
            Self::Shards(_, created) if from < *created => Err(restart_error("the token is older than the namespace")),
            Self::MissingNamespace(_) => Err(restart_error("the namespace does not exist")),
            Self::Limited(limited) if limited.namespaces.is_some() && has_deletion_after(mesh, from) => {
                Err(restart_error("a namespace was deleted since the token"))
            }
            Self::OwnShards(_) | Self::Shards(..) | Self::Namespaces(_) | Self::Limited(_) => Ok(()),
        }
    }

    /// Returns the topic of the changes after which [`Self::check_current`] may fail.
    pub(super) fn ended_by(&self) -> Option<Topic> {
        match self {
            Self::Shards(id, _) | Self::MissingNamespace(id) => Some(Topic::Lifetime(topic::hash(id.as_str()))),
            Self::Limited(limited) => limited.namespaces.as_ref().map(|_| Topic::Lifetimes),
            Self::OwnShards(_) | Self::Namespaces(_) => None,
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
            Self::Limited(LimitedWatch {
                reach,
                namespaces: Some(known),
                ..
            }) if !lifetimes(mesh, reach).eq(known.iter().copied()) => {
                Err(restart_error("one of the caller's namespaces was created or deleted"))
            }
            Self::OwnShards(_)
            | Self::Namespaces(_)
            | Self::Shards(..)
            | Self::MissingNamespace(_)
            | Self::Limited(_) => Ok(()),
        }
    }
}

fn restart_error(reason: &str) -> Error {
    Error::new(Code::Compacted, format!("cannot continue the watch: {reason}"))
        .hint("open it again with `snapshot=true` and without a token")
}
