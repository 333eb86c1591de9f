"""Moves, splits and stops of `meshkit.asgi` with its default limits, against a scripted mesh in virtual time."""

import asyncio
import signal
from asyncio import sleep
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, nullcontext
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from fake_wire import KEY, STOPPING, FakeWire, outgoing, owned, ranged
from fastapi import BackgroundTasks, FastAPI, Header, Request
from fastapi.responses import StreamingResponse
from test_asgi_limits import call as first_message
from test_asgi_limits import scope_of, stall, started, wrap
from test_member_lifecycle import HANGS, Recorder, clock, virtual

from meshkit import key_hash, v1
from meshkit.asgi._request import Message

LAST = (1 << 64) - 1
STOPPED = [(8, STOPPING, False)]


@pytest.fixture
def wire(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeWire]:
    """The worker has no port and no map, so it serves only its own keys."""
    fake = FakeWire()
    client = AsyncMock()
    client.get_namespace.return_value = v1.Namespace()
    client.get_forwarding_key.return_value = v1.ForwardingKey(key=bytes(32))
    monkeypatch.setattr("meshkit.asgi._namespace.Namespace.following", lambda *_: nullcontext())
    follower = SimpleNamespace(map=None, wait_for_change=lambda *_: sleep(0.05), client=client)
    router = SimpleNamespace(_follower=follower, stuck=None, owner=lambda _: SimpleNamespace(peer="a", shard=8))
    monkeypatch.setattr("meshkit._member.member.ClientWire", lambda *_: fake)
    monkeypatch.setattr("meshkit._router.AsyncRouter.connect", AsyncMock(return_value=nullcontext(router)))
    monkeypatch.setattr("meshkit.asgi._listener.PeerListener.serve", lambda *_: nullcontext(("127.0.0.1", 1)))
    for module in ("_relay", "_stop"):
        monkeypatch.setattr(f"meshkit.asgi.{module}.monotonic", lambda: clock().time())
    previous = signal.getsignal(signal.SIGTERM)
    yield fake
    signal.signal(signal.SIGTERM, previous)


class Worker:
    def __init__(self, wire: FakeWire, **options: Any) -> None:
        self.events: list[str] = []
        signal.signal(signal.SIGTERM, lambda *_: self.events.append("server closed"))

        @asynccontextmanager
        async def lifespan(_: FastAPI) -> AsyncIterator[None]:
            yield
            await sleep(0.5)
            self.events.append("shutdown after release" if wire.acks or wire.has_left else "shutdown as owner")

        api = FastAPI(lifespan=lifespan)

        @api.api_route("/plain", methods=["GET", "POST"])
        async def save(seconds: float, mesh_token: str = Header("")) -> str:
            await sleep(seconds)
            self.events += ["saved"] if seconds else []
            return mesh_token

        @api.api_route("/background", methods=["GET", "POST"])
        async def background(seconds: float, tasks: BackgroundTasks) -> None:
            tasks.add_task(save, seconds)

        @api.api_route("/text/{kind}", methods=["GET", "POST"])
        async def stream(kind: str, seconds: float, tasks: BackgroundTasks) -> StreamingResponse:
            async def lines() -> AsyncIterator[str]:
                yield "first"
                await sleep(seconds)

            tasks.add_task(save, 2)
            return StreamingResponse(lines(), media_type=f"text/{kind}")

        @api.get("/ticks")
        async def ticks(seconds: int) -> StreamingResponse:
            events = (await sleep(0.01, "data:\n\n") for _ in range(seconds * 100))
            return StreamingResponse(events, media_type="text/event-stream")

        @api.post("/failure", status_code=500)
        async def fail(seconds: float) -> None:
            await sleep(seconds)

        @api.post("/upload")
        async def upload(request: Request) -> int:
            return len(await request.body())

        self.app = wrap("orders", api, key="query:key", linger=5, **options)

    def call(
        self, request: str, seconds: float = 0, key: str = KEY, *headers: str
    ) -> asyncio.Task[tuple[int, str, bool]]:
        """Gives the status, the body, and whether the response is complete."""
        method, path = request.split()
        scope = {**scope_of(f"{path}?key={key}&seconds={seconds}", *headers), "method": method, "path": path}
        sent: list[Message] = []
        if is_upload := path == "/upload":
            scope["headers"] = [(b"content-length", b"1")]

        async def receive() -> Message:
            return await (sleep(seconds, {"type": "http.request", "body": b"x"}) if is_upload else stall())

        async def run() -> tuple[int, str, bool]:
            await self.app(scope, receive, AsyncMock(side_effect=sent.append))
            body = b"".join(message.get("body", b"") for message in sent).decode().strip('"')
            return (sent[0]["status"], body, not sent[-1].get("more_body")) if sent else (0, "", False)

        return asyncio.create_task(run())

    async def serve_at_once(self, seconds: int, key: str = KEY) -> None:
        for _ in range(seconds):
            reply = self.call("POST /plain", key=key)
            await sleep(1)
            assert reply.result()[0] == 200


@asynccontextmanager
async def working(wire: FakeWire, shard: v1.Shard | None = None, **options: Any) -> AsyncIterator[Worker]:
    wire.put(shard or owned(8))
    worker = Worker(wire, **options)
    async with started(worker.app):
        await sleep(0.5)
        yield worker


@pytest.mark.parametrize("settle", [0, 3])
@pytest.mark.parametrize(
    ("call", "seconds"),
    [("POST /plain", 8), ("GET /background", 8), ("POST /text/event-stream", 6), ("GET /text/csv", 6)],
)
@virtual
async def test_move_waits_for_the_handlers_end_and_serves_meanwhile(
    wire: FakeWire, call: str, seconds: int, settle: int
) -> None:
    async with working(wire, settle=settle, streams="GET:/background") as worker:
        slow = worker.call(call, seconds)
        wire.put(outgoing(8))
        await worker.serve_at_once(7)
        await sleep(settle + 0.9)
        assert not wire.acks
        await sleep(0.3)
        assert wire.acks == STOPPED and worker.events == ["saved"] and slow.result()[::2] == (200, True)


@virtual
async def test_request_beyond_the_drain_time_cancels_the_move_and_nothing_is_cut(wire: FakeWire) -> None:
    async with working(wire, listener=(listener := Recorder())) as worker:
        calls = [worker.call("POST /plain", 40), worker.call("GET /text/event-stream", 40)]
        wire.put(outgoing(8))
        await worker.serve_at_once(12)
        assert [(one.shard, one.call) for one in wire.heartbeats[-1].failures] == [(8, v1.ShardFailure.STOP)]
        wire.put(owned(8))
        await worker.serve_at_once(2)
        assert not wire.heartbeats[-1].failures and not any(call.done() for call in calls)
        assert await asyncio.gather(*calls) == [(200, "1.1", True), (200, "first", True)]
        assert listener.calls == ["start 8 1.1"] and not wire.acks


@pytest.mark.parametrize(
    ("call", "takes", "status", "is_complete"),
    [("GET /text/event-stream", 12, 200, True), ("GET /text/csv", 32, 200, False), ("GET /plain", 2, 503, True)],
)
@virtual
async def test_move_cuts_a_stream_and_waits_for_its_cleanup(
    wire: FakeWire, call: str, takes: int, status: int, is_complete: bool
) -> None:
    async with working(wire, streams="GET:/plain") as worker:
        stream = worker.call(call, HANGS)
        wire.put(outgoing(8))
        await sleep(takes - 0.1)
        assert not wire.acks
        await sleep(0.3)
        assert wire.acks == STOPPED and stream.result()[::2] == (status, is_complete)
        assert worker.events == ["saved"] * (status == 200)


@pytest.mark.parametrize("is_stop", [False, True])
@pytest.mark.parametrize("call", ["GET /text/csv", "POST /text/event-stream", "POST /upload"])
@virtual
@pytest.mark.long
async def test_transfer_that_began_during_a_move_stalls_others_for_one_second(
    wire: FakeWire, call: str, is_stop: bool
) -> None:
    async with working(wire) as worker:
        earlier = worker.call("POST /plain", 1)
        await sleep(0.01)
        if is_stop:
            signal.raise_signal(signal.SIGTERM)
            await sleep(0.01)
        wire.put(outgoing(8))
        await sleep(0.5)
        transfer = worker.call(call, 7)
        await earlier
        await sleep(0.1)
        await worker.serve_at_once(6)
        assert not wire.acks and not wire.has_left
        assert (await transfer)[::2] == (200, True)
        await sleep(2)
        assert wire.has_left if is_stop else wire.acks == STOPPED


@virtual
async def test_event_stream_stalls_no_request_while_a_move_spares_it(wire: FakeWire) -> None:
    async with working(wire) as worker:
        stream = worker.call("GET /text/event-stream", HANGS)
        wire.put(outgoing(8))
        await worker.serve_at_once(10)
        assert await stream == (200, "first", True)


@pytest.mark.parametrize("is_upload", [False, True])
@virtual
async def test_paused_client_is_disconnected_only_if_it_delays_a_move(wire: FakeWire, is_upload: bool) -> None:
    async with working(wire) as worker:
        scope = {**scope_of(f"/plain?key={KEY}&seconds=0"), "path": "/plain"}
        paused = asyncio.ensure_future(
            worker.call("POST /upload", HANGS) if is_upload else worker.app(scope, stall, lambda _: sleep(HANGS))
        )
        await sleep(61)
        assert not paused.done()
        wire.put(outgoing(8))
        await sleep(1)
        assert wire.acks == STOPPED and isinstance(paused.exception(), ConnectionAbortedError)


@virtual
async def test_max_requests_counts_neither_named_streams_nor_begun_responses(wire: FakeWire) -> None:
    async with working(wire, max_requests=2, streams="GET:/plain") as worker:
        calls = [worker.call(call, 5) for call in ["GET /plain", "GET /text/csv", "GET /background"]]
        await sleep(0.1)
        calls += [worker.call(call, 5) for call in ("POST /plain", "POST /plain", "GET /plain")]
        await sleep(0.1)
        refusal = await asyncio.wait_for(first_message(worker.app, scope_of(f"/plain?key={KEY}")), 0.01)
        assert (refusal["status"], dict(refusal["headers"])[b"retry-after"]) == (503, b"1")
        assert (await first_message(worker.app, scope_of("/readyz")))["status"] == 200
        assert {reply[0] for reply in await asyncio.gather(*calls)} == {200}
        await worker.serve_at_once(3)


@virtual
async def test_worker_is_ready_only_once_it_can_get_shards(wire: FakeWire) -> None:
    wire.response.ClearField("lease")
    async with working(wire) as worker:
        probe = asyncio.create_task(first_message(worker.app, scope_of("/readyz")))
        await sleep(2)
        assert not probe.done()
        wire.response.lease.seconds = 10
        await sleep(2)
        assert probe.result()["status"] == 200


@virtual
async def test_open_streams_and_their_messages_are_load(wire: FakeWire) -> None:
    async with working(wire, streams="GET:/plain") as worker:
        calls = [worker.call(call, 60) for call in ["GET /text/event-stream", "GET /plain"] * 10]
        await sleep(30)
        assert (wire.heartbeats[-1].load, wire.heartbeats[-1].telemetry["backlog"]) == (20, 0)
        calls.append(worker.call("GET /ticks", 30))
        await sleep(29)
        assert wire.heartbeats[-1].load == 121
        await asyncio.gather(*calls)
        await sleep(25)
        assert wire.heartbeats[-1].load == 0


@virtual
@pytest.mark.long
async def test_heartbeats_report_errors_latency_and_backlog(wire: FakeWire) -> None:
    async with working(wire, ranged(0, 0, LAST)) as worker:
        for _ in range(5):
            await asyncio.gather(*(worker.call("POST /failure", 1.9, key=f"k{number}") for number in range(50)))
        figures = wire.heartbeats[-1].telemetry
        assert figures["backlog"] == 50 and figures["errors_permille"] >= 500 and figures["latency_p99_us"] >= 1.9e6


@virtual
async def test_deferred_shard_stops_with_its_lease(wire: FakeWire) -> None:
    async with working(wire, listener=(listener := Recorder()), drain=20) as worker:
        slow = worker.call("POST /plain", 15)
        wire.put(outgoing(8))
        wire.errors["heartbeat"] = "unavailable"
        await sleep(12)
        wire.errors.clear()
        refused = worker.call("POST /plain")
        await sleep(2)
        assert not wire.acks and not listener.calls[1:]
        assert (await refused)[0] == 503 and slow.done() and listener.calls[1:] == ["stop 8 lease"]


@pytest.mark.parametrize(
    ("seconds", "has_listener", "token"), [(0.8, False, "1.2"), (20, False, "1.1"), (20, True, "1.2")]
)
@virtual
async def test_split_never_runs_a_key_under_two_tokens(
    wire: FakeWire, seconds: float, has_listener: bool, token: str
) -> None:
    async with working(wire, ranged(0, 0, LAST), listener=Recorder() if has_listener else None) as worker:
        first = worker.call("POST /plain", seconds)
        wire.put(ranged(1, 0, 5, 2), ranged(2, 6, LAST, 2), removed=[0])
        await sleep(0.2)
        assert (await worker.call("POST /plain"))[1] == token and first.done() == (token == "1.2")
        assert [(await first)[1], (await worker.call("POST /plain"))[1]] == ["1.1", "1.2"]


@virtual
async def test_move_after_a_split_waits_only_for_its_own_keys(wire: FakeWire) -> None:
    async with working(wire, ranged(0, 0, LAST)) as worker:
        slow, hash = worker.call("POST /plain", 5), key_hash(KEY)
        halves = [(1, 0, hash, 2), (2, hash + 1, LAST, 2)]
        wire.put(*(ranged(*half) for half in halves), removed=[0])
        wire.put(*(ranged(*half, status="MOVING", moving=outgoing(0).moving) for half in halves))
        await slow
        assert [ack[0] for ack in wire.acks] == [2]
        await sleep(0.1)
        assert [ack[0] for ack in wire.acks] == [2, 1]


@pytest.mark.parametrize("has_listener", [False, True])
@pytest.mark.parametrize("is_last_peer", [False, True])
@virtual
@pytest.mark.long
async def test_stop_with_a_request_of_25_seconds_is_clean(
    wire: FakeWire, is_last_peer: bool, has_listener: bool
) -> None:
    wire.response.hand_over_ended = is_last_peer
    async with working(wire, listener=Recorder() if has_listener else None) as worker:
        slow = worker.call("POST /plain", 25)
        await sleep(0.01)
        signal.raise_signal(signal.SIGTERM)
        wire.put(owned(8) if is_last_peer else outgoing(8))
        await worker.serve_at_once(24)
        assert await slow == (200, "1.1", True) and not wire.acks and not wire.has_left
        wire.response.hand_over_ended = True
        await sleep(2)
        assert wire.has_left and "server closed" in worker.events and not any(one.failures for one in wire.heartbeats)
    assert ("shutdown after release" if has_listener else "shutdown as owner") in worker.events


@pytest.mark.parametrize("has_listener", [False, True])
@virtual
async def test_handler_that_outlasts_the_stop_keeps_its_shard_until_the_exit(
    wire: FakeWire, has_listener: bool
) -> None:
    async with working(wire, listener=Recorder() if has_listener else None) as worker:
        endless = worker.call("POST /plain", HANGS)
        signal.raise_signal(signal.SIGTERM)
        wire.put(outgoing(8))
        await sleep(30)
        assert endless.done() and "server closed" in worker.events
    assert "shutdown as owner" in worker.events and not wire.acks and not wire.has_left


SLOW_CALLS = ["POST /plain", "GET /text/csv"]


@pytest.mark.parametrize("is_handed_over", [False, True])
@pytest.mark.parametrize("call", SLOW_CALLS)
@virtual
async def test_stop_under_overlap_keeps_the_lease_until_slow_requests_have_finished(
    wire: FakeWire, call: str, is_handed_over: bool
) -> None:
    wire.response.hand_over_ended = False
    async with working(wire, listener=(listener := Recorder())) as worker:
        slow = worker.call(call, 15)
        signal.raise_signal(signal.SIGTERM)
        await sleep(0.5)
        wire.put(owned(8, owner="b"))
        wire.response.hand_over_ended = is_handed_over
        await sleep(5)
        wire.errors["heartbeat"] = "unavailable"
        await sleep(1)
        wire.errors.clear()

        assert (await slow)[::2] == (200, True)
        assert wire.heartbeats[-2].condition == v1.Presence.HANDING_OVER
        await sleep(1)
        assert wire.has_left and not wire.has_failed and listener.calls[1:] == ["stop 8 lost"]


@pytest.mark.parametrize("hand_off", ["exclusive", "overlap", "last peer"])
@pytest.mark.parametrize("has_listener", [False, True])
@pytest.mark.parametrize(("seconds", "stop_within"), [(15, 25), (32, 35)])
@pytest.mark.parametrize("call", SLOW_CALLS)
@virtual
@pytest.mark.long
async def test_stop_under_continuous_load_cuts_no_admitted_request_and_leaves(
    wire: FakeWire, call: str, seconds: int, stop_within: int, has_listener: bool, hand_off: str
) -> None:
    async def play_leader() -> None:
        while wire.heartbeats[-1].condition != v1.Presence.HANDING_OVER:
            await sleep(0.1)
        wire.put({"exclusive": outgoing(8), "overlap": owned(8, owner="b"), "last peer": owned(8)}[hand_off])
        while hand_off == "exclusive" and not wire.acks and not wire.has_left:
            await sleep(0.1)
        wire.response.hand_over_ended = True

    wire.response.hand_over_ended = False
    async with working(wire, listener=Recorder() if has_listener else None, stop_within=stop_within) as worker:
        leader = asyncio.create_task(play_leader())
        calls = []
        for second in range(5 + 2 * stop_within + 3):
            calls.append(worker.call(call, seconds))
            await sleep(1)
            if second == 4:
                signal.raise_signal(signal.SIGTERM)
        assert wire.has_left and not wire.has_failed and leader.done()

        # This worker cannot forward, so a request that it has not admitted gets 503.
        replies = [reply[::2] for reply in await asyncio.gather(*calls)]
        assert set(replies) == {(200, True), (503, True)}
        assert replies.count((200, True)) == worker.events.count("saved") >= 5


@pytest.mark.parametrize("call", SLOW_CALLS)
@virtual
async def test_slow_request_of_a_disabled_shard_finishes_before_the_listeners_stop(wire: FakeWire, call: str) -> None:
    async with working(wire, listener=(listener := Recorder())) as worker:
        slow = worker.call(call, 15)
        wire.put(owned(8, status="DISABLED"))
        await sleep(14)
        assert not listener.calls[1:]
        assert (await slow)[::2] == (200, True)
        await sleep(0.1)
        assert listener.calls[1:] == ["stop 8 lost"]


@pytest.mark.parametrize(("event", "takes"), [("none", 25), ("enabled", 10), ("lease lost", 10)])
@virtual
async def test_endless_response_of_a_disabled_shard_is_cut_sooner_if_the_worker_must_hurry(
    wire: FakeWire, event: str, takes: int
) -> None:
    async with working(wire) as worker:
        endless = worker.call("GET /text/csv", HANGS)
        wire.put(owned(8, status="DISABLED"))
        await sleep(0.2)
        if event == "enabled":
            wire.put(owned(8))
        elif event == "lease lost":
            wire.errors["heartbeat"] = "unavailable"

        await sleep(takes - 0.5)
        assert not endless.done()
        # The handler's background task takes 2 s.
        await sleep(2.5)
        assert endless.result() == (200, "first", False)
        wire.errors.clear()


@virtual
async def test_hung_handler_of_a_disabled_shard_ends_the_peer_only_if_the_shard_returns(wire: FakeWire) -> None:
    async with working(wire) as worker:
        hung = worker.call("POST /plain", 82)
        wire.put(owned(8, status="DISABLED"))
        await sleep(50)
        assert not worker.events
        wire.put(owned(8))
        await sleep(30)
        assert "server closed" in worker.events
        await asyncio.wait([hung])
        assert isinstance(hung.exception(), ConnectionAbortedError)


async def pause_leases(wire: FakeWire, seconds: float) -> None:
    """Begins epoch 2 with keeping leases, and grants full ones after `seconds`."""
    wire.response.epoch = 2
    wire.response.lease.seconds = 0
    wire.response.keeping_lease.seconds = 10
    await sleep(seconds)
    wire.response.lease.seconds = 10
    wire.response.ClearField("keeping_lease")


@pytest.mark.parametrize("call", SLOW_CALLS)
@virtual
async def test_end_of_a_pause_of_leases_lets_slow_requests_finish_before_the_listeners_stop(
    wire: FakeWire, call: str
) -> None:
    async with working(wire, listener=(listener := Recorder())) as worker:
        slow = worker.call(call, 15)
        await pause_leases(wire, 3)
        await sleep(11)
        assert not listener.calls[1:]
        assert (await slow)[::2] == (200, True)
        assert (await worker.call("POST /plain"))[1] == "2.1"
        assert listener.calls[1:] == ["stop 8 token", "start 8 2.1"]


@virtual
async def test_end_of_a_pause_of_leases_stalls_and_cuts_nothing_without_a_listener(wire: FakeWire) -> None:
    async with working(wire) as worker:
        calls = [worker.call(call, 40) for call in [*SLOW_CALLS, "GET /text/event-stream"]]
        await pause_leases(wire, 3)
        await worker.serve_at_once(35)
        assert (await worker.call("POST /plain"))[1] == "1.1"
        assert [reply[::2] for reply in await asyncio.gather(*calls)] == [(200, True)] * 3
        assert (await worker.call("POST /plain"))[1] == "2.1"


@virtual
async def test_move_after_a_new_epoch_waits_for_the_requests_of_the_old_one(wire: FakeWire) -> None:
    async with working(wire) as worker:
        slow = worker.call("POST /plain", 9)
        await pause_leases(wire, 2)
        await sleep(2)
        wire.put(outgoing(8))
        await slow
        assert not wire.acks
        await sleep(0.1)
        assert wire.acks == STOPPED


@pytest.mark.parametrize("seed", range(3))
@virtual
@pytest.mark.long
async def test_twenty_nested_requests_a_second_cannot_keep_a_shard_from_moving(wire: FakeWire, seed: int) -> None:
    random = Random(seed)
    calls = []
    async with working(wire) as worker:
        # Each of the drain's two rounds takes at most 3 s, and so do the nested requests that pass in the second.
        for turn in range(20 * 12):
            calls.append(worker.call("POST /plain", random.uniform(0.1, 3), KEY, "mesh-nested: 1"))
            if turn == 20 * 2:
                wire.put(outgoing(8))
            await sleep(0.05)
        assert wire.acks == STOPPED and not any(one.failures for one in wire.heartbeats)
        await asyncio.gather(*calls)


@pytest.mark.parametrize("listener_timeout", [0.2, 30])
@virtual
async def test_shutdown_that_is_cancelled_is_reported_before_the_hand_over(
    wire: FakeWire, listener_timeout: float
) -> None:
    async with working(wire, listener_timeout=listener_timeout) as worker:
        signal.raise_signal(signal.SIGTERM)
        await sleep(10)
    if listener_timeout == 30:
        assert "shutdown as owner" in worker.events and not wire.unsaved
    else:
        (((hashes,), detail),) = wire.unsaved
        assert hashes.contains(KEY) and "listener_timeout" in detail and wire.has_left


@virtual
async def test_requests_without_a_key_end_before_the_applications_shutdown(wire: FakeWire) -> None:
    async with working(wire, no_key="local") as worker:
        calls = [worker.call("POST /plain", 9, key=""), worker.call("GET /text/event-stream", HANGS, key="")]
        signal.raise_signal(signal.SIGTERM)
        await worker.serve_at_once(5, key="")
        await asyncio.gather(*calls)
    assert worker.events == ["server closed", "saved", "saved", "shutdown as owner"] and wire.has_left
