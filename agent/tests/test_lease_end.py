"""A process that saves at SIGTERM gets that signal before its lease ends."""

import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from agents import HERE, HOST, Agent, Service, count, free_port, is_running, request
from devmesh import DevMesh, wait_for
from meshkit import v1

MODES = {"key": ["--per-key"], "shard": ["--per-shard"], "shared": ["--cache", "restart"]}


@contextmanager
def agents_of_all_modes(mesh: DevMesh, folder: Path, *flags: str) -> Iterator[list[tuple[Service, Agent]]]:
    with ExitStack() as stack:
        started = []
        for mode, mode_flags in MODES.items():
            service, port = Service(mesh, folder / mode, stack), free_port()
            service.folder.mkdir()
            service.create(1)
            arguments = ["--service", service.name, "--listen", f"{HOST}:{port}", "--key", "path:2"]
            arguments += [*mode_flags, *flags]
            command = [sys.executable, "-S", str(HERE / "plain_service.py"), "{port}", str(service.folder), "exit"]
            started.append((service, service.spawn("a", port, "agent", *arguments, "--", *command)))
        for service, agent in started:
            wait_for(agent.is_ready)
            service.wait_for_owners(agent)
        yield started


def pid_of(agent: Agent) -> int:
    return int(request(agent.port, "/echo/k").json()["pid"])


def wait_for_lease(agent: Agent, *, is_held: bool) -> None:
    wait_for(lambda: (agent.metric("lease_remaining_seconds") > 0) == is_held)


def unsaved_findings(service: Service) -> list[str]:
    findings = service.admin.get_status(v1.GetStatusRequest()).findings
    return [one.detail for one in findings if "UNSAVED" in one.name]


@pytest.mark.long
def test_outage_of_the_nodes_loses_no_acknowledged_write(tmp_path: Path) -> None:
    with DevMesh(tmp_path / "nodes") as mesh, agents_of_all_modes(mesh, tmp_path) as started:
        for _, agent in started:
            assert [count(agent) for _ in range(20)] == list(range(1, 21))

        mesh.kill()
        for service, agent in started:
            wait_for_lease(agent, is_held=False)
            assert service.lines("count-k") == ["20"], agent.log.read_text()

        mesh.start()
        for service, agent in started:
            wait_for_lease(agent, is_held=True)
            assert (count(agent), unsaved_findings(service)) == (21, [])


@pytest.mark.long
def test_save_that_the_end_of_the_lease_cuts_is_reported_once_the_nodes_are_back(tmp_path: Path) -> None:
    with DevMesh(tmp_path / "nodes") as mesh, agents_of_all_modes(mesh, tmp_path, "--lease", "4s") as started:
        pids = [pid_of(agent) for _, agent in started]
        for (service, _), pid in zip(started, pids, strict=True):
            (service.folder / f"slow-save-{pid}").touch()

        mesh.kill()
        wait_for(lambda: not any(map(is_running, pids)))
        mesh.start()
        for service, _ in started:
            service.wait_for_finding("had not exited when its lease")
            assert "had not exited when its lease" in mesh.cli("why", service.name, "k")


@pytest.mark.long
def test_election_stops_no_process(tmp_path: Path) -> None:
    with DevMesh(tmp_path / "nodes", "--nodes", "3") as mesh, agents_of_all_modes(mesh, tmp_path) as started:
        pids = [pid_of(agent) for _, agent in started]
        admin = started[0][0].admin
        leader = admin.get_status(v1.GetStatusRequest()).leader
        mesh.kill(next(index for index, node in enumerate(mesh.nodes) if leader.api in node["api"]))

        # By then, the lease from before the election has ended.
        until = time.monotonic() + 11

        def has_outlasted_the_lease() -> bool:
            assert [pid_of(agent) for _, agent in started] == pids
            return time.monotonic() > until

        wait_for(has_outlasted_the_lease)
