//! Completes the claims of an ID token with those at the provider's userinfo endpoint.

use std::time::Duration;

use api_https::oidc::FlowError;
use aws_lc_rs::digest::{SHA256, SHA384, SHA512, digest};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use proto::codes::Code;
use serde_json::Value;

use super::Provider;
use crate::{Error, auth::unauthenticated};

/// Maximum number of calls to one provider at once.
pub(super) const CONCURRENT_MAX: usize = 16;
const WAIT_MAX: Duration = Duration::from_secs(3);

impl Provider {
    /// Adds the claims that a verified ID token lacks.
    pub(super) async fn add_userinfo(&self, claims: &mut Value, access_token: &str) -> Result<(), Error> {
        if !is_issued_with(claims, access_token) {
            return Err(mismatch_error());
        }
        let fetch = async {
            let _permit = self.userinfo_calls.acquire().await;
            self.application().await?.userinfo(access_token).await
        };
        let late = |_| {
            Err(FlowError::Unusable(format!(
                "no response within {} s",
                WAIT_MAX.as_secs()
            )))
        };
        let userinfo = tokio::time::timeout(WAIT_MAX, fetch)
            .await
            .unwrap_or_else(late)
            .map_err(|error| {
                let detail = format!("cannot read the userinfo of {}: {error}", self.config.name());
                match error {
                    FlowError::Refused { .. } => Error::new(Code::CredentialExpired, detail).hint("sign in again"),
                    FlowError::Unreachable(_) | FlowError::Unusable(_) => Error::new(Code::Unavailable, detail)
                        .hint("check the provider; tokens of local keys and certificates still work"),
                }
            })?;
        merge(claims, userinfo)
    }
}

/// Checks `at_hash`, if the ID token has it. Another application's access token could bring other claims.
fn is_issued_with(claims: &Value, access_token: &str) -> bool {
    claims["at_hash"].as_str().is_none_or(|stated| {
        [&SHA256, &SHA384, &SHA512].into_iter().any(|algorithm| {
            let hash = digest(algorithm, access_token.as_bytes());
            BASE64_URL_SAFE_NO_PAD.encode(&hash.as_ref()[..algorithm.output_len / 2]) == stated.trim_end_matches('=')
        })
    })
}

fn merge(claims: &mut Value, userinfo: Value) -> Result<(), Error> {
    let Value::Object(mut userinfo) = userinfo else {
        return Ok(());
    };
    if userinfo.get("sub") != claims.get("sub") {
        return Err(mismatch_error());
    }
    // An address and its verification must come from one source.
    if claims["email"].is_null() {
        claims["email_verified"] = Value::Null;
    } else if claims.get("email") != userinfo.get("email") {
        userinfo.remove("email_verified");
    }
    for (name, value) in userinfo {
        // Only the ID token dates its sign-in.
        if claims[&name].is_null() && !matches!(name.as_str(), "auth_time" | "nonce") {
            claims[name] = value;
        }
    }
    Ok(())
}

fn mismatch_error() -> Error {
    unauthenticated("the access token does not belong to the ID token").hint("sign in again")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn userinfo_neither_replaces_a_claim_nor_verifies_another_address_nor_dates_the_sign_in() {
        let mut claims = json!({ "sub": "u1", "email": "boss@example.com" });
        assert!(merge(&mut claims, json!({ "sub": "u2", "groups": ["sre"] })).is_err());
        let userinfo =
            json!({ "sub": "u1", "email": "a@example.com", "email_verified": true, "auth_time": 9, "team": "a" });
        merge(&mut claims, userinfo).unwrap();
        assert_eq!(claims, json!({ "sub": "u1", "email": "boss@example.com", "team": "a" }));
    }

    #[test]
    fn access_token_must_match_the_hash_in_the_id_token() {
        let claims = json!({ "at_hash": "ungWv48Bz-pBQUDeXa4iIw" });
        assert!(is_issued_with(&claims, "abc") && !is_issued_with(&claims, "abd"));
    }
}
