//! Converts HTTP requests to RPC messages.

use std::time::Duration;

use api_input::duration::ParseError;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Uri, header, request::Parts as Head};
use prost::Message;
use prost_reflect::{DynamicMessage, FieldDescriptor, MessageDescriptor, Value};
use proto::{
    codes::Code,
    json::{self, Object},
    methods::Method,
};

use super::router::decode;
use crate::{
    Error,
    wire::{
        body::RequestBody,
        framing,
        headers::{self, IDEMPOTENCY_KEY},
    },
};

/// Maximum number of query parameters.
const PARAMETERS_MAX: usize = 64;

/// Charsets that a body may declare. The decoder recognises the encoding from the bytes.
const CHARSETS: [&str; 6] = ["utf-8", "utf8", "us-ascii", "utf-16", "utf-16le", "utf-16be"];

/// Returns `method_not_allowed` with the allowed methods.
pub(crate) fn method_not_allowed(allowed: &[&str]) -> Error {
    let allowed = allowed.join(", ");
    Error::new(Code::MethodNotAllowed, format!("this path takes {allowed}"))
        .with(|problem| problem.limit = allowed)
        .hint("use one of the allowed HTTP methods")
}

/// Refuses a body that is not JSON before it is read.
///
/// # Errors
/// `unsupported_media_type`.
pub(crate) fn check_content_type(method: &Method, head: &Head) -> Result<(), Error> {
    let unsupported = |detail: String| {
        Err(Error::new(Code::UnsupportedMediaType, detail).hint("send `Content-Type: application/json`"))
    };
    let encoding = head.headers.get(header::CONTENT_ENCODING);
    if encoding.is_some_and(|encoding| !encoding.as_bytes().eq_ignore_ascii_case(b"identity")) {
        return unsupported("compressed bodies are not supported".to_owned());
    }
    let Some(value) = head.headers.get(header::CONTENT_TYPE) else {
        let empty = head
            .headers
            .get(header::CONTENT_LENGTH)
            .is_none_or(|length| length == "0")
            && !head.headers.contains_key(header::TRANSFER_ENCODING);
        // No type is needed if the method has no body, or if the body may turn out to be empty.
        return if empty || !method.http.body {
            Ok(())
        } else {
            unsupported("the body has no content type".to_owned())
        };
    };
    let text = value.to_str().unwrap_or_default();
    let (kind, parameters) = text.split_once(';').unwrap_or((text, ""));
    // Parameters that are not known are ignored (RFC 2045 §1), as this type defines none.
    let is_other_charset = |parameter: &str| {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        let value = value.trim().trim_matches('"');
        name.trim().eq_ignore_ascii_case("charset") && !CHARSETS.iter().any(|known| value.eq_ignore_ascii_case(known))
    };
    let escaped = || -> String { text.chars().take(80).flat_map(char::escape_default).collect() };
    if !kind.trim().eq_ignore_ascii_case("application/json") {
        return unsupported(format!("the content type `{}` is not supported", escaped()));
    }
    if parameters.split(';').any(is_other_charset) {
        return unsupported(format!(
            "cannot read `{}`: the charset must be UTF-8 or UTF-16",
            escaped()
        ));
    }
    Ok(())
}

/// Builds the RPC's encoded message from the path, the query and the body.
///
/// # Errors
/// `invalid_argument`, naming the field.
pub(crate) fn request_message(
    method: &Method,
    variables: &[(&'static str, String)],
    query: Option<&str>,
    body: &Bytes,
) -> Result<Vec<u8>, Error> {
    let mut message = read_body(method, body)?;
    match query.filter(|query| !query.is_empty()) {
        Some(_) if method.http.body => {
            return Err(Error::invalid(
                "",
                "this path takes no query; its fields come in the body",
            ));
        }
        Some(query) => read_query(&mut message, &method.input, query)?,
        None => {}
    }
    for (name, text) in variables {
        let field = method
            .input
            .get_field_by_name(name)
            .ok_or_else(|| Error::internal("a path variable has no matching field"))?;
        let value = read_parameter(&field, text)?;
        if message.has_field(&field) && *message.get_field(&field) != value {
            return Err(Error::invalid(
                field.json_name(),
                "the path and the body or query disagree",
            ));
        }
        message.set_field(&field, value);
    }
    Ok(message.encode_to_vec())
}

fn read_body(method: &Method, body: &[u8]) -> Result<DynamicMessage, Error> {
    let text = api_input::text::decode(body).map_err(|error| {
        Error::invalid("", format!("cannot read the body: line {} is not UTF-8", error.line))
            .hint("encode the body as UTF-8")
    })?;
    if text.trim_matches([' ', '\t', '\r', '\n']).is_empty() {
        return Ok(DynamicMessage::new(method.input.clone()));
    }
    if !method.http.body {
        return Err(Error::invalid(
            "",
            "this path takes no body; its fields come in the query",
        ));
    }
    Object::parse(text.as_bytes())
        .and_then(|object| object.into_message_with(&method.input, parse_duration))
        .map_err(invalid)
}

fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    api_input::duration::parse(text).map_err(|error| {
        if matches!(error, ParseError::TooLong(_)) {
            "a shorter duration"
        } else {
            "a duration with units, such as `500ms`, `2.5s` or `1m30s`"
        }
    })
}

fn read_parameter(field: &FieldDescriptor, text: &str) -> Result<Value, Error> {
    json::scalar_with(&field.kind(), text, parse_duration).map_err(|error| {
        let field = field.json_name().to_owned();
        invalid(json::Error { field, ..error })
    })
}

fn read_query(message: &mut DynamicMessage, descriptor: &MessageDescriptor, query: &str) -> Result<(), Error> {
    for (count, pair) in query.split('&').filter(|pair| !pair.is_empty()).enumerate() {
        if count >= PARAMETERS_MAX {
            return Err(Error::invalid(
                "",
                format!("a query has at most {PARAMETERS_MAX} parameters"),
            ));
        }
        let (name, text) = pair.split_once('=').unwrap_or((pair, ""));
        let malformed = || Error::invalid("", "the query is not percent-encoded UTF-8");
        let (name, text) = (
            decode(name, true).ok_or_else(malformed)?,
            decode(text, true).ok_or_else(malformed)?,
        );
        let field = descriptor
            .get_field_by_json_name(&name)
            .or_else(|| descriptor.get_field_by_name(&name));
        let escaped: String = name.chars().take(60).flat_map(char::escape_default).collect();
        let field = field.ok_or_else(|| {
            let suggestion = json::suggestion_suffix(descriptor, &name);
            Error::invalid(&escaped, format!("there is no parameter `{escaped}` here{suggestion}"))
        })?;
        let value = read_parameter(&field, &text).map_err(|error| {
            if pair.contains('+') {
                error.hint("in a query, `+` stands for a space: write a plus sign as `%2B`")
            } else {
                error
            }
        })?;
        if field.is_list() {
            if let Value::List(values) = message.get_field_mut(&field) {
                values.push(value);
            }
        } else if !message.has_field(&field) {
            // A later value replaces a default one. So a client may append `token=X` to a URL with an empty `token=`.
            message.set_field(&field, value);
        } else if *message.get_field(&field) != value {
            let detail = format!(
                "the parameter `{}` is given twice with different values",
                field.json_name()
            );
            return Err(Error::invalid(field.json_name(), detail));
        }
    }
    Ok(())
}

fn invalid(error: json::Error) -> Error {
    let text = error.to_string();
    Error::invalid(&error.field, text)
}

/// Builds the in-process gRPC request from the message and the client's headers, which become metadata.
///
/// # Errors
/// The message is too large for a gRPC frame.
pub(crate) fn grpc_request(method: &'static Method, head: Head, message: &[u8]) -> Result<Request<RequestBody>, Error> {
    let framed = framing::frame(&[message]).ok_or_else(|| crate::wire::body::too_large(u32::MAX as usize))?;
    let mut request = Request::new(RequestBody::memory(framed));
    *request.method_mut() = http::Method::POST;
    *request.uri_mut() = Uri::from_static(method.path.as_str());
    let mut headers = head.headers;
    for name in [
        header::CONTENT_LENGTH,
        header::TRANSFER_ENCODING,
        header::AUTHORIZATION,
        header::CONNECTION,
    ] {
        headers.remove(name);
    }
    // The gRPC library would act on these headers, so REST clients must not set them.
    for name in ["grpc-encoding", "grpc-accept-encoding", "grpc-timeout"] {
        headers.remove(name);
    }
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    *request.headers_mut() = headers;
    Ok(request)
}

/// Returns the kind of record that a method works on, as in `peer/p1`.
pub(crate) fn record_kind(method: &Method) -> Option<&'static str> {
    match method.service.as_str() {
        "PeerService" | "JoinService" => Some("peer"),
        "OperationService" => Some("operation"),
        "ApprovalService" => Some("approval"),
        "NamespaceService" => Some("namespace"),
        "ShardService" => Some("shard"),
        "RebalanceService" => Some("rebalance-plan"),
        _ => None,
    }
}

/// Returns the `id` of an encoded request, or `namespace/number` for a shard.
pub(crate) fn record_id(method: &Method, message: Bytes) -> Option<String> {
    let message = DynamicMessage::decode(method.input.clone(), message).ok()?;
    if let (Some(namespace), Some(shard)) = (
        message.get_field_by_name("namespace"),
        message.get_field_by_name("shard"),
    ) {
        return Some(format!("{}/{}", namespace.as_str()?, shard.as_u32()?));
    }
    message.get_field_by_name("id")?.as_str().map(str::to_owned)
}

/// Returns true if a change is safe to resend, because it is a dry run or has an idempotency key. Either can be in a
/// header or in the message.
pub(crate) fn is_repeatable(method: &Method, headers: &HeaderMap, message: Option<Bytes>) -> bool {
    let key = field_of(method, message.clone(), "idempotency_key");
    let has_key = key.is_some_and(|key| key.as_str().is_some_and(|key| !key.is_empty()));
    has_key || headers.contains_key(IDEMPOTENCY_KEY) || is_dry_run(method, headers, message)
}

/// Returns true if a header or the message asks for a dry run.
pub(crate) fn is_dry_run(method: &Method, headers: &HeaderMap, message: Option<Bytes>) -> bool {
    headers::dry_run(headers, false).unwrap_or(false)
        || field_of(method, message, "dry_run").is_some_and(|dry_run| dry_run.as_bool() == Some(true))
}

/// Returns a field of an encoded request.
pub(crate) fn field_of(method: &Method, message: Option<Bytes>, name: &str) -> Option<Value> {
    let message = DynamicMessage::decode(method.input.clone(), message?).ok()?;
    Some(message.get_field_by_name(name)?.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::{methods, v1};

    #[test]
    fn a_change_is_repeatable_with_a_key_or_as_a_dry_run() {
        let method = methods::by_action("peers.drain").unwrap();
        let repeatable = |headers: &[(&'static str, &'static str)], drain: &v1::DrainPeerRequest| {
            let headers = headers.iter().map(|(name, value)| {
                let name = http::HeaderName::from_static(name);
                (name, HeaderValue::from_static(value))
            });
            is_repeatable(method, &headers.collect(), Some(drain.encode_to_vec().into()))
        };
        let plain = v1::DrainPeerRequest::default();
        let keyed = v1::DrainPeerRequest {
            idempotency_key: "k".into(),
            ..plain.clone()
        };
        let dry = v1::DrainPeerRequest {
            dry_run: true,
            ..plain.clone()
        };
        assert!(!repeatable(&[], &plain) && !repeatable(&[("mesh-dry-run", "false")], &plain));
        assert!(repeatable(&[], &keyed) && repeatable(&[], &dry));
        assert!(repeatable(&[("idempotency-key", "k")], &plain) && repeatable(&[("mesh-dry-run", "true")], &plain));
    }

    fn read<M: Message + Default>(
        action: &str,
        variables: &[(&'static str, &str)],
        query: &str,
        body: &str,
    ) -> Result<M, Error> {
        let method = methods::by_action(action).unwrap();
        let variables: Vec<_> = variables
            .iter()
            .map(|(name, value)| (*name, (*value).to_owned()))
            .collect();
        let query = (!query.is_empty()).then_some(query);
        request_message(method, &variables, query, &Bytes::copy_from_slice(body.as_bytes()))
            .map(|bytes| M::decode(bytes.as_slice()).unwrap())
    }

    #[test]
    fn path_query_and_body_make_the_message() {
        let list: v1::ListPeersRequest = read(
            "peers.list",
            &[],
            "limit=5&status=drained&selector=zone%3Da,tier%21=x&cluster=",
            "",
        )
        .unwrap();
        assert_eq!((list.limit, list.status()), (5, v1::peer::Status::Drained));
        assert_eq!(list.selector, "zone=a,tier!=x");
        let drain: v1::DrainPeerRequest =
            read("peers.drain", &[("id", "p1")], "", r#"{"reason":"why","dryRun":true}"#).unwrap();
        assert_eq!(
            (drain.id.as_str(), drain.reason.as_str(), drain.dry_run),
            ("p1", "why", true)
        );
        let bare: v1::DrainPeerRequest = read("peers.drain", &[("id", "p1")], "", "").unwrap();
        assert_eq!(bare.id, "p1");
        let same: v1::DrainPeerRequest = read("peers.drain", &[("id", "p1")], "", r#"{"id":"p1"}"#).unwrap();
        assert_eq!(same.id, "p1");
        let gone: v1::DeregisterPeerRequest =
            read("peers.deregister", &[("id", "p1")], "reason=a+b&dryRun=true", "").unwrap();
        assert_eq!((gone.reason.as_str(), gone.dry_run), ("a b", true));
        let wait: v1::GetOperationRequest =
            read("operations.get", &[("id", "op-1")], "waitVersion=3&timeout=1.5s", "").unwrap();
        assert_eq!(wait.wait_version, Some(3));
        let member: v1::RemoveMemberRequest = read("members.remove", &[("id", "3")], "", "").unwrap();
        assert_eq!(member.id, 3);
    }

    #[test]
    fn later_parameter_replaces_a_default_value() {
        let query = "limit=0&limit=5&cluster=&cluster=eu";
        let list: v1::ListPeersRequest = read("peers.list", &[], query, "").unwrap();
        assert_eq!((list.limit, list.cluster.as_str()), (5, "eu"));
        let deregister =
            |query: &str| read::<v1::DeregisterPeerRequest>("peers.deregister", &[("id", "p1")], query, "");
        assert!(deregister("dryRun=false&dryRun=true").unwrap().dry_run);
        deregister("dryRun=true&dryRun=false").unwrap_err();
    }

    #[test]
    fn refusals_name_the_field() {
        let field = |action: &str, variables: &[(&'static str, &str)], query: &str, body: &str| {
            let error = read::<v1::ListPeersRequest>(action, variables, query, body)
                .map(drop)
                .unwrap_err();
            assert_eq!(error.code(), Code::InvalidArgument);
            error.problem().field.clone()
        };
        assert_eq!(field("peers.list", &[], "colour=red", ""), "colour");
        let meant = |query: &str| {
            let error = read::<v1::ListPeersRequest>("peers.list", &[], query, "").unwrap_err();
            error.problem().detail.clone()
        };
        assert!(meant("selectors=a").contains("`selector` is meant"));
        assert!(!meant("colour=red").contains("is meant"));
        assert_eq!(field("peers.list", &[], "limit=many", ""), "limit");
        assert_eq!(field("peers.list", &[], "limit=1&limit=2", ""), "limit");
        assert_eq!(field("peers.list", &[], "status=gone", ""), "status");
        assert_eq!(field("peers.list", &[], "", "{}"), "");
        assert_eq!(field("peers.list", &[], "a=%zz", ""), "");
        assert_eq!(field("peers.list", &[], &"limit=&".repeat(100), ""), "limit");
        assert_eq!(field("peers.drain", &[("id", "p1")], "", r#"{"id":"p2"}"#), "id");
        assert_eq!(field("peers.drain", &[("id", "p1")], "reason=x", ""), "");
        assert_eq!(field("peers.drain", &[("id", "p1")], "", "[]"), "");
        assert_eq!(field("peers.drain", &[("id", "p1")], "", r#"{"raison":"x"}"#), "raison");
        assert_eq!(field("members.remove", &[("id", "three")], "", ""), "id");
    }

    #[test]
    fn only_json_is_read() {
        let method = methods::by_action("peers.register").unwrap();
        let check = |pairs: &[(&str, &str)]| {
            let mut request = Request::new(());
            for (name, value) in pairs {
                let name = http::HeaderName::from_bytes(name.as_bytes()).unwrap();
                request.headers_mut().insert(name, value.parse().unwrap());
            }
            check_content_type(method, &request.into_parts().0).map_err(|error| error.code())
        };
        for good in [
            "application/json",
            "Application/JSON; charset=UTF-8",
            "application/json;",
            "application/json; charset=\"utf-8\"; profile=p",
        ] {
            check(&[("content-type", good), ("content-length", "2")]).unwrap();
        }
        check(&[("content-type", "application/json"), ("content-encoding", "identity")]).unwrap();
        check(&[]).unwrap();
        check(&[("content-length", "0")]).unwrap();
        for bad in [
            "text/plain",
            "application/x-www-form-urlencoded",
            "application/json; charset=latin1",
            "application/json; profile=p; charset=utf-32",
            "application/grpc+json",
        ] {
            assert_eq!(
                check(&[("content-type", bad)]),
                Err(Code::UnsupportedMediaType),
                "{bad}"
            );
        }
        assert_eq!(check(&[("content-length", "2")]), Err(Code::UnsupportedMediaType));
        let zipped = check(&[("content-type", "application/json"), ("content-encoding", "gzip")]);
        assert_eq!(zipped, Err(Code::UnsupportedMediaType));
    }
}
