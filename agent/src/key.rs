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
                Ok(name) if name.as_str().starts_with("mesh-") => Err("headers that begin with Mesh- are the agent's"),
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
                self.only(named.map(|(_, value)| decode(unquote(value))))?
            }
        };
        match key.filter(|key| !key.is_empty()) {
            Some(key) if key.len() > KEY_BYTES_MAX => Err(format!("the key in {self} is over {KEY_BYTES_MAX} bytes")),
            key => Ok(key),
        }
    }

    fn only(&self, mut values: impl Iterator<Item = Vec<u8>>) -> Result<Option<Vec<u8>>, String> {
        match (values.next(), values.next()) {
            (first, None) => Ok(first),
            (_, Some(_)) => Err(format!("{self} is repeated, so the key is ambiguous")),
        }
    }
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
    use super::*;

    fn find(source: &str, target: &str, headers: &[(&'static str, &str)]) -> Result<Option<String>, String> {
        let headers = headers
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap()));
        let key = source
            .parse::<KeySource>()
            .unwrap()
            .find(&target.parse().unwrap(), &headers.collect())?;
        Ok(key.map(|key| String::from_utf8(key).unwrap()))
    }

    #[test]
    fn keys_are_decoded_once() {
        for (source, target, headers, key) in [
            ("path:2", "/orders/a%20b%2541+/it%2Fems/", &[][..], Some("a b%41+")),
            ("path:2", "/orders", &[], None),
            ("path:2", "/orders/", &[], None),
            ("query:id", "/?x=1&%69d=a+b%2B", &[], Some("a b+")),
            ("query:id", "/?id=&idx=1", &[], None),
            ("header:Customer", "/", &[("customer", "%C3%A9")], Some("é")),
            ("cookie:s", "/", &[("cookie", "a=1; s=\"x=y\"")], Some("x=y")),
        ] {
            assert_eq!(find(source, target, headers), Ok(key.map(str::to_owned)), "{target}");
        }
    }

    #[test]
    fn ambiguous_and_huge_keys_are_refused() {
        let huge = format!("/{}", "k".repeat(KEY_BYTES_MAX + 1));
        for (source, target, headers) in [
            ("path:2", "/orders/1/../2", &[][..]),
            ("path:2", "/orders/1/%2e%2E/2", &[]),
            ("path:2", "//orders/1", &[]),
            ("path:2", "/orders/1%2Fitems", &[]),
            ("path:2", "/orders//1", &[]),
            ("path:1", &huge, &[]),
            ("query:id", "/?id=1&i%64=1", &[]),
            ("header:customer", "/", &[("customer", "1"), ("customer", "2")]),
            ("cookie:s", "/", &[("cookie", "s=1"), ("cookie", "s=2")]),
        ] {
            assert!(find(source, target, headers).is_err(), "{target}");
        }
    }
}
