//! Converts RPC responses to REST responses.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header, request::Parts as Head};
use http_body_util::BodyExt;
use prost_reflect::DynamicMessage;
use proto::{
    json,
    methods::{HttpVerb, Method},
};
use tonic::{Status, body::Body};

use super::wire_json;
use crate::{
    Error,
    mutate::preview,
    wire::{body::full, encoded::EncodedResponse, etags, framing, headers::SkipNotModified},
};

/// The parts of a request that affect its REST response.
pub(crate) struct ResponseOptions {
    if_none_match: HeaderMap,
}

impl ResponseOptions {
    pub(crate) fn of(head: &Head) -> Self {
        let mut if_none_match = HeaderMap::new();
        for value in head.headers.get_all(header::IF_NONE_MATCH) {
            if_none_match.append(header::IF_NONE_MATCH, value.clone());
        }
        Self { if_none_match }
    }
}

/// Converts a unary RPC's response to an HTTP response.
///
/// # Errors
/// The error that the RPC returned.
pub(crate) async fn to_http_response(
    method: &Method,
    response: Response<Body>,
    options: &ResponseOptions,
) -> Result<Response<Body>, Error> {
    let (head, body) = response.into_parts();
    check_status(&head.headers)?;
    let collected = body.collect().await.map_err(|status| Error::from_status(&status))?;
    if let Some(trailers) = collected.trailers() {
        check_status(trailers)?;
    }
    let message =
        framing::unframe(collected.to_bytes()).ok_or_else(|| Error::internal("the response has no message"))?;
    let etag = etag(method, &head.headers, &message)?;
    let unchanged = method.http.verb == HttpVerb::Get
        && head.extensions.get::<SkipNotModified>().is_none()
        && etag
            .as_ref()
            .is_some_and(|etag| etags::is_cached(&options.if_none_match, etag));
    let mut response = if unchanged {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        response
    } else {
        let write = || {
            let mut text = document(method, &message)?;
            if let Some(preview::FullPreview(preview)) = head.extensions.get() {
                add_preview(&mut text, preview)?;
            }
            Ok(text)
        };
        let text = match head.extensions.get::<Arc<EncodedResponse>>() {
            Some(encoded) => encoded.text(write)?,
            None => write()?.into(),
        };
        let mut response = Response::new(full(text));
        response
            .headers_mut()
            .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        response
    };
    let out = response.headers_mut();
    if let Some(etag) = &etag
        && let Ok(quoted) = HeaderValue::try_from(format!("\"{etag}\""))
    {
        out.insert(header::ETAG, quoted);
    }
    out.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    for (name, value) in &head.headers {
        let is_session_header = name == header::SET_COOKIE || name == header::CACHE_CONTROL;
        // The preview is in the body instead.
        if (is_contract_header(name) || is_session_header) && name != preview::PREVIEW {
            out.insert(name.clone(), value.clone());
        }
    }
    Ok(response)
}

/// Returns the ETag of a record or page. A page has it only in the metadata; a record also has it in a field.
fn etag(method: &Method, headers: &HeaderMap, message: &Bytes) -> Result<Option<String>, Error> {
    if let Some(etag) = headers.get(header::ETAG).and_then(|etag| etag.to_str().ok()) {
        return Ok(Some(etag.to_owned()));
    }
    if method.output.get_field_by_name("etag").is_none() {
        return Ok(None);
    }
    let message = decode_dynamic(method, message)?;
    let etag = message.get_field_by_name("etag");
    let etag = etag.as_deref().and_then(|etag| etag.as_str());
    Ok(etag.filter(|etag| !etag.is_empty()).map(str::to_owned))
}

/// Converts the message to a JSON document.
fn document(method: &Method, message: &Bytes) -> Result<Vec<u8>, Error> {
    // The text is about twice as long as the bytes.
    let mut text = Vec::with_capacity(3 * message.len() + 512);
    if wire_json::write(&method.output, message, &mut text).is_some() {
        return Ok(text);
    }
    text.clear();
    json::write(&decode_dynamic(method, message)?, &mut text).map_err(|error| Error::internal(error.to_string()))?;
    Ok(text)
}

fn decode_dynamic(method: &Method, message: &Bytes) -> Result<DynamicMessage, Error> {
    DynamicMessage::decode(method.output.clone(), message.clone())
        .map_err(|error| Error::internal(format!("cannot decode the response: {error}")))
}

/// Adds the member `preview` to a non-empty JSON object.
fn add_preview(text: &mut Vec<u8>, preview: &proto::v1::Preview) -> Result<(), Error> {
    let preview = json::to_string(preview).map_err(|error| Error::internal(error.to_string()))?;
    if text.pop() != Some(b'}') {
        return Err(Error::internal("the record is not a JSON object"));
    }
    text.extend_from_slice(b",\"preview\":");
    text.extend_from_slice(preview.as_bytes());
    text.push(b'}');
    Ok(())
}

/// Returns true if a metadata key is one of the contract's response headers.
pub(super) fn is_contract_header(name: &HeaderName) -> bool {
    name.as_str().starts_with("mesh-")
}

pub(super) fn check_status(headers: &HeaderMap) -> Result<(), Error> {
    match Status::from_header_map(headers) {
        Some(status) if status.code() != tonic::Code::Ok => Err(Error::from_status(&status)),
        _ => Ok(()),
    }
}
