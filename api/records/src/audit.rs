//! Revisions as entries of the audit trail.

use proto::v1;
use statemachine::{
    Change, Event, Hash, Outcome, Record, RecordedUnit, Unit,
    record::{Approval, ApprovalState, RebalancePolicy},
};

use crate::{
    approval, cluster, config, namespace, namespace::rebalance_policy, operation, peer, plan_head, rebalancer,
    revocation, shard, time, topology,
};

/// Converts one revision to an audit record. `previous` is the chain's hash before it. If `canonical` is set, the
/// record includes the hashed bytes.
#[must_use]
pub fn audit(recorded: &RecordedUnit, previous: Hash, canonical: bool) -> v1::AuditRecord {
    let mut shown = unit_record(&recorded.unit);
    if canonical {
        shown.canonical = recorded.bytes.to_vec();
        omit_unverifiable_fields(&mut shown);
    }

    v1::AuditRecord {
        hash: recorded.chain.to_string(),
        previous_hash: previous.to_string(),
        ..shown
    }
}

/// Leaves out a peer's `stopped`, a namespace's `store`, and its rules for the rebalancer if they are the defaults.
///
/// `mesh audit verify` of 0.5.0 expects them to be absent beside the canonical bytes, and otherwise calls the trail broken.
fn omit_unverifiable_fields(shown: &mut v1::AuditRecord) {
    use v1::audit_record::record::Record as Form;
    let records = shown
        .changes
        .iter_mut()
        .flat_map(|change| [&mut change.before, &mut change.after]);
    for record in records.flatten() {
        match &mut record.record {
            Some(Form::Peer(peer)) => peer.stopped = false,
            Some(Form::Namespace(namespace)) => {
                let defaults = rebalance_policy(&RebalancePolicy::default());
                namespace.rebalance.take_if(|rules| *rules == defaults);
                namespace.store = None;
            }
            _ => {}
        }
    }
}

/// Converts a unit to an audit record without hashes and canonical bytes.
#[must_use]
pub fn unit_record(unit: &Unit) -> v1::AuditRecord {
    v1::AuditRecord {
        changes: unit.changes().iter().filter_map(change).collect(),
        ..unit_record_without_changes(unit)
    }
}

/// Converts a unit like [`unit_record`], but skips the changed records, which are most of the work.
#[must_use]
pub fn unit_record_without_changes(unit: &Unit) -> v1::AuditRecord {
    let origin = &unit.origin;
    let (outcome, code, detail) = outcome(unit);
    let (approval_id, requester) = approval_and_requester(unit);
    v1::AuditRecord {
        revision: unit.position.revision.0,
        timeline: unit.position.timeline.to_string(),
        actor: origin.actor.clone(),
        action: unit.action.clone(),
        target: unit.target.clone(),
        outcome: outcome.into(),
        code,
        detail,
        reason: origin.reason.clone(),
        ticket: origin.ticket.clone(),
        request_id: origin.request_id.clone(),
        transport: origin.transport.clone(),
        node: origin.node.to_string(),
        received_at: Some(time(origin.received_wall_ms)),
        proposed_at: Some(time(unit.stamp.wall_ms)),
        mesh_time_ms: unit.stamp.mesh_time_ms,
        changes: Vec::new(),
        hash: String::new(),
        previous_hash: String::new(),
        canonical: Vec::new(),
        approval: approval_id,
        requester,
    }
}

/// Returns the id and the requester of the approval request that a unit concerns.
fn approval_and_requester(unit: &Unit) -> (String, String) {
    let changed = unit.approval();
    let requester = changed.map_or("", |approval| approval.requester()).to_owned();
    match &unit.outcome {
        // A repeated request is already pending, so the unit has no changed approval record.
        Outcome::Staged { approval, .. } => (approval.to_string(), unit.origin.actor.clone()),
        _ => (
            changed.map_or_else(String::new, |approval| approval.id.to_string()),
            requester,
        ),
    }
}

fn outcome(unit: &Unit) -> (v1::audit_record::Outcome, String, String) {
    match &unit.outcome {
        Outcome::Applied { changes, events } => {
            let refused = events.iter().find_map(|event| match event {
                Event::RequestsRefused { refusals, suppressed } => Some((refusals, suppressed)),
                _ => None,
            });
            let detail = match refused {
                Some((refusals, suppressed)) => {
                    let lines = refusals
                        .iter()
                        .map(|one| format!("{} {} {}: {}", one.actor, one.action, one.target, one.code));
                    let more = (*suppressed > 0).then(|| format!("and {suppressed} more"));
                    lines.chain(more).collect::<Vec<_>>().join("; ")
                }
                None if changes.is_empty() && events.is_empty() => "unchanged".to_owned(),
                None => unit
                    .approval()
                    .map(describe_decision)
                    .or_else(|| changes.iter().find_map(revocation::describe))
                    .unwrap_or_else(|| describe_events(events)),
            };
            (v1::audit_record::Outcome::Applied, String::new(), detail)
        }
        Outcome::Rejected(rejection) => (
            v1::audit_record::Outcome::Rejected,
            rejection.code().to_owned(),
            rejection.detail(),
        ),
        Outcome::Staged { approval, .. } => (
            v1::audit_record::Outcome::Staged,
            String::new(),
            format!("waits for approval as {approval}"),
        ),
        Outcome::Replayed { of } => (
            v1::audit_record::Outcome::Replayed,
            String::new(),
            format!("a retry of what revision {of} answered"),
        ),
    }
}

/// Describes a unit's rebalancing, resizing and replication events in one line; empty if it has none.
fn describe_events(events: &[Event]) -> String {
    /// One unit can hold a guardrail hit for each of many peers.
    const SHOWN_MAX: usize = 5;
    let mut lines = events.iter().filter_map(|event| match event {
        Event::PlanCreated(plan) => Some(format!("plan {plan} created")),
        Event::PlanApproved { plan, actor } => Some(format!("plan {plan} approved by {actor}")),
        Event::PlanStarted(plan) => Some(format!("plan {plan} started")),
        Event::PlanPaused(plan) => Some(format!("plan {plan} paused")),
        Event::PlanResumed(plan) => Some(format!("plan {plan} resumed")),
        Event::PlanEnded { plan, state } => Some(format!("plan {plan} {}", state.as_str())),
        Event::GuardrailHit { guardrail, .. } => {
            Some(format!("guardrail {}: {}", guardrail.rule.name(), guardrail.detail()))
        }
        Event::RebalancerChanged(state) => Some(format!("rebalancer state {}", state.as_str())),
        Event::ShardSplit { shard, into } => Some(format!("{shard} split into {}", join(into))),
        Event::ShardsMerged { left, right, into } => Some(format!("{left} and {right} merged into {into}")),
        Event::ShardReadersChanged { shard, readers } if readers.is_empty() => Some(format!("{shard} has no readers")),
        Event::ShardReadersChanged { shard, readers } => Some(format!("{shard} is read by {}", join(readers))),
        Event::UnsavedReported { namespace, detail, .. } => {
            Some(format!("unsaved changes in {namespace} are lost: {detail}"))
        }
        Event::KeyRestartOrdered { key_hash } => Some(format!("restart of the key with the hash {key_hash:016x}")),
        Event::KeyStopOrdered { key_hash } => Some(format!("stop of the key with the hash {key_hash:016x}")),
        other => topology::describe(other),
    });
    let mut shown: Vec<String> = lines.by_ref().take(SHOWN_MAX).collect();
    let more = lines.count();
    shown.extend((more > 0).then(|| format!("and {more} more")));
    shown.join("; ")
}

fn join(items: &[impl ToString]) -> String {
    items.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Describes the decision on an approval request.
fn describe_decision(approval: &Approval) -> String {
    let (action, target, requester) = (&approval.action, &approval.target, approval.requester());
    match approval.state {
        ApprovalState::Pending => format!(
            "{action} {target} for {requester}: {} of {} agreed",
            approval.approval_count(),
            approval.approvers.count()
        ),
        ApprovalState::Approved => format!("carried out {action} {target} for {requester}"),
        ApprovalState::Rejected | ApprovalState::Expired | ApprovalState::Stale => {
            format!("{action} {target} for {requester}: {}", approval.detail)
        }
    }
}

/// Converts one record's change. Returns `None` if the change names no record.
#[must_use]
pub fn change(change: &Change) -> Option<v1::audit_record::Change> {
    let (kind, id) = change.key()?;
    Some(v1::audit_record::Change {
        kind: kind.as_str().to_owned(),
        id,
        before: change.before.as_ref().and_then(record),
        after: change.after.as_ref().and_then(record),
    })
}

/// Converts a record. Returns `None` if the contract has no message for its kind; only the canonical bytes show it
/// then.
#[must_use]
pub fn record(record: &Record) -> Option<v1::audit_record::Record> {
    use v1::audit_record::record::Record as Form;
    let form = match record {
        Record::Peer(stored) => Form::Peer(peer(stored)),
        Record::Operation(stored) => Form::Operation(operation(stored)),
        Record::Cluster(stored) => Form::Cluster(cluster(stored)),
        Record::Config(stored) => Form::Config(config(stored)),
        Record::Approval(stored) => Form::Approval(approval(stored)),
        Record::Namespace(stored) => Form::Namespace(namespace(stored)),
        Record::Shard(stored) => Form::Shard(shard(stored)),
        Record::Plan(stored) => Form::RebalancePlan(plan_head(stored)),
        Record::Rebalancer(stored) => Form::Rebalancer(rebalancer(stored)),
        Record::Topology(stored) => Form::Topology(topology::topology(stored)),
        Record::Mesh(_)
        | Record::Checkpoint(_)
        | Record::Certificate(_)
        | Record::Session(_)
        | Record::Revocation(_)
        | Record::Observations(_)
        | Record::Unsaved(_)
        | Record::Unwatched(_)
        | Record::PlanBody(_) => {
            return None;
        }
    };
    Some(v1::audit_record::Record { record: Some(form) })
}

#[cfg(test)]
mod tests {
    use v1::audit_record::record::Record as Form;

    use super::*;

    fn with_records(stopped: bool, rules: [Option<&RebalancePolicy>; 2]) -> v1::AuditRecord {
        let peer = Form::Peer(v1::Peer {
            stopped,
            ..v1::Peer::default()
        });
        let namespaces = rules.map(|rules| {
            Form::Namespace(v1::Namespace {
                rebalance: rules.map(rebalance_policy),
                ..v1::Namespace::default()
            })
        });
        let changes = namespaces.into_iter().chain([peer]).map(|form| {
            let record = Some(v1::audit_record::Record { record: Some(form) });
            v1::audit_record::Change {
                before: record.clone(),
                after: record,
                ..v1::audit_record::Change::default()
            }
        });
        v1::AuditRecord {
            changes: changes.collect(),
            ..v1::AuditRecord::default()
        }
    }

    #[test]
    fn record_to_verify_has_no_stopped_peer_and_only_a_namespaces_own_rules() {
        let defaults = RebalancePolicy::default();
        let own = RebalancePolicy {
            enabled: !defaults.enabled,
            ..RebalancePolicy::default()
        };

        let mut shown = with_records(true, [Some(&defaults), Some(&own)]);
        omit_unverifiable_fields(&mut shown);

        assert_eq!(shown, with_records(false, [None, Some(&own)]));
    }
}
