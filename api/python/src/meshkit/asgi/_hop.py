"""The headers of a request between two peers. docs/reference/agent-rules.md describes both versions of this hop."""

import re
from collections.abc import Iterable
from dataclasses import dataclass

from meshkit._router import Owner, Reader
from meshkit.asgi._request import NOT_OWNER, Header, HttpError, Request

PROBE = {"Mesh-Hop": "1", "Mesh-Namespace": "?"}
"""Peers of every version refuse a request with these headers."""
WRONG_PROCESS = "unreachable"
"""The `Mesh-Cause` of a process that is not the intended peer."""

_HOP_BY_HOP = frozenset(b"connection keep-alive proxy-connection te trailer transfer-encoding upgrade expect".split())
# `Mesh-Client` has the scheme, and the client's host and port if it has any.
_CLIENT = re.compile(r"(https?)(?: ([!-~]{1,255}) ([0-9]{1,5}))?")


def refusal(reason: str, cause: str) -> HttpError:
    explanation = (b"mesh-cause", cause.encode()), (b"mesh-detail", reason.encode("ascii", "replace"))
    return HttpError(421, f"cannot serve the request: {reason}", NOT_OWNER, (b"mesh-hop", b"2"), *explanation)


def end_to_end(headers: Iterable[Header], *dropped: bytes) -> list[Header]:
    lower = [(name.lower(), value) for name, value in headers]
    named = [one.strip() for name, value in lower if name == b"connection" for one in value.lower().split(b",")]
    excluded = _HOP_BY_HOP.union(named, dropped)
    return [header for header in lower if header[0] not in excluded]


@dataclass(frozen=True)
class HopEnd:
    """This peer as a sender and as a receiver."""

    namespace: str
    peer: str

    def headers(self, request: Request, to: Owner | Reader, version: int) -> list[tuple[str, str]]:
        # Without a `Host`, the HTTP client names the endpoint, by which a sidecar may route.
        renamed = {b"host": b"Mesh-Host"} if version == 2 else {}
        try:
            headers = [
                (renamed.get(name, name).decode(), value.decode()) for name, value in end_to_end(request.headers)
            ]
        except UnicodeDecodeError:
            raise HttpError(400, "cannot forward the request: a header is not UTF-8") from None
        namespace = f"{self.namespace};2" if version == 2 else self.namespace
        headers += [("Mesh-Hop", str(version)), ("Mesh-Namespace", namespace), ("Mesh-Peer", to.peer)]
        if request.is_nested:
            headers.append(("Mesh-Nested", "1"))
        if request.is_backlog:
            headers.append(("Mesh-Backlog", "1"))
        client = request.scope.get("client") or ()
        if client and not request.is_forwarded:
            headers.append(("X-Forwarded-For", client[0]))
        if version == 2:
            fields = (request.scope.get("scheme", "http"), *client)
            headers.append(("Mesh-Client", " ".join(map(str, fields))))
            if isinstance(to, Owner) and not request.body.is_small:
                headers.append(("Mesh-Route", to.token.fence()))
        return headers

    def accept(self, request: Request, is_at_peer_port: bool) -> None:
        """Restores the request that the sender got, or refuses one that is meant for another peer."""
        namespace, peer = request.mesh.get(b"mesh-namespace"), request.mesh.get(b"mesh-peer")
        if namespace in (None, self.namespace) and peer in (None, self.peer):
            return
        if not is_at_peer_port or (namespace, peer) != (f"{self.namespace};2", self.peer):
            raise refusal("it is meant for another peer", WRONG_PROCESS)
        request.sender_fence = request.mesh.get(b"mesh-route", "")
        if (host := request.mesh.get(b"mesh-host")) is not None:
            request.headers = [
                (b"host", host.encode("latin-1")),
                *(one for one in request.headers if one[0] != b"host"),
            ]
        if client := _CLIENT.fullmatch(request.mesh.get(b"mesh-client", "")):
            scheme, address, port = client.groups()
            # A gateway may pass a client's own headers to this port. It then appends the true address.
            last = b",".join(request.values(b"x-forwarded-for")).rpartition(b",")[2].strip()
            if address is None:
                request.scope.update(scheme=scheme)
            elif address.encode() == last:
                request.scope.update(scheme=scheme, client=(address, int(port)))
