"""The keys, limits and set-up errors of `meshkit.asgi`, with the test in the role of the server."""

import asyncio
import os
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any
from unittest.mock import AsyncMock

import pytest
from devmesh import PATIENCE, DevMesh, vectors
from fastapi import FastAPI

from meshkit import Client, Listener, MeshError, aio, v1
from meshkit.asgi import Middleware
from meshkit.asgi._keys import KeySources
from meshkit.asgi._request import App, HttpError, Message, Receive, Request, Scope, Send, respond
from meshkit.asgi._rules import RequestRules


def scope_of(target: str, *headers: str) -> Scope:
    path, _, query = target.encode().partition(b"?")
    pairs = [tuple(header.encode().split(b": ", 1)) for header in headers]
    fields = {"raw_path": path, "query_string": query, "headers": pairs}
    return {"type": "http", "method": "POST", "http_version": "1.1", **fields}


async def stall() -> Message:
    return await asyncio.Future[Message]()


REQUESTS = vectors("requests")


def find_key(sources: str, scope: Scope, body: bytes = b"") -> bytes | None:
    places = KeySources(sources.split())
    request = Request(scope, stall)
    return places.find(request, body if places.needs_body(request) else b"")


@pytest.mark.parametrize("case", REQUESTS["cases"], ids=lambda case: case["source"])
def test_request_has_the_key_of_the_shared_vectors(case: dict[str, Any]) -> None:
    scope = scope_of(case["target"], *map(": ".join, case.get("headers", ())))
    body = case.get("body", "").encode()
    if case.get("refused"):
        with pytest.raises(HttpError, match="cannot read the key"):
            find_key(case["source"], scope, body)
    else:
        key = bytes.fromhex(case["hex"]) if "hex" in case else case["key"] and case["key"].encode()
        assert find_key(case["source"], scope, body) == key


@pytest.mark.parametrize("case", REQUESTS["rules"], ids=lambda case: case["rule"])
def test_rule_names_the_requests_of_the_shared_vectors(case: dict[str, Any]) -> None:
    scope = {**scope_of(case["target"], *map(": ".join, case.get("headers", ()))), "method": case["method"]}
    assert RequestRules([case["rule"]]).match(Request(scope, stall)) == case["matches"]


@pytest.mark.parametrize(("source", "target"), [("path:1", "/a#b"), ("query:id", "/?id=a#b"), ("query:id", "/#?id=a")])
def test_fragment_that_the_server_has_left_in_the_target_is_refused(source: str, target: str) -> None:
    with pytest.raises(HttpError, match="%23"):
        find_key(source, scope_of(target))


def test_parameter_that_servers_never_reach_must_not_hide_another_key() -> None:
    assert find_key("query:id path:1", scope_of(f"/b?{'x=1&' * 999}id=a")) == b"a"
    with pytest.raises(HttpError, match="another key"):
        find_key("query:id path:1", scope_of(f"/b?{'x=1&' * 1000}id=a"))


def test_length_of_a_key_is_limited_after_decoding() -> None:
    longest = REQUESTS["keyBytesMax"]
    assert find_key("path:1", scope_of("/" + "%61" * longest)) == b"a" * longest
    with pytest.raises(HttpError, match="longer than"):
        find_key("path:1", scope_of("/" + "a" * (longest + 1)))


def test_first_source_with_a_key_wins_and_a_root_path_does_not_count() -> None:
    assert find_key("query:id header:id path:1", scope_of("/b?id=", "id: a")) == b"a"
    assert find_key("path:2", {**scope_of("/api/orders/42"), "root_path": "/api"}) == b"42"


@pytest.mark.parametrize(
    ("rules", "target", "expected"),
    [
        ("", "/pages", False),
        ("GET", "/pages", False),
        ("GET POST", "/pages/../x", True),
        ("POST:/", "/x", True),
        ("POST:/pages", "/pages?x=1", True),
        ("POST:/pages/", "/pages/x", True),
        ("POST:/pages", "/pagesx", False),
        ("POST:/pages", "/pages/%2e%2e/orders", False),
        ("POST:/pages", "/pages/..%2forders", False),
    ],
)
def test_read_rule_matches_the_method_and_whole_path_segments(rules: str, target: str, expected: bool) -> None:
    assert RequestRules(rules.split()).match(Request(scope_of(target), stall)) == expected


async def read_body(scope: Scope, receive: Receive, send: Send) -> None:
    """An application without lifespan support."""
    assert scope["type"] == "http"
    if scope["raw_path"] == b"/upload":
        await receive()
    await respond(send, 200, "served")


def wrap(service: str, app: App = read_body, **options: Any) -> Middleware:
    defaults: dict[str, Any] = {"key": "path:1", "cache": "none", "advertise": "127.0.0.1", "linger": 0}
    return Middleware(app, service, **(defaults | options))


@pytest.mark.parametrize(
    "option",
    [
        *({"key": key} for key in [*REQUESTS["invalidSources"], list[str]()]),
        *({"advertise": address} for address in ["", "http://a", "a:65536", "a:9-8"]),
        *({"reads": rule} for rule in ["", "get", "GET:pages", "GET:/pages?all"]),
        {"no_key": "any"},
        {"cache": "restart"},
        {"cache": "listener"},
        {"cache": "listener", "listener": Listener()},
        {"hold": float("inf")},
        {"linger": -1},
        {"streams": "poll"},
        {"max_requests": 0},
        {"settle": -1},
        {"settle": 20},
    ],
    ids=lambda option: str(option).split(" at 0x")[0],
)
def test_bad_option_is_refused_at_once(option: dict[str, Any]) -> None:
    with pytest.raises(MeshError, match=f"cannot use {next(iter(option))}="):
        wrap("orders", **option)


@pytest.fixture
def service(mesh: DevMesh, monkeypatch: pytest.MonkeyPatch) -> str:
    name = f"s{os.urandom(4).hex()}"
    monkeypatch.setenv("MESH_CONTEXT", str(mesh.context))
    with Client() as admin:
        admin.create_namespace(v1.CreateNamespaceRequest(id=name, service=name, shards=1))
    return name


@asynccontextmanager
async def started(app: App) -> AsyncIterator[Message]:
    """Gives the response to the startup event."""
    incoming, outgoing = asyncio.Queue[Message](), asyncio.Queue[Message]()
    async with asyncio.timeout(PATIENCE):
        lifespan = asyncio.ensure_future(app({"type": "lifespan"}, incoming.get, outgoing.put))
        await incoming.put({"type": "lifespan.startup"})
        yield await outgoing.get()
        await incoming.put({"type": "lifespan.shutdown"})
        await lifespan


async def call(app: App, scope: Scope, receive: Receive = stall) -> Message:
    """Returns the first message of the response."""
    sent = asyncio.Queue[Message]()
    await app(scope, receive, sent.put)
    return sent.get_nowait()


@pytest.mark.long
def test_set_up_that_cannot_work_fails_the_startup(service: str) -> None:
    inner = FastAPI()
    inner.add_middleware(Middleware, service, key="path:1", advertise="127.0.0.1")

    async def main() -> None:
        cases: list[tuple[App, str]] = [
            (inner, "instead of calling add_middleware"),
            (wrap(service, namespace="absent"), "not_found"),
            (wrap(service, weigth=1), "unknown option"),
            (wrap(service, advertise="0.0.0.0"), "cannot advertise"),
        ]
        for app, text in cases:
            async with started(app) as response:
                assert response["type"] == "lifespan.startup.failed"
                assert text in response["message"]
        with pytest.raises(RuntimeError, match="without lifespan events"):
            await call(wrap(service), scope_of("/a"))

    asyncio.run(main())


def test_request_gets_503_after_the_hold_time_or_above_the_limit(
    mesh: DevMesh, service: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshkit.asgi._relay._HELD_MAX", 2)
    mesh.cli("shards", "disable", f"{service}/0", "--yes")

    async def main() -> None:
        async with started(app := wrap(service, hold=0.2)):
            requests = [asyncio.create_task(call(app, scope_of("/a"))) for _ in range(3)]
            await asyncio.sleep(0)
            assert [request.done() for request in requests] == [False, False, True]
            for response in await asyncio.gather(*requests):
                assert (response["status"], dict(response["headers"])[b"retry-after"]) == (503, b"1")

    asyncio.run(main())


@pytest.mark.parametrize(("has_listener", "is_named"), [(False, False), (True, False), (True, True)])
@pytest.mark.long
def test_peer_names_its_namespace_unless_its_listener_may_serve_others(
    service: str, has_listener: bool, is_named: bool
) -> None:
    listener, namespace = Listener() if has_listener else None, service if is_named else None

    async def main() -> list[dict[str, str]]:
        async with (
            started(wrap(service, listener=listener, namespace=namespace, labels={"a": "b"})),
            aio.Client() as admin,
        ):
            return [dict(peer.labels) async for peer in admin.iter_peers() if peer.service == service]

    added = {} if has_listener and not is_named else {"meshkit.namespace": service}
    assert asyncio.run(main()) == [{"a": "b", **added}]


@pytest.mark.parametrize("step", ["startup", "shutdown"])
def test_failure_of_the_applications_lifespan_reaches_the_server(service: str, step: str) -> None:
    @asynccontextmanager
    async def lifespan(_: FastAPI) -> AsyncIterator[None]:
        if step == "shutdown":
            yield
        raise ValueError(step)

    receive, send = AsyncMock(), AsyncMock()
    with pytest.raises(ValueError, match=step):
        asyncio.run(wrap(service, FastAPI(lifespan=lifespan))({"type": "lifespan"}, receive, send))
    assert send.call_args.args[0]["type"] == f"lifespan.{step}.failed"


def test_only_requests_without_a_key_bypass_routing(service: str) -> None:
    async def main() -> None:
        async with started(app := wrap(service, no_key="local")):
            assert (await call(app, scope_of("/")))["status"] == 200
            assert await call(app, {**scope_of("/a"), "type": "websocket"}) == {"type": "websocket.close"}

    asyncio.run(main())


@pytest.mark.long
def test_stalled_client_neither_blocks_a_stop_nor_waits_forever(mesh: DevMesh, service: str) -> None:
    async def main() -> None:
        async with started(owner := wrap(service, drain=0.1, listener_timeout=2, hold=PATIENCE)):
            assert (await call(owner, scope_of("/a")))["status"] == 200
            async with started(other := wrap(service, idle_timeout=0.1)):
                assert (await call(other, scope_of("/upload", "content-length: 5")))["status"] == 408
                assert (await call(other, scope_of("/upload", "transfer-encoding: chunked")))["status"] == 502
            upload = asyncio.create_task(call(owner, scope_of("/upload")))
            await asyncio.to_thread(mesh.cli, "shards", "disable", f"{service}/0", "--yes")
            with pytest.raises(ConnectionAbortedError, match="drain time is over"):
                await upload

    asyncio.run(main())


def test_failed_peer_ends_its_server(mesh: DevMesh, service: str) -> None:
    mesh.cli("shards", "disable", f"{service}/0", "--yes")

    class Failing:
        def start(self, shard: int) -> None:
            raise ValueError

    async def main() -> None:
        terminated = asyncio.Queue[None]()
        signal.signal(signal.SIGTERM, lambda *_: terminated.put_nowait(None))
        async with started(wrap(service, listener=Failing(), end_on_failed_start=True)):
            await asyncio.to_thread(mesh.cli, "shards", "enable", f"{service}/0", "--yes")
            await terminated.get()

    previous = signal.getsignal(signal.SIGTERM)
    try:
        asyncio.run(main())
    finally:
        signal.signal(signal.SIGTERM, previous)
