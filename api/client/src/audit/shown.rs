//! Compares what a node or an archive shows of a revision with what was hashed: the readable form is made anew from the
//! canonical bytes, and no field may contradict it.
//!
//! Only data and stable codes count. Sentences for people, and what a program derives from a record besides, are those
//! of the release that showed them; an archive does not have the fields that the contract got since either.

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
    record::{Config, definition},
};

/// The highest field number that each message had in its first release. An archive may lack what has a higher one, and
/// messages that are not listed.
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

/// How a readable form stands to what was hashed.
pub(super) enum Shown {
    /// It says the same.
    Same,
    /// It says the same, in another sentence than this program would write.
    Reworded,
    /// It contradicts in this field.
    Contradicts(String),
}

/// Compares a readable form with what `unit` says.
pub(super) fn compare(unit: &Unit, shown: &v1::AuditRecord) -> Shown {
    let said = api_records::of_unit_to_verify(unit);
    // Without `..`: a field that the contract gets has to be thought of here, and an archive may lack it.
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
        ("revision", *revision == said.revision),
        ("timeline", *timeline == said.timeline),
        ("actor", *actor == said.actor),
        ("action", *action == said.action),
        ("target", *target == said.target),
        ("outcome", *outcome == said.outcome),
        ("code", *code == said.code),
        ("reason", *reason == said.reason),
        ("ticket", *ticket == said.ticket),
        ("requestId", *request_id == said.request_id),
        ("transport", *transport == said.transport),
        ("node", *node == said.node),
        ("receivedAt", *received_at == said.received_at),
        ("proposedAt", *proposed_at == said.proposed_at),
        ("meshTimeMs", *mesh_time_ms == said.mesh_time_ms),
        ("approval", *approval == said.approval),
        ("requester", *requester == said.requester),
    ];
    let differs = fields
        .iter()
        .find(|(_, same)| !same)
        .map(|(field, _)| (*field).to_owned());
    match differs.or_else(|| in_changes(&said.changes, changes)) {
        Some(field) => Shown::Contradicts(field),
        None if *detail == said.detail => Shown::Same,
        None => Shown::Reworded,
    }
}

/// The first contradiction in the records that were changed.
fn in_changes(said: &[Change], shown: &[Change]) -> Option<String> {
    if said.len() != shown.len() {
        return Some("changes".to_owned());
    }
    let mut pairs = said.iter().zip(shown).enumerate();
    pairs.find_map(|(at, (said, shown))| {
        if said == shown {
            return None;
        }
        let reflected = |change: &Change| proto::json::dynamic(&data_of(change)).ok();
        let field = match (reflected(said), reflected(shown)) {
            (Some(said), Some(shown)) => contradiction(&said, &shown, &is_later)?,
            _ => String::new(),
        };
        Some(format!("changes[{at}].{field}"))
    })
}

/// A change without what a program adds to the records.
fn data_of(change: &Change) -> Change {
    let mut change = change.clone();
    for record in [&mut change.before, &mut change.after] {
        match record.as_mut().and_then(|Record { record }| record.as_mut()) {
            Some(Form::Approval(approval)) => approval.hint.clear(),
            Some(Form::Cluster(cluster)) => cluster.readiness = Readiness::Unspecified.into(),
            Some(Form::Config(config)) => config.items = stored(&config.items),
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

/// The settings that were set, under the names that they are stored under. Defaults, ranges and descriptions are a program's.
fn stored(items: &[v1::Setting]) -> Vec<v1::Setting> {
    let set = items.iter().filter(|item| item.source() == Source::Set);
    let mut stored: Vec<v1::Setting> = set
        .map(|item| {
            let known = definition(&item.name);
            v1::Setting {
                name: known.map_or(item.name.as_str(), |known| known.stored()).to_owned(),
                value: item.value,
                // An address has no number: its text is the value.
                text: if item.name == Config::WITNESS {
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
    // A renamed setting is shown under its former name as well.
    stored.dedup();
    stored
}

/// The first field in which `shown` contradicts `said`. It may lack what came later.
fn contradiction(
    said: &DynamicMessage,
    shown: &DynamicMessage,
    is_later: &dyn Fn(&FieldDescriptor) -> bool,
) -> Option<String> {
    said.descriptor().fields().find_map(|field| {
        let name = field.json_name();
        let (is_said, is_shown) = (said.has_field(&field), shown.has_field(&field));
        let (says, shows) = (said.get_field(&field), shown.get_field(&field));
        if (is_said, &says) == (is_shown, &shows) || !is_shown && is_later(&field) {
            return None;
        }
        match (&*says, &*shows) {
            (Value::Message(says), Value::Message(shows)) if is_said && is_shown => {
                contradiction(says, shows, is_later).map(|inner| format!("{name}.{inner}"))
            }
            // Such as a record of a kind that the contract had no message for.
            (Value::Message(says), _) if is_said && has_only(says, is_later) => None,
            (Value::List(says), Value::List(shows)) if says.len() == shows.len() => {
                let mut pairs = says.iter().zip(shows).enumerate();
                pairs.find_map(|(at, pair)| match pair {
                    (Value::Message(says), Value::Message(shows)) => {
                        contradiction(says, shows, is_later).map(|inner| format!("{name}[{at}].{inner}"))
                    }
                    (says, shows) => (says != shows).then(|| format!("{name}[{at}]")),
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
fn has_only(message: &DynamicMessage, is_later: &dyn Fn(&FieldDescriptor) -> bool) -> bool {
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

    /// As if `Peer.status_reason` had come with this release, and the archive with the one before.
    #[test]
    fn archive_may_lack_later_fields_and_no_others() {
        let later = |field: &FieldDescriptor| field.full_name() == "meshkit.v1.Peer.status_reason";
        let said = peer("kernel", "op-1");
        assert_eq!(contradiction(&said, &said, &later), None);
        assert_eq!(contradiction(&said, &peer("", "op-1"), &later), None);
        let contradicts = |shown| contradiction(&said, &shown, &later);
        assert_eq!(
            contradicts(peer("fan", "op-1")).as_deref(),
            Some("after.peer.statusReason")
        );
        assert_eq!(contradicts(peer("", "")).as_deref(), Some("after.peer.operation"));
        let mut without = said.clone();
        without.clear_field_by_name("after");
        assert_eq!(contradicts(without.clone()).as_deref(), Some("after"));
        // A kind of record that the contract got a message for.
        let kind = |field: &FieldDescriptor| field.full_name() == "meshkit.v1.AuditRecord.Record.peer";
        assert_eq!(contradiction(&said, &without, &kind), None);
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
        let differs = |edit| in_changes(&changes(|_| {}), &changes(edit));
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
            assert_eq!(in_changes(&joined, &other), Some(format!("changes{field}")));
            assert_eq!(in_changes(&other, &joined), Some(format!("changes{field}")));
        }
        let released = changes("", "", Ownership::Unspecified);
        assert_eq!(in_changes(&changes("", "", Ownership::Exclusive), &released), None);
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
