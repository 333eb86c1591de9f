//! The keys that members authenticate with.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

use crate::Hash;

/// Maximum number of remembered replaced keys whose certificates have the same issue time.
const REPLACED_MAX: usize = 32;

/// The key of a member's certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberKey {
    /// SHA-256 of the public key (`SubjectPublicKeyInfo`, DER).
    pub key: Hash,
    /// Start of the certificate's validity, in seconds since 1970. The CA's signature covers it.
    pub issued_s: u64,
}

/// A member's key as recorded by the cluster. A later certificate for another key replaces it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownKey {
    /// The current key.
    pub current: MemberKey,
    /// Replaced keys whose certificates have the same issue time as the current one. Some CAs round that time to the
    /// day. All other replaced keys are rejected by their issue time.
    pub replaced: Vec<Hash>,
}

impl KnownKey {
    /// Creates the record for a member's first key.
    #[must_use]
    pub const fn first(key: MemberKey) -> Self {
        Self {
            current: key,
            replaced: Vec::new(),
        }
    }

    /// Returns true if the member may present this certificate: it is for the current key, or was issued later.
    #[must_use]
    pub fn accepts(&self, presented: &MemberKey) -> bool {
        let is_later = match presented.issued_s.cmp(&self.current.issued_s) {
            Ordering::Less => false,
            Ordering::Equal => !self.replaced.contains(&presented.key),
            Ordering::Greater => true,
        };
        presented.key == self.current.key || is_later
    }

    /// Returns the record to store after the member presents another certificate. Returns `None` if nothing changes, or
    /// if the presented key was already replaced.
    #[must_use]
    pub fn rotate_to(&self, presented: &MemberKey) -> Option<Self> {
        let is_same = presented.key == self.current.key;
        if !self.accepts(presented) || (is_same && presented.issued_s <= self.current.issued_s) {
            return None;
        }
        let mut next = Self::first(*presented);
        if presented.issued_s == self.current.issued_s {
            let kept = self.replaced.len().saturating_sub(REPLACED_MAX - 1);
            next.replaced.extend(&self.replaced[kept..]);
            next.replaced.push(self.current.key);
        }
        Some(next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(key: u8, issued_s: u64) -> MemberKey {
        MemberKey {
            key: Hash([key; 32]),
            issued_s,
        }
    }

    #[test]
    fn later_certificates_replace_earlier_keys() {
        let current = KnownKey::first(key(1, 100));
        for (shown, good, replaces) in [
            (key(1, 100), true, false),
            (key(1, 50), true, false),
            (key(1, 200), true, true),
            (key(2, 200), true, true),
            (key(2, 100), true, true),
            (key(2, 99), false, false),
        ] {
            assert_eq!(current.accepts(&shown), good, "{shown:?}");
            let next = current.rotate_to(&shown);
            assert_eq!(next.is_some(), replaces, "{shown:?}");
            let replaced = next.filter(|next| next.current.key != current.current.key);
            assert!(replaced.is_none_or(|next| !next.accepts(&current.current)), "{shown:?}");
        }
    }

    #[test]
    fn replaced_keys_stay_refused_if_all_certificates_have_one_date() {
        let mut known = KnownKey::first(key(0, 100));
        for next in 1..=REPLACED_MAX as u8 {
            known = known.rotate_to(&key(next, 100)).unwrap();
            for before in 0..next {
                assert!(!known.accepts(&key(before, 100)), "{before} after {next}");
                assert_eq!(known.rotate_to(&key(before, 100)), None);
            }
        }
        let more = known.rotate_to(&key(99, 100)).unwrap();
        assert_eq!(more.replaced.len(), REPLACED_MAX);
        assert!(more.rotate_to(&key(100, 101)).unwrap().replaced.is_empty());
    }
}
