"""The choice of nodes by peers and routers, with seeded randomness and a clock that the test moves."""

from collections import Counter
from random import Random
from time import monotonic

import pytest
from devmesh import wait_for
from fake_node import FakeNode, begun, retryable, shard, snapshot

from meshkit import Router, v1
from meshkit._transport.nodes import Nodes, Role

VOTERS = [f"https://v{number}:1" for number in (1, 2, 3)]


class Fixture:
    """A client of a cluster with three voters."""

    def __init__(self, seed: int, read_only: int) -> None:
        self.now = 0.0
        self.nodes = Nodes(Random(seed), lambda: self.now)
        self.read_only = [f"https://r{number}:1" for number in range(read_only)]
        self.respond(VOTERS[0])

    def respond(self, source: str) -> None:
        self.nodes.learn(source, v1.NodeEndpoints(cluster="east", voters=VOTERS, read_only=self.read_only))

    def settle(self, role: Role) -> list[str]:
        """Answers the probes that are due, and returns their endpoints."""
        probed = self.nodes.begin_probes(role, None, lambda _: True)
        for endpoint in probed:
            self.respond(endpoint)
        return probed

    def best(self) -> str | None:
        self.settle(Role.ROUTER)
        return self.nodes.better(Role.ROUTER, VOTERS[0])


@pytest.mark.long
def test_routers_spread_evenly_and_a_new_node_takes_only_its_share() -> None:
    counts: Counter[str | None] = Counter()
    moved = 0
    for seed in range(900):
        router = Fixture(seed, 3)
        counts[before := router.best()] += 1
        router.read_only.append("https://new:1")
        router.respond(VOTERS[0])
        assert router.best() in (before, "https://new:1")
        moved += router.best() != before
    assert all(250 < count < 350 for count in counts.values()) and 180 < moved < 270


def test_router_falls_back_to_the_next_read_only_node_then_to_voters_and_drifts_back() -> None:
    router = Fixture(1, 3)
    first = router.best()
    assert first
    router.nodes.mark_down(first)
    second, _ = router.nodes.preferred(Role.ROUTER, lambda _: False)
    router.nodes.mark_down(second)
    assert second != first and not router.nodes.preferred(Role.ROUTER, lambda _: False)
    router.now += 2
    assert router.best() == first


def test_unreachable_address_gets_no_call_and_few_probes() -> None:
    router, probes = Fixture(2, 1), 0
    for router.now in range(3600):
        assert not router.nodes.preferred(Role.ROUTER, lambda _: False)
        probes += len(router.nodes.begin_probes(Role.ROUTER, None, lambda _: False))
    assert 10 <= probes < 25


def test_peers_of_a_large_mesh_reconnect_over_many_seconds() -> None:
    reconnects: Counter[float] = Counter()
    for seed in range(300):
        peer = Fixture(seed, 0)
        peer.nodes.set_spread(2.5)
        peer.nodes.begin_probes(Role.PEER, None, lambda _: False)
        for peer.now in range(1, 33):
            reconnects[peer.now] += VOTERS[0] in peer.settle(Role.PEER)
        assert sorted(peer.nodes.preferred(Role.PEER, lambda _: True)) == VOTERS
    assert reconnects.total() == 300 and max(reconnects.values()) < 25


def test_new_peer_of_a_large_mesh_connects_to_the_other_voters_at_once() -> None:
    peer = Fixture(1, 0)
    peer.nodes.set_spread(2.5)
    assert sorted(peer.settle(Role.PEER)) == VOTERS[1:]


def test_refused_router_waits_for_the_retry_time_and_asks_its_next_node(node: FakeNode, other: FakeNode) -> None:
    node.reply("WatchShards", retryable("resource_exhausted", retry_after_ms=700))
    other.reply("WatchShards", begun(), snapshot(5, shard("a")))
    began = monotonic()
    with Router.connect("orders", context=node.context(other)) as router:
        assert monotonic() - began >= 0.7
        assert wait_for(lambda: router.owner("key")).peer == "a"
    assert len(node.requests["WatchShards"]) == 1
