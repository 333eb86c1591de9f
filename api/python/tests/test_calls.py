"""The rules of a call, against scripted nodes."""

import asyncio
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing
from pathlib import Path

import grpc
import pytest
from devmesh import PATIENCE, DevMesh, wait_for
from fake_node import RPCS, FakeNode, begun, change, retryable, shard, snapshot

from meshkit import Client, Context, MeshError, aio, v1
from meshkit._member.options import Options
from meshkit._member.wire import ClientWire
from meshkit._transport import call, target, watch
from meshkit._transport.attempt import Attempt


@pytest.fixture(autouse=True)
def _no_retries_after_stalls(monkeypatch: pytest.MonkeyPatch) -> None:
    """These tests count requests, so a stalled machine must not cause another attempt."""
    monkeypatch.setattr(call, "ATTEMPT_TIMEOUT", PATIENCE)
    monkeypatch.setattr(watch, "SILENCE_MIN", PATIENCE)
    monkeypatch.setattr("meshkit._transport.attempt.CONNECT_TIMEOUT", PATIENCE)
    monkeypatch.setattr("meshkit._transport.probe.CONNECT_TIMEOUT", PATIENCE)


def keys(*nodes: FakeNode) -> list[str]:
    return [request.message.idempotency_key for node in nodes for request in node.requests["CordonPeer"]]


def routing(east: FakeNode, west: FakeNode, sender: str, active: str, epoch: int, root: str = "r1") -> v1.Routing:
    table = v1.Routing(version=epoch, root=root, epoch=epoch, active=active, answered_by=sender)
    table.clusters.add(id="east", endpoints=[east.endpoint])
    table.clusters.add(id="west", endpoints=[west.endpoint])
    return table


def test_scoped_methods_exist_in_the_contract() -> None:
    assert {*target.CLUSTER_LOCAL, *target.ANY_ROLE} <= RPCS.keys()


def test_mutation_keeps_one_key_and_remembers_the_leader(node: FakeNode, other: FakeNode) -> None:
    node.reply("CordonPeer", retryable("unavailable"))
    node.reply("CordonPeer", retryable("not_leader", leader={"api": other.endpoint}))
    request = v1.CordonPeerRequest(id="a")
    with Client(node.context()) as client:
        client.cordon_peer(request)
        client.cordon_peer(request)
    first, second = keys(other)
    assert keys(node) == [first, first]
    assert first != second and len(first) == 26


def test_redirects_never_move_the_token_out_of_tls(mesh: DevMesh, other: FakeNode) -> None:
    key, cert = ((mesh.data_dir / f"dev-1/node-1/node.{kind}").read_bytes() for kind in ("key", "crt"))
    secure = FakeNode(grpc.ssl_server_credentials([(key, cert)]))
    secure.reply("CordonPeer", retryable("not_leader", leader={"api": other.endpoint}))
    secure.reply("CordonPeer", retryable("not_active", active_cluster="west", endpoints=[other.endpoint], epoch=2))
    with Client(secure.context(ca=mesh.data_dir / "ca.crt", token="secret")) as client:
        client.cordon_peer()
    secure.stop()
    assert len(keys(secure)) == 3 and not other.requests


def test_change_without_key_is_repeated_only_if_it_was_not_applied(node: FakeNode, other: FakeNode) -> None:
    node.stop()
    other.reply("RemoveMember", retryable("unavailable", unchanged=True))
    other.reply("RemoveMember", retryable("unavailable"))
    with Client(node.context(other)) as client, pytest.raises(MeshError, match="may have been applied") as raised:
        client.remove_member()
    assert raised.value.outcome_unknown and not raised.value.retryable
    assert len(other.requests["RemoveMember"]) == 2


@pytest.mark.parametrize(
    ("code", "is_unknown"), [("not_found", False), ("scope_missing", True), ("idempotency_key_expired", True)]
)
def test_only_a_stored_refusal_settles_an_unknown_outcome(node: FakeNode, code: str, is_unknown: bool) -> None:
    node.reply("CordonPeer", retryable("unavailable"))
    node.reply("CordonPeer", v1.Problem(code=code))
    with Client(node.context()) as client, pytest.raises(MeshError, match=code) as raised:
        client.cordon_peer()
    assert (raised.value.outcome_unknown, raised.value.idempotency_key) == (is_unknown, keys(node)[0])


def test_slow_clock_switches_to_a_key_without_time(node: FakeNode) -> None:
    node.reply("CordonPeer", v1.Problem(code="idempotency_key_expired"))
    with Client(node.context()) as client:
        client.cordon_peer()
    assert [key.startswith("sdk-") for key in keys(node)] == [False, True]


def test_response_after_the_cluster_lease_is_not_trusted(node: FakeNode) -> None:
    node.reply("CordonPeer", v1.Peer(id="late"), headers={"mesh-lease-ms": "0"})
    node.reply("CordonPeer", v1.Peer(id="confirmed"))
    with Client(node.context()) as client:
        assert client.cordon_peer().id == "confirmed"


def test_suspend_during_a_call_counts_against_the_cluster_lease(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshkit._transport.attempt.LEASE_CLOCK", lambda: 7200 * len(node.requests["CordonPeer"]))
    node.reply("CordonPeer", v1.Peer(id="late"), headers={"mesh-lease-ms": "3600000"})
    node.reply("CordonPeer", v1.Peer(id="confirmed"))
    with Client(node.context()) as client:
        assert client.cordon_peer().id == "confirmed"


def test_refused_token_is_read_again_from_its_file(node: FakeNode, tmp_path: Path) -> None:
    (tmp_path / "token").write_text("old")
    with Client(node.context(token_file=tmp_path / "token")) as client:
        (tmp_path / "token").write_text("new")
        node.reply("GetPeer", v1.Problem(code="credential_expired"))
        client.get_peer()
        client.get_peer(token="own")
    sent = [request.headers["authorization"] for request in node.requests["GetPeer"]]
    assert sent == ["Bearer old", "Bearer new", "Bearer own"]


def test_hanging_call_ends_at_its_deadline_or_on_close(node: FakeNode) -> None:
    node.reply("GetPeer")
    node.reply("GetShard")
    with ThreadPoolExecutor() as threads, Client(node.context()) as client:
        hanging = threads.submit(client.get_shard)
        wait_for(lambda: node.requests["GetShard"])
        with pytest.raises(MeshError, match="the timeout is 0.1 s"):
            client.get_peer(timeout=0.1)
        assert not hanging.done()
    with pytest.raises(MeshError, match="^closed"):
        hanging.result()


def test_hanging_call_follows_a_failover_but_member_calls_stay_home(node: FakeNode, other: FakeNode) -> None:
    node.routing = routing(node, other, "east", active="east", epoch=1)
    other.routing = routing(node, other, "west", active="west", epoch=2)
    node.reply("CordonPeer")
    with Client(node.context()) as client:
        client.get_peer()
        client.cordon_peer()
        client.remove_member()
        client.cordon_peer()
    assert [request.headers["mesh-root-timeline"] for request in other.requests["CordonPeer"]] == ["r1", "r1"]
    assert not other.requests["RemoveMember"]


def test_response_of_a_superseded_cluster_is_rejected(node: FakeNode, other: FakeNode) -> None:
    node.routing = routing(node, other, "east", active="west", epoch=2)
    other.routing = routing(node, other, "west", active="west", epoch=2)
    node.reply("GetPeer", v1.Peer(id="stale"), headers={"mesh-epoch": "1"})
    other.reply("GetPeer", v1.Peer(id="current"), headers={"mesh-epoch": "2"})
    with Client(node.context()) as client:
        assert client.get_peer().id == "current"


def test_cluster_founded_anew_does_not_stand_in_for_the_mesh(node: FakeNode, other: FakeNode) -> None:
    node.routing = routing(node, other, "east", active="east", epoch=1)
    with Client(node.context(other)) as client:
        client.get_peer()
        other.routing = routing(node, other, "west", active="west", epoch=2)
        node.routing = routing(node, other, "east", active="east", epoch=9, root="r2")
        other.reply("GetPeer", v1.Peer(id="ours"))
        assert client.get_peer().id == "ours"


def test_watch_resumes_without_repeating_a_partial_snapshot(node: FakeNode, other: FakeNode) -> None:
    node.reply("WatchShards", begun(), snapshot(4, shard("a"), last=False), retryable("unavailable"))
    other.reply("WatchShards", begun(), snapshot(5, shard("a")), v1.Problem(code="credential_expired"))
    node.reply("WatchShards", begun(), change(6, shard("b")), change(6, shard("b")))
    revisions = []

    async def follow() -> None:
        async with aio.Client(node.context(other)) as client:
            async for message in client.watch_shards():
                revisions.append(message.revision)

    with pytest.raises(MeshError, match="revision 6 after 6"):
        asyncio.run(follow())
    assert list(filter(None, revisions)) == [5, 6]
    assert [request.message.token for request in node.requests["WatchShards"]] == ["", "t5"]


def test_silent_watch_moves_to_another_node(node: FakeNode, other: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    node.reply("WatchShards", begun(mesh="first"), retryable("unavailable"))
    other.reply("WatchShards", begun(mesh="silent"))
    last = node.reply("WatchShards", begun(mesh="last"))
    # The limit is read before each stream opens. Only the second stream gets a short one.
    limits = iter([0.05, PATIENCE, PATIENCE])
    with Client(node.context(other)) as client:
        messages = client.watch_shards(on_meta=lambda _: monkeypatch.setattr(watch, "SILENCE_MIN", next(limits)))
        assert any(message.begun.mesh == "last" for message in messages)
        last.messages.put(v1.Problem(code="compacted"))
        with pytest.raises(MeshError, match="^compacted"):
            next(messages)


def test_peer_replaces_its_watch_at_another_node(node: FakeNode, other: FakeNode) -> None:
    async def watch_twice() -> None:
        wire = ClientWire(node.context(other), Options("orders", "a:1", exit_proof=False))
        for _ in range(2):
            node.reply("WatchShards", begun())
            other.reply("WatchShards", begun())
            async with aclosing(wire.watch("a", "", 0)) as events:
                await anext(events)
        await wire.close()

    asyncio.run(watch_twice())
    assert [len(one.requests["WatchShards"]) for one in (node, other)] == [1, 1]


def test_watch_may_be_silent_for_three_of_the_intervals_that_its_node_names(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    node.reply("WatchShards", v1.WatchMessage(begun={"progress_interval": {"seconds": 10}}), snapshot(5))
    limits, read = [], Attempt.read

    def recording_read(self: Attempt[v1.WatchMessage], limit: float) -> object:
        limits.append(limit)
        return read(self, limit)

    monkeypatch.setattr(watch, "SILENCE_MIN", 20)
    monkeypatch.setattr(Attempt, "read", recording_read)
    with Client(node.context()) as client:
        assert any(message.revision == 5 for message in client.watch_shards())
    assert limits[:2] == [20, 30]


@pytest.mark.parametrize(("silence_max", "kept"), [(PATIENCE, 1), (0, 0)])
def test_timeout_drops_a_connection_only_after_long_silence(
    monkeypatch: pytest.MonkeyPatch, silence_max: float, kept: int
) -> None:
    monkeypatch.setattr("meshkit._transport.pool._SILENCE_MAX", silence_max)
    with (
        socket.create_server(("127.0.0.1", 0)) as mute,
        Client(Context((f"http://127.0.0.1:{mute.getsockname()[1]}",))) as client,
    ):
        with pytest.raises(MeshError, match="cannot connect.*timed out") as raised:
            client.remove_member(timeout=0.05)
        assert not raised.value.outcome_unknown
        assert len(client._inner._session.pool._open) == kept
