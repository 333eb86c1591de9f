//! Makes a key for a request that has none, under `--no-key mint`. It needs no table, no secret and no commit.
//!
//! Only the peer that serves the request tells the service and the client of its key. A peer that forwards the request
//! sends it on without one, and the receiver mints its own. So no header between peers has to be believed.

use api_client::shards::key_hash;
use http::{
    HeaderMap, HeaderValue,
    header::{CACHE_CONTROL, SET_COOKIE},
};

use super::{Failure, RequestRules, running::Owner};
use crate::{http::headers, key::KeySource, report::Cause, throttle::Throttle};

/// Enough to find a key of a peer that owns a hundredth of them. A smaller peer may forward the request.
const DRAWS_MAX: usize = 1_000;
/// The longest life that browsers give a cookie. It must outlast each cookie of the service, which is useless without it.
const COOKIE_AGE_S: u64 = 400 * 86_400;
/// The headers that override `Cache-Control` in a CDN or a gateway.
const RULES_FOR_SHARED_CACHES: [&str; 3] = ["cdn-cache-control", "surrogate-control", "x-accel-expires"];

static NAME_CLASHES: Throttle = Throttle::new();

/// Returns 32 random hex digits. If possible, this peer can serve that key at once, or at least owns it.
pub(super) fn mint(owner: Option<&Owner>) -> Result<String, Failure> {
    let mut best = draw()?;
    let Some(Owner { member, custody, .. }) = owner else {
        return Ok(best);
    };

    for _ in 0..DRAWS_MAX {
        let key = draw()?;
        if member.claim_in(&custody.namespace, key.as_bytes()).is_some() {
            if !custody.has_gate(Some(key_hash(key.as_bytes()))) {
                return Ok(key);
            }
            best = key;
        }
    }
    Ok(best)
}

fn draw() -> Result<String, Failure> {
    let mut bytes = [0; 16];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| Failure::Refused(Cause::Broken.with("cannot draw a random key")))?;
    Ok(format!("{:032x}", u128::from_be_bytes(bytes)))
}

/// Adds the cookie of the first such key rule to the service's response, if there is one.
pub(super) fn set_cookie(rules: &RequestRules, key: &[u8], request: &HeaderMap, response: &mut HeaderMap) {
    let mut cookies = rules.keys.iter().filter_map(|source| match source {
        KeySource::Cookie(name) => Some(name),
        _ => None,
    });
    let Some(name) = cookies.next() else { return };

    let start = format!("{name}=");
    let mut own = response.get_all(SET_COOKIE).iter();
    if own.any(|cookie| cookie.as_bytes().starts_with(start.as_bytes())) {
        if NAME_CLASHES.admit().is_some() {
            tracing::warn!(
                name,
                "the service sets the cookie of --key itself, so its client may reach another instance next: \
                 name a cookie that the service does not use"
            );
        }
        return;
    }

    // It must come with every request that has the service's own cookie, also from another site.
    let is_https = request
        .get(headers::FORWARDED_PROTO)
        .is_some_and(|scheme| scheme == "https");
    let reach = if is_https { "; Secure; SameSite=None" } else { "" };
    let key = String::from_utf8_lossy(key);
    if let Ok(cookie) = format!("{start}{key}; Path=/; Max-Age={COOKIE_AGE_S}; HttpOnly{reach}").try_into() {
        response.append(SET_COOKIE, cookie);
        // A shared cache would give many clients one key.
        response.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        for name in RULES_FOR_SHARED_CACHES {
            response.remove(name);
        }
    }
}
