//! Queries that decide if a credential is still accepted.

use super::MeshState;
use crate::{
    Hash,
    record::{Revocation, Session},
};

impl MeshState {
    /// Returns a subject's revocation.
    #[must_use]
    pub fn revocation(&self, subject: &str) -> Option<&Revocation> {
        self.revocations.get(subject).map(|row| &*row.record)
    }

    /// Returns all revocations, ordered by subject.
    pub fn revocations(&self) -> impl Iterator<Item = &Revocation> {
        self.revocations.values().map(|row| &*row.record)
    }

    /// Returns a session, unless history was cut after it began. The lost history may have ended it.
    ///
    /// Handlers use [`Self::session`] instead, so that entries of released feature levels apply unchanged.
    #[must_use]
    pub fn accepted_session(&self, id: Hash) -> Option<&Session> {
        self.session(id).filter(|session| {
            let newest_first = self.timelines().iter().rev();
            newest_first
                .take_while(|timeline| timeline.id != session.meta.created.timeline)
                .all(|timeline| self.is_clean(timeline))
        })
    }
}
