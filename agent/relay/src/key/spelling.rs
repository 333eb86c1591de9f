//! The spellings of paths, escapes and names that common servers read in different ways.

use std::borrow::Cow;

use http::HeaderMap;
use percent_encoding::percent_decode;

pub(super) fn decode(text: &[u8]) -> Cow<'_, [u8]> {
    percent_decode(text).into()
}

/// Returns the text up to the first separator, or all of it.
pub(super) fn before(text: &[u8], separator: u8) -> &[u8] {
    text.split(|byte| *byte == separator).next().unwrap_or_default()
}

/// Returns the text that follows each `%`.
fn escapes(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|byte| *byte == b'%').skip(1)
}

fn starts_with_hex(text: &[u8], digits: usize) -> bool {
    text.get(..digits)
        .is_some_and(|start| start.iter().all(u8::is_ascii_hexdigit))
}

/// Returns true for `%uXXXX`, which Jetty decodes.
pub(super) fn has_unicode_escape(text: &[u8]) -> bool {
    escapes(text).any(|escape| matches!(escape, [b'u' | b'U', digits @ ..] if starts_with_hex(digits, 4)))
}

/// Decodes a path once, including each `%u00XX`.
pub(super) fn decode_all_escapes(path: &[u8]) -> Cow<'_, [u8]> {
    if !has_unicode_escape(path) {
        return decode(path);
    }
    let path = String::from_utf8_lossy(path).replace("%u00", "%").replace("%U00", "%");
    Cow::Owned(decode(path.as_bytes()).into_owned())
}

/// Returns true if a `%` begins no escape.
pub(super) fn has_stray_percent(text: &[u8]) -> bool {
    escapes(text).any(|escape| !starts_with_hex(escape, 2))
}

/// Decodes a key that servers turn into text.
pub(super) fn decode_text(text: &[u8]) -> Result<Vec<u8>, &'static str> {
    if !text.is_ascii() {
        return Err("servers read raw bytes beyond ASCII in different character sets. Percent-encode them");
    }

    // Express leaves all of `%61%zz` as it is, and so reads it like `%2561%25zz`.
    let key = decode(text);
    if *key != *text && has_stray_percent(text) {
        return Err("some servers decode no escape beside an invalid one. Write `%` as %25");
    }

    // Many servers read every invalid byte as U+FFFD, so that two keys would name one thing.
    if std::str::from_utf8(&key).is_err() {
        return Err("it is not UTF-8. Encode it as UTF-8, or put it into a header");
    }
    Ok(key.into_owned())
}

/// Returns true if a server might see a segment `..`: after it decodes, takes `\` for `/`, or cuts segments at `;`.
pub(crate) fn may_climb(path: &str) -> bool {
    let decoded = decode_all_escapes(path.as_bytes());
    let mut segments = decoded.split(|byte| matches!(byte, b'/' | b'\\'));
    segments.any(|segment| before(segment, b';') == b"..")
}

/// Returns true if gunicorn would cut off the start of the path. It trusts this header from its own machine.
pub(crate) fn cuts_path(headers: &HeaderMap) -> bool {
    headers
        .iter()
        .any(|(name, value)| name.as_str() == "script_name" && !value.is_empty())
}

/// Returns true if two headers may be one variable in CGI, PHP, Rack or WSGI. Both names are in lower case.
pub(crate) fn is_same_header(name: &str, other: &str) -> bool {
    let is_same =
        |(one, another): (u8, u8)| one == another || (!one.is_ascii_alphanumeric() && !another.is_ascii_alphanumeric());
    name.len() == other.len() && name.bytes().zip(other.bytes()).all(is_same)
}

/// Returns true if a server might take the decoded name `other` for this parameter or cookie.
///
/// ASP.NET ignores case. PHP reads `a.b`, `a b` and `a[b` as `a_b`, and ends a name at NUL. PHP, Rack and Express
/// read `a[]` as `a`, and the last two also `[a]`. Several servers trim a name.
pub(crate) fn is_same_field(name: &str, other: &[u8]) -> bool {
    let other = String::from_utf8_lossy(other);
    let has_index_in_php = before(other.as_bytes(), 0).contains(&b']');
    let fold = |byte: u8| match byte {
        b' ' | b'.' => b'_',
        b'[' if !has_index_in_php => b'_',
        _ => byte.to_ascii_lowercase(),
    };

    let starts = [&*other, other.trim_start_matches(is_padding)];
    let mut splits = starts
        .into_iter()
        .filter_map(|other| other.split_at_checked(name.len()));
    splits.any(|(start, rest)| {
        let ends_name = rest.starts_with(['[', ']', '\0']);
        start.bytes().map(fold).eq(name.bytes().map(fold)) && (ends_name || rest.chars().all(is_padding))
    })
}

/// An invalid byte may be a space in Latin-1.
fn is_padding(character: char) -> bool {
    character.is_whitespace() || character.is_control() || matches!(character, '?' | '[' | ']' | '\u{fffd}')
}
