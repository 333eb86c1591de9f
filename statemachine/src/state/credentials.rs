//! Queries that decide if a credential is still accepted.

use super::MeshState;
use crate::{
    Hash, PeerId,
    record::{JoinedProcess, Revocation, Session},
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

    /// Returns true if this is the hash of a joined peer's current secret, and no revocation covers the secret.
    /// The secret of a dead process also ends when its key rules are outdated.
    #[must_use]
    pub fn accepts_peer_secret(&self, id: &PeerId, secret_hash: Hash) -> bool {
        let Some(peer) = self.peer(id) else {
            return false;
        };
        let Some(joined) = peer.joined.as_deref() else {
            return false;
        };
        let of_credential = self.revocation(&joined.subject);
        joined.secret_hash == Some(secret_hash)
            && !of_credential.is_some_and(|revocation| revocation.covers(joined.credential_issued_s))
            && !self.is_peer_revoked(id, joined)
            && !self.has_outdated_keys(peer)
    }

    /// Returns true if the peer's own subject was revoked after this process joined.
    pub(crate) fn is_peer_revoked(&self, id: &PeerId, joined: &JoinedProcess) -> bool {
        let mesh = self.mesh().filter(|_| !self.revocations.is_empty());
        let revocation = mesh.and_then(|mesh| self.revocation(&format!("spiffe://{}/peer/{id}", mesh.id)));
        revocation.is_some_and(|revocation| {
            revocation.meta.changed.revision > joined.revision && revocation.covers(Some(joined.at.wall_ms / 1_000))
        })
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
