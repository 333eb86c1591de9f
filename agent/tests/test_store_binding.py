"""A namespace has one store, and a store has one namespace. The wrong one of either is refused with the cure."""

import copy
import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest
from agents import Agent, Service, needs, request
from devmesh import PATIENCE, PROGRAMS, DevMesh, wait_for
from meshkit import v1
from stores import Sites, notes, run_databases, try_write, wait_for_notes, wait_until_asleep, write


def refusal_of(agent: Agent) -> str:
    assert agent.process.wait(PATIENCE) == 2, agent.log.read_text()
    return agent.log.read_text()


def test_namespace_with_overlapping_owners_is_refused(local_sites: Sites) -> None:
    service = local_sites.service
    service.mesh.cli("namespaces", "policy", service.name, "--hand-off", "overlap", "--yes")
    assert "would lose each other's writes" in refusal_of(local_sites.launch("a"))


def test_agent_without_a_store_is_refused_once_the_namespace_has_one(local_sites: Sites) -> None:
    write(local_sites.start_owner("a"), "one")
    assert "would serve them empty" in refusal_of(local_sites.service.launch("b"))


def test_release_under_a_running_key_keeps_its_folder_and_is_reported(local_sites: Sites) -> None:
    agent = local_sites.start_owner("a")
    write(agent, "one")
    assert run_databases(local_sites.url, "release", "--yes").returncode == 0
    local_sites.service.wait_for_finding("after its last response may not be stored")
    assert len(list(local_sites.service.folder.glob("**/unsaved/*/*.db"))) == 1


def test_empty_store_is_refused_until_the_namespace_forgets_its_own(local_sites: Sites, tmp_path: Path) -> None:
    service, empty = local_sites.service, tmp_path / "mount point"
    agent = local_sites.start_owner("a")
    write(agent, "one")
    assert agent.stop() == 0

    empty.mkdir()
    refusal = refusal_of(local_sites.launch("b", url=f"file://{empty}"))
    assert "mounted" in refusal
    assert f"mesh namespaces forget-store {service.name}" in refusal
    assert list(empty.iterdir()) == []

    # This machine still has the key's folder from the other store.
    service.mesh.cli("namespaces", "forget-store", service.name, "--yes")
    assert notes(local_sites.start_owner("a", url=f"file://{empty}")) == []
    assert "forget-store" in refusal_of(local_sites.launch("c"))


@needs("seaweedfs")
@pytest.mark.long
def test_mistyped_prefix_is_refused_and_gets_no_object(sites: Sites) -> None:
    agent = sites.start_owner("a")
    write(agent, "one")

    mistyped = sites.url_with_front("b").replace("?", "-typo?")
    assert "forget-store" in refusal_of(sites.launch("b", url=mistyped))
    assert sites.fronts["b"].seen("LIST")
    assert sites.fronts["b"].seen("PUT") == []
    assert notes(agent) == ["one"]


@needs("seaweedfs")
@pytest.mark.long
def test_mistyped_prefix_serves_no_key_if_the_store_was_away_at_the_start(sites: Sites) -> None:
    first = sites.start_owner("a")
    write(first, "one")
    assert first.stop() == 0

    mistyped, front = sites.url_with_front("b").replace("?", "-typo?"), sites.fronts["b"]
    front.fault = "away"
    agent = sites.start_owner("b", url=mistyped)
    assert front.faults_fired > 0
    front.fault = ""

    def is_refused() -> bool:
        reply = request(agent.port, "/notes/k")
        assert reply.status == 503
        return b"forget-store" in reply.body

    wait_for(is_refused)
    assert front.seen("PUT (?!identity/probe)") == []


@pytest.mark.long
def test_copy_of_the_store_is_refused_until_the_namespace_moves_to_it(local_sites: Sites, tmp_path: Path) -> None:
    agent = local_sites.start_owner("a")
    write(agent, "one")
    assert agent.stop() == 0

    moved = shutil.copytree(local_sites.store_folder, tmp_path / "moved")
    assert "is a copy of it" in refusal_of(local_sites.launch("b", url=f"file://{moved}"))

    local_sites.service.mesh.cli("namespaces", "forget-store", local_sites.service.name, "--yes")
    assert notes(local_sites.start_owner("c", url=f"file://{moved}")) == ["one"]
    assert "is a copy of it" in refusal_of(local_sites.launch("d"))


@pytest.mark.parametrize("moment", ["wake", "run"])
@pytest.mark.long
def test_store_that_loses_its_mount_serves_no_key_empty_and_takes_no_write(local_sites: Sites, moment: str) -> None:
    agent = local_sites.start_owner("a", "--hold", "3s", "--idle", "200ms" if moment == "wake" else "1h")
    write(agent, "one")
    if moment == "wake":
        wait_until_asleep(agent)

    away = local_sites.store_folder.rename(local_sites.store_folder.with_name("away"))
    local_sites.store_folder.mkdir()
    for key, status in [("k", 503 if moment == "wake" else 502), ("new", 503)]:
        refused = try_write(agent, "refused", key)
        assert (refused.status, b"mounted" in refused.body) == (status, True), refused.body
    assert list(local_sites.store_folder.iterdir()) == []

    away.rename(local_sites.store_folder)
    assert wait_for_notes(agent)[0] == "one"
    write(agent, "two")
    assert local_sites.stored_notes() == notes(agent)


@pytest.mark.long
def test_second_namespace_is_refused_until_the_store_is_released(local_sites: Sites, tmp_path: Path) -> None:
    first = local_sites.start_owner("a")
    write(first, "one")

    with ExitStack() as stack:
        others = Sites(Service(local_sites.service.mesh, tmp_path, stack), None)
        refusal = refusal_of(others.launch("b"))
        assert f"the namespace {local_sites.service.name}" in refusal
        assert "mesh databases release" in refusal
        write(first, "two")

        assert first.stop() == 0
        assert b"--yes" in local_sites.run("release").stderr
        local_sites.cli("release", "--yes")
        assert notes(others.start_owner("c")) == ["one", "two"]
        assert f"the namespace {others.service.name}" in refusal_of(local_sites.launch("d"))


@pytest.mark.long
def test_agent_that_outlives_a_release_acknowledges_nothing_more(sites: Sites) -> None:
    agent = sites.start_owner("a")
    write(agent, "one")
    sites.cli("release", "--yes")

    refused = try_write(agent, "two")
    assert (refused.status, b"released" in refused.body) == (503, True), refused.body
    assert sites.stored_notes() == ["one"]


@pytest.mark.long
def test_restore_drill_is_refused_until_it_gets_a_released_copy(tmp_path: Path) -> None:
    with DevMesh(tmp_path) as mesh, DevMesh(tmp_path / "drill") as restored, ExitStack() as stack:
        production = Sites(Service(mesh, tmp_path, stack), None)
        agent = production.start_owner("a", "--lease", "3s")
        write(agent, "one")
        mesh.cli("backup", "save", str(tmp_path / "backup"))
        restored.kill()
        restored.restore(tmp_path / "backup", "drill", "--longest-lease", "10s")

        drill = copy.copy(production)
        drill.service = Service(restored, tmp_path / "drill", stack)
        drill.service.name, drill.service.prefix = production.service.name, production.service.prefix
        refusal = refusal_of(drill.launch("b"))
        assert "a copy of the store" in refusal
        assert "mesh databases release" in refusal

        url = f"file://{shutil.copytree(production.store_folder, tmp_path / 'copy')}"
        assert run_databases(url, "release", "--yes").returncode == 0
        # The backup has the peer of production, which is silent here.
        wait_for(lambda: drill.service.admin.get_peer(v1.GetPeerRequest(id=agent.name)).health == v1.Peer.DEAD)
        restored.cli("namespaces", "forget-store", drill.service.name, "--yes")
        rehearsal = drill.start_owner("c", url=url)
        write(rehearsal, "rehearsed")
        assert notes(rehearsal) == ["one", "rehearsed"]

        write(agent, "two")
        assert production.stored_notes() == ["one", "two"]


def fail_over(mesh: DevMesh, namespace: str, kind: str) -> None:
    def succeeds(*arguments: str) -> bool:
        command: list[str | Path] = [PROGRAMS / "mesh", "--context", mesh.context, *arguments]
        return subprocess.run(command, capture_output=True, timeout=PATIENCE, check=False).returncode == 0

    promote = ["clusters", "promote", "dev-2"]
    wait_for(lambda: succeeds("namespaces", "get", namespace, "--in-cluster", "dev-2", "--consistency", "local"))
    wait_for(lambda: succeeds(*promote, "--dry-run"))
    if kind == "emergency":
        mesh.kill()
        promote += ["--emergency", "--allow-data-loss"]
        wait_for(lambda: succeeds(*promote, "--dry-run"))
    mesh.cli(*promote, "--confirm", "dev-2", "--wait")


@pytest.mark.parametrize("kind", ["planned", "emergency"])
@pytest.mark.long
def test_failover_needs_no_step(tmp_path: Path, kind: str) -> None:
    with DevMesh(tmp_path, "--regions", "2") as mesh, ExitStack() as stack:
        sites = Sites(Service(mesh, tmp_path, stack), None)
        agent = sites.start_owner("a")
        write(agent, "one")
        fail_over(mesh, sites.service.name, kind)

        assert wait_for_notes(agent) == ["one"]
        write(agent, "two")
        write(agent, "other", key="new")
        sites.lose_machine("a", agent)

        successor = sites.start_owner("b")
        assert (notes(successor), notes(successor, "new")) == (["one", "two"], ["other"])
