"""Node addresses. The canonical form is `https://host:port`, or `http://host:port` on loopback."""

import re
from ipaddress import IPv4Address, IPv6Address, ip_address


def parse_endpoint(text: str) -> str:
    """Returns the canonical form of an endpoint. Raises ValueError if it is malformed or would expose the token."""
    text = text.strip()
    if "@" in text or text.startswith("eyJ"):
        raise ValueError("an endpoint cannot contain a user name, password or token; write https://HOST:PORT")
    scheme, _, rest = text.partition("://") if "://" in text else ("https", "", text)
    scheme, rest = scheme.lower(), rest.removesuffix("/")
    if ":" in rest and _address(rest):
        raise ValueError(f"`{text}`: an IPv6 address needs brackets and a port; write [ADDRESS]:PORT")
    host, _, port = rest.rpartition(":")
    address = _address(host[1:-1] if host.startswith("[") and host.endswith("]") else host)
    if isinstance(address, IPv6Address):
        host = f"[{host.strip('[]')}]"
    elif not re.fullmatch(r"[A-Za-z0-9._-]+", host):
        host = ""
    if scheme not in ("http", "https") or not host or not re.fullmatch("[0-9]{1,5}", port) or not 0 < int(port) < 65536:
        raise ValueError(f"`{text}` is not an endpoint; write https://HOST:PORT, such as https://127.0.0.1:7401")
    if scheme == "http" and not (address.is_loopback if address else host.lower() == "localhost"):
        raise ValueError(f"`{text}` would send the token in clear text; use https, or http to a loopback address")
    return f"{scheme}://{host}:{int(port)}"


def is_tls(endpoint: str) -> bool:
    return endpoint.startswith("https:")


def trusted_endpoint(text: str, allows_plain: bool) -> str | None:
    """Parses an endpoint that a node advertised. Returns None if it is malformed or would move the token out of TLS."""
    try:
        endpoint = parse_endpoint(text)
    except ValueError:
        return None
    return endpoint if allows_plain or is_tls(endpoint) else None


def _address(text: str) -> IPv4Address | IPv6Address | None:
    try:
        return ip_address(text)
    except ValueError:
        return None
