//! The authenticated caller and its scopes.

use proto::{codes::Code, methods::Scope};
use statemachine::{Hash, PeerId, ServiceId};

use super::{limited::LimitedScope, rule_id::RuleId};
use crate::{Error, error::FormerCredential};

/// The scope that only saves backups and archives the audit trail. No RPC needs it, because `mesh.admin` allows both too.
pub(crate) const BACKUP_SCOPE: &str = "mesh.backup";

/// A caller's authentication method.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Proof {
    /// A signed token.
    Jwt,
    /// A client certificate and a binding.
    Certificate,
    /// A connection from the same machine, if the node is configured to accept that.
    Loopback,
    /// A browser's session cookie, obtained in exchange for a token.
    Session,
    /// The secret that a peer received when it joined.
    PeerSecret,
}

impl Proof {
    /// `jwt`, `certificate`, `loopback`, `session` or `peer_secret`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Jwt => "jwt",
            Self::Certificate => "certificate",
            Self::Loopback => "loopback",
            Self::Session => "session",
            Self::PeerSecret => "peer_secret",
        }
    }

    /// Parses the name of an authentication method.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        [
            Self::Jwt,
            Self::Certificate,
            Self::Loopback,
            Self::Session,
            Self::PeerSecret,
        ]
        .into_iter()
        .find(|proof| proof.as_str() == text)
    }
}

/// An authenticated caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Principal {
    /// Subject after binding: `alice`, `spiffe://mesh-1/client/ci`.
    pub subject: String,
    /// The highest hierarchical scope that has no limit, if any.
    pub scope: Option<Scope>,
    /// The scopes above `scope` that are limited to a service or namespace.
    pub limited: Vec<LimitedScope>,
    /// The caller's peer id, if it holds `mesh.peer`.
    pub peer: Option<PeerId>,
    /// The service that the caller may join, with `mesh.join`.
    pub service: Option<ServiceId>,
    /// The service that the caller has joined, if it shows its peer secret. The secret cannot join another peer.
    pub(crate) joined: Option<ServiceId>,
    /// True if the caller holds `mesh.backup`.
    pub(crate) has_backup_scope: bool,
    /// The hash of the caller's peer secret. It identifies one process among those that have used the peer's name.
    pub secret_hash: Option<Hash>,
    /// The authentication method.
    pub proof: Proof,
    /// The issue time of the token or certificate, in seconds since 1970, if it is known.
    pub issued_s: Option<u64>,
    /// The credential's expiry, in seconds since 1970.
    pub expires_s: Option<u64>,
    /// The session id, if the credential is a session.
    pub session: Option<String>,
    /// The grants or the binding that the scopes come from.
    pub(crate) rules: Vec<RuleId>,
    /// True for a person's token from a provider.
    pub(crate) is_sign_in: bool,
}

impl Principal {
    /// Returns a caller without any rights.
    pub(crate) fn new(subject: String, proof: Proof) -> Self {
        Self {
            subject,
            scope: None,
            limited: Vec::new(),
            peer: None,
            service: None,
            joined: None,
            has_backup_scope: false,
            secret_hash: None,
            proof,
            issued_s: None,
            expires_s: None,
            session: None,
            rules: Vec::new(),
            is_sign_in: false,
        }
    }

    /// Returns the service whose namespaces the caller may follow, as a router does.
    pub(crate) fn own_service(&self) -> Option<&ServiceId> {
        self.service.as_ref().or(self.joined.as_ref())
    }

    /// Names this caller in the refusal of its expired or revoked credential, if that is the credential of a service.
    ///
    /// The credential's signature must have been checked, because the mesh reports such a refusal.
    pub(super) fn name_in(&self, mut error: Error) -> Error {
        if let Some(service) = &self.service
            && error.code() == Code::CredentialExpired
        {
            error.former_credential = Some(Box::new(FormerCredential {
                subject: self.subject.clone(),
                service: service.clone(),
            }));
        }
        error
    }

    /// Returns true if a scope word is one of the caller's highest scopes.
    pub(super) fn depends_on(&self, word: &str) -> bool {
        match Scope::parse(word) {
            Some(scope) => [self.scope, self.bound_scope()].contains(&Some(scope)),
            None if word == BACKUP_SCOPE => self.has_backup_scope,
            None => LimitedScope::parse(word).is_ok_and(|scope| self.limited.contains(&scope)),
        }
    }

    /// Returns true if the caller holds the scope.
    #[must_use]
    pub fn has_scope(&self, scope: Scope) -> bool {
        match scope {
            // Outside the hierarchy: no other scope lets a caller act as a peer.
            Scope::Peer => self.peer.is_some(),
            Scope::Join => self.service.is_some() || self.has_scope(Scope::Admin),
            Scope::Read | Scope::Observe | Scope::Operate | Scope::Admin => {
                self.scope.is_some_and(|held| held >= scope)
            }
        }
    }

    /// Refuses a caller that does not hold `scope`.
    pub(crate) fn require(&self, scope: Scope) -> Result<(), Error> {
        if self.has_scope(scope) {
            return Ok(());
        }
        let error = Error::scope_missing(scope, &self.describe_scopes());
        Err(match self.limited.iter().any(|held| held.scope >= scope) {
            true => error.hint(format!(
                "this call reaches beyond your services and namespaces: ask an operator who holds {scope} without a limit"
            )),
            false => error,
        })
    }

    /// Names the subject and its highest scopes, for a refusal.
    pub(super) fn describe_scopes(&self) -> String {
        let unlimited = self.scope.into_iter().chain(self.bound_scope());
        let held: Vec<String> = unlimited
            .map(|scope| scope.to_string())
            .chain(self.narrow_scopes())
            .collect();
        match held.as_slice() {
            [] => format!("`{}` holds none", self.subject),
            // Errors travel in headers, which have a size limit.
            [first, _, _, _, _, ..] => format!("`{}` holds {first} and {} others", self.subject, held.len() - 1),
            _ => format!("`{}` holds {}", self.subject, held.join(" and ")),
        }
    }

    /// Returns `mesh.peer` or `mesh.join` if the credential is bound to a peer or a service.
    fn bound_scope(&self) -> Option<Scope> {
        let join = self.service.as_ref().map(|_| Scope::Join);
        self.peer.as_ref().map(|_| Scope::Peer).or(join)
    }

    /// Returns the scopes that allow only a part of a hierarchical one: `mesh.backup` and the limited scopes.
    fn narrow_scopes(&self) -> impl Iterator<Item = String> {
        let backup = self.has_backup_scope.then(|| BACKUP_SCOPE.to_owned());
        backup.into_iter().chain(self.limited.iter().map(ToString::to_string))
    }

    /// Returns all scopes held, including implied lower ones, and then the narrow scopes.
    #[must_use]
    pub fn scopes(&self) -> Vec<String> {
        self.bound_scope()
            .into_iter()
            .chain(Scope::LADDER)
            .filter(|scope| self.has_scope(*scope))
            .map(|scope| scope.to_string())
            .chain(self.narrow_scopes())
            .collect()
    }
}
