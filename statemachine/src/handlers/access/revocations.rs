//! `credentials.revoke` and `revocations.lift`

use crate::{
    Effects, EndSessions, Handler, LiftRevocation, Record, Rejection, RevokeCredentials, Rule, View, check,
    handlers::{check_quota, require_found},
    record::{Kind, Meta, Revocation},
};

/// Maximum number of subjects with a revocation.
pub const REVOCATIONS_MAX: u64 = 1_000;
/// Maximum length of a revoked subject, in bytes.
const SUBJECT_BYTES_MAX: usize = 1_024;

/// Checks that a caller could have this subject.
///
/// # Errors
/// `invalid_argument`
pub fn check_subject(subject: &str) -> Result<(), Rejection> {
    if subject.is_empty() || subject.len() > SUBJECT_BYTES_MAX || subject.chars().any(char::is_control) {
        let why = format!("a subject has 1 to {SUBJECT_BYTES_MAX} bytes and no control characters");
        return Err(Rejection::invalid("subject", why));
    }
    if subject.starts_with("system:") {
        let why = "subjects that start with `system:` have no credentials";
        return Err(Rejection::invalid("subject", why));
    }
    Ok(())
}

/// Returns true if a revocation of one subject also covers the other. Capitals in an e-mail address do not count.
#[must_use]
pub fn is_same_subject(one: &str, other: &str) -> bool {
    one == other || one.eq_ignore_ascii_case(other) && one.contains('@')
}

impl Handler for RevokeCredentials {
    fn action(&self) -> &'static str {
        "credentials.revoke"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Revocation, self.subject.clone()))
    }

    fn min_feature_level(&self) -> u32 {
        3
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[check::FIELDS_VALID, check::REVOCATIONS_BELOW_LIMIT]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        // Issuers use wall clocks, and mesh time lags behind them after an outage.
        let next_second = view.stamp.wall_ms / 1_000 + 1;
        let not_before_s = self.not_before_s.unwrap_or(next_second);
        let time = match not_before_s <= next_second {
            true => Ok(()),
            false => Err(Rejection::invalid(
                "notBefore",
                "the time is in the future, so new credentials would be refused too; omit it to mean now",
            )),
        };
        view.check_result(check::FIELDS_VALID, check_subject(&self.subject).and(time))?;
        let subject = self.subject.clone();
        let ended = EndSessions { subject, id: None }.validate(view)?;
        match view.mesh.revocation(&self.subject) {
            Some(before) if before.not_before_s >= not_before_s => return Ok(ended),
            Some(_) => {}
            None => {
                let count = view.mesh.revocations().count() as u64;
                check_quota(
                    view,
                    check::REVOCATIONS_BELOW_LIMIT,
                    "revocations",
                    count,
                    REVOCATIONS_MAX,
                )?;
            }
        }
        let revocation = Revocation {
            subject: self.subject.clone(),
            not_before_s,
            actor: view.origin.actor.clone(),
            reason: view.origin.reason.clone(),
            meta: Meta::default(),
        };
        Ok(ended.put(Record::Revocation(revocation.into())))
    }
}

impl Handler for LiftRevocation {
    fn action(&self) -> &'static str {
        "revocations.lift"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Revocation, self.subject.clone()))
    }

    fn min_feature_level(&self) -> u32 {
        3
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[check::REVOCATION_EXISTS]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let revocation = view.mesh.revocation(&self.subject);
        require_found(view, check::REVOCATION_EXISTS, revocation, "revocation", &self.subject)?;
        Ok(Effects::default().delete(Kind::Revocation, &self.subject))
    }
}
