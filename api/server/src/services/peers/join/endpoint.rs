//! The endpoints of a joining peer, and the name that is derived from them.

use std::net::IpAddr;

use statemachine::{ID_BYTES_MAX, PeerId, ServiceId, audit::request_hash};

use crate::Error;

/// Number of hexadecimal digits of the hash in a derived name.
const HASH_DIGITS: usize = 12;

/// Refuses a well-formed `host:port` that no router can connect to, such as a wildcard listen address.
pub(super) fn check_connectable(endpoint: &str) -> Result<(), Error> {
    let host = endpoint.rsplit_once(':').map_or(endpoint, |(host, _)| host);
    let address = api_input::address::without_zone(host.trim_matches(['[', ']'])).parse::<IpAddr>();
    let reason = match address.map(|address| address.to_canonical()) {
        Ok(address) if address.is_unspecified() => "is a wildcard address for listening",
        Ok(address) if address.is_multicast() || address == IpAddr::from([255; 4]) => "is not the address of one host",
        // Resolvers read `0` as 0.0.0.0, and `10.7` as 10.0.0.7.
        Err(_) if host.chars().all(|c| c.is_ascii_digit() || c == '.') => "is not a valid IPv4 address",
        Ok(_) | Err(_) => return Ok(()),
    };
    Err(Error::invalid("endpoints", format!("`{host}` {reason}"))
        .hint("give the address at which routers reach this process, such as 10.0.0.7:8443"))
}

/// Returns `SERVICE-HOST-PORT`. With a salt, or if that is ambiguous or invalid, returns its readable start and a hash.
pub(super) fn derive_name(service: &ServiceId, endpoint: &str, salt: Option<&[u8]>) -> Result<PeerId, Error> {
    let endpoint = endpoint.to_ascii_lowercase();
    let mut name = format!("{service}-{}", endpoint.replace([':', '%'], "-"));
    // With a hyphen in the host, service `a` on `b-c` would collide with service `a-b` on `c`.
    if endpoint.contains(['-', '[']) || name.len() > ID_BYTES_MAX || salt.is_some() {
        let parts: Vec<&[u8]> = [service.as_str().as_bytes(), endpoint.as_bytes()]
            .into_iter()
            .chain(salt)
            .collect();
        let hash = request_hash(&parts).to_string();
        name.retain(|c| !matches!(c, '[' | ']'));
        // The `h` keeps the hash apart from a port.
        name = format!(
            "{name:.kept$}-h{hash:.HASH_DIGITS$}",
            kept = ID_BYTES_MAX - HASH_DIGITS - 2
        );
    }
    PeerId::new(&name).map_err(|error| Error::invalid("endpoints", error.to_string()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn derived_names_are_valid_and_distinct() {
        let long = "x".repeat(64);
        let hosts = [
            "c", "b-c", "b.c", "b_c", "c-1", "_", "[::1]", "[1::]", "[1::%a]", "--1", "10.0.0.7", &long,
        ];
        let mut names = BTreeSet::new();
        for service in ["a", "a-b", &long] {
            for host in hosts {
                for port in [1, 11, 65_535] {
                    let name = derive_name(&service.parse().unwrap(), &format!("{host}:{port}"), None).unwrap();
                    assert!(names.insert(name.clone()), "{name}");
                }
            }
        }
        let name = derive_name(&"orders".parse().unwrap(), "Pod7:8443", None).unwrap();
        assert_eq!(name.as_str(), "orders-pod7-8443");
    }
}
