"""Reads a key from the host's name. Capitals, a port and a last dot do not change a name (RFC 3986, section 3.2.2)."""

import re
from collections.abc import Iterator

from meshkit.asgi._request import Request
from meshkit.asgi._spelling import AmbiguityError, is_same_header

_HOST = re.compile(rb"([\w-]+(?:\.[\w-]+)*)\.?(?::[0-9]*)?")


def in_host(number: int, request: Request) -> bytes | None:
    """Returns a label of the host, in lower case. An IP address has no labels."""
    hosts = request.values(b"host")
    if len(hosts) > 1:
        raise AmbiguityError("the header Host is repeated. Send it once")

    key = _label_of(number, hosts[0]) if hosts else None
    if any(other and _label_of(number, other) != key for other in _forwarded_hosts(request)):
        why = "X-Forwarded-Host or Forwarded names another host, which some servers prefer"
        raise AmbiguityError(f"{why}. Pass the client's Host on")
    return key


def _label_of(number: int, host: bytes) -> bytes | None:
    if not host or host.startswith(b"["):
        return None
    if not (match := _HOST.fullmatch(host)):
        raise AmbiguityError("the host is malformed. Its labels may have ASCII letters, digits, `-` and `_`")

    labels = match[1].lower().split(b".")
    if labels[-1].isdigit() or number > len(labels):
        return None
    return labels[number - 1]


def _forwarded_hosts(request: Request) -> Iterator[bytes]:
    """Yields the hosts that a server behind a gateway may take instead of `Host`."""
    for name, hosts in request.headers:
        if is_same_header(b"x-forwarded-host", name):
            yield from (host.strip() for host in hosts.split(b","))

    for pair in b";".join(request.values(b"forwarded")).replace(b",", b";").split(b";"):
        name, _, value = pair.partition(b"=")
        if name.strip().lower() == b"host":
            host = value.strip()
            is_quoted = len(host) > 1 and host[:1] == host[-1:] == b'"'
            yield host[1:-1].strip() if is_quoted else host
