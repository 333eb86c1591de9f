//! Finds a request's key. A request is refused if the service might read another key from it.

use std::{borrow::Cow, fmt, str::FromStr};

use http::{HeaderMap, HeaderName, HeaderValue, Uri, header::COOKIE};
use percent_encoding::percent_decode;

const KEY_BYTES_MAX: usize = 4_096;

/// The place of a key in a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KeySource {
    Header(HeaderName),
    /// A segment of the path, counted from 1.
    Path(usize),
    Query(String),
    Cookie(String),
}

impl FromStr for KeySource {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.trim().split_once(':').filter(|(_, name)| !name.is_empty()) {
            Some(("header", name)) => match name.parse::<HeaderName>() {
                Ok(name) if matches!(name.as_str().get(..5), Some("mesh-" | "mesh_")) => {
                    Err("headers that begin with Mesh- are the agent's")
                }
                name => name.map(Self::Header).map_err(|_| "that is not a header's name"),
            },
            Some(("path", number)) => match number.parse() {
                Ok(number @ 1..) => Ok(Self::Path(number)),
                _ => Err("segments count from 1: in /orders/42, path:2 is 42"),
            },
            Some(("query", name)) => Ok(Self::Query(name.to_owned())),
            Some(("cookie", name)) => Ok(Self::Cookie(name.to_owned())),
            _ => Err("write header:NAME, path:N, query:NAME or cookie:NAME"),
        }
    }
}

impl fmt::Display for KeySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Header(name) => write!(f, "header {name}"),
            Self::Path(number) => write!(f, "segment {number} of the path"),
            Self::Query(name) => write!(f, "query parameter {name}"),
            Self::Cookie(name) => write!(f, "cookie {name}"),
        }
    }
}

impl KeySource {
    /// Returns the key, percent-decoded once; `None` if it is missing or empty.
    pub fn find(&self, target: &Uri, headers: &HeaderMap) -> Result<Option<Vec<u8>>, String> {
        let key = match self {
            Self::Header(name) => self.only(headers.get_all(name).iter().map(|value| decode(value.as_bytes())))?,
            Self::Path(number) => segment(target.path(), *number)?,
            Self::Query(name) => {
                let decode = |text: &[u8]| {
                    let spaced = text.iter().map(|byte| if *byte == b'+' { b' ' } else { *byte });
                    decode(&Vec::from_iter(spaced))
                };
                let pairs = pairs(target.query().unwrap_or_default().as_bytes(), b'&');
                let named = pairs.filter(|(other, _)| decode(other) == name.as_bytes());
                self.only(named.map(|(_, value)| decode(value)))?
            }
            Self::Cookie(name) => {
                let lists = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes);
                let pairs = lists.flat_map(|list| pairs(list, b';'));
                let named = pairs.filter(|(other, _)| *other == name.as_bytes());
                let value = self.only(named.map(|(_, value)| value))?;
                // Python's servers read `"\141"` as `a`, and others do not.
                if value.is_some_and(|value| value.contains(&b'\\')) {
                    return Err(format!("{self} has a backslash, so the key is ambiguous"));
                }
                value.map(|value| decode(unquote(value)))
            }
        };
        match key.filter(|key| !key.is_empty()) {
            Some(key) if key.len() > KEY_BYTES_MAX => Err(format!("the key in {self} is over {KEY_BYTES_MAX} bytes")),
            // Many servers read every invalid byte as U+FFFD, so that two keys would name one thing.
            Some(key) if matches!(self, Self::Path(_) | Self::Query(_)) && std::str::from_utf8(&key).is_err() => {
                Err(format!("the key in {self} is not UTF-8"))
            }
            key => Ok(key),
        }
    }

    fn only<T>(&self, mut values: impl Iterator<Item = T>) -> Result<Option<T>, String> {
        match (values.next(), values.next()) {
            (first, None) => Ok(first),
            (_, Some(_)) => Err(format!("{self} is repeated, so the key is ambiguous")),
        }
    }
}

/// Returns the parts of a path for a log, with `{key}` for each segment that may be a key.
pub(crate) fn without_key<'a>(keys: &'a [KeySource], path: &'a str) -> impl Iterator<Item = &'a str> {
    path.split_inclusive('/').enumerate().map(|(position, part)| {
        match (keys.contains(&KeySource::Path(position)), part.ends_with('/')) {
            (false, _) => part,
            (true, false) => "{key}",
            (true, true) => "{key}/",
        }
    })
}

fn decode(text: &[u8]) -> Vec<u8> {
    Cow::from(percent_decode(text)).into_owned()
}

fn unquote(value: &[u8]) -> &[u8] {
    let inner = value.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\""));
    inner.unwrap_or(value)
}

/// Splits a list of `NAME=VALUE`.
fn pairs(list: &[u8], separator: u8) -> impl Iterator<Item = (&[u8], &[u8])> {
    list.split(move |byte| *byte == separator).map(|pair| {
        let mut halves = pair.splitn(2, |byte| *byte == b'=').map(<[u8]>::trim_ascii);
        (halves.next().unwrap_or_default(), halves.next().unwrap_or_default())
    })
}

/// Returns a segment of a path. Servers differ in their handling of `..`, `//` and `%2F`, which would shift the segments.
fn segment(path: &str, number: usize) -> Result<Option<Vec<u8>>, String> {
    let (mut found, mut follows_empty) = (None, false);
    for (position, segment) in (1..).zip(path.split('/').skip(1)) {
        let decoded = Cow::from(percent_decode(segment.as_bytes()));
        if matches!(&*decoded, b"." | b"..") || follows_empty || (position <= number && decoded.contains(&b'/')) {
            return Err("the path has `.` or `..`, or `//` or `%2F` up to its key".to_owned());
        }
        follows_empty = decoded.is_empty() && position <= number;
        if position == number {
            found = Some(decoded.into_owned());
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn vectors() -> Value {
        serde_json::from_str(include_str!("../../api/vectors/requests.json")).unwrap()
    }

    fn parse<T: FromStr<Err: fmt::Debug>>(text: &Value) -> T {
        text.as_str().unwrap().parse().unwrap()
    }

    #[test]
    fn requests_have_the_keys_of_the_shared_vectors() {
        for case in vectors()["cases"].as_array().unwrap() {
            let pairs = case["headers"].as_array().into_iter().flatten();
            let headers: HeaderMap = pairs.map(|pair| (parse(&pair[0]), parse(&pair[1]))).collect();
            let key = match case["hex"].as_str() {
                Some(hex) => (0..hex.len())
                    .step_by(2)
                    .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).ok())
                    .collect(),
                None => case["key"].as_str().map(Vec::from),
            };
            let found = parse::<KeySource>(&case["source"]).find(&parse(&case["target"]), &headers);
            assert_eq!(found.ok(), case["refused"].is_null().then_some(key), "{case}");
        }
    }

    #[test]
    fn invalid_sources_and_huge_keys_are_refused() {
        let vectors = vectors();
        for source in vectors["invalidSources"].as_array().unwrap() {
            assert!(source.as_str().unwrap().parse::<KeySource>().is_err(), "{source}");
        }
        assert_eq!(vectors["keyBytesMax"], KEY_BYTES_MAX);
        for length in [KEY_BYTES_MAX, KEY_BYTES_MAX + 1] {
            let target = format!("/{}", "%61".repeat(length)).parse().unwrap();
            let found = KeySource::Path(1).find(&target, &HeaderMap::new());
            assert_eq!(found.is_ok(), length == KEY_BYTES_MAX);
        }
    }
}
