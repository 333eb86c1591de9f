"""Checks the options and each request, and starts the peer."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Literal, NamedTuple

from meshkit._context import ContextLike
from meshkit._errors import check_timeout, invalid
from meshkit._member.listener import find_methods
from meshkit._member.member import AsyncMember, JoinOptions
from meshkit._member.options import Options
from meshkit._router import AsyncRouter
from meshkit._tasks import cancel
from meshkit.asgi._drain import RequestDrainer
from meshkit.asgi._endpoints import Endpoints
from meshkit.asgi._hop import refusal
from meshkit.asgi._lifespan import AppLifespan, run_lifespan
from meshkit.asgi._listener import PeerListener
from meshkit.asgi._log import warn_throttled
from meshkit.asgi._namespace import Namespace
from meshkit.asgi._relay import Relay, RelayOptions
from meshkit.asgi._request import CLOSE, RETRY_AFTER, App, HttpError, Message, Receive, Request, Scope, Send, respond
from meshkit.asgi._rule_lists import RuleLists
from meshkit.asgi._service import RequestLimit
from meshkit.asgi._stop import WorkerStop
from meshkit.asgi._work import Limits

if TYPE_CHECKING:
    from typing_extensions import Unpack

_NAMESPACE_LABEL = "meshkit.namespace"
_CACHE_HINT = (
    'keep values in a meshkit.asgi.KeyCache, and pass cache="token". Pass cache="none" if the application keeps nothing'
    ' between requests, or cache="listener" if the `stop` of its listener saves and drops a shard'
)


def _check_cache(cache: object, listener: object) -> None:
    if cache not in (None, "none", "token", "listener"):
        raise invalid(f"cannot use cache={cache!r}", _CACHE_HINT)
    if cache == "listener" and "stop" not in find_methods(listener, allow_async=True):
        hint = "pass a `listener` whose method `stop` saves and drops the shard's keys"
        raise invalid("cannot use cache='listener': no listener has a method `stop`", hint)


class _Peer(NamedTuple):
    relay: Relay
    stop: WorkerStop
    placeable: asyncio.Task[None]

    async def readiness(self) -> tuple[int, str]:
        # Workers share a port, so a 503 from a later one would revoke an earlier one's 200.
        if not self.stop.requested.is_set():
            await asyncio.wait([self.placeable])
        if self.stop.requested.is_set():
            return 503, "not ready: the peer is leaving"
        if reason := self.relay.router.stuck:
            return 503, f"not ready: {reason}"
        return 200, "ready"


class Middleware:
    """Wraps a whole ASGI application. Each worker joins `service` at its startup; the constructor connects nowhere.

    Args:
        key: `host`, `host:PATTERN`, `host:N`, `path:N`, `path:/PATTERN`, `header:NAME`, `query:NAME`, `cookie:NAME` or
            `json:/POINTER`, or a list in which the first match wins. By default, or with "none", the namespace's rules apply.
            So they do for `reads` and `streams`. A fixed namespace of one shard needs no key rule.
        cache: The way in which the application forgets a key that has left it. It is required unless the namespace's
            ownership is affinity. With "none", it keeps nothing between requests. With "token", it saves before it
            responds, and drops a cached value if `Mesh-Token` has changed, as `KeyCache` does.
            With "listener", the listener's `stop` saves and drops a shard's keys.
        advertise: `HOST`, `HOST:PORT` or `HOST:FIRST-LAST`. Each worker listens there for other peers, on its own port.
        direct_clients: If true, that port also serves clients that find the owner themselves, as with a `Router`.
        namespace: The namespace of the keys; by default the service's name.
        reads: `METHOD` or `METHOD:/PATH`, or a list: the requests that a shard's readers may serve.
            A space and `HEADER=VALUE` may follow, as in `POST:/mcp Mcp-Method=tools/list`.
        streams: Rules like those of `reads`: the requests that a move or a stop may cut, such as long polls.
        no_key: A request without a key gets 400, or with "local" goes to this worker's application.
        ready_path: The path of the readiness check, or None.
        hold: Seconds for which a request waits for an owner.
        drain: Seconds for which a running request may delay a move. The move is then cancelled.
        settle: Seconds that must pass between a shard's last work and its stop, for delayed saves.
        linger: Seconds for which the worker keeps forwarding after its hand-over.
        idle_timeout: Seconds for which a forwarded request may make no progress.
            A body that has the key must arrive within this time, and within 30 s.
        max_requests: The most requests that may wait for the start of this worker's response. Further ones get 503.
        listener, context, options: As for `meshkit.aio.Member`.
    """

    def __init__(
        self,
        app: App,
        service: str,
        *,
        key: str | Sequence[str] | None = None,
        cache: Literal["none", "token", "listener"] | None = None,
        advertise: str,
        direct_clients: bool = False,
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
        max_requests: int = 10_000,
        listener: object = None,
        context: ContextLike = None,
        **options: Unpack[JoinOptions],
    ) -> None:
        if no_key not in ("refuse", "local"):
            raise invalid(f"cannot use no_key={no_key!r}", 'give "refuse" or "local"')
        if not isinstance(max_requests, int) or max_requests < 1:
            raise invalid(f"cannot use max_requests={max_requests!r}", "give a whole number above 0")
        _check_cache(cache, listener)

        self.app = app
        self._cache = cache
        self._serves_direct_clients = direct_clients
        self._service, self._namespace = service, namespace or service
        self._own_rules = RuleLists.of_options(() if key is None else key, reads, streams)
        if key is not None and not key:
            raise invalid(f"cannot use key={key!r}", "name a place, or leave out `key` to use the namespace's rules")
        self._no_key = no_key
        self._ready_path = ready_path and ready_path.encode()
        self._relay_options = RelayOptions(check_timeout(hold, "hold"), check_timeout(idle_timeout, "idle_timeout"))
        self._limit = RequestLimit(max_requests)
        self._peer_listener = PeerListener(advertise)
        self._drain = check_timeout(drain, "drain")
        self._settle = 0 if settle == 0 else check_timeout(settle, "settle")
        if settle and drain + settle >= options.get("listener_timeout", Options.listener_timeout):
            raise invalid(f"cannot use settle={settle!r}", "keep the sum of drain and settle below listener_timeout")
        self._linger = 0 if linger == 0 else check_timeout(linger, "linger")
        # A listener may serve the service's other namespaces.
        if listener is None or namespace:
            options["labels"] = {_NAMESPACE_LABEL: self._namespace, **(options.get("labels") or {})}
        self._listener, self._context, self._options = listener, context, options
        self._peer: _Peer | None = None
        self._has_lifespan = False

    @property
    def _is_serving(self) -> bool:
        return self._peer is not None and not self._peer.stop.requested.is_set()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            self._has_lifespan = True
            # Starlette adds "app" to the scope on its way in.
            return await run_lifespan(self.app, partial(self._run_peer, scope, "app" in scope), scope, receive, send)
        if not self._has_lifespan:
            raise RuntimeError("cannot join without lifespan events: turn them on, and wrap the whole application")
        await self._respond(scope, receive, send, is_at_peer_port=False)

    async def _respond(self, scope: Scope, receive: Receive, send: Send, is_at_peer_port: bool) -> None:
        async def send_closing(message: Message) -> None:
            # Clients give up their connections before the server closes them, which could race with a request.
            # A refusal leaves its body unread, so a close could reset the connection before the sender has read it.
            may_close = message["type"] == "http.response.start" and message["status"] != 421
            if may_close and not self._is_serving and scope["http_version"] == "1.1":
                message = {**message, "headers": [*message["headers"], CLOSE]}
            await send(message)

        try:
            await self._handle(Request(scope, receive), send_closing, is_at_peer_port)
        except HttpError as error:
            if scope["type"] == "http":
                if error.status >= 500:
                    warn_throttled(f"responded with {error.status}: %s", error)
                await respond(send_closing, error.status, str(error), *error.headers)
            else:
                warn_throttled("refused a WebSocket: %s", error)
                await send({"type": "websocket.close"})

    async def _handle(self, request: Request, send: Send, is_at_peer_port: bool) -> None:
        peer, is_http = self._peer, request.scope["type"] == "http"
        if peer is None:
            reason = "the peer has not joined"
            if request.is_forwarded:
                raise refusal(reason, "starting")
            raise HttpError(503, f"not ready: {reason}", RETRY_AFTER)
        if request.is_forwarded:
            peer.relay.hop_end.accept(request, is_at_peer_port)
        if is_at_peer_port and not self._serves_direct_clients:
            peer.relay.hop_end.require_proof(request)
        if is_http and request.path == self._ready_path:
            return await respond(send, *await peer.readiness())
        if not request.path.startswith(b"/"):
            raise HttpError(400, "cannot route the request: its target is not a path")
        if (key := await peer.relay.find_key(request, is_required=self._no_key == "refuse")) is None:
            return await peer.relay.serve_keyless(request, send)
        if not is_http:
            raise HttpError(400, "cannot route a WebSocket: only those without a key are served")
        await peer.relay.route(key, request, send)

    @asynccontextmanager
    async def _run_peer(self, lifespan: Scope, is_inner: bool, app: AppLifespan) -> AsyncIterator[None]:
        if is_inner:
            hint = "write `app = Middleware(app, ...)` instead of calling add_middleware"
            raise invalid("cannot run inside an application: forwarded requests would skip its outer layers", hint)

        async def with_state(scope: Scope, receive: Receive, send: Send) -> None:
            scope = {**scope, "state": dict(lifespan.get("state", {}))}
            await self._respond(scope, receive, send, is_at_peer_port=True)

        timeout = self._options.get("timeout", Options.timeout)
        async with AsyncExitStack() as stack:
            connecting = AsyncRouter.connect(self._namespace, context=self._context, timeout=timeout)
            router = await stack.enter_async_context(await connecting)
            namespace = await Namespace.load(router._follower.client, self._namespace, self._own_rules, timeout)
            if namespace.is_exclusive and self._cache is None:
                why = "`cache` is missing, and an application that remembers a key can lose updates"
                raise invalid(f"cannot serve namespace {namespace.id}: {why}", _CACHE_HINT)

            endpoints = await stack.enter_async_context(aclosing(Endpoints()))
            host, port = await stack.enter_async_context(self._peer_listener.serve(with_state))

            endpoint = f"{host}:{port}"
            member = self._create_member(endpoint, port)
            await stack.enter_async_context(namespace.following(member._runner.set_request_rules))
            limits = Limits(self._drain, self._settle, member._options.stop_within, self._relay_options.idle_timeout)
            drainer = RequestDrainer(self._namespace, limits, member._options.listener_timeout)
            stack.callback(drainer.close)
            member._runner.shared.callbacks.drainer = drainer

            stop = WorkerStop(member, drainer, app, self._linger, self._no_key == "local")
            await stack.enter_async_context(member)
            await stack.enter_async_context(stop.delay_sigterm())

            options = self._relay_options
            relay = Relay(self.app, options, self._limit, namespace, endpoint, member, router, endpoints, drainer)
            self._peer = _Peer(relay, stop, asyncio.create_task(member.placeable()))
            stack.push_async_callback(cancel, self._peer.placeable)
            yield

    def _create_member(self, endpoint: str, port: int) -> AsyncMember:
        options = self._options.copy()
        name = options.get("name") or os.environ.get("MESH_PEER_NAME")
        if name and not self._peer_listener.has_fixed_port:
            # All workers have the same configuration.
            options["name"] = f"{name}-{port}"
        return AsyncMember(self._service, self._listener, endpoint=endpoint, context=self._context, **options)
