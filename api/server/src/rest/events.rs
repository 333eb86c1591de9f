//! Streams of messages as server-sent events (<https://html.spec.whatwg.org/multipage/server-sent-events.html>).

use bytes::Bytes;
use http::{HeaderValue, Response, header, request::Parts as Head};
use prost::Message as _;
use prost_reflect::{DynamicMessage, MessageDescriptor};
use proto::{codes::Code, json};
use tonic::body::Body;

use super::wire_json;
use crate::{Error, error::CODE, wire::body::full};

/// The content type of an event stream.
pub(crate) const EVENT_STREAM: HeaderValue = HeaderValue::from_static("text/event-stream");

/// The client's reconnect delay, sent at the start of a stream.
pub(crate) const RETRY: &str = "retry: 1000\n";

/// Encodes a message as an event. The event's name is the oneof member that is set, and its id is the `token`.
pub(crate) fn event(descriptor: &MessageDescriptor, message: Bytes) -> Bytes {
    match write(descriptor, message) {
        Ok(event) => event,
        // Unreachable for messages that this program encodes. The error event shows the client that one is missing.
        Err(detail) => error(&Error::internal(detail), ""),
    }
}

/// The part of a message needed for the event's id. All watches have their token in field 10.
#[derive(Clone, PartialEq, prost::Message)]
struct EventHead {
    #[prost(string, tag = "10")]
    token: String,
}

fn write(descriptor: &MessageDescriptor, wire: Bytes) -> Result<Bytes, String> {
    // The text is about twice as long as the bytes.
    let mut out = Vec::with_capacity(3 * wire.len() + 256);
    let head = descriptor
        .get_field_by_name("token")
        .filter(|token| token.number() == 10);
    if head.is_some()
        && let Ok(EventHead { token }) = EventHead::decode(wire.clone())
        && let Some(member) = member(descriptor, &wire)
    {
        write_head(&member, &token, &mut out);
        if wire_json::write(descriptor, &wire, &mut out).is_some() {
            out.extend_from_slice(b"\n\n");
            return Ok(out.into());
        }
        out.clear();
    }
    let message = DynamicMessage::decode(descriptor.clone(), wire).map_err(|error| error.to_string())?;
    let member = descriptor
        .oneofs()
        .flat_map(|oneof| oneof.fields().collect::<Vec<_>>())
        .find(|field| message.has_field(field))
        .ok_or("the message has no content")?;
    let token = message.get_field_by_name("token");
    let token = token.as_ref().and_then(|token| token.as_str()).unwrap_or_default();
    write_head(member.json_name(), token, &mut out);
    json::write(&message, &mut out).map_err(|error| error.to_string())?;
    out.extend_from_slice(b"\n\n");
    Ok(out.into())
}

/// Returns the name of the oneof member at the start of a message. This program always encodes it first.
fn member(descriptor: &MessageDescriptor, mut wire: &[u8]) -> Option<String> {
    let (number, _) = prost::encoding::decode_key(&mut wire).ok()?;
    let field = descriptor.get_field(number)?;
    field.containing_oneof()?;
    Some(field.json_name().to_owned())
}

/// Writes the event's name and id. The data is one line, since JSON escapes line breaks.
fn write_head(member: &str, token: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(b"event: ");
    out.extend_from_slice(member.as_bytes());
    if !token.is_empty() {
        out.extend_from_slice(b"\nid: ");
        out.extend_from_slice(token.as_bytes());
    }
    out.extend_from_slice(b"\ndata: ");
}

/// Encodes the error event that ends a stream.
pub(crate) fn error(error: &Error, request_id: &str) -> Bytes {
    let token = &error.problem().token;
    let id = if token.is_empty() {
        String::new()
    } else {
        format!("id: {token}\n")
    };
    Bytes::from(format!("event: error\n{id}data: {}\n\n", error.document(request_id)))
}

/// Returns a retryable refusal as a stream of one error event. `EventSource` never reconnects after a status other than 200.
pub(crate) fn retry_stream(refusal: &Error, request_id: &str) -> Response<Body> {
    let mut response = Response::new(full([RETRY.as_bytes(), &error(refusal, request_id)].concat()));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, EVENT_STREAM);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // Metrics and the access log recognise a refusal by this header.
    if let Ok(code) = HeaderValue::from_str(refusal.name()) {
        headers.insert(CODE, code);
    }
    response
}

/// Rejects a request whose `Accept` header excludes event streams.
///
/// The type of errors states no preference for a successful response. Generated clients send it alone, because it is the
/// only JSON type that the OpenAPI document lists for a watch.
///
/// # Errors
/// `not_acceptable`.
pub(crate) fn check_accepts_events(head: &Head) -> Result<(), Error> {
    let mut ranges = head
        .headers
        .get_all(header::ACCEPT)
        .iter()
        .flat_map(|value| value.to_str().unwrap_or_default().split(','))
        .filter(|range| !is_problem_type(range))
        .peekable();
    if ranges.peek().is_none() || ranges.any(accepts_events) {
        return Ok(());
    }
    Err(Error::new(
        Code::NotAcceptable,
        "the response is an event stream, which `Accept` excludes",
    )
    .hint("send `Accept: text/event-stream`, or omit the header"))
}

fn is_problem_type(range: &str) -> bool {
    let kind = range.split(';').next().unwrap_or_default();
    kind.trim().eq_ignore_ascii_case("application/problem+json")
}

fn accepts_events(range: &str) -> bool {
    let mut parts = range.split(';').map(str::trim);
    let kind = parts.next().unwrap_or_default();
    let is_match = ["text/event-stream", "text/*", "*/*"]
        .iter()
        .any(|fit| kind.eq_ignore_ascii_case(fit));
    let refused = parts.any(|parameter| {
        let weight = parameter.strip_prefix("q=").or_else(|| parameter.strip_prefix("Q="));
        weight.is_some_and(|weight| {
            weight
                .trim_start_matches('0')
                .trim_start_matches('.')
                .trim_matches('0')
                .is_empty()
        })
    });
    is_match && !refused
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accept_header_must_allow_event_streams() {
        let check = |value: Option<&str>| {
            let mut request = http::Request::builder();
            if let Some(value) = value {
                request = request.header(header::ACCEPT, value);
            }
            check_accepts_events(&request.body(()).unwrap().into_parts().0).is_ok()
        };
        for good in [
            None,
            Some("text/event-stream"),
            Some("*/*"),
            Some("application/json, text/*;q=0.1"),
            Some("application/json, Text/Event-Stream"),
        ] {
            assert!(check(good), "{good:?}");
        }
        for bad in ["application/json", "text/event-stream;q=0", "*/*;q=0.000", "text/html"] {
            assert!(!check(Some(bad)), "{bad}");
        }
    }

    #[test]
    fn a_message_is_one_event() {
        let message = proto::v1::WatchMessage {
            message: Some(proto::v1::watch_message::Message::Progress(Default::default())),
            token: "abc".into(),
            revision: 7,
        };
        let bytes = Bytes::from(prost::Message::encode_to_vec(&message));
        let event = event(&proto::descriptor::<proto::v1::WatchMessage>(), bytes);
        assert_eq!(
            event,
            "event: progress\nid: abc\ndata: {\"progress\":{},\"token\":\"abc\",\"revision\":7}\n\n"
        );
    }
}
