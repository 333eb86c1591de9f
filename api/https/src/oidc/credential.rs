//! The bearer token of a person: `ID_TOKEN`, or `ID_TOKEN~ACCESS_TOKEN` if the node has to read claims at userinfo.

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use serde_json::Value;

/// The start of a nonce that has the time of its sign-in: `meshkit-SECONDS-RANDOM`.
const NONCE_PREFIX: &str = "meshkit-";
/// The default of a node's `limits.token_bytes_max`.
const JOINED_BYTES_MAX: usize = 16_384;

/// Returns the bearer token. It has the access token only if the ID token lacks one of the `wanted` claims.
#[must_use]
pub fn join(id_token: &str, access_token: &str, wanted: &[String]) -> String {
    let claims = unverified_claims(id_token);
    let fits = !access_token.is_empty() && id_token.len() + access_token.len() < JOINED_BYTES_MAX;
    match fits && wanted.iter().any(|name| claim(&claims, name).is_null()) {
        true => format!("{id_token}~{access_token}"),
        false => id_token.to_owned(),
    }
}

/// Returns the ID token and the access token of a bearer token.
#[must_use]
pub fn split(bearer: &str) -> (&str, Option<&str>) {
    bearer
        .split_once('~')
        .map_or((bearer, None), |(id, access)| (id, Some(access)))
}

/// Returns the claims of a JWT, or null.
#[must_use]
pub fn unverified_claims(token: &str) -> Value {
    let decode = || {
        serde_json::from_slice(
            &BASE64_URL_SAFE_NO_PAD
                .decode(token.split('.').nth(1)?.trim_end_matches('='))
                .ok()?,
        )
        .ok()
    };
    decode().unwrap_or_default()
}

/// Returns a claim, or null. A dot leads into an object, unless it is part of a name, as in `kubernetes.io.namespace`.
#[must_use]
pub fn claim<'v>(claims: &'v Value, path: &str) -> &'v Value {
    let nested = || {
        let mut dots = path.match_indices('.').map(|(at, _)| at);
        dots.find_map(|at| Some(claim(claims.get(&path[..at])?, &path[at + 1..])))
    };
    claims.get(path).or_else(nested).unwrap_or(&Value::Null)
}

/// Reads a time in seconds. Providers write fractions and strings too.
#[must_use]
pub fn seconds(value: &Value) -> Option<u64> {
    let number = value.as_f64().or_else(|| value.as_str()?.parse().ok());
    number.filter(|number| number.is_finite()).map(|number| number as u64)
}

/// Returns the time of the sign-in that an ID token stems from. Unlike `iat`, a refresh does not renew it.
#[must_use]
pub fn signed_in_s(claims: &Value) -> Option<u64> {
    let in_nonce = || {
        claims["nonce"]
            .as_str()?
            .strip_prefix(NONCE_PREFIX)?
            .split('-')
            .next()?
            .parse()
            .ok()
    };
    seconds(&claims["auth_time"]).into_iter().chain(in_nonce()).min()
}

pub(super) fn new_nonce(now_s: Option<u64>) -> String {
    let time = now_s.map(|now_s| format!("{NONCE_PREFIX}{now_s}-"));
    time.unwrap_or_default() + oauth2::CsrfToken::new_random().secret()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn access_token_is_attached_only_if_it_is_needed_and_fits() {
        let id_token = format!("e30.{}.c2ln", BASE64_URL_SAFE_NO_PAD.encode(r#"{"email": "a"}"#));
        let bearer = |access_token: &str, claim: &str| join(&id_token, access_token, &[claim.to_owned()]);
        assert_eq!(split(&bearer("a~b", "groups")), (&*id_token, Some("a~b")));
        assert_eq!(bearer("a", "email"), id_token);
        assert_eq!(bearer(&"a".repeat(JOINED_BYTES_MAX), "groups"), id_token);
    }
}
