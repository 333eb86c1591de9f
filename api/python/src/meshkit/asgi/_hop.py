"""The headers of a request between two peers. docs/reference/agent-rules.md describes this hop."""

import hmac
import re
from collections.abc import Iterable
from dataclasses import dataclass, field

from meshkit._router import Owner, Reader
from meshkit.asgi._request import NOT_OWNER, Header, HttpError, Request

PROBE = {"Mesh-Hop": "1", "Mesh-Namespace": "?"}
"""Every peer refuses a request with these headers."""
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
    endpoint: str
    key: bytes = field(repr=False)
    """The namespace's forwarding key, by which this peer tells another peer from a client."""

    def headers(self, request: Request, to: Owner | Reader) -> list[tuple[str, str]]:
        # Without a `Host`, the HTTP client names the endpoint, by which a sidecar may route.
        renamed = {b"host": b"Mesh-Host"}
        try:
            headers = [
                (renamed.get(name, name).decode(), value.decode()) for name, value in end_to_end(request.headers)
            ]
        except UnicodeDecodeError:
            raise HttpError(400, "cannot forward the request: a header is not UTF-8") from None
        headers += [("Mesh-Hop", "2"), ("Mesh-Namespace", f"{self.namespace};2"), ("Mesh-Peer", to.peer)]
        headers.append(("Mesh-Proof", _proof(self.key, to.peer)))
        if request.is_nested:
            headers.append(("Mesh-Nested", "1"))
        if request.is_backlog:
            headers.append(("Mesh-Backlog", "1"))
        client = request.scope.get("client") or ()
        if client and not request.is_forwarded:
            headers.append(("X-Forwarded-For", client[0]))
        fields = (request.scope.get("scheme", "http"), *client)
        headers.append(("Mesh-Client", " ".join(map(str, fields))))
        if isinstance(to, Owner) and not request.body.is_small:
            headers.append(("Mesh-Route", to.token.fence()))
        return headers

    def accept(self, request: Request, is_at_peer_port: bool) -> None:
        """Restores the request that the sender got, or refuses one that is meant for another peer.

        A sender without a proof may be a proxy that has not got the key yet.
        It is answered as a peer, but believed only as a client.
        """
        namespace, peer = request.mesh.get(b"mesh-namespace"), request.mesh.get(b"mesh-peer")
        is_hop = is_at_peer_port and (namespace, peer) == (f"{self.namespace};2", self.peer)
        # A sender of release 0.5.0 omits the version for a minute after a stranger at this address has answered its probe.
        is_unversioned = namespace in (None, self.namespace) and peer in (None, self.peer)
        if not is_hop and not is_unversioned:
            raise refusal("it is meant for another peer", WRONG_PROCESS)

        if is_hop:
            request.sender_fence = request.mesh.get(b"mesh-route", "")
        if is_hop and _has_proof(request, self.key, self.peer):
            request.is_backlog = b"mesh-backlog" in request.mesh
            _restore_host(request)
            _restore_client(request)
            return

        if client := request.scope.get("client"):
            request.headers.append((b"x-forwarded-for", client[0].encode()))
        # A client that can send this peer's endpoint as its `Host` could also send any other.
        if is_hop and self._is_addressed_by(request):
            _restore_host(request)

    def require_proof(self, request: Request) -> None:
        """Refuses all senders but peers and proxies. A client would bypass all that protects the server's own port."""
        if not request.is_forwarded:
            hint = "use the server's own port, or give the middleware direct_clients=True"
            raise HttpError(403, f"cannot serve the request: this port is for other peers; {hint}")
        if not _has_proof(request, self.key, self.peer):
            raise refusal("its sender does not have the namespace's forwarding key", WRONG_PROCESS)

    def _is_addressed_by(self, request: Request) -> bool:
        hosts = [host.lower().removesuffix(b":80") for host in request.values(b"host")]
        return hosts == [self.endpoint.lower().encode().removesuffix(b":80")]


def _proof(key: bytes, receiver: str) -> str:
    return hmac.digest(key, receiver.encode(), "sha256").hex()


def _has_proof(request: Request, key: bytes, receiver: str) -> bool:
    sent = request.mesh.get(b"mesh-proof", "").encode("latin-1")
    return hmac.compare_digest(sent, _proof(key, receiver).encode())


def _restore_host(request: Request) -> None:
    if (host := request.mesh.get(b"mesh-host")) is not None:
        others = [header for header in request.headers if header[0] != b"host"]
        request.headers = [(b"host", host.encode("latin-1")), *others]


def _restore_client(request: Request) -> None:
    if client := _CLIENT.fullmatch(request.mesh.get(b"mesh-client", "")):
        scheme, address, port = client.groups()
        request.scope["scheme"] = scheme
        if address is not None:
            request.scope["client"] = (address, int(port))
