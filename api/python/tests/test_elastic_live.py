"""Elastic namespaces against the built programs: splits and merges under traffic, and a hot key behind the middleware."""

import os
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path
from random import Random
from typing import Any

import pytest
from devmesh import PATIENCE, DevMesh, wait_for
from test_asgi import HOP, UVICORN, Service, call

from meshkit import Client, Member, NotOwner, Owner, Router, Shard, StopReason, Token, key_hash, v1

RESIZES = int(os.environ.get("MESHKIT_RESIZES", "100"))
KEYS = [f"key-{number}" for number in range(200)]


class Counters:
    """Keeps its counts only in memory, so that a stop loses them."""

    def __init__(self) -> None:
        self.shards: dict[Shard, dict[str, int]] = {}
        self.stops: list[StopReason] = []

    def attach(self, member: Member) -> None:
        self.member = member

    def start(self, shard: Shard) -> None:
        self.shards[shard] = {}

    def stop(self, shard: Shard, token: Token, why: StopReason) -> None:
        self.stops.append(why)
        del self.shards[shard]

    def resize(self, old: dict[Shard, Token], new: dict[Shard, Token]) -> None:
        counts = {key: count for shard in old for key, count in self.shards.pop(shard).items()}
        for shard in new:
            self.shards[shard] = {key: count for key, count in counts.items() if shard.contains(key)}

    def increment(self, key: str) -> tuple[int, Token]:
        with self.member.hold(key) as claim:
            if claim is None:
                raise NotOwner
            counts = self.shards[claim.shard]
            before = counts.get(key, 0)
            os.sched_yield()
            counts[key] = before + 1
            return before + 1, claim.token


def resize_at_random(admin: Client, name: str, random: Random) -> None:
    shards = sorted(admin.iter_shards(v1.ListShardsRequest(namespace=name)), key=lambda shard: shard.range.first)
    neighbours = [(left, right) for left, right in pairwise(shards) if left.owner == right.owner]
    if neighbours and random.random() < 0.6:
        left, right = random.choice(neighbours)
        admin.merge_shards(v1.MergeShardsRequest(namespace=name, shard=left.shard, other=right.shard))
    else:
        shard = random.choice([shard for shard in shards if shard.range.first != shard.range.last])
        keys = [key for key in KEYS if shard.range.first <= f"{key_hash(key):016x}" <= shard.range.last]
        admin.split_shard(v1.SplitShardRequest(namespace=name, shard=shard.shard, key=random.choice([*keys[:1], ""])))


@pytest.mark.long
def test_splits_and_merges_under_traffic_lose_no_entry_and_fail_no_call(mesh: DevMesh) -> None:
    name, done = f"s{os.urandom(4).hex()}", threading.Event()
    servers = {f"{name}-{port}": Counters() for port in (1, 2)}

    def write(keys: list[str]) -> int:
        tokens, rounds = dict.fromkeys(keys, Token(0, 0)), 0
        while not done.wait(0.002):
            rounds += 1
            for key in keys:

                def send(owner: Owner, key: str = key) -> tuple[int, Token]:
                    return servers[owner.peer].increment(key)

                count, token = router.call(key, send, PATIENCE)
                assert count == rounds and token >= tokens[key]
                tokens[key] = token
        return rounds

    with ExitStack() as stack:
        admin = stack.enter_context(Client(mesh.context))
        admin.create_namespace(v1.CreateNamespaceRequest(id=name, service=name))
        for peer, counters in servers.items():
            stack.enter_context(Member.join(name, f"127.0.0.1:{peer[-1]}", counters, name=peer, context=mesh.context))
        wait_for(lambda: [len(counters.member.shards) for counters in servers.values()] == [8, 8])
        admin.set_namespace_policy(v1.SetNamespacePolicyRequest(id=name, rebalance={"enabled": False}))
        for counters in servers.values():
            counters.stops.clear()
        router = stack.enter_context(Router.connect(name, context=mesh.context))
        pool = stack.enter_context(ThreadPoolExecutor(4))
        stack.callback(done.set)
        writers, random = [pool.submit(write, KEYS[part::4]) for part in range(4)], Random(1)
        for _ in range(RESIZES):
            resize_at_random(admin, name, random)
        shards = admin.iter_shards(v1.ListShardsRequest(namespace=name))
        final = {(shard.shard, shard.token.shard_epoch) for shard in shards}

        def served() -> set[tuple[int, int]]:
            return {(shard, token[1]) for one in servers.values() for shard, token in one.member.shards.items()}

        wait_for(lambda: served() == final)
        done.set()
        rounds = [writer.result() for writer in writers]
        counts = {key: count for one in servers.values() for part in one.shards.values() for key, count in part.items()}
        assert counts == {key: rounds[at % 4] for at, key in enumerate(KEYS)} and min(rounds) > 1
        assert [counters.stops for counters in servers.values()] == [[], []]


@pytest.mark.long
def test_hot_key_is_isolated_and_read_from_readers_through_the_middleware(tmp_path: Path) -> None:
    done, hot = threading.Event(), f"{key_hash('hot'):016x}"

    def inspect(address: str, *headers: tuple[str, str]) -> dict[str, Any]:
        found = call(address, "GET /inspect/hot", *headers).json()
        return {**dict(found["headers"]), "pid": found["pid"]}

    def load(address: str) -> None:
        random = Random(1)
        while not done.wait(0.002):
            assert call(address, f"GET /inspect/{random.choice(['hot', 'hot', 'hot', random.random()])}").status == 200

    with DevMesh(tmp_path) as mesh, ExitStack() as stack:
        mesh.cli("config", "set", "rebalance.ramp=0s", "--yes")
        service = Service(mesh, tmp_path, stack, shards=0)
        service.admin.set_namespace_policy(v1.SetNamespacePolicyRequest(id=service.name, readers_max=2))
        entry, *_ = [server.address() for server in [service.start(UVICORN, READS="GET:/inspect") for _ in range(3)]]
        loader = stack.enter_context(ThreadPoolExecutor(1)).submit(load, entry)
        stack.callback(done.set)

        def hot_shard() -> v1.Shard:
            assert not loader.done(), loader.result()
            return service.admin.locate_shard(v1.LocateShardRequest(namespace=service.name, key="hot"))

        wait_for(lambda: hot_shard().range == v1.HashRange(first=hot, last=hot))
        wait_for(lambda: len(hot_shard().readers) == 2)
        wait_for(lambda: len({inspect(entry)["pid"] for _ in range(30)}) == 3)

        replies = [inspect(entry, ("Mesh-Reader", "forged")) for _ in range(90)]
        assert {reply["mesh-range"] for reply in replies} == {f"{hot}-{hot}"}
        assert {(reply.get("mesh-reader"), "mesh-token" in reply) for reply in replies} == {("1", False), (None, True)}
        assert min(Counter(reply["pid"] for reply in replies).values()) >= 10
        # Writes keep one owner, and a reader refuses one that reaches it.
        owner = next(reply["pid"] for reply in replies if "mesh-token" in reply)
        assert {call(entry, "POST /count/hot").json()["pid"] for _ in range(20)} == {owner}
        reader = service.peers()[hot_shard().readers[0]]
        assert call(reader, "POST /count/hot", HOP).status == 421 and inspect(reader, HOP)["mesh-reader"] == "1"
        done.set()
        loader.result()
