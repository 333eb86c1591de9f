"""Routers, against a scripted node."""

import asyncio
from pathlib import Path

import pytest
from devmesh import PATIENCE, wait_for
from fake_node import FakeNode, begun, change, retryable, shard, snapshot

from meshkit import MeshError, NoOwner, NotOwner, Owner, Router, Token, aio, v1
from meshkit._clock import LEASE_CLOCK
from meshkit._feed import Update
from meshkit._router.shard_map import ShardMap


@pytest.fixture(autouse=True)
def _no_progress_needed(monkeypatch: pytest.MonkeyPatch) -> None:
    """The scripted node sends no progress messages."""
    for limit in ("_transport.watch.SILENCE_MIN", "_transport.call.ATTEMPT_TIMEOUT", "_router.follower._CONFIRMED_FOR"):
        monkeypatch.setattr(f"meshkit.{limit}", 10 * PATIENCE)


def test_answer_is_believed_after_a_suspend(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    node.reply("WatchShards", begun(), snapshot(5, shard("a")))
    with Router.connect("orders", context=node.context()) as router:
        assert not router.owner("key").believed
        monkeypatch.setattr("meshkit._router.LEASE_CLOCK", lambda: LEASE_CLOCK() + 10 * PATIENCE)
        assert router.owner("key").believed


def test_message_that_waited_during_a_pause_confirms_nothing(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    first = node.reply("WatchShards", begun(), snapshot(5, shard("a")))
    node.reply("WatchShards")
    with Router.connect("orders", context=node.context()) as router:
        monkeypatch.setattr("meshkit._clock.LEASE_CLOCK", lambda: LEASE_CLOCK() + 15)
        first.messages.put(change(6, shard("b", 2)))
        wait_for(lambda: router.error)
        assert router.owner("key") == Owner("a", ("a:80",), 0, Token(1, 1), believed=True)


def test_answer_is_believed_while_the_watch_is_broken_or_replays_old_changes(node: FakeNode) -> None:
    first = node.reply("WatchShards", begun(), snapshot(5, shard("a")))
    second = node.reply("WatchShards", begun())
    with Router.connect("orders", context=node.context()) as router:
        assert router.owner("key") == Owner("a", ("a:80",), 0, Token(1, 1), believed=False)
        first.messages.put(retryable("unavailable"))
        wait_for(lambda: router.owner("key").believed and router.error)
        second.messages.put(change(6, shard("b", 2)))
        wait_for(lambda: router.revision == 6 and not router.error)
        assert router.owner(b"key") == Owner("b", ("b:80",), 0, Token(1, 2), believed=True)
        second.messages.put(change(7, shard("c", 3)))
        second.messages.put(v1.WatchMessage(progress={}, revision=8, token="t8"))
        wait_for(lambda: router.owner("key") == Owner("c", ("c:80",), 0, Token(1, 3), believed=False))
        with pytest.raises(TypeError, match="bytes or str, not int"):
            router.owner(17)  # type: ignore[arg-type]
    with pytest.raises(MeshError, match="^closed"):
        router.owner("key")


def test_cached_map_resumes_and_never_goes_back(node: FakeNode, tmp_path: Path) -> None:
    cache = tmp_path / "new folder/map"
    node.reply("WatchShards", begun(epoch=2), snapshot(9, shard("b", 2)))
    Router.connect("orders", context=node.context(), cache=cache).close()
    node.reply("WatchShards", v1.Problem(code="compacted"))
    node.reply("WatchShards", begun(epoch=1), snapshot(20, shard("a", 3)))
    node.reply("WatchShards", begun(epoch=2), snapshot(8, shard("a", 3)))
    current = node.reply("WatchShards", begun(epoch=2))
    with Router.connect("orders", context=node.context(), cache=cache) as router:
        wait_for(lambda: len(node.requests["WatchShards"]) == 5)
        assert router.owner("key") == Owner("b", ("b:80",), 0, Token(2, 2), believed=True)
        current.messages.put(snapshot(10, shard("a", 1)))
        wait_for(lambda: router.revision == 10)
        assert router.owner("key").peer == "b"
    assert [request.message.token for request in node.requests["WatchShards"]] == ["", "t9", "", "", ""]


def test_diverged_history_drops_the_map_and_its_file(node: FakeNode, tmp_path: Path) -> None:
    cache = tmp_path / "map"
    first = node.reply("WatchShards", begun(epoch=2), snapshot(9, shard("b", 5)))
    second = node.reply("WatchShards")
    with Router.connect("orders", context=node.context(), cache=cache) as router:
        wait_for(cache.exists)
        first.messages.put(v1.Problem(code="diverged", detail="timeline 7 was cut off"))
        wait_for(lambda: not cache.exists())
        with pytest.raises(NoOwner, match="has dropped its map: timeline 7 was cut off"):
            router.owner("key")
        second.messages.put(begun(epoch=2))
        second.messages.put(snapshot(4, shard("a", 3)))
        assert router.call("key", lambda owner: (owner.peer, owner.token)) == ("a", Token(2, 3))


def test_cache_of_a_mesh_that_was_founded_anew_is_replaced(node: FakeNode, tmp_path: Path) -> None:
    cache = tmp_path / "map"
    node.reply("WatchShards", begun(epoch=7), snapshot(9, shard("b", 5)))
    Router.connect("orders", context=node.context(), cache=cache).close()
    node.reply("WatchShards", v1.Problem(code="diverged"))
    node.reply("WatchShards", begun(epoch=1), snapshot(4, shard("a")))
    with Router.connect("orders", context=node.context(), cache=cache) as router:
        wait_for(lambda: router.revision == 4)
        assert router.owner("key") == Owner("a", ("a:80",), 0, Token(1, 1), believed=False)


def test_unusable_cache_is_ignored(node: FakeNode, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    def connect(namespace: str, owner: str, cache: Path) -> None:
        node.reply("WatchShards", begun(), snapshot(5, shard(owner)))
        with Router.connect(namespace, context=node.context(), cache=cache) as router:
            assert router.owner("key").peer == owner

    file = tmp_path / "map"
    connect("users", "a", file)
    connect("orders", "b", file)
    assert "of namespace users" in caplog.text
    file.write_bytes(file.read_bytes().replace(b"b:80", b"x:80"))
    connect("orders", "c", file)
    assert "damaged" in caplog.text
    connect("orders", "d", tmp_path)
    assert "cannot write the cache file" in caplog.text


def test_call_retries_until_an_owner_accepts(node: FakeNode) -> None:
    stream = node.reply("WatchShards", begun(), snapshot(5, shard("")))
    moves = {"a": change(7, shard("b", 3)), "b": change(8, shard("c", 4))}

    def send(owner: Owner) -> Token:
        if owner.peer in moves:
            stream.messages.put(moves.pop(owner.peer))
        if owner.peer != "c":
            raise NotOwner if owner.peer == "a" else ConnectionRefusedError
        return owner.token

    with Router.connect("orders", context=node.context()) as router:
        with pytest.raises(MeshError, match="^deadline_exceeded.*orders/0 has no owner") as raised:
            router.call("key", send, timeout=0.05)
        assert isinstance(raised.value.__cause__, NoOwner)
        stream.messages.put(change(6, shard("a", 2)))
        assert router.call("key", send, PATIENCE) == Token(1, 4)
        with pytest.raises(ZeroDivisionError):
            router.call("key", lambda owner: 1 / owner.shard)


def test_async_router_bounds_a_hanging_call_and_leaves_no_task(node: FakeNode, tmp_path: Path) -> None:
    node.reply("WatchShards", retryable("unavailable"))
    node.reply("WatchShards", begun(), snapshot(5, shard("a")))

    async def main() -> None:
        async with await aio.Router.connect("orders", context=node.context(), cache=tmp_path / "map") as router:
            assert await router.call("key", lambda owner: asyncio.sleep(0, owner.peer)) == "a"
            with pytest.raises(MeshError, match="^deadline_exceeded"):
                await router.call("key", lambda _: asyncio.Event().wait(), timeout=0.05)
        with pytest.raises(MeshError, match="cannot load the map of orders within 0.1 s"):
            await aio.Router.connect("orders", context=node.context(), timeout=0.1)
        if others := asyncio.all_tasks() - {asyncio.current_task()}:
            assert not (await asyncio.wait(others, timeout=PATIENCE))[1]

    asyncio.run(main())


def test_async_call_leaves_an_owner_that_hangs_once_it_is_replaced(node: FakeNode) -> None:
    stream = node.reply("WatchShards", begun(), snapshot(5, shard("a")))

    async def send(owner: Owner) -> str:
        if owner.peer == "a":
            stream.messages.put(change(6, shard("b", 2)))
            await asyncio.Future()
        return owner.peer

    async def call() -> str:
        async with await aio.Router.connect("orders", context=node.context()) as router:
            return await router.call("key", send, PATIENCE)

    assert asyncio.run(call()) == "b"


def test_map_forgets_departed_peers() -> None:
    shards = ShardMap().updated(Update(1, shards=[shard("stays", number=1, count=2)]), "dev", 1, "")
    for revision in range(2, 1000):
        shards = shards.updated(Update(revision, shards=[shard(f"p{revision}", revision, count=2)]), "dev", 1, "")
        assert [shards.peers[number][0] for number in shards.owners] == [f"p{revision}", "stays"]
    assert len(shards.peers) <= 256
