//! Checks a record's readable form, from a node or an archive, against its hashed bytes. The form is rebuilt from the
//! canonical bytes, and no field may contradict it.
//!
//! Only data and stable codes are compared. Human-readable text and derived values depend on the release that wrote
//! them. An archive also lacks fields that were added to the contract later.

use prost_reflect::{DynamicMessage, FieldDescriptor, ReflectMessage as _, Value};
use proto::v1::{
    self,
    audit_record::{Change, Record, record::Record as Form},
    cluster::Readiness,
    namespace::Ownership,
    setting::Source,
};
use statemachine::{
    Unit,
    record::{Config, TicketRule, definition},
};

/// The highest field number of each message in its first release. An archive may lack higher fields and unlisted
/// messages.
const FIRST_RELEASE: &[(&str, u32)] = &[
    ("meshkit.v1.AuditRecord.Change", 4),
    ("meshkit.v1.AuditRecord.Record", 7),
    ("meshkit.v1.Approval", 26),
    ("meshkit.v1.Approval.Decision", 5),
    ("meshkit.v1.Approval.Dependency", 2),
    ("meshkit.v1.Cluster", 16),
    ("meshkit.v1.Config", 6),
    ("meshkit.v1.Failover", 5),
    ("meshkit.v1.FencingToken", 2),
    ("meshkit.v1.Guardrail", 8),
    ("meshkit.v1.Namespace", 16),
    ("meshkit.v1.Namespace.Policy", 4),
    ("meshkit.v1.Namespace.RebalancePolicy", 8),
    ("meshkit.v1.Operation", 25),
    ("meshkit.v1.Operation.Item", 3),
    ("meshkit.v1.Operation.Step", 2),
    ("meshkit.v1.Peer", 19),
    ("meshkit.v1.RebalancePlan", 27),
    ("meshkit.v1.RebalancePlan.Progress", 6),
    ("meshkit.v1.Rebalancer", 11),
    ("meshkit.v1.Rebalancer.Outlier", 5),
    ("meshkit.v1.Setting", 11),
    ("meshkit.v1.Shard", 16),
    ("meshkit.v1.Shard.Move", 7),
    ("meshkit.v1.Topology", 11),
    ("meshkit.v1.Topology.Cluster", 5),
    ("meshkit.v1.Topology.Import", 3),
];

/// Later fields that an archive must not lack: every release that can store a value in them also shows it.
const ALWAYS_SHOWN: &[&str] = &[
    "meshkit.v1.Namespace.ownership",
    "meshkit.v1.Namespace.service",
    "meshkit.v1.Peer.service",
];

/// The result of comparing a readable form with the hashed bytes.
pub(super) enum Comparison {
    /// They match.
    Same,
    /// The data matches, but the text differs from this release's wording.
    Reworded,
    /// They differ in this field.
    Contradicts(String),
}

/// Compares a readable form with `unit`.
pub(super) fn compare(unit: &Unit, shown: &v1::AuditRecord) -> Comparison {
    let hashed = api_records::unit_record(unit);
    // No `..`, so that a new field in the contract must be handled here. An archive may lack it.
    let v1::AuditRecord {
        revision,
        timeline,
        actor,
        action,
        target,
        outcome,
        code,
        detail,
        reason,
        ticket,
        request_id,
        transport,
        node,
        received_at,
        proposed_at,
        mesh_time_ms,
        changes,
        hash: _,
        previous_hash: _,
        canonical: _,
        approval,
        requester,
    } = shown;
    let fields = [
        ("revision", *revision == hashed.revision),
        ("timeline", *timeline == hashed.timeline),
        ("actor", *actor == hashed.actor),
        ("action", *action == hashed.action),
        ("target", *target == hashed.target),
        ("outcome", *outcome == hashed.outcome),
        ("code", *code == hashed.code),
        ("reason", *reason == hashed.reason),
        ("ticket", *ticket == hashed.ticket),
        ("requestId", *request_id == hashed.request_id),
        ("transport", *transport == hashed.transport),
        ("node", *node == hashed.node),
        ("receivedAt", *received_at == hashed.received_at),
        ("proposedAt", *proposed_at == hashed.proposed_at),
        ("meshTimeMs", *mesh_time_ms == hashed.mesh_time_ms),
        ("approval", *approval == hashed.approval),
        ("requester", *requester == hashed.requester),
    ];
    let differs = fields
        .iter()
        .find(|(_, same)| !same)
        .map(|(field, _)| (*field).to_owned());
    match differs.or_else(|| compare_changes(&hashed.changes, changes)) {
        Some(field) => Comparison::Contradicts(field),
        None if *detail == hashed.detail => Comparison::Same,
        None => Comparison::Reworded,
    }
}

/// Returns the first contradiction in the changed records.
fn compare_changes(hashed: &[Change], shown: &[Change]) -> Option<String> {
    if hashed.len() != shown.len() {
        return Some("changes".to_owned());
    }
    let mut pairs = hashed.iter().zip(shown).enumerate();
    pairs.find_map(|(index, (hashed, shown))| {
        if hashed == shown {
            return None;
        }
        let reflected = |change: &Change| proto::json::dynamic(&strip_text(change)).ok();
        let field = match (reflected(hashed), reflected(shown)) {
            (Some(hashed), Some(shown)) => contradiction(&hashed, &shown, &is_later)?,
            _ => String::new(),
        };
        Some(format!("changes[{index}].{field}"))
    })
}

/// Returns a change without derived values and human-readable text.
fn strip_text(change: &Change) -> Change {
    let mut change = change.clone();
    for record in [&mut change.before, &mut change.after] {
        match record.as_mut().and_then(|Record { record }| record.as_mut()) {
            Some(Form::Approval(approval)) => approval.hint.clear(),
            Some(Form::Cluster(cluster)) => cluster.readiness = Readiness::Unspecified.into(),
            Some(Form::Config(config)) => config.items = stored_settings(&config.items),
            Some(Form::Namespace(namespace)) if namespace.ownership() == Ownership::Exclusive => {
                namespace.set_ownership(Ownership::Unspecified);
            }
            Some(Form::RebalancePlan(plan)) => {
                plan.outcome.clear();
                plan.throttled.iter_mut().for_each(clear_sentences);
                if let Some(progress) = &mut plan.progress {
                    progress.time_left = None;
                }
            }
            Some(Form::Rebalancer(rebalancer)) => rebalancer.guardrails.iter_mut().for_each(clear_sentences),
            Some(Form::Peer(_) | Form::Operation(_) | Form::Namespace(_) | Form::Shard(_) | Form::Topology(_))
            | None => {}
        }
    }
    change
}

fn clear_sentences(guardrail: &mut v1::Guardrail) {
    guardrail.detail.clear();
    guardrail.hint.clear();
}

/// Returns the explicitly set settings. Defaults, ranges and descriptions depend on the release.
fn stored_settings(items: &[v1::Setting]) -> Vec<v1::Setting> {
    let set = items.iter().filter(|item| item.source() == Source::Set);
    let mut stored: Vec<v1::Setting> = set
        .map(|item| {
            let known = definition(&item.name);
            v1::Setting {
                name: item.name.clone(),
                value: item.value,
                // These settings have no numeric value, so their text is compared.
                text: if [Config::WITNESS, TicketRule::ACTIONS, TicketRule::PATTERN].contains(&item.name.as_str()) {
                    item.text.clone()
                } else {
                    String::new()
                },
                choice: known.map_or_else(String::new, |_| item.choice.clone()),
                ..v1::Setting::default()
            }
        })
        .collect();
    stored.sort_by(|one, other| one.name.cmp(&other.name));
    stored
}

/// Returns the first field in which `shown` contradicts `hashed`. Fields that were added later may be missing.
fn contradiction(
    hashed: &DynamicMessage,
    shown: &DynamicMessage,
    is_later: &dyn Fn(&FieldDescriptor) -> bool,
) -> Option<String> {
    hashed.descriptor().fields().find_map(|field| {
        let name = field.json_name();
        let (is_hashed, is_shown) = (hashed.has_field(&field), shown.has_field(&field));
        let (expected, actual) = (hashed.get_field(&field), shown.get_field(&field));
        if (is_hashed, &expected) == (is_shown, &actual) || !is_shown && is_later(&field) {
            return None;
        }
        match (&*expected, &*actual) {
            (Value::Message(expected), Value::Message(actual)) if is_hashed && is_shown => {
                contradiction(expected, actual, is_later).map(|inner| format!("{name}.{inner}"))
            }
            // For example, a record of a kind for which the contract had no message yet.
            (Value::Message(expected), _) if is_hashed && has_only_later_fields(expected, is_later) => None,
            (Value::List(expected), Value::List(actual)) if expected.len() == actual.len() => {
                let mut pairs = expected.iter().zip(actual).enumerate();
                pairs.find_map(|(index, pair)| match pair {
                    (Value::Message(expected), Value::Message(actual)) => {
                        contradiction(expected, actual, is_later).map(|inner| format!("{name}[{index}].{inner}"))
                    }
                    (expected, actual) => (expected != actual).then(|| format!("{name}[{index}]")),
                })
            }
            _ => Some(name.to_owned()),
        }
    })
}

/// Returns true if an archive may lack a field, because it was added after the first release of its message.
fn is_later(field: &FieldDescriptor) -> bool {
    if ALWAYS_SHOWN.contains(&field.full_name()) {
        return false;
    }
    let message = field.parent_message();
    let listed = FIRST_RELEASE.iter().find(|(name, _)| *name == message.full_name());
    listed.map_or(message.package_name() == "meshkit.v1", |(_, highest)| {
        field.number() > *highest
    })
}

/// Returns true if a message has fields, and all of them were added later.
fn has_only_later_fields(message: &DynamicMessage, is_later: &dyn Fn(&FieldDescriptor) -> bool) -> bool {
    let mut fields = message.fields().peekable();
    fields.peek().is_some() && fields.all(|(field, _)| is_later(&field))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(status_reason: &str, operation: &str) -> DynamicMessage {
        let peer = v1::Peer {
            id: "p1".into(),
            status_reason: status_reason.into(),
            operation: operation.into(),
            ..v1::Peer::default()
        };
        let record = Some(Form::Peer(peer));
        let change = Change {
            kind: "peer".into(),
            id: "p1".into(),
            before: None,
            after: Some(Record { record }),
        };
        proto::json::dynamic(&change).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Simulates an archive from a release before `Peer.status_reason` was added.
    #[test]
    fn archive_may_lack_later_fields_and_no_others() {
        let later = |field: &FieldDescriptor| field.full_name() == "meshkit.v1.Peer.status_reason";
        let hashed = peer("kernel", "op-1");
        assert_eq!(contradiction(&hashed, &hashed, &later), None);
        assert_eq!(contradiction(&hashed, &peer("", "op-1"), &later), None);
        let contradicts = |shown| contradiction(&hashed, &shown, &later);
        assert_eq!(
            contradicts(peer("fan", "op-1")).as_deref(),
            Some("after.peer.statusReason")
        );
        assert_eq!(contradicts(peer("", "")).as_deref(), Some("after.peer.operation"));
        let mut without = hashed.clone();
        without.clear_field_by_name("after");
        assert_eq!(contradicts(without.clone()).as_deref(), Some("after"));
        // A kind of record that was added to the contract later.
        let kind = |field: &FieldDescriptor| field.full_name() == "meshkit.v1.AuditRecord.Record.peer";
        assert_eq!(contradiction(&hashed, &without, &kind), None);
    }

    #[test]
    fn plan_may_differ_in_sentences_but_not_in_data() {
        let changes = |edit: fn(&mut v1::RebalancePlan)| {
            let mut plan = v1::RebalancePlan {
                approved_by: vec!["bob".into()],
                outcome: "2 of 2 moves done".into(),
                throttled: Some(v1::Guardrail {
                    rule: "latency".into(),
                    ..v1::Guardrail::default()
                }),
                ..v1::RebalancePlan::default()
            };
            edit(&mut plan);
            let record = Some(Form::RebalancePlan(plan));
            [Change {
                after: Some(Record { record }),
                ..Change::default()
            }]
        };
        let differs = |edit| compare_changes(&changes(|_| {}), &changes(edit));
        assert_eq!(differs(|plan| plan.outcome = "all done".into()), None);
        assert_eq!(
            differs(|plan| plan.throttled.get_or_insert_default().hint = "wait".into()),
            None
        );
        let field = |name| Some(format!("changes[0].after.rebalancePlan.{name}"));
        assert_eq!(differs(|plan| plan.approved_by.clear()), field("approvedBy"));
        assert_eq!(differs(|plan| plan.throttled = None), field("throttled"));
    }

    #[test]
    fn service_and_affinity_cannot_be_added_altered_or_left_out() {
        let changes = |peer_service: &str, service: &str, ownership: Ownership| {
            let peer = Form::Peer(v1::Peer {
                service: peer_service.into(),
                ..v1::Peer::default()
            });
            let namespace = Form::Namespace(v1::Namespace {
                service: service.into(),
                ownership: ownership.into(),
                ..v1::Namespace::default()
            });
            [peer, namespace].map(|record| Change {
                after: Some(Record { record: Some(record) }),
                ..Change::default()
            })
        };
        let joined = changes("a", "a", Ownership::Affinity);
        for (other, field) in [
            (changes("", "a", Ownership::Affinity), "[0].after.peer.service"),
            (changes("b", "a", Ownership::Affinity), "[0].after.peer.service"),
            (changes("a", "", Ownership::Affinity), "[1].after.namespace.service"),
            (changes("a", "a", Ownership::Exclusive), "[1].after.namespace.ownership"),
            (
                changes("a", "a", Ownership::Unspecified),
                "[1].after.namespace.ownership",
            ),
        ] {
            assert_eq!(compare_changes(&joined, &other), Some(format!("changes{field}")));
            assert_eq!(compare_changes(&other, &joined), Some(format!("changes{field}")));
        }
        let released = changes("", "", Ownership::Unspecified);
        assert_eq!(compare_changes(&changes("", "", Ownership::Exclusive), &released), None);
    }

    /// Nodes leave both fields out beside the canonical bytes.
    #[test]
    fn stopped_and_rebalance_rules_may_be_left_out_but_not_added() {
        let changes = |stopped: bool, has_rules: bool| {
            let peer = Form::Peer(v1::Peer {
                stopped,
                ..v1::Peer::default()
            });
            let namespace = Form::Namespace(v1::Namespace {
                rebalance: has_rules.then(v1::namespace::RebalancePolicy::default),
                ..v1::Namespace::default()
            });
            [peer, namespace].map(|record| Change {
                after: Some(Record { record: Some(record) }),
                ..Change::default()
            })
        };
        let without = changes(false, false);
        assert_eq!(compare_changes(&changes(true, true), &without), None);
        for (added, field) in [
            (changes(true, false), "[0].after.peer.stopped"),
            (changes(false, true), "[1].after.namespace.rebalance"),
        ] {
            assert_eq!(compare_changes(&without, &added), Some(format!("changes{field}")));
        }
    }

    #[test]
    fn fields_of_the_first_release_are_still_there() {
        for (name, highest) in FIRST_RELEASE {
            let message = proto::pool().get_message_by_name(name);
            let message = message.unwrap_or_else(|| panic!("{name} is gone"));
            assert!(
                message.get_field(*highest).is_some(),
                "field {highest} of {name} is gone"
            );
        }
    }
}
