"""One gRPC channel per endpoint."""

import asyncio
from collections.abc import Coroutine
from dataclasses import dataclass, field
from time import monotonic
from typing import Any

import grpc

from meshkit import _loop
from meshkit._context.endpoint import is_tls
from meshkit._errors import MeshError, invalid
from meshkit._fork import smaller_stack
from meshkit._tasks import cancel
from meshkit._transport.resolver import Resolver
from meshkit._transport.tls import TlsFiles

CONNECT_TIMEOUT = 2.0
_SILENCE_MAX = 4.0
_CHANNELS_MAX = 128
_OPTIONS = (
    ("grpc.primary_user_agent", "meshkit-python"),
    ("grpc.max_receive_message_length", 64 * 1024 * 1024),
    # Previews and refusals travel in metadata.
    ("grpc.max_metadata_size", 1024 * 1024),
    # A new channel must not inherit the reconnect backoff of the one that it replaces.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.enable_http_proxy", 0),
    ("grpc.service_config_disable_resolution", 1),
)


@dataclass(eq=False)
class Connection:
    endpoint: str
    channel: grpc.aio.Channel
    settings: object
    """The addresses and credentials that the channel was made with."""
    users: int = 0
    active_at: float = field(default_factory=monotonic)
    """The time of its creation or of its last message."""


def _target(authority: str, addresses: tuple[str, ...]) -> str:
    """Returns a gRPC target that needs no lookup. `addresses` is empty if the authority has an IP address."""
    port = authority.rpartition(":")[2]
    if not addresses:
        # The target is a URI, in which the sign before a zone needs an escape.
        return "dns:///" + authority.replace("%", "%25")
    if not any(":" in address for address in addresses):
        return "ipv4:" + ",".join(f"{address}:{port}" for address in addresses)
    return "ipv6:" + ",".join(f"[{address if ':' in address else '::ffff:' + address}]:{port}" for address in addresses)


class Pool:
    """Owns a client's channels and background tasks. A discarded channel stays open until its last call ends."""

    def __init__(self, tls: TlsFiles) -> None:
        self.resolver = Resolver(self.spawn)
        self._tls = tls
        self._current: dict[str, Connection] = {}
        self._open: set[Connection] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._is_closed = False

    def check_open(self) -> None:
        if self._is_closed:
            raise MeshError("closed", "cannot call the mesh: the client is closed")

    def is_connected(self, endpoint: str) -> bool:
        _loop.mark_grpc_used()
        self.check_open()
        self._loop = self._loop or asyncio.get_running_loop()
        if self._loop is not asyncio.get_running_loop():
            raise RuntimeError("cannot use a MeshKit client in a second event loop: create one client per loop")
        connection = self._current.get(endpoint)
        return connection is not None and connection.channel.get_state() is grpc.ChannelConnectivity.READY

    def acquire(self, endpoint: str) -> Connection:
        """Returns the channel to `endpoint`. One that has yet to connect uses the current addresses and credentials."""
        if self.is_connected(endpoint):
            connection = self._current[endpoint]
        else:
            addresses = self.resolver.addresses(endpoint)
            settings = frozenset(addresses), self._tls.channel_credentials
            if endpoint in self._current and self._current[endpoint].settings == settings:
                connection = self._current[endpoint]
            else:
                self.forget(endpoint)
                with smaller_stack():
                    connection = Connection(endpoint, self._channel(endpoint, addresses), settings)
        if len(self._current) < _CHANNELS_MAX:
            self._current[endpoint] = connection
        self._open.add(connection)
        connection.users += 1
        return connection

    def _channel(self, endpoint: str, addresses: tuple[str, ...]) -> grpc.aio.Channel:
        authority = endpoint.partition("://")[2]
        # gRPC checks the server's certificate against the authority.
        target, options = _target(authority, addresses), (*_OPTIONS, ("grpc.default_authority", authority))
        if not is_tls(endpoint):
            return grpc.aio.insecure_channel(target, options)
        if self._tls.channel_credentials is None:
            raise invalid(f"cannot verify {endpoint}: the context names no `ca`", "set `ca` or MESH_CA")
        return grpc.aio.secure_channel(target, self._tls.channel_credentials, options)

    def forget(self, endpoint: str) -> None:
        """Like `discard`, for a caller that does not hold the connection."""
        if connection := self._current.pop(endpoint, None):
            connection.users += 1
            self.spawn(self.release(connection))

    def discard(self, connection: Connection) -> None:
        """Makes the next call to this endpoint connect again."""
        if self._current.get(connection.endpoint) is connection:
            del self._current[connection.endpoint]

    def discard_if_silent(self, connection: Connection, spread: float) -> None:
        """Handles a timeout. A connection that is only slow is kept, since new handshakes would add to the load."""
        if monotonic() - connection.active_at >= _SILENCE_MAX + 2 * spread:
            self.discard(connection)

    async def release(self, connection: Connection) -> None:
        connection.users -= 1
        if not connection.users and self._current.get(connection.endpoint) is not connection:
            self._open.discard(connection)
            await connection.channel.close(None)

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def close(self) -> None:
        self._is_closed = True
        await cancel(*self._tasks)
        self._current.clear()
        while self._open:
            await self._open.pop().channel.close(None)
