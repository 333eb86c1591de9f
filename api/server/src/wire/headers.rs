//! The contract's headers, which are also gRPC metadata keys, and their consistency with fields of the body.

use std::{borrow::Cow, time::Duration};

use http::{HeaderMap, HeaderValue, header};
use proto::{codes::Code, names::ROUTING};
use raft::Consistency;

use crate::Error;

/// The reason, for the audit trail.
pub const REASON: &str = "mesh-reason";
/// The change ticket, for the audit trail.
pub const TICKET: &str = "mesh-ticket";
/// Returns what would happen, and changes nothing.
pub const DRY_RUN: &str = "mesh-dry-run";
/// In the response to a dry run: the approvers that the request would need.
pub const APPROVAL_NEEDED: &str = "mesh-approval-needed";
/// `linearizable` or `local`.
pub const CONSISTENCY: &str = "mesh-consistency";
/// `redirect` or `forward`: a follower's handling of a mutation.
pub const ROUTE: &str = "mesh-route";
/// The request's timeout: `2s`, `500ms`.
pub const TIMEOUT: &str = "mesh-timeout";
/// Makes a retry safe.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// The request id, in both request and response.
pub const REQUEST_ID: &str = "mesh-request-id";
/// The mesh revision that a response shows.
pub const REVISION: &str = "mesh-revision";
/// The mesh's fencing number.
pub const EPOCH: &str = "mesh-epoch";
/// The leader's API endpoint, as the responding node knows it.
pub const LEADER: &str = "mesh-leader";

/// The resume token that `EventSource` sends when it reconnects.
pub const LAST_EVENT_ID: &str = "last-event-id";
/// The CSRF token that a page sends with its session cookie, in every request other than GET.
pub const CSRF_TOKEN: &str = "mesh-csrf-token";
/// The client's reason for using an older protocol.
pub const TRANSPORT_DOWNGRADE: &str = "mesh-transport-downgrade";

/// The reasons for a fallback to TCP that have their own metric label. They mean no response in time, a closed port, no
/// route, a failed handshake and a lost connection.
pub const DOWNGRADES: [&str; 5] = ["timeout", "refused", "unreachable", "handshake", "lost"];

/// Maximum length of a client's downgrade reason.
const WORD_BYTES_MAX: usize = 32;
/// Maximum length of a client's request id.
const REQUEST_ID_BYTES_MAX: usize = 64;

/// Returns a header's value as text, if it is present.
///
/// # Errors
/// `invalid_argument`, if it is duplicated or not UTF-8.
pub(crate) fn text<'a>(headers: &'a HeaderMap, name: &'static str) -> Result<Option<&'a str>, Error> {
    let mut values = headers.get_all(name).iter();
    let Some(value) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(Error::invalid(name, format!("the header `{name}` is given twice")));
    }
    match std::str::from_utf8(value.as_bytes()) {
        Ok(text) => Ok(Some(text.trim())),
        Err(_) => Err(Error::invalid(name, format!("the header `{name}` is not UTF-8"))),
    }
}

/// Returns a value that a request may give in a header, in its body, or in both.
///
/// # Errors
/// `invalid_argument`, if header and body disagree.
pub(crate) fn header_or_field<'a>(
    headers: &'a HeaderMap,
    name: &'static str,
    field: &str,
    body: &'a str,
) -> Result<Cow<'a, str>, Error> {
    match text(headers, name)? {
        None => Ok(body.into()),
        Some(header) if body.is_empty() || header == body => Ok(header.into()),
        Some(_) => Err(Error::invalid(
            field,
            format!("the header `{name}` and the field `{field}` disagree"),
        )),
    }
}

/// The words that stand for a reason in hints, help and documents.
const PLACEHOLDERS: [&str; 6] = ["…", "...", "TEXT", "<TEXT>", "REASON", "<reason>"];

/// Returns a reason or ticket like [`header_or_field`], and rejects control characters. The audit trail keeps the text
/// permanently, and terminals and logs would interpret them.
///
/// # Errors
/// `invalid_argument`: header and body disagree, there is a control character, or the text is a placeholder.
pub(crate) fn audit_text<'a>(
    headers: &'a HeaderMap,
    name: &'static str,
    field: &str,
    body: &'a str,
) -> Result<Cow<'a, str>, Error> {
    let value = header_or_field(headers, name, field, body)?;
    match value.chars().find(|character| character.is_control()) {
        None if PLACEHOLDERS.contains(&value.trim()) => {
            let error = Error::invalid(field, format!("{field}: `{value}` is a placeholder"));
            Err(error.hint("replace it with your own text for the audit trail, or leave it out"))
        }
        None => Ok(value),
        Some(character) => {
            let detail = format!("{field}: it holds the control character U+{:04X}", u32::from(character));
            Err(Error::invalid(field, detail).hint("write it on one line, without tabs and escape sequences"))
        }
    }
}

/// Returns true if the header or the body requests a dry run.
///
/// # Errors
/// `invalid_argument`, if the header is neither `true` nor `false`, or is `false` while the body has `true`.
pub(crate) fn dry_run(headers: &HeaderMap, body: bool) -> Result<bool, Error> {
    match text(headers, DRY_RUN)? {
        None => Ok(body),
        Some(word) if word.eq_ignore_ascii_case("true") => Ok(true),
        // An absent field reads as false, so only a true field can conflict with the header.
        Some(word) if word.eq_ignore_ascii_case("false") && !body => Ok(false),
        Some(word) if word.eq_ignore_ascii_case("false") => Err(Error::invalid(
            "dryRun",
            format!("the header `{DRY_RUN}` and the field `dryRun` disagree"),
        )),
        Some(_) => Err(Error::invalid(DRY_RUN, "expected true or false")),
    }
}

/// Rejects ETag conditions, for a request whose target has no ETag.
///
/// # Errors
/// `invalid_argument`, if the request has such a condition.
pub(crate) fn reject_etags(headers: &HeaderMap) -> Result<(), Error> {
    for name in [header::IF_MATCH, header::IF_NONE_MATCH] {
        if headers.contains_key(&name) {
            return Err(Error::invalid(name.as_str(), "the target of this request has no ETag"));
        }
    }
    Ok(())
}

/// Rejects a dry run of a method that has none. Otherwise the change would be made although the client expects a
/// preview.
///
/// # Errors
/// `invalid_argument`, if the request asks for a dry run.
pub(crate) fn reject_dry_run(headers: &HeaderMap) -> Result<(), Error> {
    match dry_run(headers, false)? {
        true => Err(Error::invalid(DRY_RUN, "this request has no dry run")),
        false => Ok(()),
    }
}

/// Returns the requested read consistency.
///
/// # Errors
/// `invalid_argument`, if the value is unknown.
pub(crate) fn consistency(headers: &HeaderMap) -> Result<Consistency, Error> {
    match text(headers, CONSISTENCY)? {
        None => Ok(Consistency::Linearizable),
        Some(word) if word.eq_ignore_ascii_case("linearizable") => Ok(Consistency::Linearizable),
        Some(word) if word.eq_ignore_ascii_case("local") => Ok(Consistency::Local),
        Some(_) => Err(Error::invalid(CONSISTENCY, "expected linearizable or local")),
    }
}

/// Returns true if a follower should forward the request to the leader.
///
/// # Errors
/// `invalid_argument`, if the value is unknown.
pub(crate) fn wants_forwarding(headers: &HeaderMap) -> Result<bool, Error> {
    match text(headers, ROUTE)? {
        None => Ok(false),
        Some(word) if word.eq_ignore_ascii_case("redirect") => Ok(false),
        Some(word) if word.eq_ignore_ascii_case("forward") => Ok(true),
        Some(_) => Err(Error::invalid(ROUTE, "expected redirect or forward")),
    }
}

/// Returns the version of the client's routing table, if the client asks for updates.
///
/// # Errors
/// `invalid_argument`: not a number.
pub(crate) fn routing_version(headers: &HeaderMap) -> Result<Option<u64>, Error> {
    let version = text(headers, ROUTING)?.map(str::parse).transpose();
    version.map_err(|_| Error::invalid(ROUTING, "expected the version of a routing table, or 0"))
}

/// Returns the client's timeout, from `grpc-timeout` or `Mesh-Timeout`.
///
/// # Errors
/// `invalid_argument`, if the value is malformed.
pub(crate) fn timeout(headers: &HeaderMap) -> Result<Option<Duration>, Error> {
    if let Some(value) = text(headers, "grpc-timeout")? {
        let parsed = grpc_timeout(value);
        return parsed
            .map(Some)
            .ok_or_else(|| Error::invalid("grpc-timeout", "not of the form that gRPC defines"));
    }
    let timeout = text(headers, TIMEOUT)?.map(api_input::duration::parse).transpose();
    timeout.map_err(|_| Error::invalid(TIMEOUT, "expected a duration such as `500ms`, `2.5s` or `1m30s`"))
}

/// Parses up to eight digits and a unit (<https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md>).
fn grpc_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.is_empty() || digits.len() > 8 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let count: u64 = digits.parse().ok()?;
    match unit {
        "H" => Some(Duration::from_secs(count * 3600)),
        "M" => Some(Duration::from_secs(count * 60)),
        "S" => Some(Duration::from_secs(count)),
        "m" => Some(Duration::from_millis(count)),
        "u" => Some(Duration::from_micros(count)),
        "n" => Some(Duration::from_nanos(count)),
        _ => None,
    }
}

/// Returns the client's request id, if it is short and has only safe characters.
pub(crate) fn request_id(headers: &HeaderMap) -> Option<&str> {
    let id = headers.get(REQUEST_ID)?.to_str().ok()?;
    let is_safe = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    (!id.is_empty() && id.len() <= REQUEST_ID_BYTES_MAX && id.bytes().all(is_safe)).then_some(id)
}

/// Returns the client's downgrade reason, if it is short and has only safe characters.
pub(crate) fn downgrade(headers: &HeaderMap) -> Option<&str> {
    let word = headers.get(TRANSPORT_DOWNGRADE)?.to_str().ok()?;
    let is_safe = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
    (!word.is_empty() && word.len() <= WORD_BYTES_MAX && word.bytes().all(is_safe)).then_some(word)
}

/// Maps the downgrade reason to one of a fixed set of metric labels.
pub(crate) fn downgrade_label(headers: &HeaderMap) -> Option<&'static str> {
    let word = headers.get(TRANSPORT_DOWNGRADE)?;
    let known = DOWNGRADES.into_iter().find(|known| word == known);
    Some(known.unwrap_or("other"))
}

/// Returns the size of a header block as HTTP/3 counts it (RFC 9114 §4.2.2), without the pseudo-headers.
pub(crate) fn block_bytes(headers: &HeaderMap) -> usize {
    headers
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len() + 32)
        .sum()
}

/// `too_large`, for a header block.
pub(crate) fn too_large(limit: usize) -> Error {
    Error::new(
        Code::TooLarge,
        format!("the request's headers are over the limit of {limit} bytes"),
    )
    .with(|problem| {
        problem.hint = "send fewer or shorter headers; some options can go in the body instead".to_owned();
        problem.limit = format!("{limit} B");
    })
}

/// Returns a duration as a header value, in whole milliseconds.
pub(crate) fn milliseconds(duration: Duration) -> HeaderValue {
    number(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}

/// Response extension that rules out `304 Not Modified`: the content may differ although the ETag is unchanged.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SkipNotModified;

/// Puts a record's ETag into gRPC metadata, unquoted as `if-match` expects it there. REST quotes it.
pub(crate) fn put_etag(headers: &mut HeaderMap, etag: statemachine::Etag) {
    if let Ok(value) = HeaderValue::try_from(etag.to_string()) {
        headers.insert(header::ETAG, value);
    }
}

/// Puts a page's ETag into gRPC metadata, because its message has no such field.
pub(crate) fn put_page_etag(headers: &mut HeaderMap, etag: &str) {
    if let Ok(value) = HeaderValue::from_str(etag) {
        headers.insert(header::ETAG, value);
    }
}

/// Returns a number as a header value.
pub(crate) fn number(value: u64) -> HeaderValue {
    HeaderValue::from(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| {
                (
                    http::HeaderName::from_static(name),
                    HeaderValue::from_bytes(value.as_bytes()).unwrap(),
                )
            })
            .collect()
    }

    #[test]
    fn header_and_body_have_to_agree() {
        let given = headers(&[(REASON, "why")]);
        assert_eq!(header_or_field(&given, REASON, "reason", "").unwrap(), "why");
        assert_eq!(header_or_field(&given, REASON, "reason", "why").unwrap(), "why");
        assert_eq!(header_or_field(&HeaderMap::new(), REASON, "reason", "x").unwrap(), "x");
        assert_eq!(
            header_or_field(&given, REASON, "reason", "else")
                .unwrap_err()
                .problem()
                .field,
            "reason"
        );
        assert!(dry_run(&headers(&[(DRY_RUN, "true")]), false).unwrap());
        assert!(dry_run(&headers(&[(DRY_RUN, "false")]), true).is_err());
        assert!(dry_run(&headers(&[(DRY_RUN, "maybe")]), true).is_err());
    }

    #[test]
    fn reason_and_ticket_reject_control_characters() {
        let none = HeaderMap::new();
        for good in ["", "why", "text", "wait…", "grün, 日本 \u{a0}", "a\"b\\n"] {
            assert_eq!(audit_text(&none, REASON, "reason", good).unwrap(), good);
        }
        for code in (0..0x20).chain(0x7f..=0x9f) {
            let bad = format!("a{}b", char::from_u32(code).unwrap());
            let error = audit_text(&none, TICKET, "ticket", &bad).unwrap_err();
            assert_eq!(
                (error.name(), error.problem().field.as_str()),
                ("invalid_argument", "ticket")
            );
            assert!(error.problem().detail.contains(&format!("U+{code:04X}")) && !error.problem().hint.is_empty());
        }
        // HTTP lets tabs and C1 characters (as UTF-8) through.
        for bad in ["a\tb", "a\u{9b}31mb"] {
            audit_text(&headers(&[(REASON, bad)]), REASON, "reason", "").unwrap_err();
        }
    }

    #[test]
    fn timeouts_parse() {
        for (text, expected) in [
            ("1S", Some(1_000)),
            ("20m", Some(20)),
            ("99999999H", Some(99_999_999 * 3_600_000)),
            ("100000000m", None),
            ("m", None),
            ("", None),
            ("-1S", None),
            ("1ä", None),
        ] {
            assert_eq!(grpc_timeout(text).map(|d| d.as_millis() as u64), expected, "{text}");
        }
        for (text, expected) in [
            ("2s", Some(2_000)),
            ("500ms", Some(500)),
            ("5", None),
            ("1.5s", Some(1_500)),
            ("1m30s", Some(90_000)),
            ("0s", Some(0)),
            ("4294967295s", Some(4_294_967_295_000)),
            ("-1s", None),
            ("s", None),
        ] {
            let parsed = timeout(&headers(&[(TIMEOUT, text)])).ok().flatten();
            assert_eq!(parsed.map(|d| d.as_millis() as u64), expected, "{text}");
        }
    }

    #[test]
    fn request_ids_are_taken_when_harmless() {
        assert_eq!(request_id(&headers(&[(REQUEST_ID, "a-1")])), Some("a-1"));
        assert_eq!(request_id(&headers(&[(REQUEST_ID, "a b")])), None);
        assert_eq!(request_id(&headers(&[(REQUEST_ID, &"a".repeat(65))])), None);
    }
}
