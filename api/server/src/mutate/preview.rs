//! The preview of a dry run: its checks, changes and steps.

use http::{HeaderMap, HeaderName, HeaderValue};
use prost::Message as _;
use proto::v1::{self, preview::check::Verdict};
use statemachine::{Check, Outcome, Preview, Record, Revision, Rule, record::OperationState};
use tonic::metadata::BinaryMetadataValue;

use crate::wire::{convert, headers::DRY_RUN};

/// The gRPC metadata key of a preview.
pub(crate) const PREVIEW: &str = "mesh-preview-bin";
/// Maximum size of a preview in metadata. By default clients accept 8 KiB for all headers, and the value is sent in
/// base64.
const METADATA_BYTES_MAX: usize = 4 * 1024;

/// The untruncated preview, passed to the REST response.
#[derive(Debug, Clone)]
pub(crate) struct FullPreview(pub(crate) v1::Preview);

/// Converts a preview. `confirm` is the required confirmation, and `approvers` names the required approvers.
pub(crate) fn to_message(
    preview: &Preview,
    outcome: &Outcome,
    revision: Revision,
    confirm: &str,
    approvers: &str,
) -> v1::Preview {
    let accepted = !matches!(outcome, Outcome::Rejected(_));
    let why = if accepted {
        "it was not asked for, or nothing would change"
    } else {
        "a check before it failed"
    };
    let made = preview.checks.iter().map(evaluated_check);
    let not_made = preview.skipped.iter().map(|rule| skipped_check(rule, why));
    let changes = match outcome {
        Outcome::Applied { changes, .. } => changes.as_slice(),
        _ => &[],
    };
    let new_operation = changes.iter().find_map(|change| match (&change.before, &change.after) {
        (None, Some(Record::Operation(operation))) if operation.state == OperationState::Running => Some(operation),
        _ => None,
    });
    v1::Preview {
        revision: revision.0,
        accepted,
        checks: made.chain(not_made).collect(),
        changes: changes.iter().filter_map(convert::change).collect(),
        steps: new_operation.map_or_else(Vec::new, |operation| convert::operation(operation).steps),
        confirm: confirm.to_owned(),
        needs_approval: approvers.to_owned(),
        ..v1::Preview::default()
    }
}

fn evaluated_check(check: &Check) -> v1::preview::Check {
    let verdict = if check.passed { Verdict::Passed } else { Verdict::Failed };
    v1::preview::Check {
        rule: check.rule.name.to_owned(),
        code: check.rule.code.to_owned(),
        verdict: verdict.into(),
        measured: check.measured.clone(),
        limit: check.limit.clone(),
        detail: String::new(),
    }
}

fn skipped_check(rule: &Rule, why: &str) -> v1::preview::Check {
    v1::preview::Check {
        rule: rule.name.to_owned(),
        code: rule.code.to_owned(),
        verdict: Verdict::NotMade.into(),
        detail: why.to_owned(),
        ..v1::preview::Check::default()
    }
}

/// Marks a response as a dry run and adds its preview, for gRPC and for REST.
pub(crate) fn attach(headers: &mut HeaderMap, extensions: &mut http::Extensions, preview: v1::Preview) {
    headers.insert(DRY_RUN, HeaderValue::from_static("true"));
    put(headers, &preview);
    extensions.insert(FullPreview(preview));
}

/// Puts the preview into metadata, without the changed records if they are too large.
fn put(headers: &mut HeaderMap, preview: &v1::Preview) {
    let value = BinaryMetadataValue::from_bytes(&truncate(preview).encode_to_vec());
    if let Ok(value) = HeaderValue::from_bytes(value.as_encoded_bytes()) {
        headers.insert(HeaderName::from_static(PREVIEW), value);
    }
}

/// Truncates a preview to fit into metadata or status details.
pub(crate) fn truncate(preview: &v1::Preview) -> v1::Preview {
    let mut preview = preview.clone();
    if preview.encoded_len() <= METADATA_BYTES_MAX {
        return preview;
    }
    preview.truncated = true;
    for change in &mut preview.changes {
        (change.before, change.after) = (None, None);
    }
    while preview.encoded_len() > METADATA_BYTES_MAX && preview.changes.pop().is_some() {}
    // A check can quote a selector or a stale ETag, and the request's limits on those are larger.
    for check in &mut preview.checks {
        for text in [&mut check.measured, &mut check.limit] {
            text.truncate(text.floor_char_boundary(128));
        }
    }
    preview
}

#[cfg(test)]
mod tests {
    use tonic::metadata::MetadataMap;

    use super::*;

    #[test]
    fn preview_in_metadata_is_truncated_to_the_limit() {
        let peer = v1::Peer {
            endpoints: vec!["h:1".repeat(100); 4],
            ..v1::Peer::default()
        };
        let record = v1::audit_record::Record {
            record: Some(v1::audit_record::record::Record::Peer(peer)),
        };
        let change = |n: u32| v1::audit_record::Change {
            kind: "peer".into(),
            id: format!("edge-{n}"),
            before: Some(record.clone()),
            after: None,
        };
        let check = v1::preview::Check {
            rule: "the peer exists".into(),
            measured: "x".repeat(3000),
            ..v1::preview::Check::default()
        };
        for count in [0, 1, 5, 900] {
            let preview = v1::Preview {
                changes: (0..count).map(change).collect(),
                checks: vec![check.clone()],
                ..v1::Preview::default()
            };
            let sent = truncate(&preview);
            assert!(sent.encoded_len() <= METADATA_BYTES_MAX, "{count}");
            assert_eq!(sent.truncated, sent != preview, "{count}");
            assert_eq!(sent.checks.len(), 1, "truncation must keep the checks");
            let mut headers = HeaderMap::new();
            put(&mut headers, &preview);
            let metadata = MetadataMap::from_headers(headers);
            let value = metadata.get_bin(PREVIEW).unwrap().to_bytes().unwrap();
            assert_eq!(v1::Preview::decode(value).unwrap(), sent);
        }
    }
}
