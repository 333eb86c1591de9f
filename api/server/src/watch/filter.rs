//! The filter of a watch: the records or audit entries that it selects, and their conversion to messages.

use std::{borrow::Cow, sync::Arc};

use prost_types::Duration as ProtoDuration;
use proto::{methods::Method, v1};
use statemachine::{Change, Epoch, Hash, MeshId, MeshState, NamespaceId, Position, Record, RecordedUnit, record::Kind};

use super::{
    confinement::{Confinement, LimitedWatch},
    endpoints,
    frames::{self, Event},
    request::{self, decode, watch_options},
    topic::{self, Topic},
};
use crate::{
    Error,
    read::{
        cursor::{Cursor, Filter},
        filter::{self, ShardRange},
    },
    wire::convert,
};

/// The kinds of record that the contract has, in the order of a snapshot.
pub(crate) const KINDS: &[Kind] = &[
    Kind::Cluster,
    Kind::Config,
    Kind::Peer,
    Kind::Operation,
    Kind::Approval,
    Kind::Namespace,
    Kind::Shard,
    Kind::Plan,
    Kind::Rebalancer,
];

/// The kinds that are sent only if a request names them. A client that lists no kinds may not know them.
pub(super) const OPT_IN_KINDS: &[Kind] = &[Kind::Plan, Kind::Rebalancer];

/// Options that every watch request has.
#[derive(Debug)]
pub(crate) struct WatchOptions {
    pub(crate) token: String,
    pub(crate) snapshot: bool,
    pub(crate) progress: Option<ProtoDuration>,
    /// True if the caller accepts a longer interval than `progress`.
    pub(crate) sparse_progress: bool,
}

/// The selection of a watch. Watches with equal filters receive the same messages.
#[derive(Debug)]
pub(crate) struct WatchFilter {
    pub(crate) method: &'static Method,
    /// The method and all filter parameters as text, which identify the filter.
    pub(crate) key: Arc<str>,
    /// The filter that its tokens are bound to.
    pub(crate) filter: Filter,
    selection: Selection,
    pub(super) confinement: Option<Confinement>,
}

#[derive(Debug)]
pub(super) enum Selection {
    /// Records of these kinds that match the filters.
    Records { kinds: Vec<Kind>, filters: Box<Filters> },
    /// Entries of the audit trail.
    Trail { trail: filter::Trail, canonical: bool },
}

/// The filters for each kind of record. The default selects all.
#[derive(Debug, Default)]
pub(super) struct Filters {
    pub(super) id: String,
    pub(super) peers: filter::Peers,
    pub(super) operations: filter::Operations,
    pub(super) clusters: filter::Clusters,
    pub(super) approvals: filter::Approvals,
    pub(super) namespaces: filter::Namespaces,
    pub(super) shards: filter::Shards,
    pub(super) plans: filter::Plans,
    /// Also send changes of the endpoints of owners and readers.
    pub(super) follow_endpoints: bool,
    /// Leave out the shards of elastic namespaces, which the client would misread.
    pub(super) fixed_only: bool,
    /// Only descriptors of this cluster.
    pub(super) cluster: String,
}

/// Builds a selection of records of the given kinds.
pub(super) fn records(kinds: &[Kind], mut filters: Filters) -> Selection {
    // The ids of all watched kinds are lower case.
    filters.id = filters.id.trim().to_ascii_lowercase();
    filters.cluster = filters.cluster.trim().to_ascii_lowercase();
    Selection::Records {
        kinds: kinds.to_vec(),
        filters: filters.into(),
    }
}

impl WatchFilter {
    /// Parses a watch request. The selector syntax depends on the feature `level`.
    ///
    /// # Errors
    /// `invalid_argument`.
    pub(crate) fn parse(method: &'static Method, message: &[u8], level: u32) -> Result<(Self, WatchOptions), Error> {
        let (selects, watch_options, key) = match method.name.as_str() {
            "Watch" => request::all(decode(message)?, level)?,
            "WatchPeers" => request::peers(decode(message)?, level)?,
            "WatchOperations" => request::operations(decode(message)?)?,
            "WatchClusters" => request::clusters(decode(message)?)?,
            "WatchConfig" => {
                let v1::WatchConfigRequest {
                    token,
                    snapshot,
                    progress_interval,
                } = decode(message)?;
                (
                    records(&[Kind::Config], Filters::default()),
                    watch_options(token, snapshot, progress_interval),
                    Vec::new(),
                )
            }
            "WatchApprovals" => request::approvals(decode(message)?)?,
            "WatchNamespaces" => request::namespaces(decode(message)?)?,
            "WatchShards" => request::shards(decode(message)?)?,
            "WatchRebalancePlans" => request::plans(decode(message)?)?,
            "WatchRebalancer" => request::rebalancer(decode(message)?)?,
            "WatchAudit" => request::audit(decode(message)?)?,
            other => return Err(Error::internal(format!("unknown watch method {other}"))),
        };
        let settings: Vec<&str> = key.iter().map(String::as_str).collect();
        let filter = Filter::new(&method.name, &settings);
        // Tokens are not bound to this, so that a client can turn `accepts_ranges` on and keep its token.
        let fixed_only = matches!(&selects, Selection::Records { filters, .. } if filters.fixed_only);
        let subject = Self {
            method,
            key: format!("{}{key:?}{fixed_only}", method.name).into(),
            filter,
            selection: selects,
            confinement: None,
        };
        Ok((subject, watch_options))
    }

    /// Restricts the selection. Units lose their actor, target, reason, ticket and request id, unless a limited scope
    /// reaches their request.
    pub(super) fn confine(&mut self, confinement: Confinement) {
        // Watches with equal keys share their encoded messages.
        self.key = format!("{}{confinement:?}", self.key).into();
        self.confinement = Some(confinement);
    }

    fn limited(&self) -> Option<&LimitedWatch> {
        match &self.confinement {
            Some(Confinement::Limited(limited)) => Some(limited),
            Some(_) | None => None,
        }
    }

    /// Returns a record of `mesh` as the watch shows it, or `None` if it is not selected.
    pub(super) fn select<'a>(&self, mesh: &MeshState, record: &'a Record) -> Option<Cow<'a, Record>> {
        match self.limited() {
            _ if !self.selects(record) => None,
            Some(limited) => limited.reach.narrow_record(mesh, record).map(Cow::Owned),
            None => Some(Cow::Borrowed(record)),
        }
    }

    /// Returns the token that resumes after a position.
    pub(crate) fn token(&self, mesh: &MeshId, position: Position) -> String {
        let last = String::new();
        Cursor { position, last }.encode(mesh, self.filter)
    }

    /// Returns true for a watch of the audit trail.
    pub(crate) fn is_audit(&self) -> bool {
        matches!(self.selection, Selection::Trail { .. })
    }

    /// Returns the kinds of record that a snapshot must scan.
    pub(crate) fn kinds(&self) -> &[Kind] {
        match &self.selection {
            Selection::Records { kinds, .. } => kinds,
            Selection::Trail { .. } => &[],
        }
    }

    /// Returns a set of shards that has all selected ones.
    pub(super) fn shard_range(&self) -> ShardRange {
        match &self.selection {
            Selection::Records { filters, .. } => filters.shards.range(),
            Selection::Trail { .. } => ShardRange::All,
        }
    }

    /// Returns the namespace that the watch names, if its client can read only a fixed one.
    pub(super) fn fixed_namespace(&self) -> Option<&NamespaceId> {
        match &self.selection {
            Selection::Records { filters, .. } if filters.fixed_only => filters.shards.namespace(),
            Selection::Records { .. } | Selection::Trail { .. } => None,
        }
    }

    /// Refuses a watch of an elastic namespace whose client does not accept ranges.
    pub(super) fn check_readable(&self, mesh: &MeshState) -> Result<(), Error> {
        match self.fixed_namespace().and_then(|id| mesh.namespace(id)) {
            Some(found) if found.elastic.is_some() => Err(client_too_old_error(&found.id)),
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the only id that the watch selects, if it names one.
    pub(super) fn id(&self) -> Option<&str> {
        match &self.selection {
            Selection::Records { filters, .. } => Some(filters.id.as_str()).filter(|id| !id.is_empty()),
            Selection::Trail { .. } => None,
        }
    }

    /// Returns the watch's topics. A revision that names none of them has no message for it.
    pub(super) fn topics(&self) -> Vec<Topic> {
        let Selection::Records { kinds, filters } = &self.selection else {
            return vec![Topic::Trail];
        };
        let of_kind = |kind: &Kind| match (kind, self.id(), self.shard_range()) {
            (Kind::Peer, Some(id), _) => Topic::Peer(topic::hash(id)),
            (Kind::Shard, _, ShardRange::Peer(peer)) => Topic::PeerShards(topic::hash(peer.as_str())),
            (Kind::Shard, _, ShardRange::Namespace(id)) => Topic::NamespaceShards(topic::hash(id.as_str())),
            _ => Topic::Kind(*kind),
        };
        let endpoints = filters.follow_endpoints.then_some(Topic::Endpoints);
        kinds.iter().map(of_kind).chain(endpoints).collect()
    }

    /// Returns true for a watch of shards only. Other watches show records exactly as the audit trail does.
    pub(crate) fn shows_endpoints(&self) -> bool {
        self.kinds() == [Kind::Shard]
    }

    /// Returns true if the watch selects the record.
    fn selects(&self, record: &Record) -> bool {
        let Selection::Records { kinds, filters } = &self.selection else {
            return false;
        };
        let Filters {
            id,
            peers,
            operations,
            clusters,
            approvals,
            namespaces,
            shards,
            plans,
            follow_endpoints: _,
            fixed_only,
            cluster,
        } = &**filters;
        if !kinds.contains(&record.kind()) || !(id.is_empty() || record.id() == *id) {
            return false;
        }
        if self
            .confinement
            .as_ref()
            .is_some_and(|confinement| !confinement.allows(record))
        {
            return false;
        }
        match record {
            Record::Peer(peer) => peers.selects(peer),
            Record::Operation(operation) => operations.selects(operation),
            Record::Cluster(found) => {
                clusters.selects(found) && (cluster.is_empty() || found.id.as_str() == cluster.as_str())
            }
            Record::Approval(approval) => approvals.selects(approval),
            Record::Namespace(namespace) => namespaces.selects(namespace),
            Record::Shard(shard) => shards.selects(shard) && !(*fixed_only && shard.range.is_some()),
            Record::Plan(plan) => plans.selects(plan),
            Record::Config(_)
            | Record::Rebalancer(_)
            | Record::PlanBody(_)
            | Record::Mesh(_)
            | Record::Topology(_)
            | Record::Checkpoint(_)
            | Record::Certificate(_)
            | Record::Revocation(_)
            | Record::Observations(_)
            | Record::Unsaved(_)
            | Record::Unwatched(_)
            | Record::Session(_) => true,
        }
    }

    /// Returns the message for a revision, or `None` if the watch selects nothing in it. `previous` is the audit
    /// chain's hash before it. `current` is the state at that revision or a later one.
    pub(crate) fn event(
        &self,
        recorded: &RecordedUnit,
        previous: Hash,
        mesh: &MeshId,
        current: &MeshState,
    ) -> Option<Event> {
        let changes: Vec<_> = recorded.unit.changes().iter().collect();
        self.event_of(recorded, &changes, previous, mesh, current)
    }

    /// Works like [`Self::event`], but looks only at `candidates`: the revision's changes that name one of the topics.
    pub(super) fn event_of(
        &self,
        recorded: &RecordedUnit,
        candidates: &[&Change],
        previous: Hash,
        mesh: &MeshId,
        current: &MeshState,
    ) -> Option<Event> {
        let position = recorded.unit.position;
        let revision = position.revision.0;
        let bytes = match &self.selection {
            Selection::Records { filters, .. } => {
                let changes = candidates.iter().filter_map(|change| self.change(change, current));
                let mut changes: Vec<_> = changes.collect();
                if self.shows_endpoints() {
                    endpoints::attach(&mut changes, current);
                }
                let followed = if filters.follow_endpoints { candidates } else { &[] };
                let confinement = self.confinement.as_ref();
                let is_watched = |id: &NamespaceId| confinement.is_none_or(|one| one.allows_owners_of(current, id));
                let notices: Vec<_> = followed
                    .iter()
                    .filter_map(|change| endpoints::notice(change, current, is_watched))
                    .collect();
                if changes.is_empty() && notices.is_empty() {
                    return None;
                }
                let is_own = |limited: &LimitedWatch| limited.reach.has_request(current, &recorded.unit);
                let shows_origin = confinement.is_none() || self.limited().is_some_and(is_own);
                let message = v1::watch_message::Message::Unit(unit(recorded, changes, notices, shows_origin));
                frames::encode_grpc(&v1::WatchMessage {
                    message: Some(message),
                    token: self.token(mesh, position),
                    revision,
                })
            }
            Selection::Trail { trail, canonical } => {
                let shown = match self.limited() {
                    Some(limited) => limited.reach.narrow_unit(current, &limited.subject, recorded)?,
                    None => Cow::Borrowed(recorded),
                };
                if !trail.selects(&shown) {
                    return None;
                }
                let record = convert::audit(&shown, previous, *canonical);
                frames::encode_grpc(&v1::WatchAuditMessage {
                    message: Some(v1::watch_audit_message::Message::Record(record)),
                    token: self.token(mesh, position),
                    revision,
                })
            }
        };
        Some(Event::new(position, bytes))
    }

    /// Builds the progress message for a position.
    pub(crate) fn progress(&self, position: Position, epoch: Option<Epoch>, mesh: &MeshId) -> Event {
        let (token, revision) = (self.token(mesh, position), position.revision.0);
        let progress = v1::watch_message::Progress {
            epoch: epoch.map(|epoch| epoch.0),
        };
        let bytes = if self.is_audit() {
            frames::encode_grpc(&v1::WatchAuditMessage {
                message: Some(v1::watch_audit_message::Message::Progress(progress)),
                token,
                revision,
            })
        } else {
            frames::encode_grpc(&v1::WatchMessage {
                message: Some(v1::watch_message::Message::Progress(progress)),
                token,
                revision,
            })
        };
        Event::new(position, bytes)
    }

    /// Builds the first message.
    pub(crate) fn first_message(&self, begun: v1::watch_message::Begun, position: Position, token: String) -> Event {
        let revision = position.revision.0;
        let bytes = if self.is_audit() {
            frames::encode_grpc(&v1::WatchAuditMessage {
                message: Some(v1::watch_audit_message::Message::Begun(begun)),
                token,
                revision,
            })
        } else {
            frames::encode_grpc(&v1::WatchMessage {
                message: Some(v1::watch_message::Message::Begun(begun)),
                token,
                revision,
            })
        };
        Event::new(position, bytes)
    }

    fn change(&self, change: &Change, current: &MeshState) -> Option<v1::watch_message::Change> {
        use v1::watch_message::change::Type;
        let change = match self.limited() {
            Some(limited) => Cow::Owned(limited.reach.narrow_change(current, change)?),
            None => Cow::Borrowed(change),
        };
        let selected = |record: &Option<Record>| record.as_ref().is_some_and(|record| self.selects(record));
        let kind = match (selected(&change.before), selected(&change.after)) {
            (false, false) => return None,
            (false, true) => Type::Added,
            (true, true) => Type::Changed,
            (true, false) => Type::Removed,
        };
        let v1::audit_record::Change {
            kind: word,
            id,
            before,
            after,
        } = api_records::change(&change)?;
        Some(v1::watch_message::Change {
            r#type: kind.into(),
            kind: word,
            id,
            before,
            after,
        })
    }
}

fn client_too_old_error(namespace: &NamespaceId) -> Error {
    let detail = format!("cannot watch elastic namespace `{namespace}`: the client needs release 0.3.0 or later");
    Error::rule("client_too_old", detail, ("no acceptsRanges", "release 0.3.0"))
        .hint("upgrade the SDK or `mesh`; in a client of your own, find shards by `range` and set `acceptsRanges=true`")
}

fn unit(
    recorded: &RecordedUnit,
    changes: Vec<v1::watch_message::Change>,
    endpoint_changes: Vec<v1::watch_message::EndpointChange>,
    shows_audit_fields: bool,
) -> v1::watch_message::Unit {
    let unit = &recorded.unit;
    let origin = &unit.origin;
    let audit_field = |text: &str| {
        if shows_audit_fields {
            text.to_owned()
        } else {
            String::new()
        }
    };
    v1::watch_message::Unit {
        timeline: unit.position.timeline.to_string(),
        action: unit.action.clone(),
        target: audit_field(&unit.target),
        actor: audit_field(&origin.actor),
        reason: audit_field(&origin.reason),
        ticket: audit_field(&origin.ticket),
        request_id: audit_field(&origin.request_id),
        proposed_at: Some(convert::time(unit.stamp.wall_ms)),
        mesh_time_ms: unit.stamp.mesh_time_ms,
        changes,
        endpoint_changes,
    }
}
