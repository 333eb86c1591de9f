//! Revocations in the contract's form.

use proto::v1;
use statemachine::{Change, Record, record::Revocation};

use crate::time;

/// Converts a revocation.
#[must_use]
pub fn revocation(record: &Revocation) -> v1::Revocation {
    v1::Revocation {
        subject: record.subject.clone(),
        not_before: Some(time(record.not_before_s.saturating_mul(1_000))),
        revoked_by: record.actor.clone(),
        reason: record.reason.clone(),
        version: record.meta.version,
        etag: record.meta.etag().to_string(),
        changed_at: Some(time(record.meta.changed_wall_ms)),
        changed_revision: record.meta.changed.revision.0,
    }
}

/// Describes a change for the audit trail, if it is the change of a revocation.
pub(crate) fn describe(change: &Change) -> Option<String> {
    let (record, verdict) = match (&change.before, &change.after) {
        (_, Some(Record::Revocation(record))) => (record, "revoked"),
        (Some(Record::Revocation(record)), None) => (record, "accepted again"),
        _ => return None,
    };
    let not_before = time(record.not_before_s.saturating_mul(1_000));
    Some(format!("credentials issued before {not_before} are {verdict}"))
}
