//! Computes the field-level changes that a pending approval request would make.

use std::collections::BTreeMap;

use proto::{json, v1};
use serde_json::Value;
use statemachine::{
    ChangeNodes, Command, Effects, MeshState, OperationId, Record,
    record::{Approval, Config, Kind, Settings, definition},
    staging, target_of,
};

use crate::{services::history_loss::RetainedHistory, wire::convert};

/// Maximum number of records shown.
const SHOWN_MAX: usize = 200;
/// Bookkeeping fields, which are omitted because every change affects them.
const BOOKKEEPING: [&str; 6] = [
    "version",
    "etag",
    "changedAt",
    "changedRevision",
    "createdAt",
    "createdRevision",
];

/// Converts an approval request, with its current effects or the reason why it is stale. Also returns the retained
/// history, if the request changes it.
pub(crate) fn approval(mesh: &MeshState, approval: &Approval) -> (v1::Approval, Option<RetainedHistory>) {
    let (mut message, mut retained) = (convert::approval(approval), None);
    if !approval.is_pending() {
        return (message, retained);
    }
    match staging::replan(mesh, approval) {
        Ok(effects) => {
            message.effects = describe_effects(mesh, approval, &effects);
            retained = effects.puts.iter().find_map(|put| match put {
                Record::Config(config) => Some(RetainedHistory::BySettings(
                    Settings::from_overrides(&config.overrides).into(),
                )),
                Record::Mesh(mesh) => Some(RetainedHistory::From(mesh.floor)),
                _ => None,
            });
        }
        Err(stale) => message.stale_because = stale.to_string(),
    }
    (message, retained)
}

fn describe_effects(mesh: &MeshState, approval: &Approval, effects: &Effects) -> Vec<v1::approval::Effect> {
    // An operation gets its id when it begins.
    let placeholder = OperationId::at(approval.asked).to_string();
    let mask_new_id = |text: &str| text.replace(&placeholder, "(new)");
    let puts = effects
        .puts
        .iter()
        .filter(|put| put.kind() != Kind::Topology)
        .map(|put| (put.kind(), put.id(), Some(put)));
    let deletes = effects.deletes.iter();
    let deletes =
        deletes.filter(|(kind, _)| matches!(kind, Kind::Peer | Kind::Cluster | Kind::Revocation | Kind::Shard));
    let deletes = deletes.map(|(kind, id)| (*kind, id.clone(), None));
    let outside = match &approval.command {
        Command::ChangeNodes(change) => Some(node_change_effect(change)),
        _ => None,
    };
    let record_effects = puts.chain(deletes).take(SHOWN_MAX).map(|(kind, id, after)| {
        let before = mesh
            .record(kind, &id)
            .map(|record| flatten_record(&record))
            .unwrap_or_default();
        let after = after.map(flatten_record).unwrap_or_default();
        let names = before
            .keys()
            .chain(after.keys().filter(|name| !before.contains_key(*name)));
        let differs = names.filter(|name| before.get(*name) != after.get(*name));
        let text = |fields: &BTreeMap<String, String>, name| {
            fields.get(name).map(|text| mask_new_id(text)).unwrap_or_default()
        };
        let in_words = |name: &str, value: &str| match (kind, value.parse()) {
            (Kind::Config, Ok(value)) => {
                definition(name).map_or_else(String::new, |definition| convert::setting_text(definition, value))
            }
            _ => String::new(),
        };
        let mut differences: Vec<_> = differs
            .map(|name| {
                let (before, after) = (text(&before, name), text(&after, name));
                v1::approval::Difference {
                    field: name.clone(),
                    before_text: in_words(name, &before),
                    after_text: in_words(name, &after),
                    before,
                    after,
                }
            })
            .collect();
        differences.sort_by(|a, b| a.field.cmp(&b.field));
        v1::approval::Effect {
            record: mask_new_id(&target_of(kind, &id)),
            differences,
        }
    });
    outside.into_iter().chain(record_effects).collect()
}

/// Describes a change to the nodes, which affects no mesh record.
fn node_change_effect(change: &ChangeNodes) -> v1::approval::Effect {
    let terms = change.terms.iter().map(|(name, value)| v1::approval::Difference {
        field: name.clone(),
        after: value.clone(),
        ..v1::approval::Difference::default()
    });
    v1::approval::Effect {
        record: change.subject.clone(),
        differences: terms.collect(),
    }
}

/// Flattens a record's JSON form into values by path. Empty values are omitted.
fn flatten_record(record: &Record) -> BTreeMap<String, String> {
    let value = match record {
        Record::Peer(peer) => json::to_value(&convert::peer(peer)),
        Record::Operation(operation) => json::to_value(&convert::operation(operation)),
        Record::Cluster(cluster) => json::to_value(&convert::cluster(cluster)),
        Record::Config(config) => Ok(settings(config)),
        Record::Namespace(namespace) => json::to_value(&convert::namespace(namespace)),
        Record::Shard(shard) => json::to_value(&convert::shard(shard)),
        Record::Revocation(revocation) => json::to_value(&api_records::revocation(revocation)),
        Record::Mesh(mesh) => Ok(serde_json::json!({
            "featureLevel": mesh.feature_level, "oldestRevision": mesh.floor.0,
        })),
        Record::Checkpoint(_)
        | Record::Certificate(_)
        | Record::Approval(_)
        | Record::Session(_)
        | Record::Observations(_)
        | Record::Unsaved(_)
        | Record::Unwatched(_)
        | Record::Topology(_)
        | Record::Plan(_)
        | Record::PlanBody(_)
        | Record::Rebalancer(_) => Ok(Value::Null),
    };
    let mut leaves = BTreeMap::new();
    collect(&value.unwrap_or_default(), String::new(), &mut leaves);
    leaves.retain(|name, _| !BOOKKEEPING.contains(&name.as_str()));
    leaves
}

fn settings(config: &Config) -> Value {
    let items = convert::config(config).items.into_iter();
    let shown = items.map(|item| {
        let value = match item.choice.is_empty() {
            true if item.name == Config::WITNESS => Value::from(item.text),
            true => Value::from(item.value),
            false => Value::from(item.choice),
        };
        (item.name, value)
    });
    Value::Object(shown.collect())
}

fn collect(value: &Value, path: String, leaves: &mut BTreeMap<String, String>) {
    let plain = |value: &Value| match value {
        Value::String(text) => text.clone(),
        Value::Object(step) if step.contains_key("name") => {
            step.get("name").and_then(Value::as_str).unwrap_or_default().to_owned()
        }
        other => other.to_string(),
    };
    let text = match value {
        Value::Null => return,
        Value::Object(members) => {
            for (name, value) in members {
                let path = if path.is_empty() {
                    name.clone()
                } else {
                    format!("{path}.{name}")
                };
                collect(value, path, leaves);
            }
            return;
        }
        Value::Array(items) => items.iter().map(plain).collect::<Vec<_>>().join(", "),
        Value::Bool(_) | Value::Number(_) | Value::String(_) => plain(value),
    };
    if !text.is_empty() {
        leaves.insert(path, text);
    }
}
