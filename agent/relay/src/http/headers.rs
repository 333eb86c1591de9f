//! The agent's own headers, and those that a proxy must not pass on.

use std::fmt::Display;

use http::{
    HeaderMap, HeaderName, HeaderValue, Method,
    header::{
        ACCESS_CONTROL_REQUEST_METHOD, CONNECTION, CONTENT_TYPE, COOKIE, HOST, ORIGIN, TE, TRANSFER_ENCODING, UPGRADE,
    },
    request::Parts,
};

pub(crate) const SHARD: HeaderName = HeaderName::from_static("mesh-shard");
pub(crate) const TOKEN: HeaderName = HeaderName::from_static("mesh-token");
pub(crate) const FENCE: HeaderName = HeaderName::from_static("mesh-fence");
pub(crate) const RANGE: HeaderName = HeaderName::from_static("mesh-range");
pub(crate) const READER: HeaderName = HeaderName::from_static("mesh-reader");
pub(crate) const NEW_KEY: HeaderName = HeaderName::from_static("mesh-new-key");
pub(crate) const HOP: HeaderName = HeaderName::from_static("mesh-hop");
pub(crate) const BACKLOG: HeaderName = HeaderName::from_static("mesh-backlog");
pub(crate) const NESTED: HeaderName = HeaderName::from_static("mesh-nested");
pub(crate) const NAMESPACE: HeaderName = HeaderName::from_static("mesh-namespace");
pub(crate) const PEER: HeaderName = HeaderName::from_static("mesh-peer");
pub(crate) const OWNER: HeaderName = HeaderName::from_static("mesh-owner");
pub(crate) const REFUSED: HeaderName = HeaderName::from_static("mesh-refused");
pub(crate) const CLIENT_HOST: HeaderName = HeaderName::from_static("mesh-host");
pub(crate) const ROUTE: HeaderName = HeaderName::from_static("mesh-route");
pub(crate) const PROOF: HeaderName = HeaderName::from_static("mesh-proof");
pub(crate) const PERMIT: HeaderName = HeaderName::from_static("mesh-permit");
pub(crate) const KEY: HeaderName = HeaderName::from_static("mesh-key");
pub(crate) const CAUSE: HeaderName = HeaderName::from_static("mesh-cause");
pub(crate) const DETAIL: HeaderName = HeaderName::from_static("mesh-detail");
pub(crate) const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
pub(crate) const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
static HOP_BY_HOP: [HeaderName; 5] = [
    CONNECTION,
    TRANSFER_ENCODING,
    UPGRADE,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
];

/// The connection on which a client's request has come.
#[derive(Clone)]
pub(crate) struct Origin {
    pub address: HeaderValue,
    pub is_tls: bool,
}

/// Sets a header. Any text without control characters is a valid value.
pub(crate) fn set(headers: &mut HeaderMap, name: HeaderName, value: impl Display) {
    if let Ok(value) = HeaderValue::try_from(value.to_string().into_bytes()) {
        headers.insert(name, value);
    }
}

pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers.get(CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
    kind.starts_with(b"application/grpc") && !kind.starts_with(b"application/grpc-web")
}

/// Returns true for `CANCELLED` and `DEADLINE_EXCEEDED`, which a gRPC server may send while its handler still runs.
pub(crate) fn is_grpc_cancellation(fields: &HeaderMap) -> bool {
    fields.get("grpc-status").is_some_and(|code| code == "1" || code == "4")
}

/// Returns true for the statuses of gRPC that blame the server, as 5xx does.
pub(crate) fn is_grpc_failure(fields: &HeaderMap) -> bool {
    let code = fields.get("grpc-status").map(HeaderValue::as_bytes);
    matches!(code, Some(b"2" | b"4" | b"13" | b"14" | b"15"))
}

/// Returns true for a browser's question before a request from another origin. It lacks that request's headers and cookies.
pub(crate) fn is_preflight(head: &Parts) -> bool {
    head.method == Method::OPTIONS
        && [ORIGIN, ACCESS_CONTROL_REQUEST_METHOD]
            .iter()
            .all(|name| head.headers.contains_key(name))
}

pub(crate) fn is_event_stream(headers: &HeaderMap) -> bool {
    headers
        .get(CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"text/event-stream"))
}

pub(crate) fn is_websocket(headers: &HeaderMap) -> bool {
    let upgrade = headers.get(UPGRADE);
    upgrade.is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// Removes the headers that describe only one connection (RFC 9110, section 7.6.1). An upgrade to WebSocket and `TE: trailers` stay.
pub(crate) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    if !headers.keys().any(|name| name == TE || HOP_BY_HOP.contains(name)) {
        return;
    }
    let upgrades = is_websocket(headers);
    let listed = headers.get_all(CONNECTION).iter().flat_map(HeaderValue::to_str);
    let listed = listed.flat_map(|list| list.split(',')).map(str::trim);
    let listed = listed.filter(|name| !name.eq_ignore_ascii_case("keep-alive") && !name.eq_ignore_ascii_case("te"));
    for name in Vec::from_iter(listed.flat_map(HeaderName::try_from)) {
        headers.remove(name);
    }
    while let Some(name) = headers.keys().find(|name| HOP_BY_HOP.contains(name)).cloned() {
        headers.remove(name);
    }
    if headers.get(TE).is_some_and(|value| value != "trailers") {
        headers.remove(TE);
    }
    if upgrades {
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    }
}

/// Removes the headers that only an agent may set. Some servers read `Mesh_Token` or `Mesh.Token` as `Mesh-Token`.
pub(crate) fn remove_own(headers: &mut HeaderMap) {
    let is_own = |name: &&HeaderName| {
        matches!(
            name.as_str().as_bytes(),
            [b'm', b'e', b's', b'h', b'-' | b'_' | b'.', ..]
        )
    };
    for name in Vec::from_iter(headers.keys().filter(is_own).cloned()) {
        headers.remove(name);
    }
}

/// Gives an HTTP/2 request the headers that HTTP/1.1 needs: a host, and all cookies in one.
pub(crate) fn add_http1_headers(head: &mut Parts) {
    if let Some(authority) = head.uri.authority() {
        set(&mut head.headers, HOST, authority);
    }
    if head.headers.get_all(COOKIE).iter().nth(1).is_some() {
        join(&mut head.headers, COOKIE, "; ");
    }
}

/// Appends the client's address to `X-Forwarded-For`. A gateway's `X-Forwarded-Proto` stays.
pub(crate) fn add_origin(headers: &mut HeaderMap, origin: Origin) {
    if origin.is_tls {
        headers
            .entry(FORWARDED_PROTO)
            .or_insert(HeaderValue::from_static("https"));
    }
    if headers.append(FORWARDED_FOR, origin.address) {
        join(headers, FORWARDED_FOR, ", ");
    }
}

fn join(headers: &mut HeaderMap, name: HeaderName, separator: &str) {
    let values = headers.get_all(&name).iter().map(HeaderValue::as_bytes);
    let joined = Vec::from_iter(values).join(separator.as_bytes());
    if let Ok(joined) = HeaderValue::try_from(joined) {
        headers.insert(name, joined);
    }
}
