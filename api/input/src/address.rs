//! IPv6 hosts: their zone, and the brackets that `HOST:PORT` needs.

use std::net::Ipv6Addr;

/// Returns a host without its zone: `fe80::1` for `fe80::1%eth0`. Certificates name no zone.
#[must_use]
pub fn without_zone(host: &str) -> &str {
    host.split_once('%').map_or(host, |(address, _)| address)
}

/// Returns true for an IPv6 address, which may have a zone.
#[must_use]
pub fn is_ipv6(host: &str) -> bool {
    let (address, zone) = host.split_once('%').unwrap_or((host, "0"));
    address.parse::<Ipv6Addr>().is_ok() && !zone.is_empty() && !zone.contains(':')
}

/// Adds the brackets around an IPv6 host. Other addresses are only trimmed, not validated.
///
/// # Errors
/// The whole text is an IPv6 address, so its last group may or may not be the port. The message shows the form to write.
pub fn bracket(text: &str) -> Result<String, String> {
    let text = text.trim();
    let bracketed = text
        .rsplit_once(':')
        .filter(|(host, port)| is_ipv6(host) && port.parse::<u16>().is_ok())
        .map(|(host, port)| format!("[{host}]:{port}"));
    match (is_ipv6(text), bracketed) {
        (false, bracketed) => Ok(bracketed.unwrap_or_else(|| text.to_owned())),
        (true, Some(bracketed)) => Err(format!(
            "an IPv6 address needs brackets to separate it from the port: write {bracketed} or [{text}]:PORT"
        )),
        (true, None) => Err(format!(
            "an IPv6 address needs brackets and a port: write [{text}]:PORT"
        )),
    }
}
