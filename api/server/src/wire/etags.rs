//! The values of `If-Match` and `If-None-Match` (RFC 9110, section 13.1).

use std::fmt;

use http::{HeaderMap, HeaderName, header};

use crate::Error;

/// Maximum number of ETags in the condition of a mutation.
const TAGS_MAX: usize = 64;
/// Prefix of a weak ETag.
const WEAK: &str = "W/";

/// A wildcard or a list of ETags without quotes. It is empty if the request has no such condition.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct EtagList(Vec<String>);

impl EtagList {
    /// Parses all lines of a header. The quotes are optional, because gRPC metadata has none.
    ///
    /// # Errors
    /// `invalid_argument` if the header is empty, malformed or too long.
    pub(crate) fn from_header(headers: &HeaderMap, name: &HeaderName) -> Result<Self, Error> {
        let invalid = || {
            let detail = format!("`{name}` takes `*`, or 1 to {TAGS_MAX} ETags in quotes, separated by commas");
            Error::invalid(name.as_str(), detail)
        };
        let mut tags = Vec::new();
        for line in headers.get_all(name) {
            let line = std::str::from_utf8(line.as_bytes()).map_err(|_| invalid())?;
            for member in members(line).take(TAGS_MAX + 1) {
                tags.push(unquote(member).ok_or_else(invalid)?);
            }
        }
        // An unset shell variable must not turn a conditional request into an unconditional one.
        let is_blank = tags.is_empty() && headers.contains_key(name);
        let mixes_wildcard = tags.len() > 1 && tags.iter().any(|tag| tag == "*");
        if is_blank || mixes_wildcard || tags.len() > TAGS_MAX {
            return Err(invalid());
        }
        Ok(Self(tags))
    }

    /// Reads the field `ifMatch`, which holds at most one ETag.
    pub(crate) fn from_field(field: &str) -> Self {
        match field.trim_matches('"') {
            "" => Self::default(),
            tag => Self(vec![tag.to_owned()]),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn is_wildcard(&self) -> bool {
        self.0 == ["*"]
    }

    pub(crate) fn has_several(&self) -> bool {
        self.0.len() > 1
    }

    /// Strong comparison, as `If-Match` requires: a weak ETag never matches.
    pub(crate) fn contains(&self, etag: &str) -> bool {
        self.0.iter().any(|tag| tag == etag)
    }

    /// Weak comparison, as `If-None-Match` requires: the prefix `W/` is ignored.
    pub(crate) fn contains_weakly(&self, etag: &str) -> bool {
        self.0.iter().any(|tag| tag.strip_prefix(WEAK).unwrap_or(tag) == etag)
    }
}

/// This text is part of the request hash for idempotency, so it must not change between releases.
impl fmt::Display for EtagList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join(", "))
    }
}

/// Returns true if `If-None-Match` of a read names the current ETag. Malformed members are ignored.
pub(crate) fn is_cached(headers: &HeaderMap, current: &str) -> bool {
    let lines = headers.get_all(header::IF_NONE_MATCH).iter();
    let mut tags = lines.filter_map(|line| line.to_str().ok()).flat_map(members);
    tags.any(|tag| tag == "*" || tag.strip_prefix(WEAK).unwrap_or(tag).trim_matches('"') == current)
}

/// Splits a header line at the commas outside of quotes.
fn members(line: &str) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let is_separator = move |character: char| {
        is_quoted ^= character == '"';
        character == ',' && !is_quoted
    };
    line.split(is_separator)
        .map(str::trim)
        .filter(|member| !member.is_empty())
}

/// Removes the quotes and keeps the prefix of a weak ETag. Returns `None` for a malformed member.
fn unquote(member: &str) -> Option<String> {
    let (prefix, tag) = member.strip_prefix(WEAK).map_or(("", member), |tag| (WEAK, tag));
    let bare = match tag.strip_prefix('"') {
        Some(rest) => rest.strip_suffix('"').filter(|bare| *bare != "*")?,
        None => tag,
    };
    (!bare.is_empty() && !bare.contains(['"', ' '])).then(|| format!("{prefix}{bare}"))
}
