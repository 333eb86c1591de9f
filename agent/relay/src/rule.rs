//! The rules of `--reads` and `--streams`, which name requests by method, path and header.

use std::{borrow::Cow, str::FromStr};

use http::{HeaderMap, Method, request::Parts};
use percent_encoding::percent_decode_str;
use statemachine_rules::requests::Pattern;

use crate::{http::headers, key::spelling};

/// The headers from which frameworks take a request's method.
const METHOD_HEADERS: [&str; 3] = ["x-http-method-override", "x-http-method", "x-method-override"];

/// A [`Pattern`], ready for reading requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RequestRule(Pattern);

impl FromStr for RequestRule {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self)
    }
}

impl RequestRule {
    /// Returns true if the request is a read. A WebSocket is none, because its messages may write.
    pub fn names_read(&self, method: &Method, path: &str, headers: &HeaderMap) -> bool {
        self.matches(method, path, headers) && !headers::is_websocket(headers)
    }

    pub fn matches(&self, method: &Method, path: &str, headers: &HeaderMap) -> bool {
        let Pattern { prefix, header, .. } = &self.0;
        let is_below = |rest: &str| rest.is_empty() || (rest.starts_with('/') && !spelling::may_climb(rest));
        *method == *self.0.method
            && (prefix.is_empty() || path.strip_prefix(prefix).is_some_and(is_below))
            && header.iter().all(|(name, value)| has_only(headers, name, value))
    }
}

/// Returns true if every server reads this value from the header.
fn has_only(headers: &HeaderMap, name: &str, value: &str) -> bool {
    let similar = headers
        .iter()
        .filter(|(other, _)| spelling::is_same_header(name, other.as_str()));
    similar.count() == 1 && headers.get(name).is_some_and(|found| found == value)
}

/// Returns true if the service might see another method or path than the request's own, so that no rule names it.
pub(crate) fn is_overridden(head: &Parts) -> bool {
    let is_method_header = |name: &str| METHOD_HEADERS.iter().any(|one| spelling::is_same_header(one, name));
    let is_method_parameter = |pair: &str| {
        let name = pair.split('=').next().unwrap_or_default().replace('+', " ");
        spelling::is_same_field("_method", &Cow::from(percent_decode_str(&name)))
    };

    let mut pairs = head.uri.query().unwrap_or_default().split(['&', ';']);
    head.headers.keys().any(|name| is_method_header(name.as_str()))
        || pairs.any(is_method_parameter)
        || spelling::cuts_path(&head.headers)
}

/// Returns the reason why a text is no rule for reads or streams, as an error.
pub fn check_request_rule(text: &str) -> Result<(), &'static str> {
    text.parse::<RequestRule>().map(drop)
}

#[cfg(test)]
mod tests {
    use http::Request;
    use serde_json::Value;

    use super::*;

    fn is_read(rule: &str, request: http::request::Builder) -> bool {
        let (head, ()) = request.body(()).unwrap().into_parts();
        let rule: RequestRule = rule.parse().unwrap();
        rule.names_read(&head.method, head.uri.path(), &head.headers) && !is_overridden(&head)
    }

    #[test]
    fn rules_name_the_requests_of_the_shared_vectors() {
        let vectors: Value = serde_json::from_str(include_str!("../../../api/vectors/requests.json")).unwrap();
        for case in vectors["rules"].as_array().unwrap() {
            let text = |field: &str| case[field].as_str().unwrap();
            let mut request = Request::builder().method(text("method")).uri(text("target"));
            for pair in case["headers"].as_array().into_iter().flatten() {
                request = request.header(pair[0].as_str().unwrap(), pair[1].as_str().unwrap());
            }
            assert_eq!(is_read(text("rule"), request), case["matches"], "{case}");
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
