//! Reads a key from the leading segments of a path.

use http::HeaderMap;
use statemachine_rules::requests::Segment;

use super::{
    FoundKey, Read,
    spelling::{self, decode, has_unicode_escape},
};

pub(super) static ANY: Segment = Segment::Any;
pub(super) static WHOLE_KEY: Segment = Segment::Key {
    prefix: String::new(),
    suffix: String::new(),
};

/// Returns the key of a path that begins like the pattern, unless a server might see other segments up to its end.
pub(super) fn in_path<'a>(pattern: impl Iterator<Item = &'a Segment>, path: &str, headers: &HeaderMap) -> Read {
    if spelling::cuts_path(headers) {
        return Err("the header SCRIPT_NAME makes some servers cut the path. Send the request without it");
    }

    let segments = path.as_bytes().split(|byte| *byte == b'/').skip(1);
    if spelling::may_climb(path) || segments.clone().any(|segment| *decode(segment) == *b".") {
        return Err("the path has a segment that some servers read as `.` or `..`. Send the path without it");
    }

    let mut segments = segments.peekable();
    let mut key = Vec::new();
    for expected in pattern {
        let Some(segment) = segments.next() else {
            return Ok(None);
        };
        check_boundaries(segment, segments.peek().is_some())?;

        match expected {
            Segment::Any => {}
            Segment::Literal(text) => {
                if !matches_exactly(segment, |segment| segment == text.as_bytes(), |it| is_like(it, text))? {
                    return Ok(None);
                }
            }
            Segment::Key { prefix, suffix } => {
                let Some(part) = key_between(prefix, suffix, segment)? else {
                    return Ok(None);
                };
                if !key.is_empty() {
                    key.push(b'/');
                }
                key.extend(part);
            }
        }
    }
    Ok(Some(FoundKey::certain(key)))
}

const SEMICOLON: &str = "some servers drop `;` and the rest of its segment. Leave that out, or write `;` as %3B";

/// Fails if some servers would split this segment, or drop it.
fn check_boundaries(segment: &[u8], has_next: bool) -> Result<(), &'static str> {
    if segment.contains(&b'\\') {
        return Err("some servers read a backslash as a slash. Write it as %5C");
    }
    if decode(segment).contains(&b'/') {
        return Err("some servers read %2F as a slash. Put a key that has a slash into a header or the query");
    }
    if has_unicode_escape(segment) {
        return Err("only some servers decode %uXXXX. Percent-encode the bytes of UTF-8 instead");
    }

    // Java's servers cut each segment at `;`.
    let name = spelling::before(segment, b';');
    let may_vanish = matches!(&*decode(name), b"" | b".");
    if may_vanish && name != segment {
        return Err(SEMICOLON);
    }
    if may_vanish && has_next {
        return Err("some servers read `//` as one slash. Send the path without the empty segment");
    }
    Ok(())
}

/// Returns the decoded text between a prefix and a suffix; `None` if the segment lacks those, or has nothing between them.
fn key_between(prefix: &str, suffix: &str, segment: &[u8]) -> Result<Option<Vec<u8>>, &'static str> {
    let ends = |text: &[u8]| {
        let end = text.len().checked_sub(suffix.len()).filter(|end| *end > prefix.len())?;
        Some((prefix.len(), end))
    };
    let is_exact =
        |text: &[u8]| ends(text).is_some() && text.starts_with(prefix.as_bytes()) && text.ends_with(suffix.as_bytes());
    let is_similar = |text: &[u8]| {
        ends(text).is_some_and(|(start, end)| is_like(&text[..start], prefix) && is_like(&text[end..], suffix))
    };
    if !matches_exactly(segment, is_exact, is_similar)? {
        return Ok(None);
    }

    if segment.contains(&b';') {
        return Err(SEMICOLON);
    }
    // An escape may overlap the suffix, so the whole segment is decoded first.
    let text = spelling::decode_text(segment)?;
    let key = text
        .strip_prefix(prefix.as_bytes())
        .and_then(|rest| rest.strip_suffix(suffix.as_bytes()));
    Ok(key.filter(|key| !key.is_empty()).map(<[u8]>::to_vec))
}

fn is_like(text: &[u8], literal: &str) -> bool {
    text.eq_ignore_ascii_case(literal.as_bytes())
}

/// Returns true if a segment fits for every server, and false if it fits for none.
///
/// Fails if only some servers would take it for a fit, because a later rule would then find another key than they do.
fn matches_exactly(
    segment: &[u8],
    is_exact: impl Fn(&[u8]) -> bool,
    is_similar: impl Fn(&[u8]) -> bool,
) -> Result<bool, &'static str> {
    if is_exact(segment) {
        return Ok(true);
    }
    if is_similar(&decode(segment)) || is_similar(&decode(spelling::before(segment, b';'))) {
        return Err("the path fits only for servers that ignore capitals, escapes or `;`. Spell it as the rule does");
    }
    Ok(false)
}
