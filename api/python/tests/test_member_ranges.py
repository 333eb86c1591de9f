"""Splits, merges, readers and load by range in the asyncio member, against a scripted mesh in virtual time."""

import pickle
import struct
import sys
import threading
from asyncio import sleep
from typing import Any

import pytest
from fake_wire import STOPPING, FakeWire, owned, ranged
from test_member_lifecycle import HANGS, Recorder, clock, join, listener, virtual, wire  # noqa: F401 - fixtures

from meshkit import HashRange, MeshError, ReadClaim, Shard, Token, aio, key_hash, v1
from meshkit._keys import covering_ranges
from meshkit._member.meter import SAMPLES_MAX
from meshkit._member.ranges import RangeMap

# ruff: noqa: F811 - the tests take the imported fixtures as parameters

LAST, HALF = 2**64 - 1, 2**63
LOW, HIGH = (next(key for key in map(str, range(100)) if key_hash(key) >> 63 == half) for half in (0, 1))
PARENT, LEFT, RIGHT = ranged(0, 0, LAST), ranged(1, 0, HALF - 1, 5), ranged(2, HALF, LAST, 5)
LEFT_LEAVING = ranged(1, 0, HALF - 1, 5, status="MOVING", moving={"begun": 7, "to": "b", "step": STOPPING})
READ = ranged(0, 0, LAST, owner="b", readers=["a"])


class Resizer(Recorder):
    async def resize(self, old: dict[Shard, Token], new: dict[Shard, Token]) -> None:
        await self._run(
            "resize", *(",".join(f"{shard}@{token}" for shard, token in side.items()) for side in (old, new))
        )


def range_reports(wire: FakeWire) -> list[v1.HeartbeatRequest]:
    return [heartbeat for heartbeat in wire.heartbeats if heartbeat.range_loads]


@virtual
async def test_shard_knows_its_range_in_both_kinds_of_namespace(wire: FakeWire) -> None:
    wire.put(LEFT, *(owned(number, namespace="fixed") for number in range(12)))
    async with await join() as member:
        claim = member.claim(LOW)
        assert claim and claim == (Shard("orders", 1), Token(1, 5), False) and not member.claim(HIGH)
        shard = pickle.loads(pickle.dumps(claim.shard))
        assert shard.range == HashRange(0, HALF - 1) and shard.contains(LOW) and not shard.contains(HIGH)
        for key in map(str, range(100)):
            fixed = member.claim(key, namespace="fixed")
            assert fixed and [one for one in member.shards if not one.is_elastic and one.contains(key)] == [fixed.shard]


@virtual
async def test_without_a_listener_claims_swap_at_once_and_children_inherit_holds(wire: FakeWire) -> None:
    wire.put(PARENT)
    async with await join() as member:
        with member.hold(LOW):
            wire.put(LEFT, RIGHT, removed=[0])
            while (claim := member.claim(LOW)) and claim.shard == 0:
                await sleep(0.001)
            assert member.shards == {1: Token(1, 5), 2: Token(1, 5)}
            wire.put(LEFT_LEAVING)
            await sleep(5)
            assert not wire.acks and member.claim(HIGH)
        await sleep(1)
        assert wire.acks == [(1, STOPPING, False)]


@virtual
async def test_resize_waits_for_holds_and_refuses_claims_until_it_returns(wire: FakeWire) -> None:
    resizer = Resizer()
    resizer.script["resize"] = 2
    wire.put(PARENT)
    async with await join(resizer) as member:
        with member.hold(HIGH):
            wire.put(RIGHT, LEFT, removed=[0])
            await sleep(3)
            assert resizer.calls == ["start 0 1.1"] and not member.claim(LOW)
        await sleep(1)
        assert len(resizer.calls) == 2 and not member.claim(LOW)
        await sleep(2)
        assert list(member.shards) == [1, 2]
        wire.put(ranged(0, 0, LAST, 6), removed=[1, 2])
        await sleep(3)
        assert member.shards == {0: Token(1, 6)}
    assert resizer.calls[1:] == ["resize 0@1.1 1@1.5,2@1.5", "resize 1@1.5,2@1.5 0@1.6", "stop 0 leaving"]


@virtual
async def test_slow_start_does_not_prolong_the_wait_for_a_hold(wire: FakeWire) -> None:
    resizer = Resizer()
    resizer.script["start 1"] = 25
    wire.put(RIGHT)
    member = await join(resizer)
    wire.put(LEFT)
    await sleep(1)
    with member.hold(HIGH):
        wire.put(ranged(0, 0, LAST, 6), removed=[1, 2])
        await sleep(31)
    with pytest.raises(MeshError, match="a claim is still held after 30 s"):
        await member.wait(60)


@virtual
async def test_resizes_queue_behind_a_start_that_has_not_begun(wire: FakeWire) -> None:
    resizer = Resizer()
    resizer.script["follow 0"] = 3
    wire.put(READ)
    async with await join(resizer) as member:
        wire.put(PARENT)
        wire.put(LEFT, RIGHT, removed=[0])
        wire.put(ranged(0, 0, LAST, 6), removed=[1, 2])
        await sleep(3)
        assert resizer.calls[1:] == ["start 0 1.1", "resize 0@1.1 1@1.5,2@1.5", "resize 1@1.5,2@1.5 0@1.6"]
        assert member.shards == {0: Token(1, 6)}


@virtual
async def test_without_resize_children_start_and_move_only_after_the_parent_has_stopped(
    wire: FakeWire, listener: Recorder
) -> None:
    listener.script["stop 0"] = 5
    wire.put(PARENT)
    async with await join(listener):
        wire.put(LEFT, RIGHT, removed=[0])
        wire.put(LEFT_LEAVING)
        await sleep(4)
        assert listener.calls == ["start 0 1.1", "stop 0 resized"] and not wire.acks
        await sleep(2)
        assert listener.calls[2:] == ["start 2 1.5"] and wire.acks == [(1, STOPPING, False)]


@virtual
async def test_failed_stop_of_the_parent_blocks_the_move_of_its_child(wire: FakeWire, listener: Recorder) -> None:
    listener.script["stop 0"] = ValueError()
    wire.put(PARENT)
    async with await join(listener):
        wire.put(LEFT_LEAVING, RIGHT, removed=[0])
        await sleep(3)
        assert not wire.acks and [failure.shard for failure in wire.heartbeats[-1].failures] == [1, 2]
        # The mesh cancels the move, and tries it again.
        for shard in (LEFT, LEFT_LEAVING):
            wire.put(shard)
            await sleep(1)
        assert wire.acks == [(1, STOPPING, False)]
    assert wire.has_left


@virtual
async def test_stop_of_the_parent_from_before_a_rejoin_delays_its_children(wire: FakeWire, listener: Recorder) -> None:
    listener.script["stop 0"] = 20
    wire.put(PARENT)
    async with await join(listener):
        wire.errors["heartbeat"] = "not_found"
        await sleep(1)
        wire.errors.clear()
        wire.put(LEFT_LEAVING, RIGHT, removed=[0])
        await sleep(15)
        assert not wire.acks and len(listener.calls) == 2
        await sleep(10)
        assert wire.acks == [(1, STOPPING, False)] and listener.calls[2:] == ["start 2 1.5"]


@pytest.mark.parametrize("step", [ValueError(), HANGS])
@virtual
async def test_failed_resize_ends_the_member_and_acknowledges_no_move(wire: FakeWire, step: Any) -> None:
    resizer = Resizer()
    resizer.script["resize"] = step
    wire.put(PARENT)
    member = await join(resizer)
    wire.put(LEFT, RIGHT, removed=[0])
    wire.put(LEFT_LEAVING)
    with pytest.raises(MeshError, match="resize for shard orders/0"):
        await member.wait()
    assert resizer.calls[2:] == ["failed listener_failed"] and not wire.acks and not wire.has_left


@virtual
async def test_parent_that_failed_to_start_is_not_resized(wire: FakeWire) -> None:
    resizer = Resizer()
    resizer.script["start 1"] = ValueError()
    wire.put(LEFT, RIGHT)
    async with await join(resizer) as member:
        resizer.calls.clear()
        wire.put(ranged(0, 0, LAST, 6), removed=[1, 2])
        await sleep(0.2)
        assert resizer.calls == ["stop 2 resized", "start 0 1.6"] and list(member.shards) == [0]


@virtual
async def test_reader_grants_reads_between_follow_and_unfollow_and_never_a_token(
    wire: FakeWire, listener: Recorder
) -> None:
    listener.script["follow 0"] = 2
    wire.put(READ)
    async with await join(listener) as member:
        assert not member.claim_read(LOW)
        await sleep(2)
        with member.hold_read(LOW) as read, member.hold(LOW) as write:
            assert read == ReadClaim(Shard("orders", 0), True, False, key_hash(LOW))
            assert write is None and member.claim(LOW) is None and not member.shards
            wire.put(removed=[0])
            await sleep(3)
            assert listener.calls == ["follow 0 b"] and not member.claim_read(LOW)
        await sleep(1)
        assert listener.calls[1:] == ["unfollow 0"]


@virtual
async def test_reads_need_a_lease_a_successful_follow_and_more_than_a_replica(
    wire: FakeWire, listener: Recorder
) -> None:
    listener.script["follow 2"] = ValueError()
    replica = ranged(0, 0, LAST, namespace="copies", owner="b", replicas=["a"])
    wire.put(ranged(1, 0, HALF - 1, owner="b", readers=["a"]), ranged(2, HALF, LAST, owner="b", readers=["a"]), replica)
    async with await join(listener) as member:
        assert member.claim_read(LOW) and not member.claim_read(HIGH) and not member.claim_read(LOW, namespace="copies")
        clock().now += 10
        assert not member.claim_read(LOW)


@virtual
async def test_reader_that_becomes_the_owner_starts_without_unfollow(wire: FakeWire, listener: Recorder) -> None:
    wire.put(READ)
    async with await join(listener) as member:
        wire.put(ranged(0, 0, LAST, 2))
        await sleep(1)
        read = member.claim_read(LOW)
        assert read and not read.is_reader and member.claim(LOW)
    assert listener.calls == ["follow 0 b", "start 0 1.2", "stop 0 leaving"]


def serve(member: aio.Member, key: str, cost: float, *, read: bool = False) -> None:
    claim = member.claim_read(key) if read else member.claim(key)
    assert claim
    member.record(claim, cost)


@virtual
@pytest.mark.long
async def test_heartbeats_carry_load_by_range_and_equal_octiles_reveal_a_hot_key(wire: FakeWire) -> None:
    wire.put(LEFT, ranged(2, HALF, LAST, 9, owner="b", readers=["a"]))
    cold = [key for key in map(str, range(4000)) if key_hash(key) < HALF][:1400]
    async with await join() as member:
        for _ in range(12):
            for key in cold:
                serve(member, key, 1)
            # The hot key has few requests, but 40 % of the cost.
            for _ in range(20):
                serve(member, LOW, 1400 / 30, read=True)
            serve(member, HIGH, 100, read=True)
            await sleep(1)
        last = range_reports(wire)[-1]
        assert len(range_reports(wire)) == 3 and [hot.shard for hot in last.hottest] == [1]
        own, read = last.range_loads
        assert (own.shard, own.epoch, read.shard, read.epoch) == (1, 5, 2, 9)
        assert (own.load, own.read_load) == pytest.approx((2333, 933), rel=0.01)
        assert read.load == read.read_load == pytest.approx(100, abs=1) and last.load >= own.load + read.load
        octiles = struct.unpack(">7Q", own.octiles)
        assert octiles.count(key_hash(LOW)) >= 2 and sorted(octiles) == list(octiles) and octiles[-1] < HALF
        assert not read.octiles, "too few requests"
        await sleep(15)
        assert [(entry.load, entry.octiles) for entry in range_reports(wire)[-1].range_loads] == [(0, b"")] * 2


@virtual
async def test_owner_of_an_elastic_shard_reports_before_its_first_cost(wire: FakeWire) -> None:
    wire.put(PARENT)
    async with await join():
        await sleep(6)
        last = range_reports(wire)[-1]
        assert (last.load, last.capacity, len(last.range_loads)) == (0, 1_000_000, 1)


@pytest.mark.parametrize("namespace", ["orders", "n" * 63])
@virtual
@pytest.mark.long
async def test_report_and_samples_stay_bounded_for_any_number_of_keys(wire: FakeWire, namespace: str) -> None:
    width = 2**64 // 128
    wire.put(*(ranged(at, at * width, (at + 1) * width - 1, 2**50, namespace=namespace) for at in range(128)))
    async with await join() as member:
        for key in map(str, range(20_000)):
            claim = member.claim(key, namespace=namespace)
            assert claim
            member.record(claim, 1e9)
        await sleep(1)
        assert len(member._runner.shared.claims._meter._samples) == SAMPLES_MAX
        entries = range_reports(wire)[0].range_loads
        assert v1.HeartbeatRequest(range_loads=entries).ByteSize() <= 4096 and 16 < len(entries) <= 64
        assert any(entry.octiles for entry in entries) and not any(entry.octiles for entry in entries[16:])
        assert [entry.load for entry in entries] == sorted((entry.load for entry in entries), reverse=True)


def test_lookup_in_another_thread_never_misses_while_ranges_change() -> None:
    ranges, done, misses = RangeMap[int](), threading.Event(), []
    ranges.put(("orders", 0, 99), 1)

    def look_up() -> None:
        while not done.is_set():
            if ranges.get("orders", 70) is None:
                misses.append(70)

    interval, thread = sys.getswitchinterval(), threading.Thread(target=look_up)
    sys.setswitchinterval(1e-6)
    thread.start()
    try:
        for turn in range(30_000):
            ranges.put(("orders", 10, 20) if turn % 2 else ("orders", 0, 99), turn)
    finally:
        done.set()
        thread.join()
        sys.setswitchinterval(interval)
    assert not misses


def test_ranges_are_joined_across_their_smallest_gaps() -> None:
    ranges = [HashRange(*pair) for pair in [(50, 59), (0, 9), (10, 19), (25, 29)]]
    assert covering_ranges(ranges, 256) == [(0, 19), (25, 29), (50, 59)]
    assert covering_ranges(ranges, 2) == [(0, 29), (50, 59)]
    assert covering_ranges(ranges, 1) == [(0, 59)]
