"""`meshkit.asgi` as a sender, with the test in the role of its server and of the key's owner."""

import asyncio
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from itertools import count
from typing import Any
from unittest.mock import AsyncMock

import pytest
from aiohttp import ClientSession, web
from devmesh import wait_for
from test_asgi_limits import scope_of, service, stall, started, wrap

from meshkit import MeshError, Token, aio
from meshkit.asgi import Middleware
from meshkit.asgi._request import Message

__all__ = ["service"]

Handler = Callable[[web.BaseRequest], Awaitable[web.StreamResponse]]

REFUSED = {"Mesh-Refused": "not_owner"}


def refusal() -> web.Response:
    return web.Response(status=421, headers=REFUSED | {"Mesh-Hop": "2"})


@asynccontextmanager
async def sender(service: str, owner: Handler, **options: Any) -> AsyncIterator[Middleware]:
    async def handle(request: web.BaseRequest) -> web.StreamResponse:
        if "Expect" in request.headers:
            # A sidecar does this on its own.
            assert request.transport
            request.transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        return await owner(request)

    runner, listener = web.ServerRunner(web.Server(handle)), socket.create_server(("127.0.0.1", 0))
    await runner.setup()
    await web.SockSite(runner, listener).start()
    try:
        async with aio.Member(service, endpoint=f"127.0.0.1:{listener.getsockname()[1]}") as member:
            await asyncio.to_thread(wait_for, lambda: member.shards)
            async with started(app := wrap(service, **options)):
                yield app
            assert member.shards
    finally:
        await runner.cleanup()


async def post(app: Middleware, *chunks: bytes, pause: float = 0) -> tuple[int, bytes]:
    """Sends a chunked body, and returns the complete response."""
    left, sent = list(chunks), list[Message]()

    async def receive() -> Message:
        await (asyncio.sleep(pause) if left else stall())
        return {"type": "http.request", "body": left.pop(0), "more_body": bool(left)}

    await app(
        scope_of("/a", "host: shop.example", "transfer-encoding: chunked"), receive, AsyncMock(side_effect=sent.append)
    )
    assert not sent[-1].get("more_body")
    return sent[0]["status"], b"".join(message["body"] for message in sent[1:])


def test_hop_names_its_peer_for_a_sidecar_and_a_refused_body_is_repeated_if_it_was_kept(service: str) -> None:
    probes, refusals_left = [], 0

    async def owner(request: web.BaseRequest) -> web.Response:
        nonlocal refusals_left
        body, endpoint = await request.read(), "{}:{}".format(*request.get_extra_info("sockname"))
        if request.method == "OPTIONS":
            probes.append(request.host == endpoint)
        # Such a sidecar would give any other host to a peer of its own choice.
        if request.headers["Mesh-Namespace"] != f"{service};2" or request.host != endpoint:
            return refusal()
        if refusals_left:
            refusals_left -= 1
            return refusal()
        return web.Response(text=f"{request.headers['Mesh-Host']} {len(body)}")

    async def main() -> None:
        nonlocal refusals_left
        async with sender(service, owner) as app:
            replies = await asyncio.gather(*(post(app, bytes(200_000)) for _ in range(20)))
            assert set(replies) == {(200, b"shop.example 200000")} and probes == [True]
            refusals_left = 1
            assert await post(app, b"a", bytes(65_535)) == (200, b"shop.example 65536")
            refusals_left = 1
            assert (await post(app, b"a", bytes(65_536)))[0] == 503

    asyncio.run(main())


@pytest.mark.parametrize(
    ("status", "headers"), [(200, {}), (404, {}), (421, REFUSED), (200, REFUSED | {"Mesh-Hop": "2"})], ids=str
)
def test_stranger_at_the_owners_address_gets_only_probes(service: str, status: int, headers: dict[str, str]) -> None:
    methods, is_peer = set(), False

    async def listener(request: web.BaseRequest) -> web.Response:
        await request.read()
        if is_peer:
            return refusal() if request.method == "OPTIONS" else web.Response(text="served")
        methods.add(request.method)
        return web.Response(status=status, headers=headers)

    async def main() -> None:
        nonlocal is_peer
        async with sender(service, listener, hold=0.3) as app:
            answer, text = await post(app, b"secret")
            assert methods == {"OPTIONS"}
            assert answer == 503 and b"a program that is no peer responds at" in text

            is_peer = True
            assert await post(app, b"secret") == (200, b"served")

    asyncio.run(main())


def test_address_is_probed_again_after_a_connection_to_it_has_failed(service: str) -> None:
    methods, role = set(), "peer"

    async def listener(request: web.BaseRequest) -> web.Response:
        await request.read()
        if role == "stranger":
            methods.add(request.method)
        elif request.method == "OPTIONS":
            return refusal()
        elif role == "dying peer":
            assert request.transport
            request.transport.abort()
        return web.Response()

    async def main() -> None:
        nonlocal role
        async with sender(service, listener, hold=0.3) as app:
            for role, status in [("peer", 200), ("dying peer", 502), ("stranger", 503)]:
                assert (await post(app, b"secret"))[0] == status, role
            assert methods == {"OPTIONS"}

    asyncio.run(main())


def test_stranger_that_takes_the_address_between_two_requests_gets_only_probes(service: str) -> None:
    methods, connections, is_peer = set(), set(), True

    async def listener(request: web.BaseRequest) -> web.Response:
        await request.read()
        if not is_peer:
            methods.add(request.method)
            return web.Response()
        assert request.transport
        connections.add(request.transport)
        return refusal() if request.method == "OPTIONS" else web.Response()

    async def main() -> None:
        nonlocal is_peer
        async with sender(service, listener, hold=0.3) as app:
            assert (await post(app, b"secret"))[0] == 200

            # The peer ends. Its side of a connection closes once the sender has closed the other.
            is_peer = False
            for connection in connections:
                connection.write_eof()
            await asyncio.to_thread(wait_for, lambda: all(connection.is_closing() for connection in connections))
            assert (await post(app, b"secret"))[0] == 503
            assert methods == {"OPTIONS"}

    asyncio.run(main())


@pytest.mark.parametrize("code", ["deadline_exceeded", "feature_level_too_low"])
def test_worker_without_the_forwarding_key_does_not_start(
    service: str, monkeypatch: pytest.MonkeyPatch, code: str
) -> None:
    monkeypatch.setattr(aio.Client, "get_forwarding_key", AsyncMock(side_effect=MeshError(code, "scripted")))

    async def main() -> None:
        async with started(wrap(service)) as response, aio.Client() as admin:
            assert response["type"] == "lifespan.startup.failed"
            assert f"{code}: scripted; forwarding requests needs the key of {service}" in response["message"]
            assert [peer async for peer in admin.iter_peers() if peer.service == service] == []

    asyncio.run(main())


@pytest.mark.long
def test_only_a_request_that_was_held_waits_for_an_overloaded_owner(service: str) -> None:
    overloaded = [web.Response(status=503, headers={"Mesh-Refused": "overloaded"}) for _ in range(2)]
    responses = iter([overloaded[0], refusal(), overloaded[1], web.Response()])

    async def owner(request: web.BaseRequest) -> web.Response:
        return refusal() if request.method == "OPTIONS" else next(responses)

    async def main() -> None:
        async with sender(service, owner) as app:
            assert [(await post(app, b"a"))[0] for _ in range(2)] == [503, 200]

    asyncio.run(main())


@pytest.mark.long
def test_idle_timeout_ends_neither_a_slow_upload_nor_a_quiet_stream(service: str) -> None:
    async def owner(request: web.BaseRequest) -> web.StreamResponse:
        if request.method == "OPTIONS":
            return refusal()
        body, response = await request.read(), web.StreamResponse()
        await response.prepare(request)
        await response.write(await asyncio.sleep(2.5, body))
        return response

    async def main() -> None:
        async with sender(service, owner, idle_timeout=2) as app:
            assert await post(app, *[b"a"] * 25, pause=0.1) == (200, b"a" * 25)

    asyncio.run(main())


@pytest.mark.long
def test_slow_client_gets_all_that_a_lost_owner_has_sent(service: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The owner sends a part, and responds to no probe after the first. A third probe shows that the second has failed."""
    monkeypatch.setattr("meshkit.asgi._relay.Relay._has_left", lambda *_: True)
    monkeypatch.setattr("meshkit.asgi._endpoints._WATCH_S", 0.3)
    probes, is_lost, has_ended, sent = count(), asyncio.Event(), asyncio.Event(), list[Message]()

    async def owner(request: web.BaseRequest) -> web.StreamResponse:
        response = web.StreamResponse()
        if request.method != "OPTIONS":
            await response.prepare(request)
            await response.write(b"part")
        elif (number := next(probes)) == 0:
            return refusal()
        elif number == 2:
            is_lost.set()
        await has_ended.wait()
        return response

    async def send(message: Message) -> None:
        if "body" in message:
            await is_lost.wait()
            sent.append(message)

    async def main() -> None:
        async with sender(service, owner) as app:
            incoming = asyncio.Queue[Message]()
            incoming.put_nowait({"type": "http.request"})
            await app(scope_of("/a"), incoming.get, send)
            has_ended.set()

    asyncio.run(main())
    assert [(message["body"], message["more_body"]) for message in sent] == [(b"part", True)]


def test_receiver_passes_an_upload_on_only_along_a_newer_route(service: str) -> None:
    async def owner(request: web.BaseRequest) -> web.Response:
        await request.read()
        return refusal() if request.method == "OPTIONS" else web.Response(text=request.headers["Mesh-Route"])

    async def main() -> None:
        async with (
            sender(service, owner, hold=0.1, direct_clients=True),
            aio.Client() as admin,
            ClientSession() as client,
        ):
            (peer,) = [peer async for peer in admin.iter_peers() if peer.service == service and peer.labels]
            fence = Token(0, 0).fence()
            for status in (200, 503):
                hop = {"Mesh-Hop": "2", "Mesh-Namespace": f"{service};2", "Mesh-Peer": peer.id, "Mesh-Route": fence}
                async with client.post(f"http://{peer.endpoints[0]}/a", data=bytes(70_000), headers=hop) as response:
                    assert response.status == status
                    fence = await response.text()

    asyncio.run(main())
