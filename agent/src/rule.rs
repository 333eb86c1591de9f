//! The rules of `--reads` and `--streams`, which name requests by method and path.

use std::{borrow::Cow, str::FromStr};

use http::{HeaderMap, Method};
use percent_encoding::percent_decode_str;

use crate::http::headers;

/// A method, and the leading segments of a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RequestRule {
    method: Method,
    /// Has no trailing slash, so it is empty if every path matches.
    prefix: String,
}

impl FromStr for RequestRule {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (method, path) = text.split_once(':').unwrap_or((text, "/"));
        let is_path = path.starts_with('/') && !path.contains(['?', '#', '*', ' ']);
        match method.parse() {
            Ok(parsed) if is_path && method.bytes().all(|byte| byte.is_ascii_uppercase()) => Ok(Self {
                method: parsed,
                prefix: path.trim_end_matches('/').to_owned(),
            }),
            _ => Err("write METHOD or METHOD:/PATH, such as GET or GET:/pages"),
        }
    }
}

impl RequestRule {
    /// Returns true if the request is a read. A WebSocket is none, because its messages may write.
    pub fn names_read(&self, method: &Method, path: &str, headers: &HeaderMap) -> bool {
        self.matches(method, path) && !headers::is_websocket(headers)
    }

    pub fn matches(&self, method: &Method, path: &str) -> bool {
        let is_below = |rest: &str| rest.is_empty() || (rest.starts_with('/') && !has_dot_segment(rest));
        *method == self.method && (self.prefix.is_empty() || path.strip_prefix(&self.prefix).is_some_and(is_below))
    }
}

/// Returns true if a server might resolve the path to one outside its prefix.
fn has_dot_segment(path: &str) -> bool {
    let decoded: Cow<'_, [u8]> = percent_decode_str(path).into();
    let mut segments = decoded.split(|byte| *byte == b'/');
    segments.any(|segment| matches!(segment, b"." | b".."))
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    fn is_read(rule: &str, request: http::request::Builder) -> bool {
        let (head, ()) = request.body(()).unwrap().into_parts();
        rule.parse::<RequestRule>()
            .unwrap()
            .names_read(&head.method, head.uri.path(), &head.headers)
    }

    #[test]
    fn rule_matches_its_method_and_whole_leading_segments() {
        for (rule, method, target, expected) in [
            ("GET", "GET", "/any/thing", true),
            ("GET", "POST", "/any/thing", false),
            ("GET:/pages", "GET", "/pages?id=1", true),
            ("GET:/pages/", "GET", "/pages/home", true),
            ("GET:/pages", "GET", "/pagesx/home", false),
            ("GET:/pages", "GET", "/pages/../reset", false),
            ("GET:/pages", "GET", "/pages/%2e%2E%2Freset", false),
            ("POST:/shop.Cart/Get", "POST", "/shop.Cart/Get", true),
            ("POST:/shop.Cart/Get", "POST", "/shop.Cart/GetAndClear", false),
        ] {
            let request = Request::builder().method(method).uri(target);
            assert_eq!(is_read(rule, request), expected, "{rule}: {method} {target}");
        }
    }

    #[test]
    fn websocket_is_never_a_read() {
        assert!(!is_read("GET", Request::get("/chat").header("upgrade", "websocket")));
    }

    #[test]
    fn rules_that_could_never_match_are_refused() {
        for rule in ["", "get", "GET,HEAD", "GET:", "GET:pages", "/pages", "GET:/pages/*"] {
            assert!(rule.parse::<RequestRule>().is_err(), "{rule}");
        }
    }
}
