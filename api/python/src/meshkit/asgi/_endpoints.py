"""Connections to other peers, and the probes that tell a peer from a stranger and from a frozen peer.

The shard map names a dead owner until its lease has ended, and another program may have its address by then.
So a client's request goes to an endpoint only after that has refused a probe in the way that only a peer does.
That answer counts only while the probe's connection stays open, which ends with the peer.
"""

import asyncio
import enum
import errno
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

import aiohttp
from aiohttp.connector import Connection
from aiohttp.tracing import Trace
from yarl import URL

from meshkit._tasks import cancel
from meshkit.asgi._hop import PROBE

PROBE_S = 2
_CONNECT_S = 1
_WATCH_S = 1
# Shorter than the owner's limit, so that the owner never closes a connection under a new request.
_KEEP_ALIVE_S = 2
_TCP_KEEP_ALIVE = {"TCP_KEEPIDLE": 30, "TCP_KEEPINTVL": 10, "TCP_KEEPCNT": 3}
_HEADER_BYTES_MAX = 64 << 10
# aiohttp stops reading a response at twice this size.
_READ_BUFFER_BYTES = 32 << 10


class _ProbeResult(enum.Enum):
    PEER = enum.auto()
    STRANGER = enum.auto()
    NO_CONNECTION = enum.auto()
    """The peer may have closed its port, and still finish its responses."""
    SILENCE = enum.auto()


class OpenHop(NamedTuple):
    has_key_left: Callable[[], bool]
    abandon: Callable[[], None]


class _Connector(aiohttp.TCPConnector):
    """Keeps the connection of each endpoint's running probe."""

    def __init__(self) -> None:
        super().__init__(limit=0, keepalive_timeout=_KEEP_ALIVE_S, socket_factory=_create_socket)
        self.probed: dict[URL, asyncio.Transport | None] = {}

    async def connect(
        self, req: aiohttp.ClientRequest, traces: list[Trace], timeout: aiohttp.ClientTimeout
    ) -> Connection:
        connection = await super().connect(req, traces, timeout)
        if req.headers.get("Mesh-Namespace") == PROBE["Mesh-Namespace"]:
            self.probed[req.url] = connection.transport
        return connection


class Endpoints:
    def __init__(self) -> None:
        self._connector = _Connector()
        # This client adds nothing to a request, and never repeats one. Each running request has its own connection.
        self.session = aiohttp.ClientSession(
            connector=self._connector,
            timeout=aiohttp.ClientTimeout(connect=_CONNECT_S),
            cookie_jar=aiohttp.DummyCookieJar(),
            skip_auto_headers=("Accept", "Accept-Encoding", "Content-Type", "User-Agent"),
            auto_decompress=False,
            max_field_size=_HEADER_BYTES_MAX,
            read_bufsize=_READ_BUFFER_BYTES,
            middlewares=[_send_once],
        )
        # The connection on which each endpoint has answered as a peer.
        self._peers: dict[str, asyncio.Transport] = {}
        self._probes: dict[str, asyncio.Task[_ProbeResult]] = {}
        self._hops: dict[str, set[OpenHop]] = {}
        self._watches: dict[str, asyncio.Task[None]] = {}

    async def aclose(self) -> None:
        await cancel(*self._watches.values(), *self._probes.values())
        await self.session.close()

    async def explain_missing_peer(self, endpoint: str) -> str | None:
        """Returns the reason why no request may go to the endpoint, or None if a peer is known to listen there."""
        if endpoint in self._peers and not self._peers[endpoint].is_closing():
            return None
        match await self._probe(endpoint):
            case _ProbeResult.PEER:
                return None
            case _ProbeResult.STRANGER:
                return f"a program that is no peer responds at {endpoint}"
            case _ProbeResult.NO_CONNECTION | _ProbeResult.SILENCE:
                return f"cannot connect to {endpoint}"

    def forget(self, endpoint: str) -> None:
        """Makes the next request wait for a probe. A peer may have lost its address with connections still open."""
        self._peers.pop(endpoint, None)

    def _remember(self, endpoint: str, connection: asyncio.Transport | None) -> None:
        self._peers = {known: open_one for known, open_one in self._peers.items() if not open_one.is_closing()}
        if connection:
            self._peers[endpoint] = connection

    @contextmanager
    def watching(self, endpoint: str, hop: OpenHop) -> Iterator[None]:
        """Abandons the hop if its key leaves a peer that does not respond. A live peer ends its streams itself."""
        if endpoint not in self._hops:
            self._hops[endpoint] = set()
            self._watches[endpoint] = asyncio.create_task(self._watch(endpoint))
        self._hops[endpoint].add(hop)
        try:
            yield
        finally:
            self._hops[endpoint].remove(hop)

    async def _watch(self, endpoint: str) -> None:
        while hops := self._hops[endpoint]:
            await asyncio.sleep(_WATCH_S)
            if any(hop.has_key_left() for hop in hops) and await self._probe(endpoint) is _ProbeResult.SILENCE:
                for hop in hops:
                    if hop.has_key_left():
                        hop.abandon()
        del self._hops[endpoint], self._watches[endpoint]

    async def _probe(self, endpoint: str) -> _ProbeResult:
        if endpoint not in self._probes:
            self._probes[endpoint] = asyncio.create_task(self._send_probe(endpoint))
        return await asyncio.shield(self._probes[endpoint])

    async def _send_probe(self, endpoint: str) -> _ProbeResult:
        url = None
        try:
            url, timeout = URL.build(scheme="http", authority=endpoint, path="/"), aiohttp.ClientTimeout(total=PROBE_S)
            async with self.session.options(url, headers=PROBE, timeout=timeout, allow_redirects=False) as response:
                # A sidecar returns these if it cannot reach the peer.
                if response.status in (502, 503, 504):
                    return _ProbeResult.NO_CONNECTION
                is_refusal = response.status == 421 and "Mesh-Refused" in response.headers
                if not is_refusal or response.headers.get("Mesh-Hop") != "2":
                    self.forget(endpoint)
                    return _ProbeResult.STRANGER
                # An unread body would close the connection.
                await response.content.read(_READ_BUFFER_BYTES)
                self._remember(endpoint, self._connector.probed.get(url))
                return _ProbeResult.PEER
        except (aiohttp.ClientError, OSError, ValueError) as error:
            is_gone = isinstance(error, OSError) and error.errno in (errno.EHOSTUNREACH, errno.ENETUNREACH)
            return _ProbeResult.SILENCE if is_gone or isinstance(error, TimeoutError) else _ProbeResult.NO_CONNECTION
        finally:
            del self._probes[endpoint]
            if url:
                self._connector.probed.pop(url, None)


def _create_socket(address: aiohttp.AddrInfoType) -> socket.socket:
    """Turns on TCP's keep-alive, which ends a quiet stream if the network has dropped its connection."""
    created = socket.socket(*address[:3])
    created.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in _TCP_KEEP_ALIVE.items():
        if hasattr(socket, name):
            created.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
    return created


async def _send_once(request: aiohttp.ClientRequest, handler: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
    """Hides the errors after which aiohttp would repeat a GET, PUT or DELETE."""
    try:
        return await handler(request)
    except aiohttp.ClientConnectorError:
        raise
    except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as error:
        raise aiohttp.ClientError(error) from error
