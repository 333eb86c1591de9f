//! The parsers of addresses in flags.

use std::net::{Ipv4Addr, SocketAddr};

use http::{Uri, uri::Authority};

/// Parses an address to listen on. A port without a host means every IPv4 interface.
pub(crate) fn listener(text: &str) -> Result<SocketAddr, &'static str> {
    let text = text.trim();
    if let Some(port) = bare_port(text) {
        return Ok((Ipv4Addr::UNSPECIFIED, port).into());
    }
    if let Some(port) = text.strip_prefix("localhost:").and_then(|port| port.parse().ok()) {
        return Ok((Ipv4Addr::LOCALHOST, port).into());
    }

    text.parse()
        .map_err(|_| "give a port, or an IP address with a port, such as :8080, 127.0.0.1:8080 or [::]:8080")
}

/// Parses the address of the service. A port without a host means loopback.
pub(crate) fn upstream(text: &str) -> Result<Authority, &'static str> {
    let authority = match bare_port(text.trim()) {
        Some(port) => loopback(port),
        None => host_and_port(text),
    };
    authority.ok_or("give a host and a port without TLS or a path, such as 127.0.0.1:8081 or http://localhost:8081")
}

/// Parses the URL of the hooks. A path without a host is at the service's own address.
pub(crate) fn hooks(text: &str) -> Result<Uri, &'static str> {
    let is_path = text.starts_with('/') && !text.starts_with("//");
    let url = text.parse::<Uri>().ok();
    url.filter(|url| (is_path || url.scheme_str() == Some("http")) && url.query().is_none())
        .ok_or(
            "give a path of the service, such as /mesh, or a URL without a query, such as http://127.0.0.1:8081/mesh",
        )
}

pub(crate) fn loopback(port: u16) -> Option<Authority> {
    format!("{}:{port}", Ipv4Addr::LOCALHOST).parse().ok()
}

/// Returns the port of `:8080` or `8080`.
fn bare_port(text: &str) -> Option<u16> {
    text.strip_prefix(':').unwrap_or(text).parse().ok()
}

fn host_and_port(text: &str) -> Option<Authority> {
    let url = text.trim().trim_end_matches('/').parse::<Uri>().ok()?;
    let authority = url
        .authority()
        .filter(|authority| !authority.host().is_empty() && !text.contains(['@', '?']))?;
    match (url.scheme_str(), url.path(), authority.port()) {
        (None | Some("http"), "" | "/", Some(_)) => Some(authority.clone()),
        (Some("http"), "/", None) => format!("{authority}:80").parse().ok(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listener_without_a_host_takes_every_interface() {
        for (typed, meant) in [
            (":8080", "0.0.0.0:8080"),
            ("8080", "0.0.0.0:8080"),
            ("localhost:8080", "127.0.0.1:8080"),
            ("10.0.0.1:8080", "10.0.0.1:8080"),
            ("[::]:8080", "[::]:8080"),
        ] {
            assert_eq!(listener(typed).unwrap().to_string(), meant);
        }
        for typed in ["", ":", ":65536", "::8080", "localhost", "shop:8080"] {
            assert!(listener(typed).is_err(), "{typed}");
        }
    }

    #[test]
    fn upstream_without_a_host_is_on_loopback() {
        for typed in [":8081", "8081"] {
            assert_eq!(upstream(typed).unwrap(), "127.0.0.1:8081");
        }
    }

    #[test]
    fn hooks_are_a_path_or_a_plain_url() {
        assert_eq!(hooks("/mesh").unwrap().authority(), None);
        assert!(hooks("http://127.0.0.1:8081/mesh").is_ok());
        for typed in ["mesh", "//shop/mesh", "/mesh?a", "https://shop/mesh"] {
            assert!(hooks(typed).is_err(), "{typed}");
        }
    }
}
