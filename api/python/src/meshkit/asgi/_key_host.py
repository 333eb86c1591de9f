"""Reads a key from the host's name. Capitals, a port and a last dot do not change a name (RFC 3986, section 3.2.2).

A whole name is a key only if it has a dot, and a key from one label never has one. So a rule for the whole name can
follow a pattern: the host `acme` does not get the key of `acme.example.com`.
"""

import re
from collections.abc import Iterator

from meshkit.asgi._request import Request
from meshkit.asgi._spelling import AmbiguityError, is_same_header
from meshkit.asgi._syntax import KeySegment, Place, Segment

_HOST = re.compile(rb"([\w-]+(?:\.[\w-]+)*)\.?(?::[0-9]*)?")


def in_host(place: Place, request: Request) -> bytes | None:
    """Returns the host's name or a part of it, in lower case. An IP address has no name."""
    hosts = request.values(b"host")
    if len(hosts) > 1:
        raise AmbiguityError("the header Host is repeated. Send it once")

    key = _key_of(place, hosts[0]) if hosts else None
    if any(other and _key_of(place, other) != key for other in _forwarded_hosts(request)):
        why = "X-Forwarded-Host or Forwarded names another host, which some servers prefer"
        raise AmbiguityError(f"{why}. Pass the client's Host on")
    return key


def _key_of(place: Place, host: bytes) -> bytes | None:
    if not host or host.startswith(b"["):
        return None
    if not (match := _HOST.fullmatch(host)):
        raise AmbiguityError("the host is malformed. Its labels may have ASCII letters, digits, `-` and `_`")

    name = match[1].lower()
    labels = name.split(b".")
    if labels[-1].isdigit():
        return None
    if place.segments:
        return _key_in_pattern(place.segments, labels)
    if not place.name:
        return name if len(labels) > 1 else None

    number = int(place.name)
    return labels[number - 1] if number <= len(labels) else None


def _key_in_pattern(pattern: tuple[Segment, ...], labels: list[bytes]) -> bytes | None:
    """Returns the text in the place of `{key}`, if all labels fit the pattern."""
    if len(labels) != len(pattern):
        return None

    key = None
    for expected, label in zip(pattern, labels, strict=True):
        if isinstance(expected, KeySegment):
            rest = label.removeprefix(expected.prefix)
            if not label.startswith(expected.prefix) or not rest.endswith(expected.suffix):
                return None
            key = rest.removesuffix(expected.suffix)
        elif expected not in (None, label):
            return None
    return key or None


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
