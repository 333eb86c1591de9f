//! Reads a key from a header, a query parameter or a cookie: from the one field that any server may know by its name.

use std::borrow::Cow;

use http::{HeaderMap, HeaderName, header::COOKIE};

use super::{
    FoundKey, KeySource, Read, mcp,
    spelling::{before, decode, decode_text, has_stray_percent, is_same_field, is_same_header},
};

/// PHP and Node ignore all further parameters.
const PARAMETERS_READ_MAX: usize = 1_000;

/// A field that a server might take for the key's.
struct Field<'a> {
    name: Cow<'a, [u8]>,
    value: &'a [u8],
    /// True if some servers miss it because of the fields before it.
    may_be_missed: bool,
}

/// Returns the field with exactly this name. It must be the only one that a server might take for it.
///
/// `is_source` is true for the names of the other sources, because a service may accept several spellings by design.
fn only<'a>(
    name: &str,
    fields: impl IntoIterator<Item = Field<'a>>,
    is_source: impl Fn(&str) -> bool,
) -> Result<Option<Field<'a>>, &'static str> {
    let mut fields = fields.into_iter();
    let Some(field) = fields.next() else { return Ok(None) };
    if fields.next().is_some() {
        return Err("it is repeated, perhaps under another spelling of its name. Send it once");
    }

    if *field.name == *name.as_bytes() {
        Ok(Some(field))
    } else if std::str::from_utf8(&field.name).is_ok_and(is_source) {
        Ok(None)
    } else {
        Err("its name has another spelling, which only some servers accept. Spell the name exactly")
    }
}

pub(super) fn in_headers(name: &HeaderName, sources: &[KeySource], headers: &HeaderMap) -> Read {
    let similar = headers
        .iter()
        .filter(|(other, _)| is_same_header(name.as_str(), other.as_str()));
    let fields = similar.map(|(other, value)| Field {
        name: other.as_str().as_bytes().into(),
        value: value.as_bytes(),
        may_be_missed: false,
    });

    let is_source = |other: &str| {
        other
            .parse()
            .is_ok_and(|other| sources.contains(&KeySource::Header(other)))
    };
    let Some(field) = only(name.as_str(), fields, is_source)? else {
        return Ok(None);
    };
    let value = if mcp::is_mcp_header(name.as_str()) {
        mcp::spelling_of(field.value)?
    } else {
        field.value.into()
    };
    Ok(Some(FoundKey::certain(decode(&value).into_owned())))
}

pub(super) fn in_query(name: &str, sources: &[KeySource], query: &str) -> Read {
    const SEMICOLON: &str = "some servers take `;` for the end of a parameter. Write it as %3B";

    let query = query.replace('+', " ");
    let mut fields = Vec::new();
    for (position, pair) in query.as_bytes().split(|byte| *byte == b'&').enumerate() {
        let mut parts = pair.split(|byte| *byte == b';');
        if pair.contains(&b';') && parts.any(|part| is_same_field(name, &decode(before(part, b'=')))) {
            return Err(SEMICOLON);
        }

        let (other, value) = split_pair(pair);
        let other = decode(other);
        if is_same_field(name, &other) {
            fields.push(Field {
                name: other,
                value,
                may_be_missed: position >= PARAMETERS_READ_MAX,
            });
        }
    }

    let is_source = |other: &str| sources.contains(&KeySource::Query(other.to_owned()));
    let Some(field) = only(name, fields, is_source)? else {
        return Ok(None);
    };
    Ok(Some(FoundKey {
        key: decode_text(field.value)?,
        // Go and Tomcat drop a parameter that they cannot decode.
        may_be_dropped: field.may_be_missed || has_stray_percent(field.value),
    }))
}

pub(super) fn in_cookies(name: &str, sources: &[KeySource], headers: &HeaderMap) -> Read {
    let lists = headers.get_all(COOKIE).iter();
    let mut fields = Vec::new();
    let mut follows_open_quote = false;
    for pair in lists.flat_map(|list| list.as_bytes().split(|byte| *byte == b';')) {
        if inner_names(pair).any(|inner| is_same_field(name, &decode(inner))) {
            return Err(
                "some servers find it inside another cookie, after a comma or a space. Separate cookies by `;`",
            );
        }

        let (other, value) = split_pair(pair.trim_ascii());
        if is_same_field(name, &decode(other)) {
            fields.push(Field {
                name: other.trim_ascii().into(),
                value,
                may_be_missed: follows_open_quote,
            });
        }
        follows_open_quote |= has_open_quote(value.trim_ascii());
    }

    let is_source = |other: &str| sources.contains(&KeySource::Cookie(other.to_owned()));
    let Some(field) = only(name, fields, is_source)? else {
        return Ok(None);
    };
    let value = unquote(field.value)?;
    Ok(Some(FoundKey {
        key: decode_text(value)?,
        // Tomcat and Jetty drop a cookie with a character that RFC 6265 does not allow.
        may_be_dropped: field.may_be_missed || value.iter().any(is_old_separator),
    }))
}

fn split_pair(pair: &[u8]) -> (&[u8], &[u8]) {
    let name = before(pair, b'=');
    (name, pair.get(name.len() + 1..).unwrap_or_default())
}

/// Returns true if a byte ends a cookie for the servers that follow RFC 2109, and for Python's `SimpleCookie`.
fn is_old_separator(byte: &u8) -> bool {
    *byte == b',' || byte.is_ascii_whitespace()
}

/// Returns the names of the further cookies that some servers see in one: `b` in `a=1, b=2`.
fn inner_names(pair: &[u8]) -> impl Iterator<Item = &[u8]> {
    let before_equals = pair.trim_ascii().rsplit(|byte| *byte == b'=').skip(1);
    before_equals.filter_map(|text| text.trim_ascii_end().split(is_old_separator).skip(1).last())
}

/// Returns true if Flask reads a value on beyond its `;`, up to the next quote.
fn has_open_quote(value: &[u8]) -> bool {
    let rest = value.strip_prefix(b"\"");
    rest.is_some_and(|rest| !rest.ends_with(b"\"") || rest.ends_with(b"\\\""))
}

/// Removes one pair of quotes from a cookie's value, if all servers agree on the value's start and end.
fn unquote(value: &[u8]) -> Result<&[u8], &'static str> {
    let quoted = value.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\""));
    let inner = quoted.unwrap_or(value);

    // Python's servers read `"\141"` as `a`, and Tomcat reads `"a` so.
    if inner.contains(&b'\\') || inner.contains(&b'"') {
        return Err("servers differ on a backslash or a quote within a cookie. Percent-encode it");
    }

    let may_end_early = value.iter().any(u8::is_ascii_whitespace) || inner_names(value).next().is_some();
    if quoted.is_none() && may_end_early {
        return Err("some servers end a cookie at a space or a comma. Percent-encode it");
    }
    Ok(inner)
}
