//! Removes credentials from a text: private keys, JSON Web Tokens, peer secrets and bearer tokens.
//!
//! A bundle should never contain one, but users may paste one into a reason, a label or a note.

use std::borrow::Cow;

/// The replacement for a removed credential.
pub const REMOVED: &str = "[removed: looks like a credential]";

/// Anything shorter after `Bearer ` is taken for an ordinary word.
const BEARER_BYTES_MIN: usize = 16;
/// Minimum length of a JWT. Its header and signature alone are longer.
const TOKEN_BYTES_MIN: usize = 40;
/// The length of a peer secret's key: 32 bytes in base64url.
const PEER_KEY_BYTES: usize = 43;

/// Returns the text with credentials removed, and the number removed.
pub fn scrub(text: &str) -> (Cow<'_, str>, usize) {
    let mut out = String::new();
    let (mut rest, mut removed) = (text, 0);
    while let Some((at, length)) = find_credential(rest) {
        let (before, found) = rest.split_at(at);
        out.push_str(before);
        out.push_str(REMOVED);
        rest = &found[length..];
        removed += 1;
    }
    if removed == 0 {
        return (Cow::Borrowed(text), 0);
    }
    out.push_str(rest);
    (Cow::Owned(out), removed)
}

/// Returns the offset and length of the first credential.
fn find_credential(text: &str) -> Option<(usize, usize)> {
    [
        find_private_key(text),
        find_jwt(text),
        find_peer_secret(text),
        find_bearer_token(text),
    ]
    .into_iter()
    .flatten()
    .min()
}

/// Finds a PEM private key. If its end marker is missing, it extends to the end of the text.
fn find_private_key(text: &str) -> Option<(usize, usize)> {
    const LABEL: &str = "PRIVATE KEY-----";
    let mut from = 0;
    loop {
        let at = from + text[from..].find("-----BEGIN ")?;
        let rest = &text[at + "-----BEGIN ".len()..];
        let label = rest.split("-----").next().unwrap_or_default();
        if label.ends_with("PRIVATE KEY") {
            let end = rest.find("-----END ").and_then(|end| {
                let last = rest[end..].find(LABEL)?;
                Some("-----BEGIN ".len() + end + last + LABEL.len())
            });
            return Some((at, end.unwrap_or(text.len() - at)));
        }
        from = at + "-----BEGIN ".len();
    }
}

fn is_token_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.')
}

/// Finds a JSON Web Token: three base64url parts, the first of which encodes `{"`.
fn find_jwt(text: &str) -> Option<(usize, usize)> {
    let mut from = 0;
    loop {
        let at = from + text[from..].find("eyJ")?;
        let length = text[at..].bytes().take_while(|byte| is_token_byte(*byte)).count();
        let token = text[at..at + length].trim_end_matches('.');
        if token.len() >= TOKEN_BYTES_MIN && token.matches('.').count() == 2 {
            return Some((at, token.len()));
        }
        from = at + length;
    }
}

/// Finds a peer secret: `mkp_<peer id>.<key>`. The peer id may contain dots.
fn find_peer_secret(text: &str) -> Option<(usize, usize)> {
    let mut from = 0;
    loop {
        let at = from + text[from..].find("mkp_")?;
        let length = text[at..].bytes().take_while(|byte| is_token_byte(*byte)).count();
        let secret = text[at..at + length].trim_end_matches('.');
        if secret.split('.').skip(1).any(|part| part.len() >= PEER_KEY_BYTES) {
            return Some((at, secret.len()));
        }
        from = at + length;
    }
}

/// Finds the token after `Bearer`, which is matched case-insensitively.
fn find_bearer_token(text: &str) -> Option<(usize, usize)> {
    const WORD: &str = "bearer ";
    let bytes = text.as_bytes();
    let starts = bytes.windows(WORD.len()).enumerate();
    for (at, _) in starts.filter(|(_, word)| word.eq_ignore_ascii_case(WORD.as_bytes())) {
        let start = at + WORD.len();
        let is_part = |byte: &u8| is_token_byte(*byte) || matches!(byte, b'+' | b'/' | b'=' | b'~');
        let length = bytes[start..].iter().take_while(|byte| is_part(byte)).count();
        if length >= BEARER_BYTES_MIN {
            return Some((start, length));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str = "eyJhbGciOiJFUzI1NiJ9.eyJzdWIiOiJhbGljZSIsInNjb3BlIjoiYWRtaW4ifQ.c2lnbmF0dXJlLW9mLWl0-_";

    #[test]
    fn credentials_are_removed_at_any_position() {
        let pem = "-----BEGIN EC PRIVATE KEY-----\nMHcCAQ\nabc=\n-----END EC PRIVATE KEY-----";
        for secret in [
            TOKEN,
            pem,
            &pem.replace('\n', "\\n"),
            "-----BEGIN PRIVATE KEY-----\nMHcC",
        ] {
            let text = format!("{{\"reason\": \"with {secret}");
            assert_eq!(scrub(&text), (format!("{{\"reason\": \"with {REMOVED}").into(), 1));
        }
        let text = format!("a {TOKEN}. b {pem} c {TOKEN}\" d");
        let expected = format!("a {REMOVED}. b {REMOVED} c {REMOVED}\" d");
        assert_eq!(scrub(&text), (expected.into(), 3));
        let header = scrub("authorization: Bearer abcdef0123456789== x");
        assert_eq!(header.0, format!("authorization: Bearer {REMOVED} x"));
    }

    #[test]
    fn peer_secrets_are_removed_and_similar_names_are_kept() {
        let secret = format!("mkp_orders-10.0.0.7-8443.{}-_9", "aB".repeat(20));
        let text = format!("mkp_notes.txt has {secret}. Bearer {secret} \"{secret}\" mkp_");
        let expected = format!("mkp_notes.txt has {REMOVED}. Bearer {REMOVED} \"{REMOVED}\" mkp_");
        assert_eq!(scrub(&text), (expected.into(), 3));
    }

    #[test]
    fn text_without_credentials_is_unchanged() {
        for text in [
            "",
            "a bearer of news, and eyJust a word.of.mine",
            "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n",
            "BEARER bonds grün",
            "eyJ.eyJ.eyJ",
            "----------BEGIN -----BEGIN ",
        ] {
            let (same, removed) = scrub(text);
            assert!(
                matches!(same, Cow::Borrowed(_)) && removed == 0 && same == text,
                "{text}"
            );
        }
    }
}
