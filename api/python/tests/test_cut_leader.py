"""A peer that reaches a follower, but not the leader, against scripted nodes."""

import asyncio
import socket
from collections.abc import Iterator

import pytest
from devmesh import PATIENCE
from fake_node import FakeNode, retryable

from meshkit import aio, v1
from meshkit._transport.nodes import Role


@pytest.fixture
def dead() -> Iterator[str]:
    """An endpoint that refuses connections."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{closed.getsockname()[1]}"


def redirect(node: FakeNode, leader: str) -> None:
    node.reply("Heartbeat", retryable("not_leader", leader={"api": leader}))


def forwarded(node: FakeNode) -> list[bool]:
    """Returns, for each heartbeat that a node has got, if it asked to be forwarded."""
    return [request.headers.get("mesh-route") == "forward" for request in node.requests["Heartbeat"]]


def test_follower_forwards_until_a_probe_reaches_the_leader(node: FakeNode, other: FakeNode) -> None:
    # A reply without a message never ends.
    other.reply("Heartbeat")
    redirect(node, other.endpoint)

    async def main() -> None:
        async with aio.Client(other.context(node))._with_role(Role.PEER) as client:
            await client.heartbeat(v1.HeartbeatRequest(), attempt_timeout=2)
            assert forwarded(node) == [False, True]

            while client._session.directory.silences.duration(other.endpoint) is not None:
                await asyncio.sleep(0.01)
            redirect(node, other.endpoint)
            for _ in range(2):
                await client.heartbeat(v1.HeartbeatRequest(), attempt_timeout=PATIENCE)

    asyncio.run(asyncio.wait_for(main(), PATIENCE))
    assert forwarded(node) == [False, True, False]
    assert forwarded(other) == [False, False, False]


def test_peer_goes_straight_to_a_new_leader_although_the_old_one_stays_silent(
    node: FakeNode, other: FakeNode, dead: str
) -> None:
    redirect(node, dead)
    redirect(node, dead)
    node.reply("Heartbeat", v1.HeartbeatResponse())
    redirect(node, other.endpoint)

    async def main() -> None:
        async with aio.Client(node.context())._with_role(Role.PEER) as client:
            for _ in range(3):
                await client.heartbeat(v1.HeartbeatRequest(), attempt_timeout=PATIENCE)

    asyncio.run(main())
    assert forwarded(node) == [False, False, True, False]
    assert forwarded(other) == [False, False]
