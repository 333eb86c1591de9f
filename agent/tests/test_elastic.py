"""The hooks, the shards file, running requests and per-shard processes at a split."""

import json
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from agents import Service, describe_token, is_running, request
from devmesh import PATIENCE, wait_for
from meshkit import v1

HOOKS = ("--cache", "hooks", "--hooks", "http://127.0.0.1:{port}/hooks")


def create(service: Service) -> None:
    """Creates an elastic namespace whose shards only the test changes."""
    flags = ("--service", service.name, "--rebalance", "off", "--wait")
    service.mesh.cli("namespaces", "create", service.name, *flags)


def locate(service: Service) -> v1.Shard:
    return service.admin.locate_shard(v1.LocateShardRequest(namespace=service.name, key="k"))


def isolate(service: Service) -> tuple[v1.Shard, list[v1.Shard]]:
    """Gives the key `k` its own shard. Returns its former shard, and the three new ones."""
    parent = locate(service)
    split = v1.SplitShardRequest(namespace=service.name, shard=parent.shard, key="k")
    return parent, list(service.admin.split_shard(split).shards)


def describe(shard: v1.Shard) -> dict[str, Any]:
    return {
        "namespace": shard.namespace,
        "shard": shard.shard,
        "range": {"first": shard.range.first, "last": shard.range.last},
        **describe_token(f"{shard.token.mesh_epoch}.{shard.token.shard_epoch}"),
    }


def wait_for_hooks(service: Service, skip: int, count: int) -> list[Any]:
    wait_for(lambda: len(service.lines("hooks")) >= skip + count)
    return [json.loads(line) for line in service.lines("hooks")[skip:]]


def test_split_stops_the_parent_before_it_starts_the_children(service: Service) -> None:
    create(service)
    service.start("a", *HOOKS)
    wait_for_hooks(service, 0, 16)
    parent, children = isolate(service)
    stop, *starts = wait_for_hooks(service, 16, 4)
    assert stop == {"hook": "stop", "why": "resized", **describe(parent)}
    starts.sort(key=lambda call: call["range"]["first"])
    assert starts == [{"hook": "start", **describe(child)} for child in children]


def test_resize_hook_replaces_stop_and_start_and_the_shards_file_follows(service: Service) -> None:
    create(service)
    path = service.folder / "shards.json"
    agent = service.start("a", *HOOKS, "--resize-hook", "--shards-file", path)
    wait_for_hooks(service, 0, 16)
    parent, children = isolate(service)
    resize = {"hook": "resize", "old": [describe(parent)], "new": list(map(describe, children))}
    assert wait_for_hooks(service, 16, 1) == [resize]
    assert json.loads(path.read_text())["shards"] == list(map(describe, service.shards()))
    headers, own = request(agent.port, "/echo/k").json()["headers"], children[1].range.first
    assert (headers["mesh-range"], headers["mesh-token"]) == (f"{own}-{own}", describe(children[1])["token"])
    wait_for(lambda: request(agent.admin, "/locate/echo/k").headers["mesh-range"] == f"{own}-{own}")


@pytest.mark.long
def test_resize_hook_that_hangs_ends_the_agent_and_another_peer_serves_the_key(service: Service) -> None:
    create(service)
    owner = service.start("a", *HOOKS, "--resize-hook", "--hook-timeout", "2s")
    service.wait_for_owners(owner)
    pid = request(owner.port, "/echo/k").json()["pid"]
    (service.folder / "hang-resize").touch()
    isolate(service)
    assert owner.process.wait(PATIENCE) != 0
    assert "the hook /resize has not responded within 2s" in owner.log.read_text()
    wait_for(lambda: not is_running(pid))
    other = service.start("b", *HOOKS)
    wait_for(lambda: request(other.port, "/echo/k").status == 200)


@pytest.mark.long
def test_slow_request_does_not_delay_a_split_and_keeps_the_new_shard_from_moving(service: Service) -> None:
    create(service)
    owner = service.start("a", "--drain", "300ms", "--cache", "restart")
    service.wait_for_owners(owner)
    other = service.start("b")
    wait_for(lambda: service.admin.get_peer(v1.GetPeerRequest(id=other.name)).health == v1.Peer.ALIVE)
    with ThreadPoolExecutor() as threads:
        slow = threads.submit(request, owner.port, "/gated/k")
        try:
            wait_for(lambda: service.lines("gated"))
            parent, (_, child, _) = isolate(service)
            service.admin.move_shard(v1.MoveShardRequest(namespace=service.name, shard=child.shard, to=other.name))
            service.wait_for_finding("requests still run after --drain: 1")
            assert locate(service).owner == owner.name
            assert request(other.port, "/echo/k").json()["headers"]["mesh-token"] == describe(parent)["token"]
        finally:
            (service.folder / "gate").touch()
        assert slow.result().status == 200
    assert request(other.port, "/echo/k").json()["headers"]["mesh-token"] == describe(child)["token"]


@pytest.mark.long
def test_split_replaces_the_process_of_a_shard_by_one_for_each_range(service: Service) -> None:
    create(service)
    script = 'trap "echo stop $MESH_RANGE >>$0; exit" TERM; echo start $MESH_RANGE >>$0; sleep 600 & wait'
    command = ("sh", "-c", script, service.folder / "ranges")
    service.spawn("a", 0, "agent", "--service", service.name, "--per-shard", "--", *command)
    wait_for(lambda: len(service.lines("ranges")) == 16)
    parent, children = isolate(service)
    wait_for(lambda: len(service.lines("ranges")) == 20)
    stop, *starts = service.lines("ranges")[16:]
    assert stop == f"stop {parent.range.first}-{parent.range.last}"
    assert sorted(starts) == [f"start {child.range.first}-{child.range.last}" for child in children]
