//! Finds a request's key. A request is refused if the service might read another key from it.
//!
//! If a server reads one key from two requests, the agent must do so too, or that key has two owners. Servers
//! disagree about unusual spellings, so no reading suits them all. Nor may a release change the key of a request,
//! because it runs beside the release before it. So an unusual spelling is refused, unless a standard says what it means.

mod fields;
mod host;
mod json;
mod mcp;
mod path;
pub(crate) mod prefix;
mod secrecy;
pub(crate) mod spelling;
#[cfg(test)]
mod tests;

use std::{fmt, iter, str::FromStr};

use http::{HeaderMap, HeaderName, Uri};
use statemachine_rules::requests::{Place, Segment};

pub(crate) use self::secrecy::Secrecy;

const KEY_BYTES_MAX: usize = 4_096;

/// A [`Place`], ready for reading requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KeySource {
    WholeHost,
    HostPattern(Vec<Segment>),
    Host(usize),
    Path(usize),
    PathPattern(Vec<Segment>),
    Header(HeaderName),
    Query(String),
    Cookie(String),
    Json(Vec<String>),
}

impl FromStr for KeySource {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(match text.trim().parse()? {
            Place::WholeHost => Self::WholeHost,
            Place::HostPattern(labels) => Self::HostPattern(labels),
            Place::Host(number) => Self::Host(number as usize),
            Place::Path(number) => Self::Path(number as usize),
            Place::PathPattern(segments) => Self::PathPattern(segments),
            Place::Header(name) => Self::Header(name.parse().map_err(|_| "that is not a header's name")?),
            Place::Query(name) => Self::Query(name),
            Place::Cookie(name) => Self::Cookie(name),
            Place::Json(tokens) => Self::Json(tokens),
        })
    }
}

impl fmt::Display for KeySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WholeHost => f.write_str("the host (a name with a dot, and no IP address)"),
            Self::HostPattern(labels) => {
                let labels = Vec::from_iter(labels.iter().map(ToString::to_string));
                write!(f, "the host {}", labels.join("."))
            }
            Self::Host(number) => write!(f, "label {number} of the host"),
            Self::Path(number) => write!(f, "segment {number} of the path"),
            Self::PathPattern(segments) => {
                f.write_str("the path ")?;
                segments.iter().try_for_each(|segment| write!(f, "/{segment}"))
            }
            Self::Header(name) => write!(f, "header {name}"),
            Self::Query(name) => write!(f, "query parameter {name}"),
            Self::Cookie(name) => write!(f, "cookie {name}"),
            Self::Json(tokens) => write!(f, "field /{} of the JSON body", tokens.join("/")),
        }
    }
}

/// The parts of a request that can hold its key.
#[derive(Clone, Copy)]
pub(crate) struct Message<'a> {
    pub target: &'a Uri,
    pub headers: &'a HeaderMap,
    /// The whole body, or enough of it to show that it is too long. `None` unless it was read.
    pub body: Option<&'a [u8]>,
}

/// The key in one source, decoded once.
struct FoundKey {
    key: Vec<u8>,
    /// True if some servers drop it as malformed. The service would then take its key from the next source.
    may_be_dropped: bool,
}

impl FoundKey {
    fn certain(key: Vec<u8>) -> Self {
        Self {
            key,
            may_be_dropped: false,
        }
    }
}

/// The key in one source, or the reason why servers might read different ones there.
type Read = Result<Option<FoundKey>, &'static str>;

/// Returns the key in the first source that has one. An empty key counts as missing.
pub(crate) fn find(sources: &[KeySource], message: Message<'_>) -> Result<Option<Vec<u8>>, String> {
    for (position, source) in sources.iter().enumerate() {
        let found = source.read(sources, message);
        let Some(found) = found.map_err(|why| format!("cannot read the key in {source}: {why}"))? else {
            continue;
        };

        if found.may_be_dropped
            && let Some(next) = find(&sources[position + 1..], message)?
            && next != found.key
        {
            let why = "some servers would drop it as malformed, and the next place has another key";
            return Err(format!("cannot read the key in {source}: {why}. Send only one key"));
        }
        return Ok(Some(found.key));
    }
    Ok(None)
}

/// Returns true if [`find`] would get as far as a source in the body.
pub(crate) fn needs_body(sources: &[KeySource], message: Message<'_>) -> bool {
    let Some(position) = sources.iter().position(|source| matches!(source, KeySource::Json(_))) else {
        return false;
    };
    let mut earlier = sources[..position].iter().map(|source| source.read(sources, message));
    earlier.all(|read| read.is_ok_and(|found| found.is_none_or(|found| found.may_be_dropped)))
}

impl KeySource {
    fn read(&self, sources: &[Self], message: Message<'_>) -> Result<Option<FoundKey>, String> {
        let Message { target, headers, body } = message;
        let found = match self {
            Self::WholeHost => host::in_host(headers, host::whole_name)?,
            Self::HostPattern(labels) => host::in_host(headers, |name| host::key_in_pattern(labels, name))?,
            Self::Host(number) => host::in_host(headers, |name| host::label(*number, name))?,
            Self::Path(number) => {
                let pattern = iter::repeat_n(&path::ANY, number - 1).chain([&path::WHOLE_KEY]);
                path::in_path(pattern, target.path(), headers)?
            }
            Self::PathPattern(segments) => path::in_path(segments.iter(), target.path(), headers)?,
            Self::Header(name) => fields::in_headers(name, sources, headers)?,
            Self::Query(name) => fields::in_query(name, sources, target.query().unwrap_or_default())?,
            Self::Cookie(name) => fields::in_cookies(name, sources, headers)?,
            Self::Json(tokens) => json::in_body(tokens, headers, body)?,
        };

        let found = found.filter(|found| !found.key.is_empty());
        if found.as_ref().is_some_and(|found| found.key.len() > KEY_BYTES_MAX) {
            return Err(format!("it is over {KEY_BYTES_MAX} bytes. Use a shorter key"));
        }
        Ok(found)
    }
}

/// Returns the reason why a text is no rule for the place of a key, as an error.
pub fn check_key_rule(text: &str) -> Result<(), &'static str> {
    text.parse::<KeySource>().map(drop)
}
