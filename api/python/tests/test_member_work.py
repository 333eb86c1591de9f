"""Streams as load, and the errors, latency and backlog of requests, in virtual time."""

from asyncio import sleep

from fake_wire import FakeWire, owned
from test_member_lifecycle import clock, join, virtual, wire  # noqa: F401 - fixtures
from test_member_ranges import HIGH, LEFT, PARENT, RIGHT, range_reports

from meshkit import aio, key_hash
from meshkit._member.work import Work

# ruff: noqa: F811 - the tests take the imported fixtures as parameters


def begin(member: aio.Member, key: object) -> Work:
    claim = member.claim(str(key))
    assert claim
    return member.begin(claim, str(key))


def telemetry(wire: FakeWire) -> list[int]:
    return [wire.heartbeats[-1].telemetry.get(name, -1) for name in ("errors_permille", "latency_p99_us", "backlog")]


@virtual
async def test_open_streams_and_their_messages_are_load_that_follows_a_split(wire: FakeWire) -> None:
    wire.put(PARENT)
    async with await join() as member:
        streams = [begin(member, HIGH) for _ in range(40)]
        for stream in streams * 2:
            stream.becomes_stream()
        wire.put(LEFT, RIGHT, removed=[0])
        await sleep(20)
        heaviest = range_reports(wire)[-1].range_loads[0]
        assert (heaviest.shard, heaviest.load, heaviest.octiles) == (2, 40, key_hash(HIGH).to_bytes(8, "big") * 7)
        assert telemetry(wire) == [-1, -1, 0]
        for _ in range(1200):
            streams[0].message()
            await sleep(0.01)
        assert wire.heartbeats[-1].load == 140
        for stream in streams * 2:
            stream.end()
        await sleep(15)
        assert wire.heartbeats[-1].load == 0


@virtual
async def test_errors_are_reported_while_they_last_and_expire_on_an_idle_peer(wire: FakeWire) -> None:
    wire.put(*(owned(number) for number in range(12)))
    async with await join() as member:
        for failed in (True, False, True):
            for request in range(60):
                begin(member, request % 5).answered(failed)
                await sleep(0.2)
            assert telemetry(wire) == [1000 * failed, 50_000, 0]
        member.report(telemetry={"backlog": 7})
        await sleep(70)
        assert telemetry(wire) == [-1, -1, 7]


@virtual
async def test_unanswered_requests_are_latency_even_if_their_clients_give_up(wire: FakeWire) -> None:
    wire.put(PARENT)
    async with await join() as member:
        waiting: list[Work] = []
        for _ in range(12):
            for work in waiting:
                work.end()
            waiting = [begin(member, key) for key in range(5)]
            await sleep(1)
        assert telemetry(wire) == [0, 2**20, 5]
        await sleep(100)
        assert telemetry(wire)[1] > 90e6


@virtual
async def test_two_bad_keys_with_most_requests_and_one_bad_moment_change_no_figure(wire: FakeWire) -> None:
    wire.put(PARENT)
    async with await join() as member:
        for second in range(30):
            for key in range(2, 5):
                begin(member, key).answered(second == 20)
            bad = [begin(member, request % 2) for request in range(100)]
            await sleep(1)
            for work in bad:
                work.answered(True)
            assert second < 12 or telemetry(wire)[:2] == [0, 50_000]
