"""Routers of elastic namespaces, against a scripted node."""

import asyncio
import sys
from collections import Counter
from hashlib import sha256
from itertools import count, pairwise
from pathlib import Path
from random import Random

import pytest
from devmesh import PATIENCE, wait_for
from fake_node import FakeNode, begun, change, ranged, shard, snapshot
from test_router import _no_progress_needed  # noqa: F401 - a fixture

from meshkit import MeshError, NoOwner, NotOwner, Owner, Reader, Router, Token, aio, key_hash, v1
from meshkit._feed import Update
from meshkit._router.shard_map import ShardMap

LAST = 2**64 - 1
HOT = key_hash("hot")
WHOLE = ranged(0, 0, LAST)
AROUND_HOT = ranged(1, 0, HOT - 1, "a", 6), ranged(2, HOT, HOT, "a", 6), ranged(3, HOT + 1, LAST, "a", 6)


def updated(shards: ShardMap, update: Update) -> ShardMap:
    return shards.updated(update, "dev", 1, "")


def test_split_keeps_the_namespace_and_raises_the_token(node: FakeNode) -> None:
    stream = node.reply("WatchShards", begun(), snapshot(5, WHOLE))
    with Router.connect("orders", context=node.context()) as router:
        assert node.requests["WatchShards"][0].message.accepts_ranges
        assert router.owner("hot") == Owner("a", ("a:80",), 0, Token(1, 1), believed=False)
        stream.messages.put(change(6, *AROUND_HOT, removed=[WHOLE]))
        wait_for(lambda: router.owner("hot")[2:4] == (2, Token(1, 6)))
        assert {router.owner(str(key)).shard for key in range(100)} == {1, 3}
        stream.messages.put(change(7, removed=AROUND_HOT[1:2]))
        wait_for(lambda: router.revision == 7)
        with pytest.raises(NoOwner, match="no shard for the key"):
            router.owner("hot")
        assert router.owner("cold").peer == "a"


def test_random_splits_and_merges_match_a_model_and_never_change_a_published_map() -> None:
    random, model = Random(1), [(0, 0, LAST)]
    shards = updated(ShardMap(), Update(1, True, [WHOLE]))
    for revision in range(2, 500):
        at = random.randrange(len(model))
        old = model[at : at + random.choice([1, 2, 2])]
        first, last = old[0][1], old[-1][2]
        cuts = {first + 1, last, random.randint(first, last)} if len(old) == 1 or len(model) < 20 else set()
        bounds = sorted({first, last + 1} | cuts)
        used = {number for number, _, _ in model}
        free = (number for number in count() if number not in used)
        new = [(next(free), start, end - 1) for start, end in pairwise(bounds)]
        added = [ranged(*one, "a", revision) for one in random.sample(new, len(new))]
        before, shards = shards, updated(shards, Update(revision, shards=added, removed=[ranged(*one) for one in old]))
        assert [before.locate(start)[1] for _, start, _ in old] == [number for number, _, _ in old]
        model[at : at + len(old)] = new
        assert shards.is_complete()
        assert all(shards.locate(start)[1] == number == shards.locate(end)[1] for number, start, end in model)


def test_snapshot_replaces_all_ranges_whatever_their_numbers() -> None:
    shards = updated(ShardMap(), Update(6, True, list(AROUND_HOT)))
    shards = updated(shards, Update(9, True, [ranged(1, 10, LAST, "b", 9), ranged(3, 0, 9, "b", 8)]))
    assert (list(shards.firsts), list(shards.numbers), list(shards.shard_epochs)) == ([0, 10], [3, 1], [8, 9])


@pytest.mark.parametrize("is_snapshot", [False, True])
def test_update_that_would_lower_a_token_is_ignored_whole(is_snapshot: bool) -> None:
    shards = updated(ShardMap(), Update(6, True, list(AROUND_HOT)))
    older = [ranged(4, 0, 9, "b", 7), ranged(5, 10, LAST, "b", 5)]
    shards = updated(shards, Update(7, is_snapshot, older, [] if is_snapshot else list(AROUND_HOT)))
    assert list(shards.numbers) == [1, 2, 3] and shards.is_complete()


def test_namespace_that_is_created_again_may_change_its_kind() -> None:
    fixed = [shard("b", 7, number, count=2) for number in range(2)]
    shards = updated(updated(ShardMap(), Update(1, True, [WHOLE])), Update(2, removed=[WHOLE]))
    shards = updated(shards, Update(7, shards=fixed))
    assert shards.is_complete() and shards.locate(LAST) == (1, 1)
    shards = updated(updated(shards, Update(8, removed=fixed)), Update(9, shards=list(AROUND_HOT[:2])))
    assert not shards.is_complete() and shards.locate(HOT)[1] == 2


@pytest.mark.parametrize(("first", "last"), [("0" * 15, "f" * 16), ("1" * 16, "0" * 16), ("0x" + "0" * 14, "f" * 16)])
def test_invalid_range_is_refused(first: str, last: str) -> None:
    with pytest.raises(MeshError, match="invalid range"):
        updated(ShardMap(), Update(1, True, [v1.Shard(range={"first": first, "last": last})]))


def test_cache_file_keeps_ranges_and_readers_and_a_fixed_map_keeps_version_1(node: FakeNode, tmp_path: Path) -> None:
    def write(name: str, *shards: v1.Shard) -> bool:
        """Returns true if the file has version 1."""
        node.reply("WatchShards", begun(), snapshot(7, *shards))
        Router.connect("orders", context=node.context(), cache=tmp_path / name).close()
        data = (tmp_path / name).read_bytes()
        return sha256(f"meshkit python map 1 {sys.byteorder}".encode() + data[32:]).digest() == data[:32]

    assert write("fixed", shard("a"))
    assert not write("elastic", AROUND_HOT[0], ranged(2, HOT, HOT, "a", 6, "b"), AROUND_HOT[2])
    with Router.connect("orders", context=node.context(), cache=tmp_path / "elastic") as router:
        assert router.owner("hot") == Owner("a", ("a:80",), 2, Token(1, 6), believed=True)
        assert {router.reader("hot").peer for _ in range(100)} == {"a", "b"}


def test_reads_spread_over_the_owner_and_its_current_readers(node: FakeNode) -> None:
    stream = node.reply("WatchShards", begun(), snapshot(5, ranged(0, 0, LAST, "a", 1, "b", "c")))
    with Router.connect("orders", context=node.context()) as router:
        picks = Counter(router.reader("hot") for _ in range(3000))
        assert picks.keys() == {Reader(peer, (f"{peer}:80",), 0, peer == "a", False) for peer in "abc"}
        assert min(picks.values()) > 800
        moved = change(6, ranged(0, 0, LAST, "", 2, "c"))
        moved.unit.endpoint_changes.add(peer="c", endpoints=["c:81"])
        stream.messages.put(moved)
        wait_for(lambda: router.revision == 6)
        assert {router.reader("hot").endpoints for _ in range(100)} == {("c:81",)}


def test_call_read_falls_back_to_the_owner(node: FakeNode) -> None:
    attempts: list[str] = []

    def send(reader: Reader) -> str:
        attempts.append(reader.peer)
        if not reader.is_owner:
            raise NotOwner if reader.peer == "b" else ConnectionRefusedError
        return reader.peer

    async def send_async(reader: Reader) -> str:
        return send(reader)

    async def call_async() -> None:
        async with await aio.Router.connect("orders", context=node.context()) as router:
            assert {await router.call_read("hot", send_async) for _ in range(100)} == {"a"}

    def call_blocking() -> None:
        with Router.connect("orders", context=node.context()) as router:
            assert {router.call_read("hot", send) for _ in range(100)} == {"a"}

    for call in (call_blocking, lambda: asyncio.run(call_async())):
        node.reply("WatchShards", begun(), snapshot(5, ranged(0, 0, LAST, "a", 1, "b", "c")))
        call()
        assert set(attempts) == set("abc") and all("a" in pair for pair in pairwise(attempts))
        attempts.clear()


def test_async_read_leaves_a_reader_that_hangs_once_it_is_removed(node: FakeNode) -> None:
    stream = node.reply("WatchShards", begun(), snapshot(5, ranged(0, 0, LAST, "", 1, "b")))

    async def send(reader: Reader) -> str:
        if reader.peer == "b":
            stream.messages.put(change(6, ranged(0, 0, LAST, "a", 2)))
            await asyncio.Future()
        return reader.peer

    async def call() -> str:
        async with await aio.Router.connect("orders", context=node.context()) as router:
            return await router.call_read("hot", send, PATIENCE)

    assert asyncio.run(call()) == "a"
