"""Decides whether to serve, forward, hold or refuse a request, and starts the peer."""

from __future__ import annotations

import logging
import os
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, closing, contextmanager
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Literal, NamedTuple

from aiohttp import ClientSession

from meshkit._backoff import Backoff
from meshkit._context import ContextLike
from meshkit._errors import NoOwner, check_timeout, invalid
from meshkit._keys import key_hash
from meshkit._member.member import AsyncMember, JoinOptions
from meshkit._member.model import Claim, ReadClaim
from meshkit._member.options import Options
from meshkit._router import AsyncRouter, Owner, Reader
from meshkit.asgi._drain import RequestDrainer
from meshkit.asgi._forward import CONNECT_S, Forwarder, open_session
from meshkit.asgi._keys import KeySources
from meshkit.asgi._lifespan import AppLifespan, run_lifespan
from meshkit.asgi._listener import PeerListener
from meshkit.asgi._request import (
    NOT_OWNER,
    RETRY_AFTER,
    App,
    Header,
    HttpError,
    Message,
    Receive,
    Request,
    Scope,
    Send,
    respond,
)
from meshkit.asgi._rules import RequestRules
from meshkit.asgi._stop import WorkerStop
from meshkit.asgi._work import FORWARDED, KEYLESS, Kind, Limits, Work

if TYPE_CHECKING:
    from typing_extensions import Unpack

_HELD_MAX = 10_000
_NAMESPACE_LABEL = "meshkit.namespace"
_READER = (b"mesh-reader", b"1")
_log = logging.getLogger("meshkit")


class _Peer(NamedTuple):
    member: AsyncMember
    router: AsyncRouter
    session: ClientSession
    drainer: RequestDrainer
    stop: WorkerStop


class Middleware:
    """Wraps a whole ASGI application. Each worker joins `service` at its startup; the constructor connects nowhere.

    Args:
        key: `header:NAME`, `path:N`, `query:NAME` or `cookie:NAME`, or a list in which the first match wins.
        advertise: `HOST`, `HOST:PORT` or `HOST:FIRST-LAST`. Each worker listens there for other peers, on its own port.
        namespace: The namespace of the keys; by default the service's name.
        reads: `METHOD` or `METHOD:/PATH`, or a list: the requests that a shard's readers may serve. None by default.
        streams: Rules like those of `reads`: the requests that a move or a stop may cut, such as long polls.
        no_key: A request without a key gets 400, or with "local" goes to this worker's application.
        ready_path: The path of the readiness check, or None.
        hold: Seconds for which a request waits for an owner.
        drain: Seconds for which a running request may delay a move. The move is then cancelled.
        settle: Seconds that must pass between a shard's last work and its stop, for delayed saves.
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
        streams: str | Sequence[str] = (),
        no_key: Literal["refuse", "local"] = "refuse",
        ready_path: str | None = "/readyz",
        hold: float = 10,
        drain: float = 10,
        settle: float = 0,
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
        self._reads, self._streams = RequestRules("reads", reads), RequestRules("streams", streams)
        self._peer_listener = PeerListener(advertise)
        self._hold, self._drain = check_timeout(hold, "hold"), check_timeout(drain, "drain")
        self._settle = 0 if settle == 0 else check_timeout(settle, "settle")
        if settle and drain + settle >= options.get("listener_timeout", Options.listener_timeout):
            raise invalid(f"cannot use settle={settle!r}", "keep the sum of drain and settle below listener_timeout")
        self._linger = 0 if linger == 0 else check_timeout(linger, "linger")
        self._idle_timeout = check_timeout(idle_timeout, "idle_timeout")
        # A listener may serve the service's other namespaces.
        if listener is None or namespace:
            options["labels"] = {_NAMESPACE_LABEL: self._namespace, **(options.get("labels") or {})}
        self._listener, self._context, self._options = listener, context, options
        self._peer: _Peer | None = None
        self._has_lifespan = False
        self._held = 0

    @property
    def _is_ready(self) -> bool:
        return self._peer is not None and not self._peer.stop.requested.is_set()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            self._has_lifespan = True
            # Starlette adds "app" to the scope on its way in.
            return await run_lifespan(self.app, partial(self._run_peer, scope, "app" in scope), scope, receive, send)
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
            raise HttpError(503, "not ready: the peer has not joined", RETRY_AFTER)
        if is_http and request.path == self._ready_path:
            return await respond(send, *((200, "ready") if self._is_ready else (503, "not ready: the peer is leaving")))
        if not request.path.startswith(b"/"):
            raise HttpError(400, "cannot route the request: its target is not a path")
        if request.values(b"content-length") and request.values(b"transfer-encoding"):
            raise HttpError(400, "cannot read the request: it has both Content-Length and Transfer-Encoding")
        if (key := self._keys.find(request)) is None:
            if self._no_key == "refuse":
                raise HttpError(400, f"cannot route the request: it has no key in {self._keys}")
            if not (work := peer.drainer.admit(KEYLESS, None, self._kind(request))):
                raise HttpError(503, "cannot serve the request: the application has shut down", RETRY_AFTER)
            return await self._call_app(peer, work, request, request.headers, send)
        if not is_http:
            raise HttpError(400, "cannot route a WebSocket: only those without a key are served")
        await self._route(peer, key, request, send)

    def _is_addressee(self, peer: _Peer, request: Request) -> bool:
        own = {b"mesh-namespace": self._namespace, b"mesh-peer": peer.member.id}
        return all(request.mesh.get(name, value) == value for name, value in own.items())

    async def _route(self, peer: _Peer, key: bytes, request: Request, send: Send) -> None:
        """Does not use `Router.call`, which repeats a running request if its key gets another owner."""
        forwarder = Forwarder(peer.session, self._namespace, request, self._idle_timeout)
        follower, backoff, held_for, hash = peer.router._follower, Backoff(0.02, 0.5), 0.0, key_hash(key)
        # A peer that has forwarded the request must get the 503 before it gives up with an unknown outcome.
        turn_deadline = monotonic() + self._idle_timeout * 0.9
        if self._reads.match(request) and await self._try_reader(peer, key, request, forwarder, send):
            return
        while True:
            claim = peer.member.claim(key, namespace=self._namespace)
            if claim and (work := peer.drainer.admit(hash, claim, self._kind(request), request.is_nested)):
                return await self._serve(peer, work, claim, request, send)
            if claim or peer.drainer.is_restarting(hash):
                with self._holding(left := turn_deadline - monotonic(), "its shard waits for a running request"):
                    await peer.drainer.wait_for_turn(hash, left)
                continue
            if request.is_forwarded:
                raise HttpError(421, "cannot serve the request: this peer does not own its key", NOT_OWNER)
            known, began = follower.map, monotonic()
            try:
                owner = peer.router.owner(key)
            except NoOwner as error:
                obstacle = error.detail
            else:
                if owner.peer != peer.member.id and await self._forward(peer, owner, request, forwarder, send):
                    return
                obstacle = f"shard {self._namespace}/{owner.shard} is moving, or its owner is unreachable"
            # An attempt that took longer than a connect has waited at the owner, which does not count.
            began = max(began, monotonic() - CONNECT_S) if held_for else monotonic()
            with self._holding(left := self._hold - held_for, obstacle):
                await follower.wait_for_change(known, min(backoff.next(), left))
            held_for += monotonic() - began

    @contextmanager
    def _holding(self, time_left: float, obstacle: str) -> Iterator[None]:
        if time_left <= 0 or self._held >= _HELD_MAX:
            raise HttpError(503, f"cannot hold the request any longer: {obstacle}", RETRY_AFTER)
        self._held += 1
        try:
            yield
        finally:
            self._held -= 1

    def _kind(self, request: Request) -> Kind:
        return Kind.STREAM if self._streams.match(request) else Kind.REQUEST

    async def _forward(
        self, peer: _Peer, to: Owner | Reader, request: Request, forwarder: Forwarder, send: Send
    ) -> bool:
        """Returns false if the request can be sent again. A cut one has had its response."""
        work = peer.drainer.admit(FORWARDED, None, self._kind(request))
        assert work, "no drain holds forwarded calls"
        try:
            is_sent = await peer.drainer.run(work, request, send, lambda _, relay: forwarder.forward(to, relay))
        except HttpError:
            if not work.measure:
                raise
        return bool(work.measure or is_sent)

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
                return await self._forward(peer, reader, request, forwarder, send)
        claim = peer.member.claim_read(key, namespace=self._namespace)
        if claim and claim.is_reader and (work := peer.drainer.admit(claim.hash, None, self._kind(request))):
            await self._serve(peer, work, claim, request, send)
            return True
        return False

    async def _serve(self, peer: _Peer, work: Work, claim: Claim | ReadClaim, request: Request, send: Send) -> None:
        peer.member.record(claim, read=self._reads.match(request))
        shard = (work.claim or claim).shard
        headers = [*request.headers, (b"mesh-shard", b"%d" % shard)]
        if shard.is_elastic:
            headers.append((b"mesh-range", str(shard.range).encode()))
        if work.claim:
            token = work.claim.token
            headers += [(b"mesh-token", str(token).encode()), (b"mesh-fence", token.fence().encode())]
        else:
            headers.append(_READER)
        await self._call_app(peer, work, request, headers, send)

    async def _call_app(self, peer: _Peer, work: Work, request: Request, headers: list[Header], send: Send) -> None:
        async def handle(receive: Receive, send: Send) -> None:
            if request.is_forwarded and request.values(b"expect"):
                # The first read sends `100 Continue`. The server would omit that if the response began first.
                request.read_ahead = await receive()
            await self.app({**request.scope, "headers": headers}, receive, _without_refusal(send))

        await peer.drainer.run(work, request, send, handle)

    @asynccontextmanager
    async def _run_peer(self, lifespan: Scope, is_inner: bool, app: AppLifespan) -> AsyncIterator[None]:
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
            endpoint = f"{host}:{port}"
            member = AsyncMember(self._service, self._listener, endpoint=endpoint, context=self._context, **options)
            limits = Limits(self._drain, self._settle, member._options.stop_within)
            with closing(RequestDrainer(self._namespace, limits, member._options.listener_timeout)) as drainer:
                member._runner.shared.callbacks.drainer = drainer
                stop = WorkerStop(member, drainer, app, self._linger, self._no_key == "local")
                async with member, stop.delay_sigterm():
                    self._peer = _Peer(member, router, session, drainer, stop)
                    yield


def _without_refusal(send: Send) -> Send:
    """Removes `Mesh-Refused` from the application's response, because a peer would repeat the request."""

    async def filtered(message: Message) -> None:
        if message["type"] == "http.response.start":
            headers = [header for header in message.get("headers", ()) if header[0].lower() != NOT_OWNER[0]]
            message = {**message, "headers": headers}
        await send(message)

    return filtered
