"""The asyncio member against a scripted mesh, in virtual time."""

import asyncio
import functools
from asyncio import sleep
from collections.abc import Awaitable, Callable
from contextlib import closing
from typing import Any
from unittest.mock import patch

import pytest
from fake_wire import ENDPOINT, KEY, PREPARING, STOPPING, FakeWire, VirtualLoop, incoming, outgoing, owned

from meshkit import Listener, MeshError, Shard, Source, StopReason, Token, aio, v1
from meshkit._member.invoker import CALLS_MAX

HANGS = 10_000


class Recorder(Listener):
    """Logs its calls. `script` gives a call, such as "stop 8", a duration or an exception."""

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.script: dict[str, float | BaseException] = {}

    async def _run(self, call: str, *details: object) -> None:
        self.calls.append(" ".join(map(str, (call, *details))))
        step = self.script.get(call, 0)
        if isinstance(step, BaseException):
            raise step
        await sleep(step)

    async def prepare(self, shard: Shard, owner: Source | None) -> None:
        await self._run(f"prepare {shard}", owner and owner.endpoints[0])

    async def abandon(self, shard: Shard) -> None:
        await self._run(f"abandon {shard}")

    async def start(self, shard: Shard, token: Token) -> None:
        await self._run(f"start {shard}", token)

    async def stop(self, shard: Shard, token: Token, why: StopReason) -> None:
        await self._run(f"stop {shard}", why)

    async def follow(self, shard: Shard, owner: Source, is_reader: bool) -> None:
        await self._run(f"follow {shard}", owner.peer)

    async def unfollow(self, shard: Shard) -> None:
        await self._run(f"unfollow {shard}")

    async def failed(self, error: MeshError) -> None:
        await self._run("failed", error.code)


@pytest.fixture
def wire(monkeypatch: pytest.MonkeyPatch) -> FakeWire:
    fake = FakeWire()
    monkeypatch.setattr("meshkit._member.member.ClientWire", lambda *_: fake)
    return fake


@pytest.fixture
def listener() -> Recorder:
    return Recorder()


def virtual(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """Runs the test in virtual time, and checks that the member leaves nothing running."""

    @functools.wraps(test)
    def run(**fixtures: Any) -> None:
        with closing(VirtualLoop()) as loop, patch("meshkit._member.member.LEASE_CLOCK", loop.time):
            loop.run_until_complete(test(**fixtures))
            assert not asyncio.all_tasks(loop)
            assert fixtures["wire"].is_closed

    return run


def clock() -> VirtualLoop:
    loop = asyncio.get_running_loop()
    assert isinstance(loop, VirtualLoop)
    return loop


async def join(listener: object = None, **options: Any) -> aio.Member:
    member = await aio.Member.join("orders", endpoint=ENDPOINT, listener=listener, **options)
    await sleep(0.5)
    return member


@virtual
async def test_heartbeat_names_the_epoch_of_its_view_and_zero_without_one(wire: FakeWire) -> None:
    wire.response.epoch = 3
    wire.put(owned(8))
    async with await join():
        await sleep(2)
        assert (wire.heartbeats[0].seen_epoch, wire.heartbeats[0].seen_revision) == (0, 0)
        assert (wire.heartbeats[-1].seen_epoch, wire.heartbeats[-1].seen_revision) == (3, 1)

        # The mesh has a new epoch, which the view cannot reach.
        wire.errors["watch"] = "unavailable"
        wire.response.epoch = 4
        await sleep(5)
        assert all(heartbeat.seen_epoch != 4 for heartbeat in wire.heartbeats)

        wire.errors.clear()
        await sleep(5)
        assert (wire.heartbeats[-1].seen_epoch, wire.heartbeats[-1].seen_revision) == (4, 1)


@virtual
async def test_placeable_waits_for_a_lease_for_at_most_ten_seconds(wire: FakeWire) -> None:
    wire.response.lease.seconds = 0
    async with await join() as member:
        began = clock().time()
        await member.placeable()
        assert round(clock().time() - began) == 10
        wire.response.lease.seconds = 10
        await asyncio.wait_for(member.placeable(), 2)


@pytest.mark.parametrize("code", ["service_unknown", "scope_missing", "unauthenticated", "join_limit"])
@virtual
async def test_final_refusal_fails_the_join_at_once(wire: FakeWire, code: str) -> None:
    wire.errors["join"] = code
    with pytest.raises(MeshError, match=code):
        await join()
    assert len(wire.joins) == 1 and not wire.has_left


@pytest.mark.parametrize("code", ["unavailable", "rate_limited", "name_in_use"])
@virtual
async def test_join_waits_with_one_warning(wire: FakeWire, code: str, caplog: pytest.LogCaptureFixture) -> None:
    wire.errors["join"] = code
    clock().call_later(20, wire.errors.clear)
    async with await join():
        assert len(set(wire.joins)) == 1 < len(wire.joins) < 30
    messages = [record.getMessage() for record in caplog.records if record.threadName == "MainThread"]
    assert messages == [f"waiting to join service orders: {code}: scripted {code}"]


@pytest.mark.parametrize(
    ("call", "code"),
    [("join", "name_in_use"), ("heartbeat", "unavailable"), ("heartbeat", "not_found"), ("watch", "unauthenticated")],
)
@virtual
async def test_join_timeout_names_the_obstacle_and_leaves(wire: FakeWire, call: str, code: str) -> None:
    wire.errors[call] = code
    with pytest.raises(MeshError, match=f"{code}: cannot join service orders within 30 s"):
        await join()
    assert 30 <= clock().now < 31
    assert wire.has_left == wire.has_failed == (call != "join")


@virtual
async def test_cancelled_join_leaves(wire: FakeWire) -> None:
    wire.errors["watch"] = "unavailable"
    with pytest.raises(asyncio.TimeoutError):
        await asyncio.wait_for(join(), 3)
    assert wire.has_left and not wire.has_failed


@virtual
async def test_claims_and_acks_wait_for_the_callbacks(wire: FakeWire, listener: Recorder) -> None:
    listener.script = {"prepare 8": 2, "start 8": 2, "stop 8": 2}
    async with await join(listener) as member:
        observed = []
        for shard in (incoming(8), owned(8), outgoing(8)):
            wire.put(shard)
            for _ in ("during the callback", "after it"):
                await sleep(1.5)
                observed.append((len(wire.acks), bool(member.claim(KEY))))
    assert observed == [(0, False), (1, False), (1, False), (1, True), (1, False), (2, False)]
    assert wire.acks == [(8, PREPARING, False), (8, STOPPING, False)]
    assert listener.calls == ["prepare 8 b:1", "start 8 1.1", "stop 8 moving"]


@virtual
async def test_lost_acknowledgement_is_repeated(wire: FakeWire) -> None:
    wire.errors["acknowledge"] = "unavailable"
    wire.put(incoming(8))
    async with await join():
        wire.errors.clear()
        await sleep(5)
        assert wire.acks == [(8, PREPARING, False)]


@virtual
async def test_readers_see_the_expiry_before_the_loop_runs(wire: FakeWire) -> None:
    wire.heartbeat_delay = 1.5
    wire.put(owned(8), owned(8, namespace="cache", ownership="OWNERSHIP_AFFINITY"))
    async with await join() as member:
        clock().now = 9.99
        assert len(member.shards) == 2
        assert member.claim(KEY) == (Shard("orders", 8), Token(1, 1), False)
        clock().now = 10
        assert member.claim(KEY) is None
        assert member.claim(KEY, namespace="cache") == (Shard("cache", 8), Token(1, 1), True)
        assert list(member.shards) == [Shard("cache", 8)]


@virtual
async def test_outage_stops_exclusive_shards_until_the_view_catches_up(wire: FakeWire, listener: Recorder) -> None:
    wire.put(owned(1), owned(2), owned(8, ownership="OWNERSHIP_AFFINITY"))
    async with await join(listener) as member:
        wire.errors["heartbeat"] = "unavailable"
        await sleep(60)
        wire.errors.clear()
        wire.response.view_revision = 2
        await sleep(5)
        assert member.claim(KEY) == (Shard("orders", 8), Token(1, 1), True)
        wire.put(owned(1, owner="b"))
        await sleep(1)
        assert member.claim(KEY) == (Shard("orders", 8), Token(1, 1), False)
        assert listener.calls[3:] == ["stop 1 lease", "stop 2 lease", "start 2 1.1"]


@virtual
async def test_new_epoch_replaces_the_watch_and_the_tokens(wire: FakeWire, listener: Recorder) -> None:
    wire.put(owned(8))
    async with await join(listener):
        wire.response.epoch = 2
        await sleep(2)
        assert listener.calls == ["start 8 1.1", "stop 8 token", "start 8 2.1"]


@virtual
async def test_refused_peer_stops_everything_and_rejoins_after_any_outage(wire: FakeWire, listener: Recorder) -> None:
    wire.put(owned(8, ownership="OWNERSHIP_AFFINITY"), incoming(1))
    async with await join(listener) as member:
        wire.errors = {"heartbeat": "unauthenticated", "join": "unavailable"}
        await sleep(300)
        assert not member.shards and listener.calls[2:] == ["stop 8 lease", "abandon 1"]
        wire.errors.clear()
        await sleep(5)
        assert member.claim(KEY) and len(set(wire.joins)) == 1


@virtual
async def test_stop_from_before_a_rejoin_delays_the_acknowledgement(wire: FakeWire, listener: Recorder) -> None:
    listener.script["stop 8"] = 20
    wire.put(owned(8))
    async with await join(listener):
        wire.errors["heartbeat"] = "not_found"
        await sleep(1)
        wire.errors.clear()
        wire.put(outgoing(8))
        await sleep(15)
        assert not wire.acks
        await sleep(10)
        assert wire.acks == [(8, STOPPING, False)]


@virtual
async def test_lost_name_ends_the_member_visibly(
    wire: FakeWire, listener: Recorder, caplog: pytest.LogCaptureFixture
) -> None:
    member = await join(listener)
    wire.errors = {"heartbeat": "unauthenticated", "join": "name_in_use"}
    assert not await member.wait(25)
    with pytest.raises(MeshError, match="name_in_use"):
        await member.wait()
    assert listener.calls == ["failed name_in_use"] and "peer a has ended" in caplog.text


@pytest.mark.parametrize("step", [ValueError(), HANGS])
@virtual
async def test_failed_prepare_refuses_the_move(wire: FakeWire, listener: Recorder, step: Any) -> None:
    listener.script["prepare 1"] = step
    wire.put(incoming(1), incoming(2))
    async with await join(listener) as member:
        assert (2, PREPARING, False) in wire.acks
        assert not await member.wait(35)
        assert (1, PREPARING, True) in wire.acks
    assert sorted(listener.calls[2:]) == ["abandon 1", "abandon 2"]


@pytest.mark.parametrize("step", [ValueError(), SystemExit(), asyncio.CancelledError(), HANGS])
@virtual
async def test_start_that_hangs_or_is_fatal_by_option_ends_the_member(
    wire: FakeWire, listener: Recorder, step: Any
) -> None:
    listener.script["start 8"] = step
    wire.put(owned(1))
    member = await join(listener, end_on_failed_start=step is not HANGS)
    wire.put(owned(8))
    with pytest.raises(MeshError, match="start for shard orders/8"):
        await member.wait()
    assert listener.calls[2:] == ["stop 1 leaving", "stop 8 leaving", "failed listener_failed"]
    assert wire.has_left and not member.shards


@virtual
async def test_failed_stop_is_still_reported_after_an_outage(wire: FakeWire, listener: Recorder) -> None:
    listener.script["stop 8"] = ValueError()
    wire.put(owned(8))
    async with await join(listener):
        wire.put(outgoing(8))
        await sleep(1)
        wire.errors["heartbeat"] = "unavailable"
        await sleep(20)
        wire.errors.clear()
        await sleep(2)
        assert [one.call for one in wire.heartbeats[-1].failures] == [v1.ShardFailure.STOP]
        await sleep(5)
        assert not wire.heartbeats[-1].failures
        listener.script.clear()


@virtual
async def test_slow_start_is_reported_while_other_shards_are_served(wire: FakeWire, listener: Recorder) -> None:
    listener.script["start 8"] = 40
    wire.put(owned(1), owned(8))
    async with await join(listener) as member:
        await sleep(35)
        (failure,) = wire.heartbeats[-1].failures
        assert (failure.shard, failure.call, list(member.shards)) == (8, v1.ShardFailure.START, [1])
        assert "did not return within 30 s" in failure.error
        await sleep(10)
        assert sorted(member.shards) == [1, 8] and not wire.heartbeats[-1].failures
        assert listener.calls == ["start 1 1.1", "start 8 1.1"]


@pytest.mark.parametrize(("is_lost", "seconds"), [(False, 260), (True, 30)])
@virtual
async def test_hung_start_ends_the_member_after_ten_timeouts_or_once_its_stop_is_overdue(
    wire: FakeWire, listener: Recorder, is_lost: bool, seconds: int
) -> None:
    listener.script["start 8"] = HANGS
    wire.put(owned(1), owned(8))
    member = await join(listener)
    await sleep(40)
    if is_lost:
        wire.put(owned(8, owner="b"))
    await sleep(seconds - 2)
    assert list(member.shards) == [1]
    await sleep(4)
    assert not member.shards
    with pytest.raises(MeshError, match="start for shard orders/8"):
        await member.wait()


@pytest.mark.parametrize("step", [ValueError("no disk"), SystemExit("no disk"), asyncio.CancelledError("no disk")])
@virtual
async def test_failed_start_is_reported_and_repeated_while_other_shards_are_served(
    wire: FakeWire, listener: Recorder, step: BaseException
) -> None:
    listener.script = {"start 8": step, "stop 8": KeyError()}
    wire.put(owned(1), owned(8))
    async with await join(listener) as member:
        await sleep(10)
        assert listener.calls[1:] == ["start 8 1.1", "stop 8 lost"] * 4 and list(member.shards) == [1]
        (failure,) = wire.heartbeats[-1].failures
        assert (failure.shard, failure.call) == (8, v1.ShardFailure.START) and "no disk" in failure.error
        wire.put(outgoing(8))
        await sleep(2)
        assert wire.acks == [(8, STOPPING, False)] and not wire.heartbeats[-1].failures
        wire.put(owned(8))
        await sleep(2)
        listener.script.clear()
        await sleep(4)
        assert member.claim(KEY) and not wire.heartbeats[-1].failures


@virtual
async def test_replica_follows_each_owner_until_it_starts_or_is_replaced(wire: FakeWire, listener: Recorder) -> None:
    replicas = [owned(8, owner=owner, replicas=["a"]) for owner in "bc"]
    async with await join(listener):
        for shard in (*replicas, owned(8), replicas[0], owned(8, owner="b"), replicas[1]):
            wire.put(shard)
            await sleep(1)
    following = ["follow 8 b", "follow 8 c", "start 8 1.1", "stop 8 lost", "follow 8 b", "unfollow 8"]
    assert listener.calls == [*following, "follow 8 c", "unfollow 8"]


@virtual
async def test_request_for_another_peer_is_refused(wire: FakeWire) -> None:
    wire.put(owned(8))
    async with await join() as member:
        with member.hold(KEY, peer="a") as own, member.hold(KEY, peer="b") as foreign:
            assert own and not foreign


@virtual
async def test_raising_stop_is_not_acknowledged_and_the_shard_restarts(wire: FakeWire, listener: Recorder) -> None:
    listener.script["stop 8"] = ValueError()
    wire.put(owned(8))
    async with await join(listener) as member:
        wire.put(outgoing(8))
        await sleep(60)
        wire.put(owned(8))
        await sleep(1)
        assert member.claim(KEY)
    assert not wire.acks and not wire.has_left


@virtual
async def test_hanging_stop_ends_the_member_at_its_deadline(wire: FakeWire, listener: Recorder) -> None:
    listener.script["stop 1"] = HANGS
    wire.put(owned(1), owned(8))
    member = await join(listener)
    wire.put(outgoing(1))
    await sleep(25)
    assert member.claim(KEY)
    with pytest.raises(MeshError, match="stop for shard orders/1 did not return within 30 s"):
        await member.wait()
    assert not wire.acks and not wire.has_left


@virtual
async def test_shard_lost_during_or_before_its_start_is_never_claimed(wire: FakeWire, listener: Recorder) -> None:
    numbers = range(CALLS_MAX + 1)
    listener.script = {f"start {number}": 5 for number in numbers}
    wire.put(*map(owned, numbers))
    async with await join(listener) as member:
        wire.put(*(owned(number, owner="b") for number in numbers))
        await sleep(1)
        assert len(listener.calls) == CALLS_MAX
        await sleep(10)
        assert not member.shards
    assert sorted(listener.calls[CALLS_MAX:]) == sorted(f"stop {number} lost" for number in range(CALLS_MAX))


@virtual
async def test_hand_over_serves_until_each_move_or_the_deadline(wire: FakeWire, listener: Recorder) -> None:
    wire.response.hand_over_ended = False
    wire.put(owned(1), owned(8))
    member = await join(listener)
    member.stop_nowait()
    wire.put(outgoing(1))
    await sleep(20)
    assert member.claim(KEY) and wire.heartbeats[-1].condition == v1.Presence.HANDING_OVER
    assert await member.wait(5)
    assert listener.calls[2:] == ["stop 1 moving", "stop 8 leaving"]
    assert wire.heartbeats[-1].condition == v1.Presence.LEAVING and wire.has_left


@virtual
async def test_heartbeats_carry_the_recorded_load_and_the_report(wire: FakeWire) -> None:
    wire.put(*map(owned, range(20)))
    async with await join() as member:
        assert wire.heartbeats[-1].capacity == 0
        member.report(busy=True, telemetry={"backlog": 3})
        for _ in range(10):
            for shard in member.shards:
                member.record(shard, 100 * shard)
            await sleep(1)
        last = wire.heartbeats[-1]
        assert last.load == pytest.approx(19_000, rel=0.01) and last.capacity > 0
        assert [hot.shard for hot in last.hottest] == list(range(19, 3, -1))
        assert (last.condition, last.telemetry["backlog"]) == (v1.Presence.BUSY, 3)
        await sleep(10)
        assert wire.heartbeats[-1].load == 0
        with pytest.raises(ValueError, match="cost of nan"):
            member.record(1, float("nan"))
        with pytest.raises(ValueError, match="cannot report load"):
            member.report(load=2**53)


@pytest.mark.parametrize(
    ("change", "why"),
    [(outgoing(8), "moving"), (owned(8, status="DISABLED"), "lost"), (owned(8, owner="b"), "lost"), (None, "leaving")],
)
@virtual
async def test_stop_waits_for_held_claims(
    wire: FakeWire, listener: Recorder, change: v1.Shard | None, why: str
) -> None:
    wire.put(owned(8))
    async with await join(listener) as member:
        with member.hold(KEY) as claim:
            async with member.hold(KEY) as second:
                assert claim == second == (Shard("orders", 8), Token(1, 1), False)
                if change:
                    wire.put(change)
                else:
                    await member.stop()
                await sleep(4)
            await sleep(4)
            with member.hold(KEY) as late:
                assert late is None
            assert listener.calls == ["start 8 1.1"] and not wire.acks and not wire.has_left
        await sleep(0.01)
        assert listener.calls[1:] == [f"stop 8 {why}"]
        assert len(wire.acks) == (why == "moving")
    assert wire.has_left


@virtual
async def test_stop_of_the_member_waits_for_a_cancelled_request_in_another_task(wire: FakeWire) -> None:
    async def request() -> None:
        with member.hold(KEY):
            await sleep(HANGS)

    wire.put(owned(8))
    member = await join()
    running = asyncio.create_task(request())
    await sleep(0.1)
    clock().call_later(5, running.cancel)
    await member.stop()
    assert running.cancelled() and wire.has_left


@virtual
async def test_held_claim_does_not_extend_the_lease_and_delays_the_restart(wire: FakeWire, listener: Recorder) -> None:
    wire.put(owned(8))
    async with await join(listener) as member:
        with member.hold(KEY):
            wire.errors["heartbeat"] = "unavailable"
            await sleep(11)
            with member.hold(KEY) as late:
                assert late is None
            wire.errors.clear()
            await sleep(5)
            assert listener.calls == ["start 8 1.1"] and not member.shards
        await sleep(1)
        assert listener.calls[1:] == ["stop 8 lease", "start 8 1.1"] and member.claim(KEY)


@virtual
async def test_claim_that_is_never_released_ends_the_member_without_giving_the_shard_up(
    wire: FakeWire, listener: Recorder
) -> None:
    wire.put(owned(1), owned(8))
    member = await join(listener)
    with member.hold(KEY):
        wire.put(outgoing(8))
        await sleep(25)
        assert list(member.shards) == [1]
        await sleep(25)
        assert listener.calls[2:] == ["stop 1 leaving", "failed deadline_exceeded"]
    with pytest.raises(MeshError, match="cannot stop shard orders/8: a claim is still held after 30 s"):
        await member.wait(0)
    assert not wire.acks and not wire.has_left


@pytest.mark.parametrize(
    ("error", "is_crash"),
    [
        *((error, True) for error in (ValueError(), SystemExit(1), SystemExit("bad job"))),
        *((error, False) for error in (KeyboardInterrupt(), asyncio.CancelledError(), SystemExit(), SystemExit(143))),
    ],
    ids=repr,
)
@virtual
async def test_only_a_failure_inside_the_block_is_a_crash(wire: FakeWire, error: BaseException, is_crash: bool) -> None:
    wire.put(owned(8))
    with pytest.raises(type(error)):
        async with await join():
            raise error
    assert (wire.has_crashed, wire.has_left) == (is_crash, not is_crash)
    assert any(beat.condition == v1.Presence.HANDING_OVER for beat in wire.heartbeats) != is_crash


@pytest.mark.parametrize("held_for", [20, 40])
@virtual
async def test_crash_keeps_the_lease_and_is_not_reported_while_a_claim_is_held(
    wire: FakeWire, listener: Recorder, held_for: int
) -> None:
    wire.put(owned(8))
    member = await join(listener)
    with member.hold(KEY):
        exiting = asyncio.create_task(member.__aexit__(ValueError, ValueError(), None))
        await sleep(15)
        wire.heartbeats.clear()
        await sleep(held_for - 15)
        assert {beat.condition for beat in wire.heartbeats} == {v1.Presence.BUSY}
        assert not member.claim(KEY) and not wire.has_crashed
    await exiting
    assert wire.has_crashed == ("stop 8 leaving" in listener.calls) == (held_for == 20)
    assert not wire.has_left
