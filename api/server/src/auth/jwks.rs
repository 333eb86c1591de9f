//! Keys of a JWKS file (RFC 7517).
//!
//! Identity providers publish keys of several kinds and uses in one set. A key that cannot verify tokens here is
//! ignored, as RFC 7517 §5 recommends. Otherwise a key rotation at the provider could lock out every caller.

use std::ops::RangeInclusive;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use serde::Deserialize;
use serde_json::{Value, json};

use super::token::{Key, algorithm_of};

/// The keys of a file.
pub(super) struct KeySet {
    pub(super) usable: Vec<Key>,
    /// The other keys, each with the reason for which it is ignored.
    pub(super) ignored: Vec<String>,
}

#[derive(Deserialize)]
struct Set {
    keys: Vec<Value>,
}

/// The members that matter here. All others are ignored; a member that is `null` counts as absent.
#[derive(Deserialize)]
struct Jwk {
    kty: String,
    #[serde(rename = "use")]
    purpose: Option<String>,
    key_ops: Option<Vec<String>>,
    alg: Option<String>,
    kid: Option<String>,
    crv: Option<String>,
}

/// Reads a JWKS file.
///
/// # Errors
/// The file is not a JWK set, or has no usable key. The error gives the reason for each key.
pub(super) fn read(file: &[u8]) -> Result<KeySet, String> {
    let text = api_input::text::decode(file).map_err(|error| error.to_string())?;
    let value: Value = serde_json::from_str(&text).map_err(|error| format!("not JSON: {error}"))?;
    if value.get("keys").is_none() && value.get("kty").is_some() {
        return Err("a single key instead of a set of keys: write it as `{\"keys\": [ … ]}`".to_owned());
    }
    let set = Set::deserialize(value).map_err(|error| format!("not a JWK set: {error}"))?;
    let mut key_set = KeySet {
        usable: Vec::new(),
        ignored: Vec::new(),
    };
    for (index, value) in set.keys.into_iter().enumerate() {
        let name = match value.get("kid").and_then(Value::as_str) {
            Some(id) => format!("key {id:?}"),
            None => format!("key number {} (without `kid`)", index + 1),
        };
        match parse_key(&value) {
            Ok(key) => key_set.usable.push(key),
            Err(why) => key_set.ignored.push(format!("{name}: {why}")),
        }
    }
    if key_set.usable.is_empty() && !key_set.ignored.is_empty() {
        return Err(format!(
            "no key in it can verify tokens: {}",
            key_set.ignored.join("; ")
        ));
    }
    Ok(key_set)
}

/// Converts a JWK to a verification key, or returns the reason why it is unusable.
fn parse_key(value: &Value) -> Result<Key, String> {
    let jwk = Jwk::deserialize(value).map_err(|error| error.to_string())?;
    if let Some(purpose) = jwk.purpose.as_deref().filter(|purpose| !matches!(*purpose, "sig" | "")) {
        return Err(format!("its `use` is {purpose:?}, not \"sig\""));
    }
    // Some providers write an empty list instead of omitting the member.
    let operations = jwk.key_ops.as_deref().filter(|operations| !operations.is_empty());
    if operations.is_some_and(|operations| !operations.iter().any(|operation| operation == "verify")) {
        return Err("its `key_ops` do not include \"verify\"".to_owned());
    }
    let (algorithms, numbers): (&[Algorithm], &[_]) = match (jwk.kty.as_str(), jwk.crv.as_deref()) {
        ("OKP", Some("Ed25519")) => (&[Algorithm::EdDSA], &[("x", 32..=32)]),
        ("EC", Some("P-256")) => (&[Algorithm::ES256], &[("x", 32..=32), ("y", 32..=32)]),
        ("EC", Some("P-384")) => (&[Algorithm::ES384], &[("x", 48..=48), ("y", 48..=48)]),
        ("RSA", _) => (AlgorithmFamily::Rsa.algorithms(), &[("n", 256..=1024), ("e", 1..=8)]),
        ("OKP" | "EC", Some(curve)) => return Err(format!("the curve {curve:?} is not supported")),
        ("OKP" | "EC", None) => return Err("`crv` is missing".to_owned()),
        (kind, _) => return Err(format!("keys of the type {kind:?} are not supported")),
    };
    let algorithms = match jwk.alg.filter(|stated| !stated.is_empty()) {
        Some(stated) => match algorithm_of(&stated).filter(|algorithm| algorithms.contains(algorithm)) {
            Some(algorithm) => vec![algorithm],
            None => {
                return Err(format!(
                    "its `alg` is {stated:?}; a key of this type is used for {algorithms:?} only"
                ));
            }
        },
        None => algorithms.to_vec(),
    };
    let mut clean = json!({ "kty": jwk.kty, "crv": jwk.crv });
    for (name, lengths) in numbers {
        clean[name] = clean_number(&value[name], lengths)
            .map_err(|why| format!("`{name}` {why}"))?
            .into();
    }
    let clean = serde_json::from_value(clean).map_err(|error| error.to_string())?;
    Ok(Key {
        id: jwk.kid,
        algorithms,
        key: DecodingKey::from_jwk(&clean).map_err(|error| error.to_string())?,
    })
}

/// Returns a number in the form of RFC 7518. Providers also write standard base64, and add or drop a leading zero.
fn clean_number(value: &Value, lengths: &RangeInclusive<usize>) -> Result<String, String> {
    let text = Option::<&str>::deserialize(value)
        .map_err(|error| format!("has an {error}"))?
        .ok_or("is missing")?;
    let text = text.trim_end_matches('=').replace('+', "-").replace('/', "_");
    let mut bytes = BASE64_URL_SAFE_NO_PAD.decode(text).map_err(|_| "is not base64url")?;
    let (least, most) = (*lengths.start(), *lengths.end());
    let zeros = bytes.iter().take_while(|byte| **byte == 0).count();
    bytes.drain(..zeros.min(bytes.len().saturating_sub(least)));
    match bytes.len() {
        length if lengths.contains(&length) => {}
        length if least < most => return Err(format!("has {} bits, not {} to {}", length * 8, least * 8, most * 8)),
        length if length + 1 == least => bytes.insert(0, 0),
        length => return Err(format!("has {length} bytes, not {least}")),
    }
    Ok(BASE64_URL_SAFE_NO_PAD.encode(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ed(id: &str) -> Value {
        json!({ "kty": "OKP", "crv": "Ed25519", "kid": id, "x": BASE64_URL_SAFE_NO_PAD.encode([7; 32]) })
    }

    fn with(name: &str, value: Value) -> Value {
        let mut key = ed("other");
        key[name] = value;
        key
    }

    fn found(keys: &[Value]) -> KeySet {
        read(json!({ "keys": keys, "issued": 1 }).to_string().as_bytes()).unwrap()
    }

    #[test]
    fn keys_that_cannot_verify_are_ignored_and_named() {
        let wide = BASE64_URL_SAFE_NO_PAD.encode([1; 128]);
        for (key, why) in [
            (json!({ "kty": "AKP", "alg": "ML-DSA-65", "pub": "x" }), "AKP"),
            (json!({ "kty": "oct", "k": "c2VjcmV0" }), "oct"),
            (json!({ "kty": "OKP", "crv": "X25519", "x": "eA" }), "X25519"),
            (json!({ "kty": "EC", "crv": "P-521", "x": "eA", "y": "eA" }), "P-521"),
            (json!({ "kty": "EC", "crv": "P-256", "x": "eA", "y": "eA" }), "1 bytes"),
            (json!({ "kty": "RSA", "e": "AQAB", "n": wide }), "1024 bits"),
            (json!({ "kty": "RSA", "e": "AQAB" }), "`n` is missing"),
            (json!({ "kid": "other" }), "kty"),
            (json!(7), "invalid type"),
            (with("use", json!("enc")), "enc"),
            (with("use", json!("tls")), "tls"),
            (with("key_ops", json!(["sign"])), "verify"),
            (with("alg", json!("ML-DSA-44")), "ML-DSA-44"),
            (with("alg", json!("RS256")), "RS256"),
            (with("x", json!("?")), "base64url"),
            (with("x", json!(5)), "invalid type"),
        ] {
            let found = found(&[key.clone(), ed("good"), key]);
            assert_eq!(found.usable.len(), 1);
            assert_eq!(found.usable[0].id.as_deref(), Some("good"));
            assert!(
                found.ignored.len() == 2 && found.ignored[0].contains(why),
                "{:?}",
                found.ignored
            );
        }
    }

    #[test]
    fn unknown_and_empty_jwk_members_are_ignored() {
        for (name, value) in [
            ("x5t#S256", json!({})),
            ("exp", json!("tomorrow")),
            ("use", json!("sig")),
            ("use", json!(null)),
            ("use", json!("")),
            ("alg", json!("")),
            ("x", json!(base64::prelude::BASE64_STANDARD.encode([251; 32]))),
            ("key_ops", json!([])),
            ("key_ops", json!(["verify", "dance"])),
            ("alg", json!("Ed25519")),
            ("alg", json!("EdDSA")),
            ("x", json!(format!("{}=", BASE64_URL_SAFE_NO_PAD.encode([7; 32])))),
        ] {
            assert_eq!(found(&[with(name, value.clone())]).usable.len(), 1, "{name}: {value}");
        }
        assert!(found(&[]).usable.is_empty());
    }

    #[test]
    fn file_without_usable_keys_reports_each_reason() {
        let error = |text: &str| read(text.as_bytes()).err().unwrap();
        let keys = json!({ "keys": [{ "kty": "AKP", "kid": "a" }, with("use", json!("enc"))] });
        let both = error(&keys.to_string());
        assert!(
            both.contains("\"a\"") && both.contains("AKP") && both.contains("\"other\""),
            "{both}"
        );
        assert!(error(&ed("a").to_string()).contains("set of keys"));
        for broken in ["", "{\"keys\": [{\"kty\": \"EC\"", "{}", "[]", "{\"keys\": {}}"] {
            error(broken);
        }
    }

    #[test]
    fn files_with_bom_crlf_or_utf16_are_accepted() {
        let text = json!({ "keys": [ed("a")] }).to_string().replace(',', ",\r\n");
        let marked = format!("\u{feff}{text}");
        let wide: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for file in [text.as_bytes(), marked.as_bytes(), &wide] {
            assert_eq!(read(file).unwrap().usable.len(), 1);
        }
    }
}
