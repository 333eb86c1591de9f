"""The causes that `meshkit.asgi` gives to clients, to its log and to the mesh."""

import asyncio
import socket
from collections.abc import Callable

import pytest
from aiohttp import ClientSession, ClientTimeout
from devmesh import PATIENCE, wait_for
from test_asgi_forward import post
from test_asgi_limits import call, scope_of, service, started, wrap

from meshkit import MeshError, aio, v1
from meshkit._member.wire import ClientWire
from meshkit.asgi._request import Receive, Scope, Send, respond

__all__ = ["service"]


class Heartbeats(list[v1.HeartbeatRequest]):
    """The heartbeats that the mesh has accepted."""

    is_cut = False

    async def first(self, condition: Callable[[v1.HeartbeatRequest], object]) -> v1.HeartbeatRequest:
        await asyncio.to_thread(wait_for, lambda: any(map(condition, self)))
        return next(filter(condition, self))


@pytest.fixture
def heartbeats(monkeypatch: pytest.MonkeyPatch) -> Heartbeats:
    accepted, send = Heartbeats(), ClientWire.heartbeat

    async def heartbeat(wire: ClientWire, request: v1.HeartbeatRequest) -> v1.HeartbeatResponse:
        if accepted.is_cut:
            raise MeshError("unavailable", "scripted")
        response = await send(wire, request)
        accepted.append(request)
        return response

    monkeypatch.setattr(ClientWire, "heartbeat", heartbeat)
    monkeypatch.setattr("meshkit.asgi._log._throttles", {})
    return accepted


@pytest.mark.long
def test_unreachable_owner_is_named_counted_and_logged_once(
    service: str, heartbeats: Heartbeats, caplog: pytest.LogCaptureFixture
) -> None:
    async def main(endpoint: str) -> None:
        async with aio.Member(service, endpoint=endpoint) as owner:
            await asyncio.to_thread(wait_for, lambda: owner.shards)
            async with started(app := wrap(service, hold=1.2)):
                for status, text in await asyncio.gather(*(post(app, b"") for _ in range(20))):
                    assert status == 503 and f"cannot connect to {endpoint}" in text.decode()
                (obstacle,) = (await heartbeats.first(lambda one: one.requests.undelivered == 20)).obstacles
                assert (obstacle.kind, obstacle.peer) == (v1.Obstacle.UNREACHABLE, owner.id)

    with socket.socket() as deaf:
        deaf.bind(("127.0.0.1", 0))
        asyncio.run(main(f"127.0.0.1:{deaf.getsockname()[1]}"))
    assert 1 <= caplog.text.count("responded with 503") <= 3


def test_requests_without_a_key_are_counted_apart_and_logged_once(
    service: str, heartbeats: Heartbeats, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        async with started(app := wrap(service)):
            for _ in range(20):
                await call(app, scope_of("/"))
            counts = (await heartbeats.first(lambda one: one.requests.keyless == 20)).requests
            assert (counts.ended, counts.failed) == (0, 0)

    asyncio.run(main())
    assert 1 <= caplog.text.count("it has no key in") <= 3


@pytest.mark.long
def test_lost_lease_is_named_by_the_owner_and_by_a_forwarding_peer(service: str, heartbeats: Heartbeats) -> None:
    async def main() -> None:
        async with started(owner := wrap(service, lease=2, hold=0.05)):
            while (await post(owner, b""))[0] != 200:
                pass
            async with started(other := wrap(service, hold=0.05)):
                heartbeats.is_cut = True
                while (local := await post(owner, b""))[0] == 200:
                    await asyncio.sleep(0.01)
                for status, text in (local, await post(other, b"")):
                    assert status == 503 and b"lost its lease" in text and b"control plane" in text
                heartbeats.is_cut = False

    asyncio.run(main())


@pytest.mark.long
def test_client_that_gives_up_on_a_hung_handler_counts_and_the_handler_blocks_a_move(
    service: str, heartbeats: Heartbeats
) -> None:
    released, read = asyncio.Event(), list[object]()

    async def hang(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["raw_path"] == b"/secret":
            await released.wait()
            read.extend([(await receive())["body"], (await receive())["type"], (await receive())["type"]])
        await respond(send, 200, "served")

    async def main() -> None:
        app = wrap(service, hang, hold=PATIENCE, direct_clients=True)
        async with started(app), ClientSession() as client, aio.Client() as admin:
            await call(app, scope_of("/a"))
            (peer,) = [peer async for peer in admin.iter_peers() if peer.service == service]
            with pytest.raises(TimeoutError):
                await client.post(f"http://{peer.endpoints[0]}/secret", data=b"body", timeout=ClientTimeout(1.5))
            assert (await heartbeats.first(lambda one: one.requests.abandoned)).requests.ended == 2
            async with started(other := wrap(service)):
                await call(other, scope_of("/readyz"))
                (to,) = {one.id async for one in admin.iter_peers() if one.service == service} - {peer.id}
                await admin.move_shard(v1.MoveShardRequest(namespace=service, shard=0, to=to))
                (obstacle,) = (await heartbeats.first(lambda one: one.obstacles)).obstacles
                released.set()
        assert (obstacle.kind, list(obstacle.shards)) == (v1.Obstacle.DRAINING, [0])
        assert "a request" in obstacle.detail and "secret" not in obstacle.detail
        assert read == [b"body", "http.disconnect", "http.disconnect"]

    asyncio.run(main())
