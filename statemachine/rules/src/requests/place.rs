//! The syntax of a key rule, such as `path:2`. A new place of keys is added here, and in the readers of requests.

use std::{fmt, str::FromStr};

use super::parse_header_name;

/// The advice for a text that is no key rule.
pub const PLACE_FORMS: &str =
    "write host, host:PATTERN, host:N, path:N, path:/PATTERN, header:NAME, query:NAME, cookie:NAME or json:/POINTER";
const KEY: &str = "{key}";

/// The place of a key in a request. Its `Display` is the canonical text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    /// The host's whole name.
    WholeHost,
    /// All labels of a host. Exactly one is a [`Segment::Key`].
    HostPattern(Vec<Segment>),
    /// A label of the host, counted from 1.
    Host(u32),
    /// A segment of the path, counted from 1.
    Path(u32),
    /// The leading segments of a path. At least one is a [`Segment::Key`].
    PathPattern(Vec<Segment>),
    /// A header, by its name in lower case.
    Header(String),
    /// A parameter of the query.
    Query(String),
    /// A cookie.
    Cookie(String),
    /// A string in a JSON body, by the unescaped tokens of its pointer (RFC 6901).
    Json(Vec<String>),
}

/// One segment of a path pattern, or one label of a host pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Segment {
    /// This text.
    Literal(String),
    /// `*`: any text.
    Any,
    /// `{key}`: a part of the key. A slash joins the parts of a path.
    Key {
        /// The text before it, such as `@`.
        prefix: String,
        /// The text after it, such as `.git`.
        suffix: String,
    },
}

impl FromStr for Place {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once(':').filter(|(_, name)| !name.is_empty()) {
            None if text == "host" => Ok(Self::WholeHost),
            Some(("host", pattern)) if pattern.contains(KEY) => parse_labels(pattern).map(Self::HostPattern),
            Some(("host", number)) => parse_position(number).map(Self::Host).ok_or(
                "write host for the whole name, a pattern such as host:{key}.example.com, or a label's number from 1",
            ),
            Some(("path", pattern)) if pattern.starts_with('/') => parse_segments(pattern).map(Self::PathPattern),
            Some(("path", number)) => parse_position(number)
                .map(Self::Path)
                .ok_or("segments count from 1: in /orders/42, path:2 is 42, and so is path:/orders/{key}"),
            Some(("header", name)) => parse_header_name(name).map(Self::Header),
            Some(("query", name)) => Ok(Self::Query(name.to_owned())),
            Some(("cookie", name)) => Ok(Self::Cookie(name.to_owned())),
            Some(("json", pointer)) => parse_pointer(pointer).map(Self::Json),
            _ => Err(PLACE_FORMS),
        }
    }
}

fn parse_position(number: &str) -> Option<u32> {
    number.parse().ok().filter(|number| *number > 0)
}

fn parse_labels(pattern: &str) -> Result<Vec<Segment>, &'static str> {
    let pattern = pattern.strip_suffix('.').unwrap_or(pattern).to_ascii_lowercase();
    if pattern.matches(KEY).count() != 1 || !pattern.contains('.') {
        return Err("a host's pattern has one {key} and a domain, as in host:{key}.example.com");
    }
    pattern.split('.').map(parse_label).collect()
}

fn parse_label(text: &str) -> Result<Segment, &'static str> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_name = !text.is_empty() && text.replace(KEY, "").bytes().all(is_allowed);
    if !is_name && text != "*" {
        return Err("a label of a pattern is `*`, or has letters, digits, `-`, `_` and {key}. A pattern has no port");
    }
    parse_segment(text)
}

fn parse_segments(pattern: &str) -> Result<Vec<Segment>, &'static str> {
    if !pattern.contains(KEY) {
        return Err("a pattern needs {key}, as in path:/orders/{key}");
    }
    pattern
        .trim_end_matches('/')
        .split('/')
        .skip(1)
        .map(parse_segment)
        .collect()
}

fn parse_segment(text: &str) -> Result<Segment, &'static str> {
    match (text, text.split_once(KEY)) {
        ("*", _) => Ok(Segment::Any),
        ("" | "." | "..", _) => Err("a pattern has no segment that is empty, `.` or `..`"),
        (_, None) => parse_literal(text).map(Segment::Literal),
        (_, Some((prefix, suffix))) => Ok(Segment::Key {
            prefix: parse_literal(prefix)?,
            suffix: parse_literal(suffix)?,
        }),
    }
}

/// Clients write these characters without an escape, so a literal has one spelling.
fn parse_literal(text: &str) -> Result<String, &'static str> {
    if !text
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-._~@:".contains(&byte))
    {
        return Err("a segment of a pattern is `*`, or has letters, digits, any of -._~@: and at most one {key}");
    }
    Ok(text.to_owned())
}

fn parse_pointer(pointer: &str) -> Result<Vec<String>, &'static str> {
    let has_valid_escapes = pointer.split('~').skip(1).all(|rest| rest.starts_with(['0', '1']));
    let tokens = pointer.strip_prefix('/').filter(|_| has_valid_escapes);
    let tokens = tokens.ok_or(r#"write a JSON pointer: in {"order": {"id": "42"}}, json:/order/id is 42"#)?;
    Ok(Vec::from_iter(
        tokens
            .split('/')
            .map(|token| token.replace("~1", "/").replace("~0", "~")),
    ))
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WholeHost => f.write_str("host"),
            Self::HostPattern(labels) => {
                let labels = Vec::from_iter(labels.iter().map(ToString::to_string));
                write!(f, "host:{}", labels.join("."))
            }
            Self::Host(number) => write!(f, "host:{number}"),
            Self::Path(number) => write!(f, "path:{number}"),
            Self::PathPattern(segments) => {
                f.write_str("path:")?;
                segments.iter().try_for_each(|segment| write!(f, "/{segment}"))
            }
            Self::Header(name) => write!(f, "header:{name}"),
            Self::Query(name) => write!(f, "query:{name}"),
            Self::Cookie(name) => write!(f, "cookie:{name}"),
            Self::Json(tokens) => {
                f.write_str("json:")?;
                let mut escaped = tokens.iter().map(|token| token.replace('~', "~0").replace('/', "~1"));
                escaped.try_for_each(|token| write!(f, "/{token}"))
            }
        }
    }
}

impl fmt::Display for Segment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Literal(text) => f.write_str(text),
            Self::Any => f.write_str("*"),
            Self::Key { prefix, suffix } => write!(f, "{prefix}{KEY}{suffix}"),
        }
    }
}
