"""Decides whether to serve, forward, hold or refuse a request, and orders the start and the end of the peer."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import threading
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Literal, NamedTuple

from aiohttp import ClientSession

from meshkit._backoff import Backoff
from meshkit._context import ContextLike
from meshkit._errors import MeshError, NoOwner, check_timeout, invalid
from meshkit._member.member import AsyncMember, JoinOptions
from meshkit._member.model import Claim, ReadClaim
from meshkit._router import AsyncRouter
from meshkit.asgi._drain import DrainLimit
from meshkit.asgi._forward import Forwarder, open_session
from meshkit.asgi._keys import KeySources
from meshkit.asgi._lifespan import run_lifespan
from meshkit.asgi._listener import PeerListener, stop_accepting
from meshkit.asgi._reads import ReadRules
from meshkit.asgi._request import NOT_OWNER, App, HttpError, Message, Receive, Request, Scope, Send, respond

if TYPE_CHECKING:
    from typing_extensions import Unpack

_HELD_MAX = 10_000
# The time that other peers get to see the new map, if the server has closed its socket already.
_LATE_LINGER_S = 1
_RETRY_AFTER = (b"retry-after", b"1")
_READER = (b"mesh-reader", b"1")
_log = logging.getLogger("meshkit")


class _Peer(NamedTuple):
    member: AsyncMember
    router: AsyncRouter
    session: ClientSession


class Middleware:
    """Wraps a whole ASGI application. Each worker joins `service` at its startup; the constructor connects nowhere.

    Args:
        key: `header:NAME`, `path:N`, `query:NAME` or `cookie:NAME`, or a list in which the first match wins.
        advertise: `HOST`, `HOST:PORT` or `HOST:FIRST-LAST`. Each worker listens there for other peers, on its own port.
        namespace: The namespace of the keys; by default the service's name.
        reads: `METHOD` or `METHOD:/PATH`, or a list: the requests that a shard's readers may serve. None by default.
        no_key: A request without a key gets 400, or with "local" goes to this worker's application.
        ready_path: The path of the readiness check, or None.
        hold: Seconds for which a request waits for an owner.
        drain: Seconds for which a running request may read and write after its shard has begun to stop.
        linger: Seconds for which the worker keeps forwarding after its hand-over.
        idle_timeout: Seconds for which a forwarded request may make no progress.
        listener, context, options: As for `meshkit.aio.Member`.
    """

    def __init__(
        self,
        app: App,
        service: str,
        *,
        key: str | Sequence[str],
        advertise: str,
        namespace: str | None = None,
        reads: str | Sequence[str] = (),
        no_key: Literal["refuse", "local"] = "refuse",
        ready_path: str | None = "/readyz",
        hold: float = 10,
        drain: float = 10,
        linger: float = 5,
        idle_timeout: float = 60,
        listener: object = None,
        context: ContextLike = None,
        **options: Unpack[JoinOptions],
    ) -> None:
        if no_key not in ("refuse", "local"):
            raise invalid(f"cannot use no_key={no_key!r}", 'give "refuse" or "local"')
        self.app = app
        self._service, self._namespace = service, namespace or service
        self._keys, self._no_key, self._ready_path = KeySources(key), no_key, ready_path and ready_path.encode()
        self._reads = ReadRules(reads)
        self._peer_listener = PeerListener(advertise)
        self._hold, self._drain = check_timeout(hold, "hold"), check_timeout(drain, "drain")
        self._linger = 0 if linger == 0 else check_timeout(linger, "linger")
        self._idle_timeout = check_timeout(idle_timeout, "idle_timeout")
        self._listener, self._context, self._options = listener, context, options
        self._peer: _Peer | None = None
        self._has_lifespan = self._is_ready = False
        self._held = 0

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            self._has_lifespan = True
            # Starlette adds "app" to the scope on its way in.
            return await run_lifespan(self.app, self._run_peer(scope, is_inner="app" in scope), scope, receive, send)
        if not self._has_lifespan:
            raise RuntimeError("cannot join without lifespan events: turn them on, and wrap the whole application")

        async def send_closing(message: Message) -> None:
            # Clients give up their connections before the server closes them, which could race with a request.
            if message["type"] == "http.response.start" and not self._is_ready and scope["http_version"] == "1.1":
                message = {**message, "headers": [*message["headers"], (b"connection", b"close")]}
            await send(message)

        try:
            await self._handle(Request(scope, receive), send_closing)
        except HttpError as error:
            if scope["type"] == "http":
                await respond(send_closing, error.status, str(error), *error.headers)
            else:
                _log.warning("refused a WebSocket: %s", error)
                await send({"type": "websocket.close"})

    async def _handle(self, request: Request, send: Send) -> None:
        peer, is_http = self._peer, request.scope["type"] == "http"
        if request.is_forwarded and not (peer and self._is_addressee(peer, request)):
            raise HttpError(421, "cannot serve the request: it is meant for another peer", NOT_OWNER)
        if peer is None:
            raise HttpError(503, "not ready: the peer has not joined", _RETRY_AFTER)
        if is_http and request.path == self._ready_path:
            return await respond(send, *((200, "ready") if self._is_ready else (503, "not ready: the peer is leaving")))
        if not request.path.startswith(b"/"):
            raise HttpError(400, "cannot route the request: its target is not a path")
        if request.values(b"content-length") and request.values(b"transfer-encoding"):
            raise HttpError(400, "cannot read the request: it has both Content-Length and Transfer-Encoding")
        if (key := self._keys.find(request)) is None:
            if self._no_key == "refuse":
                raise HttpError(400, f"cannot route the request: it has no key in {self._keys}")
            scope = {**request.scope, "headers": request.headers}
            return await self.app(scope, request.receive, _without_refusal(send))
        if not is_http:
            raise HttpError(400, "cannot route a WebSocket: only those without a key are served")
        await self._route(peer, key, request, send)

    def _is_addressee(self, peer: _Peer, request: Request) -> bool:
        own = {b"mesh-namespace": self._namespace, b"mesh-peer": peer.member.id}
        return all(request.mesh.get(name, value) == value for name, value in own.items())

    async def _route(self, peer: _Peer, key: bytes, request: Request, send: Send) -> None:
        """Does not use `Router.call`, which repeats a running request if its key gets another owner."""
        forwarder = Forwarder(peer.session, self._namespace, request, self._idle_timeout)
        follower, backoff, deadline = peer.router._follower, Backoff(0.02, 0.5), None
        if self._reads.match(request) and await self._try_reader(peer, key, request, forwarder, send):
            return
        while True:
            with peer.member.hold(key, namespace=self._namespace) as claim:
                if claim:
                    return await self._serve(peer.member, key, claim, request, send)
            if request.is_forwarded:
                raise HttpError(421, "cannot serve the request: this peer does not own its key", NOT_OWNER)
            known = follower.map
            try:
                owner = peer.router.owner(key)
            except NoOwner as error:
                obstacle = error.detail
            else:
                if owner.peer != peer.member.id and await forwarder.forward(owner, send):
                    return
                obstacle = f"shard {self._namespace}/{owner.shard} is moving, or its owner is unreachable"
            deadline = deadline or monotonic() + self._hold
            if monotonic() >= deadline or self._held >= _HELD_MAX:
                raise HttpError(503, f"cannot hold the request any longer: {obstacle}", _RETRY_AFTER)
            self._held += 1
            try:
                await follower.wait_for_change(known, min(backoff.next(), deadline - monotonic()))
            finally:
                self._held -= 1

    async def _try_reader(self, peer: _Peer, key: bytes, request: Request, forwarder: Forwarder, send: Send) -> bool:
        """Returns false if the read is left to the owner. A reader forwards too, so that one entry point still spreads."""
        if not request.is_forwarded:
            try:
                reader = peer.router.reader(key)
            except NoOwner:
                return False
            if reader.is_owner:
                return False
            if reader.peer != peer.member.id:
                return await forwarder.forward(reader, send)
        if peer.member.claim(key, namespace=self._namespace):
            return False
        with peer.member.hold_read(key, namespace=self._namespace) as claim:
            if claim:
                await self._serve(peer.member, key, claim, request, send)
            return claim is not None

    async def _serve(
        self, member: AsyncMember, key: bytes, claim: Claim | ReadClaim, request: Request, send: Send
    ) -> None:
        member.record(claim, read=self._reads.match(request))
        headers = [*request.headers, (b"mesh-shard", b"%d" % claim.shard)]
        if claim.shard.is_elastic:
            headers.append((b"mesh-range", str(claim.shard.range).encode()))
        is_owner = isinstance(claim, Claim)
        headers.append((b"mesh-token", str(claim.token).encode()) if isinstance(claim, Claim) else _READER)
        is_served = partial(member.claim if is_owner else member.claim_read, key, namespace=self._namespace)
        with closing(DrainLimit(is_served, self._drain)) as limit:
            if request.is_forwarded and request.values(b"expect"):
                # The first read sends `100 Continue`. The server would omit that if the response began first.
                request.read_ahead = await limit.run(request.receive)
            await self.app(
                {**request.scope, "headers": headers},
                lambda: limit.run(request.receive),
                _without_refusal(lambda message: limit.run(lambda: send(message))),
            )

    @asynccontextmanager
    async def _run_peer(self, lifespan: Scope, is_inner: bool) -> AsyncIterator[None]:
        if is_inner:
            hint = "write `app = Middleware(app, ...)` instead of calling add_middleware"
            raise invalid("cannot run inside an application: forwarded requests would skip its outer layers", hint)

        async def with_state(scope: Scope, receive: Receive, send: Send) -> None:
            await self({**scope, "state": dict(lifespan.get("state", {}))}, receive, send)

        options = self._options.copy()
        connecting = AsyncRouter.connect(self._namespace, context=self._context, timeout=options.get("timeout", 30))
        async with (
            await connecting as router,
            open_session() as session,
            self._peer_listener.serve(with_state) as (host, port),
        ):
            name = options.get("name") or os.environ.get("MESH_PEER_NAME")
            if name and not self._peer_listener.has_fixed_port:
                # All workers have the same configuration.
                options["name"] = f"{name}-{port}"
            async with (
                AsyncMember(
                    self._service, self._listener, endpoint=f"{host}:{port}", context=self._context, **options
                ) as member,
                self._delay_sigterm(member),
            ):
                self._peer, self._is_ready = _Peer(member, router, session), True
                yield

    @asynccontextmanager
    async def _delay_sigterm(self, member: AsyncMember) -> AsyncIterator[None]:
        """Gives the server its SIGTERM only after the hand-over and the linger, and also if the peer has failed."""

        def hand_over(*_: object) -> None:
            self._is_ready = False
            member.stop_nowait()

        async def end_server() -> None:
            with suppress(MeshError):  # The peer has logged it.
                await member.wait()
            self._is_ready = False
            await asyncio.sleep(self._linger)
            await stop_accepting(previous)
            if previous is not None:
                signal.signal(signal.SIGTERM, previous)
                signal.raise_signal(signal.SIGTERM)

        # Test clients run the application in another thread.
        is_main = threading.current_thread() is threading.main_thread()
        previous = signal.signal(signal.SIGTERM, hand_over) if is_main else None
        ending = asyncio.create_task(end_server())
        try:
            yield
        finally:
            # The server stops for its own reason, such as Ctrl-C or a limit on requests. The peer's port is still open.
            if ending.cancel():
                if previous is not None:
                    signal.signal(signal.SIGTERM, previous)
                self._is_ready = False
                await member.stop()
                await asyncio.sleep(min(self._linger, _LATE_LINGER_S))


def _without_refusal(send: Send) -> Send:
    """Removes `Mesh-Refused` from the application's response, because a peer would repeat the request."""

    async def filtered(message: Message) -> None:
        if message["type"] == "http.response.start":
            headers = [header for header in message.get("headers", ()) if header[0].lower() != NOT_OWNER[0]]
            message = {**message, "headers": headers}
        await send(message)

    return filtered
