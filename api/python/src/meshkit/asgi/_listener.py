"""A worker's own port. The workers of a server share its socket, so a request cannot be sent to one of them there."""

import asyncio
import errno
import ipaddress
import re
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

import uvicorn

from meshkit._errors import invalid
from meshkit.asgi._request import App

_ADDRESS = re.compile(r"([\w.-]{1,253}|\[[0-9a-fA-F:.]{2,45}\])(?::(\d{1,5})(?:-(\d{1,5}))?)?", re.ASCII)
_KEEP_ALIVE_S = 120
_SHUTDOWN_S = 5
_FIRST_REQUEST_S = 2


async def stop_accepting(signal_handler: object) -> None:
    """Closes the socket of the uvicorn server that has this handler, if any, and waits briefly for its connections.

    Its own shutdown drops a connection whose request has not arrived yet. On a shared socket, clients keep connecting.
    """
    server = getattr(signal_handler, "__self__", None)
    if isinstance(server, uvicorn.Server) and server.started:
        for acceptor in server.servers:
            acceptor.close()
        for _ in range(_FIRST_REQUEST_S * 10):
            await asyncio.sleep(0.1)
            if not server.server_state.connections:
                return


class _Server(uvicorn.Server):
    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Leaves the signals to the main server."""
        yield


class PeerListener:
    def __init__(self, advertise: str) -> None:
        match = _ADDRESS.fullmatch(advertise)
        first, last = (int(match[2] or 0), int(match[3] or match[2] or 0)) if match else (0, 0)
        if not match or not first <= last <= 65_535:
            raise invalid(f"cannot use advertise={advertise!r}", "give HOST, HOST:PORT or HOST:FIRST-LAST")
        self._advertise = advertise
        self._host = match[1]
        self._ports = range(first, last + 1)
        self.has_fixed_port = 0 < first == last

    @asynccontextmanager
    async def serve(self, app: App) -> AsyncIterator[tuple[str, int]]:
        """Serves `app` on the first free port, and gives the host and that port."""
        with self._bind() as listener:
            if ipaddress.ip_address(listener.getsockname()[0]).is_unspecified:
                raise invalid(f"cannot advertise {self._host}", "give the address at which other peers reach this host")
            # Connections inherit it. asyncio would leave it off, which delays a response by 40 ms.
            listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            config = uvicorn.Config(
                app,
                lifespan="off",
                ws="none",
                log_config=None,
                # A peer passes on the X-Forwarded-For of any client.
                proxy_headers=False,
                timeout_keep_alive=_KEEP_ALIVE_S,
                timeout_graceful_shutdown=_SHUTDOWN_S,
            )
            server = _Server(config)
            serving = asyncio.create_task(server.serve([listener]))
            try:
                yield self._host, listener.getsockname()[1]
            finally:
                server.should_exit = True
                await serving

    def _bind(self) -> socket.socket:
        family = socket.AF_INET6 if self._host.startswith("[") else socket.AF_INET
        for port in self._ports:
            try:
                return socket.create_server((self._host.strip("[]"), port), family=family)
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    hint = "give an address of this host"
                    raise invalid(f"cannot listen on {self._advertise}: {error}", hint) from None
        hint = "each worker needs a port beside the server's: give only the host, or a larger range HOST:FIRST-LAST"
        raise invalid(f"cannot listen on {self._advertise}: no port is free", hint)
