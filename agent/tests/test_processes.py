"""Commands that fail, and agents that are killed or frozen."""

import os
import signal
import sys
import threading
from contextlib import suppress
from dataclasses import replace
from http.client import HTTPException
from pathlib import Path

import pytest
from agents import HERE, HOST, Agent, Service, count, free_port, is_running, request
from devmesh import PATIENCE, ROOT, wait_for
from meshkit import v1

# It appends its shard, its token and its process id to a file, and has a child that leaves its session.
WORKER = 'setsid sleep 600 & echo "{shard} $MESH_SHARD $MESH_FENCING_TOKEN $$ $!" >>"$0"; exec sleep 600'


def assert_fails(agent: Agent, cause: str) -> None:
    assert agent.process.wait(PATIENCE) == 2
    assert cause in agent.log.read_text()


def in_shell(service: Service, prelude: str) -> list[str]:
    program = f'"{sys.executable}" "{HERE}/plain_service.py" {{port}} "{service.folder}" none'
    return ["sh", "-c", f"{prelude}; exec {program}"]


@pytest.mark.parametrize(
    ("command", "cause"),
    [
        (["no-such-program"], "cannot run `no-such-program`: No such file"),
        (["false"], "it exited with code 1 before it was healthy"),
        (["sleep", "600"], "it is not healthy after 1s: cannot connect"),
    ],
)
@pytest.mark.long
def test_command_that_does_not_start_is_named(service: Service, command: list[str], cause: str) -> None:
    service.create(1)
    timeout = "1s" if "sleep" in command else "60s"
    assert_fails(service.launch("a", "--start-timeout", timeout, command=command), cause)
    assert service.shards()[0].owner == ""


def test_wrong_set_up_is_named_before_the_command_runs(service: Service) -> None:
    assert_fails(service.launch("a", "--key", "path:0"), "segments count from 1")
    missing = service.launch("b")
    assert missing.process.wait(PATIENCE) != 0
    assert "mesh namespaces create" in missing.log.read_text()
    service.create(1)
    addresses = ("--listen", f"{HOST}:{free_port()}", "--upstream", "127.0.0.1:1")
    agent = service.spawn("c", 0, "agent", "--service", service.name, *addresses, "--key", "path:1", "--", "true")
    assert_fails(agent, "--cache is missing")


@pytest.mark.long
def test_request_that_crashes_the_service_is_not_repeated_and_the_keys_move(service: Service) -> None:
    owner, other = service.pair(command=in_shell(service, f'setsid sleep 600 & echo $! >>"{service.folder}/left"'))
    assert request(other.port, "/crash/k").status == 502
    # A process closes its sockets one by one. A request in its listen queue would fail too.
    wait_for(lambda: "the service has exited" in owner.log.read_text())
    assert request(other.port, "/echo/k").json()["headers"]["mesh-token"] == service.token(2)
    assert not is_running(int(service.lines("left")[0]))
    assert (owner.process.wait(PATIENCE), service.lines("crashes")) == (7, ["k"])
    assert "its process has exited" in service.mesh.cli("audit", "list", "--target", f"peer/{owner.name}", "-o", "json")


@pytest.mark.long
def test_request_that_crashes_each_owner_ends_two_of_eight_agents(service: Service) -> None:
    service.create(32)
    agents = [service.launch(name) for name in "abcdefgh"]
    wait_for(lambda: all(agent.is_ready() for agent in agents))
    service.wait_for_owners(*agents)
    proxy, is_over = service.proxy("--key", "path:2"), threading.Event()

    def retry() -> None:
        while not is_over.wait(0.02):
            with suppress(OSError, HTTPException):
                request(proxy.port, "/crash/k")

    def is_braked() -> bool:
        findings = service.admin.get_status(v1.GetStatusRequest()).findings
        return any(one.name == "CRASH_LOOP" and service.name in one.detail for one in findings)

    threading.Thread(target=retry, daemon=True).start()
    service.stack.callback(is_over.set)
    wait_for(lambda: len(service.lines("crashes")) > 2 or is_braked())
    assert len(service.lines("crashes")) == 2


def test_killed_agent_takes_its_service_with_it(service: Service) -> None:
    owner, other = service.pair()
    pid = request(owner.port, "/echo/k").json()["pid"]
    owner.process.kill()
    owner.process.wait(PATIENCE)
    assert request(other.port, "/echo/k").json()["pid"] != pid
    assert not is_running(pid)


@pytest.mark.long
def test_unhealthy_service_hands_over_and_is_killed(service: Service) -> None:
    owner, other = service.pair("--health", "http:/health")
    pid = request(owner.port, "/echo/k").json()["pid"]
    (service.folder / f"sick-{pid}").touch()
    assert (owner.process.wait(PATIENCE), is_running(pid)) == (1, False)
    assert "/health responded with 500" in owner.log.read_text()
    request(other.port, "/echo/k").json()


def test_service_gets_sigterm_after_the_hand_over_and_is_killed_if_it_ignores_it(service: Service) -> None:
    owner, other = service.pair("--drain", "500ms", command=in_shell(service, "trap '' TERM"))
    assert owner.stop() == 128 + signal.SIGKILL
    assert service.shards()[0].owner == other.name


def per_shard(service: Service, name: str, *flags: str, command: tuple[str | Path, ...] = ()) -> Agent:
    command = command or ("sh", "-c", WORKER, service.folder / "workers")
    agent = service.spawn(name, 0, "agent", "--service", service.name, "--per-shard", *flags, "--", *command)
    wait_for(agent.is_ready)
    return agent


def workers(service: Service, count: int) -> list[list[str]]:
    wait_for(lambda: len(service.lines("workers")) >= count)
    return [line.split() for line in service.lines("workers")]


@pytest.mark.parametrize("fault", [signal.SIGTERM, signal.SIGKILL, signal.SIGSTOP])
def test_singleton_has_ended_with_all_its_children_before_the_next_one_starts(service: Service, fault: int) -> None:
    service.create(1)
    first = per_shard(service, "a", "--lease", "3s")
    [[*names, pid, child]] = workers(service, 1)
    assert names == ["0", "0", service.token(1)]
    per_shard(service, "b")
    first.process.send_signal(fault)
    assert workers(service, 2)[1][:3] == ["0", "0", service.token(2)]
    assert not is_running(int(pid))
    assert not is_running(int(child))


def test_each_shard_has_one_process_which_is_restarted_if_it_exits(service: Service) -> None:
    service.create(3)
    agent = per_shard(service, "a")
    started = sorted(workers(service, 3))
    assert [worker[0] for worker in started] == ["0", "1", "2"]
    os.kill(int(started[1][3]), signal.SIGKILL)
    assert workers(service, 4)[3][:3] == started[1][:3]
    assert agent.stop() == 0
    assert not any(is_running(int(pid)) for worker in workers(service, 4) for pid in worker[3:])


@pytest.mark.parametrize("script", ["exit 3", "sleep 0.5; exit 3"])
@pytest.mark.long
def test_shard_whose_process_keeps_exiting_is_named_and_moves(service: Service, script: str) -> None:
    service.create(1)
    per_shard(service, "a", command=("sh", "-c", script))
    service.wait_for_finding("the command failed again: it exited with code 3")
    service.wait_for_owners(per_shard(service, "b"))
    assert workers(service, 1)[0][2] == service.token(2)


@pytest.mark.long
def test_consumer_sample_handles_each_job_once(service: Service) -> None:
    queue = service.folder / "queue"
    jobs = [queue / str(number % 2) / f"{number}.job" for number in range(10)]
    for job in jobs:
        job.parent.mkdir(parents=True, exist_ok=True)
        job.write_text(job.stem)
    service.create(2)
    agent = per_shard(service, "a", command=(sys.executable, ROOT / "samples/consumer/consumer.py", queue / "{shard}"))
    wait_for(lambda: not any(job.exists() for job in jobs))
    assert agent.log.read_text().count("handled") == len(jobs)


def routed(service: Service, name: str) -> Agent:
    port, command = free_port(), (sys.executable, HERE / "plain_service.py", "{port}", service.folder, "exit")
    agent = per_shard(service, name, "--listen", f"{HOST}:{port}", "--key", "path:2", "--linger", "0s", command=command)
    return replace(agent, port=port)


@pytest.mark.long
def test_routed_process_of_each_shard_saves_before_its_shard_moves(service: Service) -> None:
    service.create(4)
    first, keys = routed(service, "a"), [f"k{number}" for number in range(20)]
    assert len({request(first.port, f"/count/{key}", b"").json()["pid"] for key in keys}) == 4
    second = routed(service, "b")
    service.wait_for_owners(first, second)
    assert {count(first, key) for key in keys} == {2}
    assert first.stop() == 0
    assert {count(second, key) for key in keys} == {3}
    assert request(second.port, "/crash/k0").status == 502
    wait_for(lambda: "it exited with code 7" in second.log.read_text())
    request(second.port, "/echo/k0").json()


@pytest.mark.long
def test_shard_with_a_request_starts_before_the_others(service: Service) -> None:
    service.create(64)
    keys = (v1.LocateShardRequest(namespace=service.name, key=f"k{number}") for number in range(10_000))
    key = next(one.key for one in keys if service.admin.locate_shard(one).shard == 60)
    # One process starts at a time, and every other shard's uses up its turn.
    service.prefix = ["taskset", "-c", str(min(os.sched_getaffinity(0)))]
    command = in_shell(service, f'echo {{shard}} >>"{service.folder}/starts"; [ {{shard}} = 60 ] || exec sleep 600')
    port = free_port()
    per_shard(service, "a", "--listen", f"{HOST}:{port}", "--key", "path:2", command=tuple(command))
    assert request(port, f"/echo/{key}").status == 200
    assert service.lines("starts").index("60") < 30


def test_placeholders_that_cannot_work_are_refused(service: Service) -> None:
    service.mesh.cli("namespaces", "create", service.name, "--service", service.name, "--wait")
    start = ("agent", "--service", service.name, "--per-shard")
    assert_fails(service.spawn("a", 0, *start, "--", "echo", "queue/{shard}"), "change at each split")
    routing = ("--listen", f"{HOST}:{free_port()}", "--key", "path:1")
    assert_fails(service.spawn("b", 0, *start, *routing, "--", "true"), "has no {port}")


@pytest.mark.long
def test_agents_of_one_service_get_only_the_shards_of_their_namespaces(service: Service) -> None:
    second = f"{service.name}-web"
    service.create(4)
    service.mesh.cli("namespaces", "create", second, "--service", service.name, "--shards", "4", "--wait")
    consumer, server = per_shard(service, "a"), service.start("b", "--namespace", second)
    assert {request(server.port, f"/echo/{key}").status for key in range(32)} == {200}
    service.wait_for_owners(consumer)
    assert sorted(worker[0] for worker in workers(service, 4)) == ["0", "1", "2", "3"]


@pytest.mark.long
def test_successor_without_a_given_name_gets_the_shards_that_wait_for_it(service: Service) -> None:
    service.create(1)
    service.prefix = ["env", "-u", "MESH_PEER_NAME"]
    first = per_shard(service, "a", "--restart-wait", "10m")
    workers(service, 1)
    name = service.shards()[0].owner
    first.process.kill()
    first.process.wait(PATIENCE)
    per_shard(service, "b", "--restart-wait", "10m")
    workers(service, 2)
    assert service.shards()[0].owner == name


@pytest.mark.long
def test_frozen_service_loses_its_shards_under_the_default_check(service: Service) -> None:
    owner, other = service.pair("--health-timeout", "3s")
    pid = request(owner.port, "/echo/k").json()["pid"]
    os.kill(pid, signal.SIGSTOP)
    assert (owner.process.wait(PATIENCE), is_running(pid)) == (1, False)
    assert "it has answered no check and no request" in owner.log.read_text()
    request(other.port, "/echo/k").json()


@pytest.mark.long
def test_service_that_listens_but_never_answers_is_killed(service: Service) -> None:
    service.create(1)
    program = "import signal, socket; server = socket.create_server(('127.0.0.1', {port})); signal.pause()"
    agent = service.start("a", "--health-timeout", "3s", command=[sys.executable, "-c", program])
    service.wait_for_owners(agent)
    assert (request(agent.port, "/echo/k").status, agent.process.wait(PATIENCE)) == (502, 1)
    assert "it has answered no check and no request" in agent.log.read_text()


@pytest.mark.long
def test_frozen_service_is_reported_until_it_continues(service: Service) -> None:
    service.create(1)
    agent = service.start("a")
    pid = request(agent.port, "/echo/k").json()["pid"]
    os.kill(pid, signal.SIGSTOP)
    service.wait_for_finding("the service does not respond for")
    wait_for(lambda: service.shards()[0].serving.state == v1.Serving.UNCERTAIN)
    os.kill(pid, signal.SIGCONT)
    wait_for(lambda: not service.shards()[0].HasField("serving"))
    assert request(agent.port, "/echo/k").json()["pid"] == pid


@pytest.mark.long
def test_service_that_completes_requests_lives_although_its_checks_wait(service: Service) -> None:
    service.create(1)
    (service.folder / "gate").touch()
    agent = service.start("a", "--health", "http:/gated/check", "--health-timeout", "3s")
    count(agent)
    (service.folder / "gate").unlink()
    checks = len(service.lines("gated"))
    wait_for(lambda: count(agent) and len(service.lines("gated")) >= checks + 4)
    assert agent.is_ready()


@pytest.mark.long
def test_agent_whose_output_is_a_full_pipe_serves_and_stops(service: Service) -> None:
    service.create(1)
    os.mkfifo(service.folder / "a.log")
    pipe = os.open(service.folder / "a.log", os.O_RDWR | os.O_NONBLOCK)
    service.stack.callback(os.close, pipe)
    assert os.write(pipe, bytes(1 << 22)) < 1 << 22
    # A failure's message must not read the pipe.
    agent = replace(service.launch("a"), log=Path(os.devnull))
    wait_for(agent.is_ready)
    service.wait_for_owners(agent)
    assert count(agent) == 1
    assert agent.stop() == 128 + signal.SIGTERM
