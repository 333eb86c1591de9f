"""An acknowledged update is lost only through a fault, and never in silence."""

import signal
import sys
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPResponse
from itertools import count as numbers
from pathlib import Path

import pytest
from agents import HERE, HOST, Agent, Service, count, free_port, request
from devmesh import PATIENCE, DevMesh, wait_for
from meshkit import shard_of, v1

HOOKS = ("--cache", "hooks", "--hooks", "http://127.0.0.1:{port}/hooks")


def start(service: Service, name: str, mode: str, *flags: str, cache: str = "exit") -> Agent:
    """Starts an agent with `--per-shard`, with hooks, or with another value of `--cache`."""
    if mode == "per-shard":
        port = free_port()
        command = (sys.executable, HERE / "plain_service.py", "{port}", service.folder, cache)
        flags = ("--per-shard", "--listen", f"{HOST}:{port}", "--key", "path:2", "--linger", "200ms", *flags)
        agent = service.spawn(name, port, "agent", "--service", service.name, *flags, "--", *command)
        wait_for(agent.is_ready)
    else:
        agent = service.start(name, *(HOOKS if mode == "hooks" else ("--cache", mode)), *flags, cache=cache)
    wait_for(lambda: service.admin.get_peer(v1.GetPeerRequest(id=agent.name)).health == v1.Peer.ALIVE)
    return agent


def key_of(shard: int, shards: int) -> str:
    return next(key for key in map(str, numbers()) if shard_of(key, shards) == shard)


def use_overlap(service: Service) -> None:
    service.mesh.cli("namespaces", "policy", service.name, "--hand-off", "overlap", "--yes")


def begin(service: Service, agent: Agent, method: str, path: str) -> HTTPResponse:
    connection = service.stack.enter_context(closing(HTTPConnection(HOST, agent.port, timeout=PATIENCE)))
    connection.request(method, path)
    return connection.getresponse()


def wait_for_loss(service: Service, text: str) -> None:
    service.wait_for_finding(text)
    assert text in service.mesh.cli("why", service.name, "k")


def test_process_that_returns_from_a_partition_gets_no_request_before_it_is_replaced(service: Service) -> None:
    service.create(2)
    lost, other = (start(service, name, "restart", "--lease", "2s") for name in "ab")
    service.wait_for_owners(lost, other)
    keys = {shard.owner: key_of(shard.shard, 2) for shard in service.shards()}
    old_process = request(lost.port, f"/count/{keys[lost.name]}", b"").json()["pid"]
    lost.process.send_signal(signal.SIGSTOP)
    service.wait_for_owners(other)

    # Its former shard stays away, so that no start finds the process stale.
    former = shard_of(keys[lost.name], 2)
    service.admin.pause_shard(v1.PauseShardRequest(namespace=service.name, shard=former))
    lost.process.send_signal(signal.SIGCONT)
    wait_for(lambda: service.admin.get_peer(v1.GetPeerRequest(id=lost.name)).health == v1.Peer.ALIVE)
    other.process.terminate()
    wait_for(lambda: service.shards()[1 - former].owner == lost.name)

    replies = [request(lost.port, f"/count/{keys[other.name]}", b"").json() for _ in range(5)]
    assert old_process not in {reply["pid"] for reply in replies}
    lost.stop()
    assert service.lines(f"count-{keys[other.name]}") == ["5"]
    service.wait_for_finding("killed without SIGTERM")


@pytest.mark.parametrize("mode", ["restart", "per-shard"])
@pytest.mark.long
def test_disabled_shard_and_its_neighbour_keep_their_updates(service: Service, mode: str) -> None:
    service.create(2)
    agent = start(service, "a", mode)
    keys = [key_of(shard, 2) for shard in range(2)]
    assert [count(agent, key) for key in keys * 2] == [1, 1, 2, 2]

    service.admin.disable_shard(v1.DisableShardRequest(namespace=service.name, shard=0))
    acknowledged = [2]

    def is_saved() -> bool:
        acknowledged.append(count(agent, keys[1]))
        return service.lines(f"count-{keys[0]}") == ["2"]

    wait_for(is_saved)
    service.admin.enable_shard(v1.EnableShardRequest(namespace=service.name, shard=0))
    assert (count(agent, keys[0]), count(agent, keys[1])) == (3, len(acknowledged) + 2)
    assert "killing" not in agent.log.read_text()


@pytest.mark.parametrize("mode", ["restart", "per-shard"])
@pytest.mark.long
def test_save_that_outlasts_the_drain_shows_in_the_exit_code_the_status_and_why(service: Service, mode: str) -> None:
    service.create(1)
    owner = start(service, "a", mode, "--drain", "100ms")
    count(owner)
    start(service, "b", mode)
    assert owner.stop() == 128 + signal.SIGKILL
    wait_for_loss(service, "had not exited within --drain (100ms)")


@pytest.mark.parametrize("mode", ["restart", "per-shard"])
def test_save_that_fails_shows_in_the_exit_code_the_status_and_why(service: Service, mode: str) -> None:
    service.create(1)
    owner = start(service, "a", mode)
    count(owner)
    (service.folder / "disk-full").touch()
    assert owner.stop() == 3
    wait_for_loss(service, "exited with code 3 after its stop signal")


@pytest.mark.parametrize("mode", ["restart", "per-shard"])
@pytest.mark.long
def test_stopping_agent_saves_before_an_overlapping_hand_over(service: Service, mode: str) -> None:
    service.create(1)
    owner = start(service, "a", mode)
    use_overlap(service)
    assert count(owner) == 1
    other = start(service, "b", mode)
    owner.process.terminate()
    values = []

    def has_exited() -> bool:
        values.append(count(other))
        return owner.process.poll() is not None

    wait_for(has_exited)
    assert (values, owner.process.returncode) == (list(range(2, len(values) + 2)), 0)


@pytest.mark.parametrize("mode", ["restart", "per-shard"])
@pytest.mark.long
def test_process_that_an_overlapping_move_keeps_from_saving_is_reported(service: Service, mode: str) -> None:
    service.create(1)
    use_overlap(service)
    owner = start(service, "a", mode)
    count(owner)
    service.move(start(service, "b", mode))
    wait_for_loss(service, "killed without SIGTERM")
    assert service.lines("saves") == []


@pytest.mark.parametrize("mode", ["none", "hooks", "per-shard"])
@pytest.mark.long
def test_slow_responses_finish_when_an_overlapping_hand_over_does_not_wait(service: Service, mode: str) -> None:
    service.create(1)
    use_overlap(service)
    # The responses take 3 s, which is longer than both the drain and the lease.
    owner = start(service, "a", mode, "--drain", "1900ms", "--lease", "2s", cache="none")
    service.wait_for_owners(owner)
    other = start(service, "b", mode, cache="none")
    responses = [begin(service, other, method, f"/early/{method}") for method in ("GET", "POST")]
    owner.process.terminate()

    assert [response.read() for response in responses] == [b"loaded\nsaved\n"] * 2
    assert owner.process.wait(PATIENCE) == (0 if mode == "per-shard" else 128 + signal.SIGTERM)
    assert "cannot stop" not in owner.log.read_text()


@pytest.mark.long
def test_request_that_outlasts_every_limit_of_an_overlapping_move_does_not_spoil_the_exit(service: Service) -> None:
    owner, other = service.pair("--drain", "300ms")
    use_overlap(service)
    response = begin(service, other, "POST", "/early/k")
    service.move(other)
    assert (response.read(), owner.stop()) == (b"loaded\nsaved\n", 128 + signal.SIGTERM)


@pytest.mark.long
def test_shard_is_enabled_again_beside_an_endless_request(service: Service) -> None:
    service.create(1)
    agent = start(service, "a", "none", "--drain", "300ms", cache="none")
    endless = begin(service, agent, "POST", "/export/k")
    service.admin.disable_shard(v1.DisableShardRequest(namespace=service.name, shard=0))
    service.admin.enable_shard(v1.EnableShardRequest(namespace=service.name, shard=0))
    wait_for(lambda: request(agent.port, "/echo/other").json()["headers"]["mesh-token"] == service.token(3))
    (service.folder / "gate-k").touch()
    assert (endless.read(), agent.stop()) == (b"loaded\nsaved\n", 128 + signal.SIGTERM)


@pytest.mark.long
def test_slow_requests_finish_when_a_pause_of_leases_ends(tmp_path: Path) -> None:
    modes = ("none", "restart", "hooks", "per-shard")
    with DevMesh(tmp_path) as mesh, ThreadPoolExecutor(16) as threads, ExitStack() as stack:
        services = [Service(mesh, tmp_path / mode, stack) for mode in modes]
        agents = []
        for service, mode in zip(services, modes, strict=True):
            service.folder.mkdir()
            service.create(1)
            agents.append(start(service, "a", mode, "--drain", "1500ms", cache="none"))
        tokens = [request(agent.port, "/echo/k").json()["headers"]["mesh-token"] for agent in agents]
        mesh.cli("backup", "save", str(tmp_path / "backup"))
        mesh.kill()
        mesh.restore(tmp_path / "backup", "restored", "--longest-lease", "10s")

        # Each request takes twice the drain, and a new one begins every second.
        slow = []
        for number in range(int(PATIENCE)):
            slow += [threads.submit(request, agent.port, f"/early/{number}") for agent in agents]
            latest = [request(agent.port, "/echo/k").json()["headers"]["mesh-token"] for agent in agents]
            if not set(latest) & set(tokens):
                break
            wait(slow, timeout=1)
        assert not set(latest) & set(tokens)
        assert {reply.result().body for reply in slow} == {b"loaded\nsaved\n"}
