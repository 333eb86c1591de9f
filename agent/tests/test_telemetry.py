"""A service under the agent reports a figure of its own, and shards move by it once it has a weight."""

import json
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from agents import HERE, HOST, Agent, Service, free_port
from devmesh import DevMesh, wait_for
from meshkit import v1


@pytest.fixture
def service(tmp_path: Path) -> Iterator[Service]:
    """A service in a mesh of its own, because weights apply to the whole mesh."""
    with DevMesh(tmp_path) as mesh, ExitStack() as stack:
        yield Service(mesh, tmp_path, stack)


def set_long_queues(service: Service, shards: list[int]) -> None:
    draft = service.folder / "draft"
    draft.write_text(json.dumps(shards))
    draft.rename(service.folder / "long-queues")


def worker(service: Service, shards_file: Path) -> list[str]:
    files = [str(shards_file), str(service.folder / "long-queues")]
    return [sys.executable, str(HERE / "queue_service.py"), "{port}", *files]


def start(service: Service, name: str) -> Agent:
    shards_file = service.folder / f"{name}.json"
    flags = ["--health", "http:/health", "--shards-file", str(shards_file)]
    return service.start(name, *flags, command=worker(service, shards_file))


def owned(service: Service, agent: Agent) -> list[int]:
    return [number for number, shard in enumerate(service.shards()) if shard.owner == agent.name]


def queues(service: Service, *agents: Agent) -> list[int]:
    reports = {one.peer: one.telemetry for one in service.admin.list_presence(v1.ListPresenceRequest()).items}
    return [reports[agent.name].get("queue", 0) for agent in agents]


@pytest.mark.long
def test_shards_move_by_a_reported_figure_once_it_has_a_weight(service: Service) -> None:
    service.mesh.cli("config", "set", "rebalance.ramp=0", "--yes")
    service.create(16)
    set_long_queues(service, [])
    busy, idle = start(service, "a"), start(service, "b")
    wait_for(lambda: queues(service, busy, idle) == [80, 80])
    service.wait_for_owners(busy, idle)

    set_long_queues(service, owned(service, busy))
    wait_for(lambda: queues(service, busy, idle) == [800, 80])
    service.mesh.cli("shards", "rebalance", "plan", "--yes", "--wait")
    assert len(owned(service, busy)) == 8

    service.mesh.cli("config", "set", "rebalance.weight.telemetry.queue=100", "--yes")
    wait_for(lambda: "telemetry.queue" in service.mesh.cli("shards", "rebalance", "explain", "-o", "json"))
    print(service.mesh.cli("shards", "rebalance", "plan", "--yes", "--wait"))
    wait_for(lambda: queues(service, busy, idle) in ([500, 380], [400, 480]))


def test_figures_of_the_processes_of_single_shards_add_up(service: Service) -> None:
    service.create(3)
    set_long_queues(service, [])
    one_shard = service.folder / "one.json"
    one_shard.write_text(json.dumps({"shards": [{"shard": 0}]}))

    port = free_port()
    flags = ["--per-shard", "--listen", f"{HOST}:{port}", "--key", "path:1", "--health", "http:/health"]
    agent = service.spawn("a", port, "agent", "--service", service.name, *flags, "--", *worker(service, one_shard))
    service.wait_for_owners(agent)
    wait_for(lambda: queues(service, agent) == [30])
