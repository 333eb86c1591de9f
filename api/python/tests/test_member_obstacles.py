"""The obstacles and request counts in heartbeats, in virtual time."""

from asyncio import sleep
from itertools import count, islice

import pytest
from fake_wire import KEY, FakeWire, outgoing, owned
from test_member_lifecycle import Recorder, clock, join, listener, virtual, wire

from meshkit import aio, v1
from meshkit._member.work import Work

__all__ = ["listener", "wire"]


def reported(wire: FakeWire) -> str:
    """Describes the last heartbeat's obstacles, with the seconds for which each has lasted."""
    return ", ".join(
        f"{v1.Obstacle.Kind.Name(one.kind)} {one.shards} "
        + (f"lasted {one.lasted.seconds}" if one.HasField("lasted") else f"for {one.age.seconds}")
        for one in wire.heartbeats[-1].obstacles
    )


def begin(member: aio.Member, shard: int, keys: int) -> list[Work]:
    claims = ((member.claim(key), key) for key in map(str, count()))
    return list(islice((member.begin(claim, key) for claim, key in claims if claim and claim.shard == shard), keys))


def answer(requests: list[Work], failed: bool) -> None:
    for work in requests:
        work.answered(failed)


@pytest.mark.parametrize("cause", ["control plane", "paused"])
@virtual
async def test_lost_lease_has_a_cause_and_is_repeated_after_its_end(
    wire: FakeWire, cause: str, caplog: pytest.LogCaptureFixture
) -> None:
    wire.put(owned(8))
    async with await join():
        if cause == "paused":
            clock().now += 69.75
        else:
            wire.errors["heartbeat"] = "unavailable"
            await sleep(69.75)
            wire.errors.clear()
        await sleep(9)
        assert reported(wire) == ("STALLED [] lasted 70, " if cause == "paused" else "") + "NO_LEASE [] lasted 60"
        assert cause in wire.heartbeats[-1].obstacles[-1].detail
        await sleep(5)
    assert not reported(wire) and not wire.heartbeats[-1].HasField("requests") and not wire.has_failed
    assert caplog.text.count("lost its lease") == caplog.text.count("regained its lease") == 1


@virtual
async def test_shard_that_waits_for_its_old_stop_continues_the_outage(wire: FakeWire, listener: Recorder) -> None:
    wire.put(owned(8))
    listener.script = {"stop 8": 3.5}
    async with await join(listener):
        clock().now += 12
        await sleep(1.5)
        assert reported(wire).endswith("NO_LEASE [] lasted 2, STARTING [8] for 0")
        await sleep(3)
        assert reported(wire).endswith("STARTING [8] lasted 2")


@virtual
async def test_slow_start_and_a_move_that_waits_for_a_claim_are_obstacles(wire: FakeWire, listener: Recorder) -> None:
    wire.put(owned(7), owned(8), owned(9))
    listener.script = {"start 7": 3.2, "start 8": 3.4}
    async with await join(listener) as member:
        await sleep(2)
        assert reported(wire) == "STARTING [7, 8] for 2"
        await sleep(2)
        with member.hold(KEY):
            wire.put(outgoing(8))
            await sleep(3.75)
            assert reported(wire) == "HOLDING [8] for 3, STARTING [7, 8] lasted 3"
        await sleep(1)
        assert reported(wire).endswith("HOLDING [8] lasted 3")


@pytest.mark.parametrize(("is_total", "shards", "failed"), [(False, [0], 20), (True, [], 40)])
@virtual
async def test_failures_are_an_obstacle_of_the_shards_without_a_success(
    wire: FakeWire, is_total: bool, shards: list[int], failed: int
) -> None:
    wire.put(owned(0), owned(1))
    async with await join() as member:
        for _ in range(5):
            answer(begin(member, 0, 4), True)
            answer(begin(member, 1, 4), is_total)
            await sleep(1)
        assert reported(wire) == f"FAILING {shards} for 4"
        assert (wire.heartbeats[-1].requests.ended, wire.heartbeats[-1].requests.failed) == (40, failed)
        await sleep(12)
        assert reported(wire) == f"FAILING {shards} lasted 4"


@virtual
async def test_bad_key_is_an_obstacle_of_its_own_until_it_succeeds(wire: FakeWire) -> None:
    wire.put(owned(0), owned(1))
    async with await join() as member:
        await sleep(0.5)
        for _ in range(8):
            bad, *good = begin(member, 0, 3)
            answer(good, False)
            answer([bad], True)
            await sleep(1)
        assert reported(wire) == "KEY_FAILING [0] for 7"
        answer(begin(member, 0, 1), False)
        await sleep(1)
        assert reported(wire) == "KEY_FAILING [0] lasted 8"


@virtual
async def test_service_that_hangs_under_patient_clients_has_stalled(wire: FakeWire) -> None:
    wire.put(owned(0), owned(1))
    async with await join() as member:
        await sleep(0.5)
        answer(begin(member, 0, 1), False)
        requests = begin(member, 0, 3)
        await sleep(8)
        assert reported(wire) == "STALLED [] for 7"
        answer(requests, False)
        await sleep(2)
        assert reported(wire) == "STALLED [] lasted 8"


@virtual
async def test_only_streams_and_broken_uploads_are_left_out_when_their_client_leaves(wire: FakeWire) -> None:
    wire.put(owned(0), owned(1))
    async with await join() as member:
        answer(begin(member, 0, 1), False)
        for _ in range(8):
            for stream in (streams := begin(member, 0, 5)):
                stream.becomes_stream()
            uploads = begin(member, 1, 5)
            await sleep(1)
            for upload in uploads:
                upload.excuse()
            for work in streams + uploads:
                work.end()
        await sleep(2)
        counts = wire.heartbeats[-1].requests
        assert (reported(wire), counts.ended, counts.failed) == ("", 1, 0)


@virtual
async def test_clients_that_leave_at_once_are_counted_but_prove_no_outage(wire: FakeWire) -> None:
    wire.put(owned(0), owned(1))
    async with await join() as member:
        for _ in range(8):
            for work in begin(member, 0, 2) + begin(member, 1, 2):
                work.abandoned()
            await sleep(1)
        assert (reported(wire), wire.heartbeats[-1].requests.abandoned) == ("", 32)


@virtual
async def test_peer_that_ends_with_an_error_does_not_leave_cleanly(wire: FakeWire, listener: Recorder) -> None:
    listener.script["start 8"] = ValueError()
    await join(listener, end_on_failed_start=True)
    wire.put(owned(8))
    await sleep(5)
    assert wire.has_failed


@virtual
async def test_no_slow_success_excuses_a_client_that_gives_up(wire: FakeWire) -> None:
    wire.put(owned(0), owned(1))
    async with await join() as member:
        for _ in range(10):
            patient, *impatient = begin(member, 0, 4)
            await sleep(1)
            for work in impatient:
                work.abandoned()
            await sleep(1)
            patient.answered(False)
        await sleep(2)
        counts = wire.heartbeats[-1].requests
        assert (counts.ended, counts.failed, counts.abandoned, counts.server_errors) == (40, 30, 30, 0)
