//! Serves the files of the web console, which are built from `console/` and embedded, and the pages of the manual.
//! They hold no data of the mesh.

use std::{io::Write as _, sync::LazyLock};

use aws_lc_rs::digest::{SHA256, digest};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header, request::Parts as Head};
use proto::codes::Code;
use tonic::body::Body;

use crate::{
    Error,
    wire::{body::full, etags},
};

pub(super) const ROOT: &str = "/console";
const ASSETS: &str = "/console/assets/";
const MANUAL: &str = "/console/assets/manual/";
const PAGE: &str = "index.html";

/// Headers of every file. The names of the files are fixed, so browsers must revalidate them.
const HEADERS: [(&str, &str); 8] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
         trusted-types 'none'",
    ),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("cache-control", "no-cache"),
    ("vary", "accept-encoding"),
];

/// The files, compressed on the first request for any of them.
static FILES: LazyLock<[File; 4]> = LazyLock::new(|| {
    [
        File::new(
            PAGE,
            "text/html; charset=utf-8",
            include_bytes!("../../../../console/dist/index.html"),
        ),
        File::new(
            "console.js",
            "text/javascript; charset=utf-8",
            include_bytes!("../../../../console/dist/console.js"),
        ),
        File::new(
            "console.css",
            "text/css; charset=utf-8",
            include_bytes!("../../../../console/dist/console.css"),
        ),
        File::new(
            "icon.svg",
            "image/svg+xml",
            include_bytes!("../../../../console/dist/icon.svg"),
        ),
    ]
});

struct File {
    name: &'static str,
    content_type: &'static str,
    plain: Bytes,
    gzip: Option<Bytes>,
    /// A hash of the content, without quotes.
    etag: String,
}

impl File {
    fn new(name: &'static str, content_type: &'static str, content: &'static [u8]) -> Self {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        let gzip = encoder.write_all(content).and_then(|()| encoder.finish());
        Self {
            name,
            content_type,
            plain: Bytes::from_static(content),
            gzip: gzip.ok().map(Bytes::from),
            etag: BASE64_URL_SAFE_NO_PAD.encode(digest(&SHA256, content)),
        }
    }
}

/// Returns true for the console's paths, and for `/` if a browser asks for a page.
pub(super) fn is_console_request(head: &Head) -> bool {
    let path = head.uri.path();
    match path.strip_prefix(ROOT) {
        Some(rest) => rest.is_empty() || rest.starts_with('/'),
        None => path == "/" && accepts(&head.headers, &header::ACCEPT, "text/html"),
    }
}

/// Returns a file. Every path outside of the assets gets the page, which routes by itself.
///
/// # Errors
/// `not_found` for an asset that does not exist.
pub(super) fn respond(head: &Head) -> Result<Response<Body>, Error> {
    let path = head.uri.path();
    let mut response = Response::new(Body::empty());
    if path == "/" {
        *response.status_mut() = StatusCode::FOUND;
        let headers = response.headers_mut();
        headers.insert(header::LOCATION, HeaderValue::from_static(ROOT));
        return Ok(response);
    }
    if let Some(topic) = path.strip_prefix(MANUAL) {
        return manual_page(topic);
    }
    let name = path.strip_prefix(ASSETS).unwrap_or(PAGE);
    let file = FILES.iter().find(|file| file.name == name);
    let file = file.ok_or_else(|| Error::new(Code::NotFound, "the console has no such file"))?;
    let headers = response.headers_mut();
    for (name, value) in HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    // The ETag is weak because both encodings share it.
    if let Ok(etag) = HeaderValue::from_str(&format!("W/\"{}\"", file.etag)) {
        headers.insert(header::ETAG, etag);
    }
    if etags::is_cached(&head.headers, &file.etag) {
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        return Ok(response);
    }
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(file.content_type));
    let content = match &file.gzip {
        Some(gzip) if accepts(&head.headers, &header::ACCEPT_ENCODING, "gzip") => {
            headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
            gzip
        }
        Some(_) | None => &file.plain,
    };
    *response.body_mut() = full(content.clone());
    Ok(response)
}

/// Returns the Markdown of the page that covers a topic. `Content-Location` names that page and the topic's heading.
fn manual_page(topic: &str) -> Result<Response<Body>, Error> {
    let section = api_manual::find(topic).ok_or_else(|| Error::new(Code::NotFound, "the manual has no such topic"))?;
    let mut response = Response::new(full(Bytes::from_static(section.page.text.as_bytes())));

    let headers = response.headers_mut();
    for (name, value) in HEADERS
        .into_iter()
        .chain([("content-type", "text/markdown; charset=utf-8")])
    {
        headers.insert(name, HeaderValue::from_static(value));
    }
    if let Ok(place) = HeaderValue::from_str(&format!("{MANUAL}{}#{}", section.page.path, section.anchor)) {
        headers.insert(header::CONTENT_LOCATION, place);
    }
    Ok(response)
}

/// Returns the page for a failed sign-in.
pub(super) fn refusal_page(status: StatusCode, detail: &str, hint: &str) -> Response<Body> {
    let to_html = |text: &str| {
        let text = text.replace('&', "&amp;").replace('<', "&lt;");
        let parts = text.split('`').zip([false, true].into_iter().cycle());
        let parts = parts.map(|(part, is_code)| match is_code {
            true => format!("<code>{part}</code>"),
            false => part.to_owned(),
        });
        parts.collect::<String>()
    };
    let page = format!(
        "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\">\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\"><title>Cannot sign in</title>\
         <link rel=\"stylesheet\" href=\"{ASSETS}console.css\"><link rel=\"icon\" href=\"{ASSETS}icon.svg\">\
         <main class=\"sign-in card\"><h1>Cannot sign in</h1><p role=\"alert\">{}</p><p>{}</p>\
         <p><a href=\"{ROOT}\">Back to the sign-in page</a></p></main></html>",
        to_html(detail),
        to_html(hint),
    );
    let mut response = Response::new(full(Bytes::from(page)));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    let own = [
        ("content-type", "text/html; charset=utf-8"),
        ("cache-control", "no-store"),
    ];
    for (name, value) in HEADERS.into_iter().chain(own) {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Returns true if the header lists `wanted` by name, with a weight above zero (RFC 9110, section 12.4.2).
fn accepts(headers: &HeaderMap, name: &HeaderName, wanted: &str) -> bool {
    let is_zero_weight = |parameter: &str| {
        let weight = parameter.strip_prefix("q=").or_else(|| parameter.strip_prefix("Q="));
        weight.is_some_and(|weight| weight.bytes().all(|byte| matches!(byte, b'0' | b'.')))
    };
    let lines = headers.get_all(name).iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).any(|member| {
        let mut parts = member.split(';').map(str::trim);
        parts.next().is_some_and(|first| first.eq_ignore_ascii_case(wanted)) && !parts.any(is_zero_weight)
    })
}
