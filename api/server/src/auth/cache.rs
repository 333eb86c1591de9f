//! Cache of token verification results. A signature check costs more than the rest of a small request.

use std::sync::Arc;

use quick_cache::{Weighter, sync::Cache};

use super::Principal;
use crate::Error;

/// The memory for valid tokens, which holds about 20,000 of ServiceAccounts, and that for rejected ones.
const VALID_BYTES_MAX: u64 = 32 << 20;
const REJECTED_BYTES_MAX: u64 = 4 << 20;
/// The estimated size of an entry without its token.
const ENTRY_BYTES: u64 = 512;

type Verification = Result<Arc<Principal>, Error>;
/// A result, and the second from which it no longer holds.
type Entry = (Verification, u64);

#[derive(Clone)]
struct BySize;

impl Weighter<Box<[u8]>, Entry> for BySize {
    fn weight(&self, token: &Box<[u8]>, _: &Entry) -> u64 {
        token.len() as u64 + ENTRY_BYTES
    }
}

/// Valid and rejected tokens are stored separately, so that a caller without a key cannot evict a valid one.
pub(super) struct TokenCache {
    valid: Cache<Box<[u8]>, Entry, BySize>,
    rejected: Cache<Box<[u8]>, Entry, BySize>,
}

impl Default for TokenCache {
    fn default() -> Self {
        let cache = |bytes_max: u64| Cache::with_weighter((bytes_max / (4 * ENTRY_BYTES)) as usize, bytes_max, BySize);
        Self {
            valid: cache(VALID_BYTES_MAX),
            rejected: cache(REJECTED_BYTES_MAX),
        }
    }
}

impl TokenCache {
    /// Returns the cached result, if it still holds at `now_s`.
    pub(super) fn get(&self, token: &[u8], now_s: u64) -> Option<Verification> {
        let valid = self.valid.get(token).filter(|(_, until_s)| now_s < *until_s);
        let rejected = || self.rejected.get(token).filter(|(_, until_s)| now_s + 1 == *until_s);
        valid.or_else(rejected).map(|(result, _)| result)
    }

    /// Caches a valid token for at most `seconds`, and a rejection for this second. In the next, `nbf` may have come.
    pub(super) fn put(&self, token: &[u8], result: Result<Principal, Error>, now_s: u64, seconds: u64) -> Verification {
        let (cache, until_s) = match &result {
            Ok(principal) => (
                &self.valid,
                now_s
                    .saturating_add(seconds)
                    .min(principal.expires_s.unwrap_or(u64::MAX)),
            ),
            Err(_) => (&self.rejected, now_s + 1),
        };
        let result = result.map(Arc::new);
        cache.insert(token.into(), (result.clone(), until_s));
        result
    }

    /// Forgets all results.
    pub(super) fn clear(&self) {
        self.valid.clear();
        self.rejected.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::{Proof, unauthenticated};

    #[test]
    fn tokens_of_ten_thousand_pods_stay_cached_beside_a_flood_of_bad_ones() {
        let (cache, token) = (TokenCache::default(), |number: u32| {
            format!("{number:1200}").into_bytes()
        });
        for number in 0..10_000 {
            cache
                .put(&token(number), Ok(Principal::new(String::new(), Proof::Jwt)), 1, 60)
                .unwrap();
            cache
                .put(&token(10_000 + number), Err(unauthenticated("")), 1, 60)
                .unwrap_err();
        }
        assert!((0..10_000).all(|number| cache.get(&token(number), 2).is_some()));
        assert!(cache.rejected.weight() <= REJECTED_BYTES_MAX);
    }
}
