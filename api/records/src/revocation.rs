//! Revocations in the contract's form.

use proto::v1;
use statemachine::{Change, Record, record::Revocation};

use crate::time;

/// Converts a revocation.
#[must_use]
pub fn revocation(found: &Revocation) -> v1::Revocation {
    v1::Revocation {
        subject: found.subject.clone(),
        not_before: Some(time(found.not_before_s.saturating_mul(1_000))),
        revoked_by: found.actor.clone(),
        reason: found.reason.clone(),
        version: found.meta.version,
        etag: found.meta.etag().to_string(),
        changed_at: Some(time(found.meta.changed_wall_ms)),
        changed_revision: found.meta.changed.revision.0,
    }
}

/// Describes a change for the audit trail, if it is the change of a revocation.
pub(crate) fn describe(change: &Change) -> Option<String> {
    let (found, verdict) = match (&change.before, &change.after) {
        (_, Some(Record::Revocation(found))) => (found, "revoked"),
        (Some(Record::Revocation(found)), None) => (found, "accepted again"),
        _ => return None,
    };
    let not_before = time(found.not_before_s.saturating_mul(1_000));
    Some(format!("credentials issued before {not_before} are {verdict}"))
}
