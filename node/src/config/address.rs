//! Addresses of the form `host:port`.

/// Puts an IPv6 host in brackets. Addresses in the configuration must have a port, so the last colon always precedes it.
pub(super) fn bracketed(address: &str) -> String {
    match address.rsplit_once(':') {
        Some((host, port)) if api_input::address::is_ipv6(host) => format!("[{host}]:{port}"),
        _ => address.to_owned(),
    }
}

/// Splits `host:port`. IPv6 hosts are in brackets.
pub fn host_and_port(address: &str) -> Result<(&str, u16), String> {
    let invalid = || format!("{address:?} is not `host:port`");
    let (host, port) = address.rsplit_once(':').ok_or_else(invalid)?;
    let host = host
        .strip_prefix('[')
        .map_or(Some(host), |host| host.strip_suffix(']'))
        .ok_or_else(invalid)?;
    let port = port.parse::<u16>().map_err(|_| invalid())?;
    if host.is_empty() || port == 0 || host.contains(['/', '[', ']', ' ']) {
        return Err(invalid());
    }
    Ok((host, port))
}
