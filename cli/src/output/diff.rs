//! Field-by-field diff of a record, for dry runs.

use std::collections::BTreeMap;

use prost::{Message, Name};
use proto::v1::audit_record;
use serde_json::Value;

use super::{sanitize, style};
use crate::failure::Failure;

/// Metadata fields that change with every mutation and are left out of a diff.
const IGNORED_FIELDS: [&str; 5] = ["etag", "changedAt", "changedRevision", "createdAt", "createdRevision"];

/// One field that differs.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct Difference {
    /// `status`, `labels.zone`
    pub field: String,
    /// `None` if the field was added.
    pub before: Option<String>,
    /// `None` if the field was removed.
    pub after: Option<String>,
}

/// Returns the fields that differ between two states of a record. An absent record differs in every non-empty field.
pub fn between<M: Message + Name>(before: Option<&M>, after: Option<&M>) -> Result<Vec<Difference>, Failure> {
    Ok(between_fields(&flatten(before)?, &flatten(after)?))
}

/// Returns the fields that differ between two sets of values.
pub fn between_fields(before: &BTreeMap<String, String>, after: &BTreeMap<String, String>) -> Vec<Difference> {
    let fields: std::collections::BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    fields
        .into_iter()
        .filter(|field| before.get(*field) != after.get(*field))
        .map(|field| Difference {
            field: field.clone(),
            before: before.get(field).cloned(),
            after: after.get(field).cloned(),
        })
        .collect()
}

/// One line for each difference: `  status: active -> cordoned`, `+ zone: a`, `- gpu: yes`.
pub fn render(differences: &[Difference], colour: bool) -> String {
    let mut out = String::new();
    for difference in differences {
        let field = sanitize(&difference.field);
        let line = match (
            difference.before.as_deref().map(sanitize),
            difference.after.as_deref().map(sanitize),
        ) {
            (Some(before), Some(after)) => {
                style::paint(colour, style::YELLOW, &format!("  ~ {field}: {before} -> {after}"))
            }
            (None, Some(after)) => style::paint(colour, style::GREEN, &format!("  + {field}: {after}")),
            (Some(before), None) => style::paint(colour, style::RED, &format!("  - {field}: {before}")),
            (None, None) => continue,
        };
        out.push_str(&line);
        out.push('\n');
    }
    out
}

/// Flattens a message into its leaf values by path. Empty fields are omitted.
fn flatten<M: Message + Name>(message: Option<&M>) -> Result<BTreeMap<String, String>, Failure> {
    let mut leaves = BTreeMap::new();
    if let Some(message) = message {
        let value = proto::json::to_value(message)
            .map_err(|error| Failure::new("internal", format!("cannot compare the record: {error}"), "use -o json"))?;
        collect(&value, String::new(), &mut leaves);
        leaves.retain(|field, _| !IGNORED_FIELDS.contains(&field.as_str()));
    }
    Ok(leaves)
}

fn collect(value: &Value, path: String, leaves: &mut BTreeMap<String, String>) {
    let text = match value {
        Value::Null => return,
        // This flag only qualifies the health of a dead peer.
        Value::Bool(false) if path == "stopped" => return,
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
        Value::Array(items) => items.iter().map(to_text).collect::<Vec<_>>().join(", "),
        Value::Bool(_) | Value::Number(_) | Value::String(_) => to_text(value),
    };
    let text = format_field(&path, text);
    if !text.is_empty() {
        leaves.insert(path, sanitize(&text).into_owned());
    }
}

/// Formats a field's value for display. An enum value becomes lower case, without its enum's name as a prefix.
pub fn format_field(field: &str, text: String) -> String {
    match enum_name(field, &text) {
        Some(_) if text.ends_with("_UNSPECIFIED") => super::enum_label(&text),
        Some(name) => super::enum_label(text.strip_prefix(&(name.to_ascii_uppercase() + "_")).unwrap_or(&text)),
        None => text,
    }
}

/// Returns the enum's name if some kind of record has an enum at the path `field`, and `value` belongs to it.
fn enum_name(field: &str, value: &str) -> Option<String> {
    proto::descriptor::<audit_record::Record>().fields().find_map(|record| {
        let kind = field.split('.').try_fold(record.kind(), |kind, name| {
            Some(kind.as_message()?.get_field_by_json_name(name)?.kind())
        })?;
        let descriptor = kind.as_enum()?;
        descriptor.get_value_by_name(value)?;
        Some(descriptor.name().to_owned())
    })
}

fn to_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use proto::v1::{Peer, peer::Status};

    use super::*;

    #[test]
    fn enum_values_are_lower_case_and_user_text_is_unchanged() {
        for (field, value, shown) in [
            ("status", "ACTIVE", "active"),
            ("status", "STATUS_UNSPECIFIED", "-"),
            ("ownership", "OWNERSHIP_EXCLUSIVE", "exclusive"),
            ("kind", "DRAIN_PEER", "drain peer"),
            ("labels.status", "ACTIVE", "ACTIVE"),
            ("role", "ACTIVE", "ACTIVE"),
        ] {
            assert_eq!(format_field(field, value.to_owned()), shown, "{field}");
        }
    }

    #[test]
    fn only_what_differs_is_shown() {
        let mut before = Peer {
            id: "p1".into(),
            version: 1,
            status: Status::Active.into(),
            ..Peer::default()
        };
        before.labels.insert("gpu".into(), "yes".into());
        let mut after = before.clone();
        after.status = Status::Cordoned.into();
        after.labels.clear();
        after.labels.insert("zone".into(), "a\u{7}".into());
        let differences = between(Some(&before), Some(&after)).unwrap_or_default();
        let shown = render(&differences, false);
        assert_eq!(
            shown,
            "  - labels.gpu: yes\n  + labels.zone: a\\u{7}\n  ~ status: active -> cordoned\n"
        );
        assert!(between(Some(&before), Some(&before)).is_ok_and(|d| d.is_empty()));
        assert!(between(None, Some(&before)).is_ok_and(|d| d.iter().all(|d| d.before.is_none())));
    }
}
