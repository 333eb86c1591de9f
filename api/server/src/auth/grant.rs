//! Resolves a credential's scopes and subject to permissions.

use proto::methods::Scope;
use statemachine::{LIMITED_SCOPES_MAX, MeshId, PeerId, ServiceId};

use super::{
    Principal, Proof, identity::service_identity, limited::LimitedScope, peer_identity, principal::BACKUP_SCOPE,
};
use crate::limits::permits::PermitHolder;

impl<'a> From<&'a Principal> for PermitHolder<'a> {
    fn from(principal: &'a Principal) -> Self {
        Self {
            subject: &principal.subject,
            is_admin: principal.has_scope(Scope::Admin),
        }
    }
}

/// Checks that a word is a scope, limited or not.
///
/// # Errors
/// The reason why it is not, and the correct form.
pub fn check_scope(word: &str) -> Result<(), String> {
    match Scope::parse(word) {
        Some(_) => Ok(()),
        None if word == BACKUP_SCOPE => Ok(()),
        None => LimitedScope::parse(word).map(drop),
    }
}

/// A caller's permissions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Grant {
    /// The highest hierarchical scope that has no limit.
    scope: Option<Scope>,
    /// The limited scopes that exceed `scope`, one for each limit.
    limited: Vec<LimitedScope>,
    /// The caller's peer id.
    peer: Option<PeerId>,
    /// The service that the caller may join.
    service: Option<ServiceId>,
    /// True with `mesh.backup`.
    has_backup_scope: bool,
}

impl Grant {
    /// Resolves scope words for a subject. Words that are not scopes of a mesh grant nothing.
    ///
    /// # Errors
    /// The scopes include `mesh.peer` or `mesh.join`, but the subject names no peer or service of this mesh. Or too many
    /// scopes are limited.
    pub(super) fn resolve<'a>(
        mesh: &MeshId,
        subject: &str,
        words: impl Iterator<Item = &'a str>,
    ) -> Result<Self, String> {
        let shown = || subject.chars().take(120).collect::<String>();
        let unbound = |scope: Scope, kind: &str| {
            format!(
                "`{scope}` is granted to `{}`, which names no {kind} of this mesh: the subject has to be \
                 `spiffe://{mesh}/{kind}/ID`",
                shown()
            )
        };
        let mut grant = Self::default();
        for word in words {
            match Scope::parse(word) {
                Some(scope @ Scope::Peer) => {
                    grant.peer = Some(peer_identity(mesh, subject).ok_or_else(|| unbound(scope, "peer"))?);
                }
                Some(scope @ Scope::Join) => {
                    grant.service = Some(service_identity(mesh, subject).ok_or_else(|| unbound(scope, "service"))?);
                }
                scope @ Some(Scope::Read | Scope::Observe | Scope::Operate | Scope::Admin) => {
                    grant.scope = grant.scope.max(scope);
                }
                None if word == BACKUP_SCOPE => grant.has_backup_scope = true,
                None => grant.limited.extend(LimitedScope::parse(word).ok()),
            }
        }
        let unlimited = grant.scope;
        grant.limited.retain(|held| Some(held.scope) > unlimited);
        grant
            .limited
            .sort_by(|a, b| a.limit.cmp(&b.limit).then(b.scope.cmp(&a.scope)));
        grant.limited.dedup_by(|a, b| a.limit == b.limit);
        if grant.limited.len() > LIMITED_SCOPES_MAX {
            return Err(format!(
                "`{}` is granted scopes for {} services and namespaces: grant at most {LIMITED_SCOPES_MAX}, or a scope \
                 without a limit",
                shown(),
                grant.limited.len()
            ));
        }
        Ok(grant)
    }

    /// Returns the caller who holds these permissions.
    pub(super) fn into_principal(
        self,
        subject: String,
        proof: Proof,
        issued_s: Option<u64>,
        expires_s: Option<u64>,
    ) -> Principal {
        Principal {
            scope: self.scope,
            limited: self.limited,
            peer: self.peer,
            service: self.service,
            has_backup_scope: self.has_backup_scope,
            issued_s,
            expires_s,
            ..Principal::new(subject, proof)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scopes(words: &str) -> Result<Vec<String>, String> {
        let grant = Grant::resolve(&MeshId::new("m").unwrap(), "ann", words.split(' '))?;
        Ok(grant.into_principal("ann".to_owned(), Proof::Jwt, None, None).scopes())
    }

    #[test]
    fn only_the_highest_scope_of_each_limit_is_kept() {
        let words =
            "mesh.observe:service/a mesh.operate:service/a mesh.read mesh.read:service/b mesh.observe:namespace/a";
        let expected = ["mesh.read", "mesh.operate:service/a", "mesh.observe:namespace/a"];
        assert_eq!(scopes(words).unwrap(), expected);
    }

    #[test]
    fn malformed_words_grant_nothing_and_are_refused_with_their_cause() {
        for (word, cause) in [
            ("mesh.admin:service/a", "can be limited"),
            ("mesh.operate:", "mesh.operate:service/NAME"),
            ("mesh.operate:peer/a", "mesh.operate:service/NAME"),
            ("mesh.operate:service/*", "not a valid id"),
            ("mesh.operate:service/a/b", "not a valid id"),
            ("openid", "use mesh.read"),
        ] {
            assert!(scopes(word).unwrap().is_empty(), "{word}");
            assert!(check_scope(word).unwrap_err().contains(cause), "{word}");
        }
    }

    #[test]
    fn number_of_limited_scopes_is_bounded() {
        let words = |count: usize| Vec::from_iter((0..count).map(|n| format!("mesh.read:service/s{n}"))).join(" ");
        assert_eq!(scopes(&words(LIMITED_SCOPES_MAX)).unwrap().len(), LIMITED_SCOPES_MAX);
        assert!(
            scopes(&words(LIMITED_SCOPES_MAX + 1))
                .unwrap_err()
                .contains("at most 64")
        );
    }
}
