//! `HOST:PORT` with an IPv6 host that was typed without brackets.

use std::net::Ipv6Addr;

/// Adds the brackets around an IPv6 host. Other addresses are only trimmed, not validated.
///
/// # Errors
/// The whole text is an IPv6 address, so its last group may or may not be the port. The message shows the form to write.
pub fn bracket(text: &str) -> Result<String, String> {
    let text = text.trim();
    let is_ipv6 = |host: &str| host.parse::<Ipv6Addr>().is_ok();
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
