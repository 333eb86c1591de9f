//! Decides if any common server could take a request for one below a certain path.
//!
//! Servers disagree on unusual spellings, and the agent does not know which server it runs. So this takes every step
//! that some server takes. If a server may also drop segments, the prefix's segments count wherever they stand.

use std::borrow::Cow;

use http::HeaderMap;

use super::spelling::{self, before, decode_all_escapes};

/// Returns true if a server might read `path` as `prefix`, or as a path below it.
pub(crate) fn may_be_below(prefix: &str, path: &str, headers: &HeaderMap) -> bool {
    let prefix = decode_twice(prefix);
    let decoded = decode_twice(path);
    let mut expected = names(&prefix);
    let mut found = names(&decoded);

    if spelling::cuts_path(headers) || may_lose_segments(path, &decoded) {
        // `SCRIPT_NAME` can end in the middle of a segment.
        expected.all(|expected| found.any(|name| ends_with(name, expected)))
    } else {
        expected.all(|expected| found.next().is_some_and(|name| name.eq_ignore_ascii_case(expected)))
    }
}

/// A web server may decode a path, and the framework behind it may do so again.
fn decode_twice(path: &str) -> Cow<'_, [u8]> {
    match decode_all_escapes(path.as_bytes()) {
        Cow::Borrowed(unchanged) => Cow::Borrowed(unchanged),
        Cow::Owned(once) => Cow::Owned(decode_all_escapes(&once).into_owned()),
    }
}

/// Returns the segments that no server skips, without their parameters and the spaces around them.
fn names(decoded: &[u8]) -> impl Iterator<Item = &[u8]> {
    let names = segments(decoded).map(|segment| before(segment, b';').trim_ascii());
    names.filter(|name| !matches!(*name, b"" | b"."))
}

/// Returns true if some server drops a segment that has a name.
fn may_lose_segments(path: &str, decoded: &[u8]) -> bool {
    // Node's `URL` reads `//shop/mesh` as the path `/mesh` of the host `shop`.
    let may_begin_with_host = decoded.get(1).copied().is_some_and(is_separator);

    // Java's servers drop all of `;a%2Fb`, which others read as two segments.
    let has_hidden_separator = segments(decoded).count() > path.split('/').count();
    let may_cut_several = has_hidden_separator && decoded.contains(&b';');

    // PHP's frameworks read `/index.php/mesh` as `/mesh`.
    let drops_earlier_ones = |name: &[u8]| name == b".." || ends_with(name, b".php");
    may_begin_with_host || may_cut_several || names(decoded).any(drops_earlier_ones)
}

fn segments(decoded: &[u8]) -> impl Iterator<Item = &[u8]> {
    decoded.split(|byte| is_separator(*byte))
}

fn is_separator(byte: u8) -> bool {
    matches!(byte, b'/' | b'\\')
}

fn ends_with(name: &[u8], end: &[u8]) -> bool {
    let start = name.len().checked_sub(end.len());
    start.is_some_and(|start| name[start..].eq_ignore_ascii_case(end))
}
