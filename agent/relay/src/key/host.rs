//! Reads a key from the host's name. Capitals, a port and a last dot do not change a name (RFC 3986, section 3.2.2).
//!
//! A whole name is a key only if it has a dot, and a key from one label never has one. So a rule for the whole name can
//! follow a pattern: the host `acme` does not get the key of `acme.example.com`.

use http::{
    HeaderMap,
    header::{FORWARDED, HOST},
};
use statemachine_rules::requests::Segment;

use super::{FoundKey, Read, spelling::is_same_header};

/// Returns the part of the host's name that `choose` takes from it, in lower case.
pub(super) fn in_host(headers: &HeaderMap, choose: impl Fn(&[u8]) -> Option<&[u8]>) -> Read {
    let mut hosts = headers.get_all(HOST).iter();
    let host = hosts.next().map(|host| host.as_bytes()).unwrap_or_default();
    if hosts.next().is_some() {
        return Err("the header Host is repeated. Send it once");
    }

    let key_of = |host| name_of(host).map(|name| name.and_then(&choose).map(<[u8]>::to_ascii_lowercase));
    let key = key_of(host)?;
    for other in forwarded_hosts(headers) {
        if key_of(other)? != key {
            return Err(
                "X-Forwarded-Host or Forwarded names another host, which some servers prefer. Pass the client's Host on",
            );
        }
    }
    Ok(key.map(FoundKey::certain))
}

pub(super) fn whole_name(name: &[u8]) -> Option<&[u8]> {
    name.contains(&b'.').then_some(name)
}

/// Returns a label, counted from 1.
pub(super) fn label(number: usize, name: &[u8]) -> Option<&[u8]> {
    labels(name).nth(number - 1)
}

/// Returns the text in the place of `{key}`, if all labels of the name fit the pattern.
pub(super) fn key_in_pattern<'a>(pattern: &[Segment], name: &'a [u8]) -> Option<&'a [u8]> {
    if labels(name).count() != pattern.len() {
        return None;
    }

    let mut key = None;
    for (expected, label) in pattern.iter().zip(labels(name)) {
        match expected {
            Segment::Any => {}
            Segment::Literal(text) if label.eq_ignore_ascii_case(text.as_bytes()) => {}
            Segment::Literal(_) => return None,
            Segment::Key { prefix, suffix } => key = Some(between(prefix, suffix, label)?),
        }
    }
    key
}

fn between<'a>(prefix: &str, suffix: &str, label: &'a [u8]) -> Option<&'a [u8]> {
    let (start, rest) = label.split_at_checked(prefix.len())?;
    let (key, end) = rest.split_at(rest.len().checked_sub(suffix.len())?);
    let fits = start.eq_ignore_ascii_case(prefix.as_bytes()) && end.eq_ignore_ascii_case(suffix.as_bytes());
    (fits && !key.is_empty()).then_some(key)
}

/// Returns a host without its port and its last dot. An IP address has no name.
fn name_of(host: &[u8]) -> Result<Option<&[u8]>, &'static str> {
    if host.is_empty() || host.starts_with(b"[") {
        return Ok(None);
    }

    let mut parts = host.splitn(2, |byte| *byte == b':');
    let name = parts.next().unwrap_or_default();
    let name = name.strip_suffix(b".").unwrap_or(name);
    let port = parts.next().unwrap_or_default();
    if !labels(name).all(is_label) || !is_number(port) {
        return Err("the host is malformed. Its labels may have ASCII letters, digits, `-` and `_`");
    }

    let is_address = labels(name).next_back().is_some_and(is_number);
    Ok((!is_address).then_some(name))
}

fn labels(name: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    name.split(|byte| *byte == b'.')
}

fn is_label(label: &[u8]) -> bool {
    !label.is_empty()
        && label
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(byte))
}

fn is_number(text: &[u8]) -> bool {
    text.iter().all(u8::is_ascii_digit)
}

/// Lists the hosts that a server behind a gateway may take instead of `Host`.
fn forwarded_hosts(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    let plain = headers
        .iter()
        .filter(|(name, _)| is_same_header("x-forwarded-host", name.as_str()))
        .flat_map(|(_, list)| list.as_bytes().split(|byte| *byte == b','));

    let lists = headers.get_all(FORWARDED).iter();
    let pairs = lists.flat_map(|list| list.as_bytes().split(|byte| b",;".contains(byte)));
    let named = pairs.filter_map(|pair| {
        let (name, value) = pair.split_at(pair.iter().position(|byte| *byte == b'=')?);
        let value = value[1..].trim_ascii();
        let unquoted = value.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\""));
        name.trim_ascii()
            .eq_ignore_ascii_case(b"host")
            .then_some(unquoted.unwrap_or(value))
    });

    plain
        .chain(named)
        .map(<[u8]>::trim_ascii)
        .filter(|host| !host.is_empty())
}
