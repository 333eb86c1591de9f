//! Notes the tokens and client certificates that callers present, so that the status can warn before they expire.
//!
//! The mesh does not issue these credentials, so it learns of one only when it is used.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::atomic::{AtomicU64, Ordering},
};

use parking_lot::Mutex;

use super::{Principal, Proof};
use crate::ports::{Credential, Presented};

const DAY_S: u64 = 86_400;
/// A credential counts as unused after this time, or after a quarter of a shorter life. A daily job stays listed.
const UNUSED_AFTER_S: u64 = 2 * DAY_S;
/// Credentials that last up to a week are those of people, unless they name a service or a peer.
const PERSONAL_LIFETIME_BELOW_S: u64 = 8 * DAY_S;
/// Maximum number of credentials. Beyond it, those that expire last are dropped.
const CREDENTIALS_MAX: usize = 4_096;
/// A credential that is presented all the time takes the lock once in this time.
const NOTE_EVERY_S: u64 = 10;

/// The credentials that callers have presented to this node.
pub(super) struct CredentialsInUse {
    /// Hashes of a credential and the period in which it was last noted.
    noted: Box<[AtomicU64]>,
    /// By expiry, kind and subject.
    credentials: Mutex<BTreeMap<(u64, &'static str, String), Credential>>,
}

impl Default for CredentialsInUse {
    fn default() -> Self {
        Self {
            noted: (0..CREDENTIALS_MAX).map(|_| AtomicU64::new(0)).collect(),
            credentials: Mutex::default(),
        }
    }
}

impl CredentialsInUse {
    /// Notes that a caller was authenticated. This runs for every request.
    pub(super) fn note(&self, principal: &Principal, now_s: u64) {
        let (Some(kind), Some(expires_s)) = (kind_to_list(principal), principal.expires_s) else {
            return;
        };

        let mut hasher = DefaultHasher::new();
        (&principal.subject, expires_s, now_s / NOTE_EVERY_S).hash(&mut hasher);
        let hash = hasher.finish();
        let slot = &self.noted[hash as usize % CREDENTIALS_MAX];
        if slot.load(Ordering::Relaxed) == hash {
            return;
        }
        slot.store(hash, Ordering::Relaxed);

        let mut credentials = self.credentials.lock();
        let key = (expires_s, kind, principal.subject.clone());
        let credential = credentials.entry(key).or_insert_with(|| Credential {
            kind: kind.to_owned(),
            holder: principal.subject.clone(),
            service: principal.service.as_ref().map(ToString::to_string).unwrap_or_default(),
            issued_s: principal.issued_s.unwrap_or(0),
            expires_s,
            presented: None,
        });
        credential.presented = Some(Presented {
            first_s: credential.presented.map_or(now_s, |earlier| earlier.first_s),
            last_s: now_s,
        });

        if credentials.len() > CREDENTIALS_MAX {
            credentials.pop_last();
        }
    }

    /// Returns the credentials that were presented lately, and forgets the others.
    pub(super) fn list(&self, now_s: u64) -> Vec<Credential> {
        let mut credentials = self.credentials.lock();
        credentials.retain(|_, credential| is_in_use(credential, now_s));
        credentials.values().cloned().collect()
    }
}

/// Returns true for a host's own credential, and for a caller's that was presented lately.
pub(crate) fn is_in_use(credential: &Credential, now_s: u64) -> bool {
    let unused_after_s = UNUSED_AFTER_S.min(credential.lifetime_s() / 4);
    credential
        .presented
        .is_none_or(|presented| now_s.saturating_sub(presented.last_s) <= unused_after_s)
}

/// Returns the kind of the caller's credential, if an operator has to renew it.
fn kind_to_list(principal: &Principal) -> Option<&'static str> {
    let kind = match principal.proof {
        // Only a provider's token has rules, and the provider renews it.
        Proof::Jwt if principal.rules.is_empty() => Credential::TOKEN,
        Proof::Certificate => Credential::CLIENT,
        Proof::Jwt | Proof::Loopback | Proof::Session | Proof::PeerSecret => return None,
    };

    let lifetime_s = principal.expires_s?.saturating_sub(principal.issued_s.unwrap_or(0));
    let is_of_program = principal.service.is_some() || principal.peer.is_some();
    (is_of_program || lifetime_s >= PERSONAL_LIFETIME_BELOW_S).then_some(kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_S: u64 = 1_800_000_000;

    fn token(subject: &str, lifetime_s: u64) -> Principal {
        Principal {
            issued_s: Some(NOW_S),
            expires_s: Some(NOW_S + lifetime_s),
            ..Principal::new(subject.to_owned(), Proof::Jwt)
        }
    }

    fn holders(in_use: &CredentialsInUse, now_s: u64) -> Vec<String> {
        in_use.list(now_s).into_iter().map(|one| one.holder).collect()
    }

    #[test]
    fn short_tokens_of_people_are_not_listed_and_unused_ones_are_forgotten() {
        let in_use = CredentialsInUse::default();
        let service = Principal {
            service: Some("orders".parse().unwrap()),
            ..token("orders", DAY_S / 2)
        };
        for principal in [token("alice", DAY_S / 2), token("prometheus", 400 * DAY_S), service] {
            in_use.note(&principal, NOW_S);
        }

        assert_eq!(holders(&in_use, NOW_S + 3_600), ["orders", "prometheus"]);
        assert_eq!(holders(&in_use, NOW_S + 2 * DAY_S), ["prometheus"]);
        assert_eq!(holders(&in_use, NOW_S + 3 * DAY_S), [""; 0]);
    }

    #[test]
    fn full_list_keeps_the_credentials_that_expire_first() {
        let in_use = CredentialsInUse::default();
        for number in (0..2 * CREDENTIALS_MAX as u64).rev() {
            in_use.note(&token(&number.to_string(), 90 * DAY_S + number), NOW_S);
        }

        let holders = holders(&in_use, NOW_S);
        assert_eq!((holders.len(), holders[0].as_str()), (CREDENTIALS_MAX, "0"));
    }
}
