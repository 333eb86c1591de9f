"""The history mark, by which a leader notices that its disks were rolled back."""

from asyncio import sleep

from fake_wire import FakeWire
from test_member_lifecycle import Recorder, join, listener, virtual, wire  # noqa: F401 - fixtures

# ruff: noqa: F811 - the tests take the imported fixtures as parameters


@virtual
async def test_last_history_mark_is_sent_with_every_heartbeat_and_rejoin(wire: FakeWire, listener: Recorder) -> None:
    wire.response.history_mark = b"mark"
    async with await join(listener):
        wire.response.history_mark = b""
        for errors in ({}, {"heartbeat": "unauthenticated"}, {}):
            wire.errors = errors
            await sleep(8)
            assert wire.heartbeats[-1].history_mark == b"mark"
        assert wire.joined_with_mark == b"mark"
