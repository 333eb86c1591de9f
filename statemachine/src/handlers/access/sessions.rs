//! `sessions.begin`, `sessions.end` and `sessions.revoke`: browser sessions.

use crate::{
    BeginLimitedSession, BeginSession, Effects, EndSessions, Handler, Hash, Record, Rejection, Rule, View, check,
    handlers::{check_quota, is_same_subject},
    record::{Approvers, Kind, Meta, Session},
};

/// Maximum number of sessions per subject. Beginning another ends the oldest.
pub const SESSIONS_PER_SUBJECT_MAX: usize = 16;
/// Maximum total number of sessions.
pub const SESSIONS_MAX: u64 = 10_000;
/// Maximum lifetime of a session, in ms.
pub const SESSION_MAX_MS: u64 = 24 * 3_600_000;
/// Maximum number of limited scopes of a session, and so of any caller.
pub const LIMITED_SCOPES_MAX: usize = 64;
/// Maximum length of a limited scope, in bytes.
const SCOPE_BYTES_MAX: usize = 128;
/// Delay between a session's expiry and its deletion. It exceeds the offset between node clocks and mesh time.
const GRACE_MS: u64 = 3_600_000;
/// Maximum number of expired sessions that one command deletes.
const EXPIRED_PER_COMMAND_MAX: usize = 32;

impl Handler for BeginSession {
    fn action(&self) -> &'static str {
        "sessions.begin"
    }

    fn target(&self) -> Option<(Kind, String)> {
        Some((Kind::Session, self.id.to_string()))
    }

    // A session grants no rights that its subject does not already have.
    fn approvers(&self, _mesh: &crate::MeshState) -> Approvers {
        Approvers::None
    }

    fn rules(&self) -> &'static [&'static Rule] {
        &[check::FIELDS_VALID, check::SESSIONS_BELOW_LIMIT]
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        self.begin(view, &[])
    }
}

impl Handler for BeginLimitedSession {
    fn action(&self) -> &'static str {
        self.begin.action()
    }

    fn target(&self) -> Option<(Kind, String)> {
        self.begin.target()
    }

    fn min_feature_level(&self) -> u32 {
        4
    }

    fn approvers(&self, mesh: &crate::MeshState) -> Approvers {
        self.begin.approvers(mesh)
    }

    fn rules(&self) -> &'static [&'static Rule] {
        self.begin.rules()
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        self.begin.begin(view, &self.limited)
    }
}

impl BeginSession {
    fn begin(&self, view: &View<'_>, limited: &[String]) -> Result<Effects, Rejection> {
        let now_ms = view.stamp.mesh_time_ms;
        let form = if self.expires_ms > now_ms.saturating_add(SESSION_MAX_MS + GRACE_MS) {
            Err(Rejection::invalid("lifetime", "a day at most"))
        } else if view.mesh.session(self.id).is_some() {
            Err(Rejection::invalid("id", "there is such a session already"))
        } else if limited.len() > LIMITED_SCOPES_MAX || limited.iter().any(|word| word.len() > SCOPE_BYTES_MAX) {
            let why = format!("at most {LIMITED_SCOPES_MAX} limited scopes, each of at most {SCOPE_BYTES_MAX} bytes");
            Err(Rejection::invalid("scopes", why))
        } else {
            Ok(())
        };
        view.check_result(check::FIELDS_VALID, form)?;
        let is_expired = |session: &&Session| {
            session.expires_ms.saturating_add(GRACE_MS) <= now_ms
                || view.mesh.was_seized_after(session.meta.created.revision)
        };
        let subject = &view.origin.actor;
        let mut own: Vec<&Session> = view
            .mesh
            .sessions()
            .filter(|session| session.subject == *subject)
            .collect();
        own.sort_by_key(|session| session.meta.created.revision);
        let excess = (own.len() + 1).saturating_sub(SESSIONS_PER_SUBJECT_MAX);
        let mut deleted: Vec<Hash> = own.iter().take(excess).map(|session| session.id).collect();
        let old = view.mesh.sessions().filter(is_expired).map(|session| session.id);
        deleted.extend(
            old.filter(|id| !own.iter().take(excess).any(|own| own.id == *id))
                .take(EXPIRED_PER_COMMAND_MAX),
        );
        let remaining = view.mesh.session_count().saturating_sub(deleted.len() as u64);
        check_quota(view, check::SESSIONS_BELOW_LIMIT, "sessions", remaining, SESSIONS_MAX)?;
        let session = Session {
            id: self.id,
            subject: subject.clone(),
            held: self.held,
            expires_ms: self.expires_ms,
            meta: Meta::default(),
            limited: limited.to_vec(),
        };
        let effects = Effects::default().put(Record::Session(session.into()));
        Ok(deleted
            .into_iter()
            .fold(effects, |effects, id| effects.delete(Kind::Session, id.to_string())))
    }
}

impl Handler for EndSessions {
    fn action(&self) -> &'static str {
        match self.id {
            Some(_) => "sessions.end",
            None => "sessions.revoke",
        }
    }

    fn target(&self) -> Option<(Kind, String)> {
        self.id.map(|id| (Kind::Session, id.to_string()))
    }

    // Revoking access must never wait for approval.
    fn approvers(&self, _mesh: &crate::MeshState) -> Approvers {
        Approvers::None
    }

    fn allows_unproven_requester(&self) -> bool {
        true
    }

    fn audit_target(&self) -> String {
        format!("sessions/{}", self.subject)
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        let is_subject = |subject: &str| match view.mesh.feature_level() >= 5 {
            true => is_same_subject(subject, &self.subject),
            false => subject == self.subject,
        };
        let ended = view
            .mesh
            .sessions()
            .filter(|session| is_subject(&session.subject) && self.id.is_none_or(|id| session.id == id));
        Ok(ended.fold(Effects::default(), |effects, session| {
            effects.delete(Kind::Session, session.id.to_string())
        }))
    }
}
