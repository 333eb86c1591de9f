//! Reads a key from the host's name. Capitals, a port and a last dot do not change a name (RFC 3986, section 3.2.2).

use http::{
    HeaderMap,
    header::{FORWARDED, HOST},
};

use super::{FoundKey, Read, spelling::is_same_header};

/// Returns a label of the host, in lower case. An IP address has no labels.
pub(super) fn in_host(number: usize, headers: &HeaderMap) -> Read {
    let mut hosts = headers.get_all(HOST).iter();
    let host = hosts.next().map(|host| host.as_bytes()).unwrap_or_default();
    if hosts.next().is_some() {
        return Err("the header Host is repeated. Send it once");
    }

    let key = label_of(number, host)?;
    for other in forwarded_hosts(headers) {
        if label_of(number, other)? != key {
            return Err(
                "X-Forwarded-Host or Forwarded names another host, which some servers prefer. Pass the client's Host on",
            );
        }
    }
    Ok(key.map(FoundKey::certain))
}

fn label_of(number: usize, host: &[u8]) -> Result<Option<Vec<u8>>, &'static str> {
    if host.is_empty() || host.starts_with(b"[") {
        return Ok(None);
    }

    let mut parts = host.splitn(2, |byte| *byte == b':');
    let name = parts.next().unwrap_or_default();
    let port = parts.next().unwrap_or_default();
    let mut labels = name.strip_suffix(b".").unwrap_or(name).split(|byte| *byte == b'.');
    if !labels.clone().all(is_label) || !is_number(port) {
        return Err("the host is malformed. Its labels may have ASCII letters, digits, `-` and `_`");
    }

    if labels.clone().next_back().is_some_and(is_number) {
        return Ok(None);
    }
    Ok(labels.nth(number - 1).map(<[u8]>::to_ascii_lowercase))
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
