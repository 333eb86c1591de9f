//! Record filters, shared by lists and watches.

use proto::v1;
use statemachine::{
    Event, NamespaceId, Outcome, PeerId, RecordedUnit,
    record::{
        Approval, Cluster, ClusterPhase, Kind, Namespace, NamespacePhase, Operation, Peer, PeerStatus, Plan, Shard,
        ShardStatus,
    },
    selector::Selector,
};

use crate::{Error, wire::convert};

/// Filters peers by status, cluster and labels.
#[derive(Debug, Clone, Default)]
pub(crate) struct Peers {
    status: Option<PeerStatus>,
    cluster: String,
    selector: Selector,
}

impl Peers {
    /// Parses the filter. The selector syntax depends on the feature `level`.
    ///
    /// # Errors
    /// `invalid_argument`.
    pub(crate) fn new(status: i32, cluster: &str, selector: &str, level: u32) -> Result<Self, Error> {
        let status =
            v1::peer::Status::try_from(status).map_err(|_| Error::invalid("status", "there is no such status"))?;
        Ok(Self {
            status: convert::peer_status(status),
            cluster: cluster.trim().to_ascii_lowercase(),
            selector: Selector::parse(selector, level)?,
        })
    }

    pub(crate) fn selects(&self, peer: &Peer) -> bool {
        self.status.is_none_or(|status| peer.status == status)
            && (self.cluster.is_empty() || peer.spec.cluster.as_str() == self.cluster)
            && self.selector.matches(&peer.spec.labels)
    }
}

/// Filters operations by state and target.
#[derive(Debug, Clone, Default)]
pub(crate) struct Operations {
    state: v1::operation::State,
    target: String,
}

impl Operations {
    /// # Errors
    /// `invalid_argument`.
    pub(crate) fn new(state: i32, target: &str) -> Result<Self, Error> {
        Ok(Self {
            state: v1::operation::State::try_from(state)
                .map_err(|_| Error::invalid("state", "there is no such state"))?,
            target: target.to_owned(),
        })
    }

    pub(crate) fn selects(&self, operation: &Operation) -> bool {
        convert::is_in_state(operation, self.state)
            && (self.target.is_empty() || matches_target(&self.target, &operation.kind.target()))
    }
}

/// Filters clusters by state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Clusters {
    state: Option<ClusterPhase>,
}

impl Clusters {
    /// # Errors
    /// `invalid_argument`.
    pub(crate) fn new(state: i32) -> Result<Self, Error> {
        let state =
            v1::cluster::State::try_from(state).map_err(|_| Error::invalid("state", "there is no such state"))?;
        Ok(Self {
            state: convert::cluster_phase(state),
        })
    }

    pub(crate) fn selects(&self, cluster: &Cluster) -> bool {
        self.state.is_none_or(|state| cluster.state == state)
    }
}

/// Filters namespaces by phase.
#[derive(Debug, Clone, Default)]
pub(crate) struct Namespaces {
    phase: Option<NamespacePhase>,
}

impl Namespaces {
    /// # Errors
    /// `invalid_argument`.
    pub(crate) fn new(phase: i32) -> Result<Self, Error> {
        let phase =
            v1::namespace::Phase::try_from(phase).map_err(|_| Error::invalid("phase", "there is no such phase"))?;
        Ok(Self {
            phase: convert::namespace_phase(phase),
        })
    }

    pub(crate) fn selects(&self, namespace: &Namespace) -> bool {
        self.phase.is_none_or(|phase| namespace.phase == phase)
    }
}

/// Filters rebalance plans by state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Plans {
    state: v1::rebalance_plan::State,
}

impl Plans {
    /// # Errors
    /// `invalid_argument`.
    pub(crate) fn new(state: i32) -> Result<Self, Error> {
        let state = state
            .try_into()
            .map_err(|_| Error::invalid("state", "there is no such state"))?;
        Ok(Self { state })
    }

    pub(crate) fn selects(&self, plan: &Plan) -> bool {
        self.state == v1::rebalance_plan::State::Unspecified || self.state == convert::plan_state(plan.state)
    }
}

/// Filters shards by namespace, owner, status, involved peer and number. Empty fields match all.
#[derive(Debug, Clone, Default)]
pub(crate) struct Shards {
    namespace: String,
    /// `namespace`, if it is a valid id.
    namespace_id: Option<NamespaceId>,
    owner: String,
    status: Option<ShardStatus>,
    peer: Option<PeerId>,
    index: Option<u32>,
}

impl Shards {
    /// # Errors
    /// `invalid_argument`.
    pub(crate) fn new(
        namespace: &str,
        owner: &str,
        status: i32,
        peer: &str,
        index: Option<u32>,
    ) -> Result<Self, Error> {
        let status =
            v1::shard::Status::try_from(status).map_err(|_| Error::invalid("status", "there is no such status"))?;
        let peer = match peer.is_empty() {
            true => None,
            false => Some(PeerId::new(peer).map_err(|error| Error::invalid("peer", error.to_string()))?),
        };
        if index.is_some() && namespace.is_empty() {
            return Err(Error::invalid("shard", "a shard number needs a namespace"));
        }
        let namespace = namespace.trim().to_ascii_lowercase();
        Ok(Self {
            namespace_id: NamespaceId::new(&namespace).ok(),
            namespace,
            owner: owner.trim().to_ascii_lowercase(),
            status: convert::shard_status(status),
            peer,
            index,
        })
    }

    /// Returns the namespace that the filter names.
    pub(crate) fn namespace(&self) -> Option<&NamespaceId> {
        self.namespace_id.as_ref()
    }

    /// Returns the narrowest indexed set that has all selected shards.
    pub(crate) fn range(&self) -> ShardRange {
        let peer = self.peer.clone().or_else(|| PeerId::new(&self.owner).ok());
        match (peer, self.namespace()) {
            (Some(peer), _) => ShardRange::Peer(peer),
            (None, Some(namespace)) => ShardRange::Namespace(namespace.clone()),
            (None, None) => ShardRange::All,
        }
    }

    pub(crate) fn selects(&self, shard: &Shard) -> bool {
        (self.namespace.is_empty() || shard.id.namespace.as_str() == self.namespace)
            && (self.owner.is_empty() || shard.owner.as_ref().is_some_and(|owner| owner.as_str() == self.owner))
            && self.status.is_none_or(|status| shard.status == status)
            && self.peer.as_ref().is_none_or(|peer| shard.involves(peer))
            && self.index.is_none_or(|index| shard.id.index == index)
    }
}

/// A set of shards that can be found without a scan of the others.
#[derive(Debug)]
pub(crate) enum ShardRange {
    /// The shards that a peer owns, replicates, reads or is about to own.
    Peer(PeerId),
    Namespace(NamespaceId),
    All,
}

/// Filters approval requests by status, target, requester and action. Empty fields match all.
#[derive(Debug, Clone, Default)]
pub(crate) struct Approvals {
    status: v1::approval::Status,
    target: String,
    requester: String,
    action: String,
}

impl Approvals {
    /// # Errors
    /// `invalid_argument`.
    pub(crate) fn new(status: i32, target: &str, requester: &str, action: &str) -> Result<Self, Error> {
        Ok(Self {
            status: v1::approval::Status::try_from(status)
                .map_err(|_| Error::invalid("status", "there is no such status"))?,
            target: target.to_owned(),
            requester: requester.to_owned(),
            action: action.to_owned(),
        })
    }

    pub(crate) fn selects(&self, approval: &Approval) -> bool {
        convert::has_status(approval, self.status)
            && (self.target.is_empty() || matches_target(&self.target, &approval.target))
            && (self.requester.is_empty() || self.requester == approval.requester())
            && (self.action.is_empty() || matches_action(&self.action, &approval.action))
    }
}

/// Filters audit records by actor, target, action, ticket and outcome. Empty fields match all.
#[derive(Debug, Clone, Default)]
pub(crate) struct Trail {
    pub(crate) actor: String,
    pub(crate) target: String,
    pub(crate) action: String,
    pub(crate) ticket: String,
    pub(crate) outcome: v1::audit_record::Outcome,
}

impl Trail {
    pub(crate) fn selects(&self, recorded: &RecordedUnit) -> bool {
        self.selects_command(recorded) || self.selects_refusal(&recorded.unit.outcome)
    }

    /// A search for an actor or a target also finds the batch that holds one of its refused requests.
    fn selects_refusal(&self, outcome: &Outcome) -> bool {
        use v1::audit_record::Outcome::{Rejected, Unspecified};
        let Outcome::Applied { events, .. } = outcome else {
            return false;
        };
        let [Event::RequestsRefused { refusals, .. }] = events.as_slice() else {
            return false;
        };
        let matches = |one: &statemachine::Refusal| {
            (self.actor.is_empty() || self.actor == one.actor)
                && (self.target.is_empty() || matches_target(&self.target, &one.target))
                && (self.action.is_empty()
                    || [one.action.as_str(), "audit.refusals"]
                        .iter()
                        .any(|action| matches_action(&self.action, action)))
        };
        !(self.actor.is_empty() && self.target.is_empty())
            && self.ticket.is_empty()
            && matches!(self.outcome, Unspecified | Rejected)
            && refusals.iter().any(matches)
    }

    fn selects_command(&self, recorded: &RecordedUnit) -> bool {
        let unit = &recorded.unit;
        let outcome = match unit.outcome {
            Outcome::Applied { .. } => v1::audit_record::Outcome::Applied,
            Outcome::Rejected(_) => v1::audit_record::Outcome::Rejected,
            Outcome::Replayed { .. } => v1::audit_record::Outcome::Replayed,
            Outcome::Staged { .. } => v1::audit_record::Outcome::Staged,
        };
        // A decision on an approval request also matches that request's requester, target, action and ticket.
        let staged = unit.approval();
        let field_matches =
            |matches: fn(&str, &str) -> bool, wanted: &str, found: &str, of_request: fn(&Approval) -> &str| {
                wanted.is_empty()
                    || matches(wanted, found)
                    || staged.is_some_and(|approval| matches(wanted, of_request(approval)))
            };
        field_matches(str::eq, &self.actor, &unit.origin.actor, Approval::requester)
            && (field_matches(matches_target, &self.target, &unit.target, |approval| &approval.target)
                || creates_or_ends_plan(&unit.outcome, &self.target))
            && field_matches(matches_action, &self.action, &unit.action, |approval| &approval.action)
            && field_matches(
                str::eq_ignore_ascii_case,
                &self.ticket,
                &unit.origin.ticket,
                |approval| &approval.origin.ticket,
            )
            && (self.outcome == v1::audit_record::Outcome::Unspecified || self.outcome == outcome)
    }
}

/// Returns true if a command created or ended the plan that `target` names. Such a command often has another target.
fn creates_or_ends_plan(outcome: &Outcome, target: &str) -> bool {
    let Outcome::Applied { events, .. } = outcome else {
        return false;
    };
    events.iter().any(|event| {
        matches!(event, Event::PlanCreated(plan) | Event::PlanEnded { plan, .. }
            if matches_record(target, Kind::Plan.as_str(), plan.as_str()))
    })
}

/// Returns true if `wanted` names the target, as `KIND/ID` or as the id alone.
fn matches_target(wanted: &str, target: &str) -> bool {
    wanted == target
        || target
            .split_once('/')
            .is_some_and(|(kind, id)| matches_record(wanted, kind, id))
}

/// Ignores case if the id is always lower case. Other targets hold a subject or a selector, which are case-sensitive.
fn matches_record(wanted: &str, kind: &str, id: &str) -> bool {
    const LOWER_CASE: [Kind; 8] = [
        Kind::Peer,
        Kind::Operation,
        Kind::Cluster,
        Kind::Config,
        Kind::Approval,
        Kind::Namespace,
        Kind::Shard,
        Kind::Plan,
    ];
    let has_lower_case_ids = |kind: &str| LOWER_CASE.iter().any(|known| known.as_str().eq_ignore_ascii_case(kind));
    let is_id = |wanted: &str| wanted == id || (wanted.eq_ignore_ascii_case(id) && has_lower_case_ids(kind));
    let wanted = wanted.trim();
    match wanted.split_once('/') {
        Some((prefix, rest)) if prefix.eq_ignore_ascii_case(kind) => is_id(rest),
        // `peer/1` names a peer, even if a namespace is called `peer`.
        Some((prefix, _)) => is_id(wanted) && !has_lower_case_ids(prefix),
        None => is_id(wanted),
    }
}

/// Compares actions in any case. A hyphen, as in the verbs of `mesh`, counts as an underscore.
fn matches_action(wanted: &str, action: &str) -> bool {
    let fold = |byte: u8| if byte == b'-' { b'_' } else { byte.to_ascii_lowercase() };
    wanted.trim().bytes().map(fold).eq(action.bytes().map(fold))
}
