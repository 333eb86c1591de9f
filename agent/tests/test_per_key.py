"""One process for each key: its start, its sleep, its moves and its failures."""

import os
import signal
import sys
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, suppress
from http.client import HTTPConnection

import pytest
from agents import HERE, HOST, Agent, Service, child, count, describe_token, free_port, is_running, request
from devmesh import PATIENCE, wait_for
from meshkit import key_hash, v1

# A second process of a key cannot take its lock, and notes that. Files in the folder change the fate of single keys.
SCRIPT = """
cd "$1"
exec 9>"lock-{key}"
flock --nonblock 9 || echo {key} >>overlaps
echo "{key} $MESH_KEY_NAME $MESH_KEY_IN_URL $MESH_FENCE $$" >>starts
case {key} in absent*) exit 66 ;; broken*) exit 3 ;; esac
while [ -e "slow-{key}" ]; do sleep 0.05; done
exec "$2" -S "$3" {port} . exit
"""


def start(service: Service, name: str, *flags: str) -> Agent:
    port = free_port()
    arguments = ["agent", "--service", service.name, "--per-key", "--listen", f"{HOST}:{port}", "--linger", "200ms"]
    arguments += [*([] if "--key" in flags else ["--key", "path:2"]), *flags]
    command = ["sh", "-c", SCRIPT, "sh", str(service.folder), sys.executable, str(HERE / "plain_service.py")]
    agent = service.spawn(name, port, *arguments, "--", *command)
    wait_for(agent.is_ready)
    return agent


def start_owner(service: Service, *flags: str, shards: int = 1) -> Agent:
    service.create(shards)
    agent = start(service, "a", *flags)
    service.wait_for_owners(agent)
    return agent


def start_pair(service: Service, *flags: str) -> tuple[Agent, Agent]:
    owner = start_owner(service, *flags)
    other = start(service, "b", *flags)
    wait_for(lambda: service.admin.get_peer(v1.GetPeerRequest(id=other.name)).health == v1.Peer.ALIVE)
    return owner, other


def pid_of(agent: Agent, key: str) -> int:
    return int(request(agent.port, f"/echo/{key}").json()["pid"])


def runs(service: Service, name: str) -> list[list[str]]:
    return [line.split() for line in service.lines("starts") if line.split()[0] == name]


def states(agent: Agent) -> dict[str, str]:
    rows = [line.split() for line in request(agent.admin, "/keys").body.decode().splitlines()[1:]]
    return {row[4].rstrip(":"): row[0] for row in rows}


def ownership(service: Service) -> list[tuple[str, int]]:
    return [(shard.owner, shard.token.shard_epoch) for shard in service.shards()]


def awake_in_mesh(service: Service) -> int:
    return int(service.admin.get_service(v1.GetServiceRequest(name=service.name)).awake_keys)


def test_first_request_starts_one_process_for_its_key(service: Service) -> None:
    owner, other = start_pair(service)
    assert service.lines("starts") == []
    shards = ownership(service)

    with ThreadPoolExecutor(20) as clients:
        values = clients.map(lambda number: count((owner, other)[number % 2], "acme"), range(40))
        assert sorted(values) == list(range(1, 41))
    assert pid_of(other, "acme") != pid_of(other, "globex")
    assert len(service.lines("starts")) == 2

    assert (states(owner), states(other)) == ({"acme": "awake", "globex": "awake"}, {})
    assert (owner.metric("awake_keys"), owner.metric("key_starts_total")) == (2, 2)
    wait_for(lambda: awake_in_mesh(service) == 2)
    assert "awake keys: 2" in " ".join(service.mesh.cli("services", "get", service.name).split())
    assert ownership(service) == shards


@pytest.mark.long
def test_any_key_becomes_a_safe_name(service: Service) -> None:
    agent = start_owner(service, "--key", "query:id")
    for spelling, name in [
        ("Ann%40example.com", "_41nn_40example_2ecom"),
        ("..%2Fa", "_2e_2e_2fa"),
        ("-rf%20%24%28id%29%00", "_2drf_20_24_28id_29_00"),
    ]:
        assert request(agent.port, f"/echo/?id={spelling}").status == 200
        assert runs(service, name)[0][:3] == [name, name, spelling]

    refused = request(agent.port, f"/echo/?id={'A' * 67}")
    assert (refused.status, b"too long" in refused.body) == (400, True)


def test_idle_process_saves_and_the_next_has_a_higher_fence(service: Service) -> None:
    agent = start_owner(service, "--idle", "300ms")
    for value in (1, 2, 3):
        assert count(agent) == value
        # The process takes 0.3 s to save, so the next request arrives during its stop.
        wait_for(lambda: states(agent).get("k") in ("stopping", None))
    wait_for(lambda: agent.metric("awake_keys") == 0)

    fences = [fence for *_, fence, _pid in runs(service, "k")]
    assert fences == sorted(set(fences))
    assert {fence[:40] for fence in fences} == {describe_token(service.token(1))["fence"]}
    assert request(agent.port, "/echo/k").json()["headers"]["mesh-fence"] == runs(service, "k")[3][3]
    assert service.lines("overlaps") == []


@pytest.mark.long
def test_process_that_exits_cleanly_by_itself_is_asleep_and_has_not_failed(service: Service) -> None:
    agent = start_owner(service)
    pid = request(agent.port, "/slow/k").json()["pid"]
    os.kill(pid, signal.SIGTERM)
    wait_for(lambda: not states(agent))
    assert (pid_of(agent, "k") != pid, agent.metric("key_failures_total")) == (True, 0)


@pytest.mark.long
def test_open_stream_keeps_its_key_awake(service: Service) -> None:
    agent = start_owner(service, "--idle", "300ms")
    with closing(HTTPConnection(HOST, agent.port, timeout=PATIENCE)) as connection:
        connection.request("GET", "/events/listened")
        with closing(connection.getresponse()):
            for _ in range(2):
                pid_of(agent, "other")
                wait_for(lambda: "other" not in states(agent))
            assert states(agent)["listened"] == "awake"
    wait_for(lambda: not states(agent))


@pytest.mark.long
def test_new_key_replaces_the_longest_idle_one_and_never_a_busy_one(service: Service) -> None:
    agent = start_owner(service, "--max-keys", "2")
    assert [count(agent, key) for key in "abac"] == [1, 1, 2, 1]
    wait_for(lambda: states(agent) == {"a": "awake", "c": "awake"})
    assert service.lines("count-b") == ["1"]

    with ThreadPoolExecutor() as clients:
        busy = [clients.submit(request, agent.port, f"/gated/{key}") for key in "ac"]
        wait_for(lambda: len(service.lines("gated")) == 2)
        refused = request(agent.port, "/count/b", b"")
        (service.folder / "gate").touch()
    assert (refused.status, refused.headers["mesh-cause"], b"--max-keys" in refused.body) == (503, "overloaded", True)
    assert [reply.result().status for reply in busy] == [200, 200]
    assert count(agent, "b") == 2


@pytest.mark.long
def test_flood_of_absent_keys_gets_404_and_stops_no_idle_key(service: Service) -> None:
    keys = [f"k{number}" for number in range(12)]
    agent = start_owner(service, "--max-keys", str(len(keys)))
    pids = [pid_of(agent, key) for key in keys]

    with ThreadPoolExecutor(50) as clients:
        replies = list(clients.map(lambda number: request(agent.port, f"/echo/absent{number}"), range(90)))
    assert {reply.status for reply in replies} == {404}
    assert [pid_of(agent, key) for key in keys] == pids
    assert agent.metric("key_failures_total") == 0


def test_idle_process_may_save_for_longer_than_the_drain(service: Service) -> None:
    agent = start_owner(service, "--idle", "1s", "--drain", "100ms")
    assert count(agent) == 1
    blocker = service.folder / f"slow-save-{pid_of(agent, 'k')}"
    blocker.touch()
    wait_for(lambda: states(agent)["k"] == "stopping")

    with ThreadPoolExecutor() as clients:
        waiting = clients.submit(count, agent)
        assert not wait([waiting], timeout=1.5).done
        blocker.unlink()
    assert (waiting.result(), agent.metric("key_failures_total")) == (2, 0)


@pytest.mark.long
def test_save_of_12_seconds_survives_the_stop_of_the_agent(service: Service) -> None:
    owner, other = start_pair(service)
    assert count(owner) == 1
    blocker = service.folder / f"slow-save-{pid_of(owner, 'k')}"
    blocker.touch()
    owner.process.terminate()
    wait_for(lambda: states(owner)["k"] == "stopping")

    with ThreadPoolExecutor() as clients:
        waiting = clients.submit(count, other)
        assert not wait([waiting], timeout=12).done
        blocker.unlink()
    assert (waiting.result(), owner.process.wait(PATIENCE)) == (2, 0)


@pytest.mark.long
def test_new_key_does_not_wait_for_slow_saves_beside_an_idle_one(service: Service) -> None:
    agent = start_owner(service, "--max-keys", "2", "--idle", "30d")
    slow = pid_of(agent, "slow")
    (service.folder / f"slow-save-{slow}").touch()
    assert [count(agent, key) for key in "abc"] == [1, 1, 1]
    assert (is_running(slow), states(agent)["slow"], service.lines("count-a")) == (True, "stopping", ["1"])


@pytest.mark.long
def test_unhealthy_process_saves_before_it_is_replaced(service: Service) -> None:
    agent = start_owner(service, "--health", "http:/health", "--health-interval", "100ms")
    pid = pid_of(agent, "k")
    assert count(agent) == 1
    (service.folder / f"sick-{pid}").touch()
    wait_for(lambda: pid_of(agent, "k") != pid)
    assert count(agent) == 2


def test_key_from_a_cookie_shows_only_as_its_hash(service: Service) -> None:
    agent = start_owner(service, "--key", "cookie:session")
    cookie = ("Cookie", "session=0123secret4567")
    pid = request(agent.port, "/echo/", None, cookie).json()["pid"]
    [shown] = states(agent)
    os.kill(pid, signal.SIGKILL)
    wait_for(lambda: "the key's process has failed" in agent.log.read_text())

    assert int(shown, 16) == key_hash("0123secret4567")
    assert shown in agent.log.read_text()
    assert "secret4567" not in agent.log.read_text() + request(agent.admin, "/keys").body.decode()


@pytest.mark.parametrize("flags", [("--ownership", "affinity"), ("--hand-off", "overlap")])
def test_namespace_that_allows_two_processes_is_refused_unless_the_agent_allows_it(
    service: Service, flags: tuple[str, str]
) -> None:
    service.mesh.cli("namespaces", "create", service.name, "--service", service.name, "--shards", "1", *flags, "--wait")
    arguments = ["--service", service.name, "--per-key", "--listen", f"{HOST}:{free_port()}"]
    refused = service.spawn("a", 0, "agent", *arguments, "--", "server", "{port}", "{key}")
    assert (refused.process.wait(PATIENCE), "--allow two-processes" in refused.log.read_text()) == (2, True)
    assert count(start(service, "b", "--allow", "two-processes")) == 1


@pytest.mark.long
def test_no_shard_moves_once_the_hand_off_has_become_overlap(service: Service) -> None:
    owner, other = start_pair(service)
    pid = pid_of(owner, "k")
    service.mesh.cli("namespaces", "policy", service.name, "--hand-off", "overlap", "--yes")
    wait_for(lambda: "hand-off has become `overlap`" in other.log.read_text())
    service.mesh.cli("peers", "drain", owner.name, "--yes")
    service.wait_for_finding("would give a key two processes")
    assert (pid_of(other, "k"), service.shards()[0].owner) == (pid, owner.name)


@pytest.mark.long
def test_failing_key_is_backed_off_alone_and_shows_in_the_status(service: Service) -> None:
    owner, other = start_pair(service)
    neighbour, shards = pid_of(owner, "neighbour"), ownership(service)

    refused = request(other.port, "/echo/broken")
    assert (refused.status, refused.headers["mesh-cause"]) == (503, "service_down")
    assert b"exited with code 3 before it was healthy" in refused.body
    assert len(runs(service, "broken")) == 2

    # One crash causes no pause.
    assert request(other.port, "/crash/k").status == 502
    wait_for(lambda: states(owner)["k"] == "failed")
    assert count(other) == 1

    def finding() -> v1.Status.Finding | None:
        findings = service.admin.get_status(v1.GetStatusRequest()).findings
        return next((one for one in findings if one.service == service.name and "2 keys" in one.summary), None)

    found = wait_for(finding)
    assert (found.name, found.severity) == ("KEYS_FAILING", "warning")
    assert f" on {owner.name}: it exited with code" in found.detail
    assert (pid_of(other, "neighbour"), ownership(service)) == (neighbour, shards)


@pytest.mark.long
def test_process_that_hangs_at_rest_is_replaced_after_its_next_request(service: Service) -> None:
    agent = start_owner(service, "--health-timeout", "3s")
    frozen = pid_of(agent, "k")
    wait_for(lambda: int(request(agent.admin, "/keys").body.split()[7].rstrip(b"s-") or 0) >= 3)
    os.kill(frozen, signal.SIGSTOP)

    # Its only client gives up.
    with closing(HTTPConnection(HOST, agent.port, timeout=0.2)) as connection, suppress(TimeoutError):
        connection.request("GET", "/echo/k")
        connection.getresponse()
    wait_for(lambda: not is_running(frozen))
    assert pid_of(agent, "k") != frozen


def test_move_stops_all_keys_of_the_shard_and_waits_for_no_start(service: Service) -> None:
    owner, other = start_pair(service)
    keys = ["a", "b", "c"]
    assert [count(owner, key) for key in keys] == [1, 1, 1]
    (service.folder / "slow-late").touch()

    with ThreadPoolExecutor() as clients:
        late = clients.submit(count, owner, "late")
        wait_for(lambda: runs(service, "late"))
        service.move(other)
        service.wait_for_owners(other)
        assert len(service.lines("saves")) == len(keys)
        wait_for(lambda: states(other) == {"late": "starting"})
        (service.folder / "slow-late").unlink()
    assert late.result() == 1
    assert [count(owner, key) for key in keys] == [2, 2, 2]
    assert (states(owner), service.lines("overlaps")) == ({}, [])


@pytest.mark.long
def test_slow_save_of_one_key_fails_no_request_of_its_shard(service: Service) -> None:
    owner, other = start_pair(service, "--hold", "6s", "--drain", "60s")
    assert [count(other, key) for key in ("slow", "quick")] == [1, 1]
    slow = pid_of(other, "slow")
    (service.folder / f"slow-save-{slow}").touch()
    service.move(other)
    wait_for(lambda: len(service.lines("saves")) == 1)

    with ThreadPoolExecutor() as clients:
        waiting = clients.submit(count, other, "quick")
        assert not wait([waiting], timeout=7).done
        (service.folder / f"slow-save-{slow}").unlink()
    assert (waiting.result(), count(owner, "slow")) == (2, 2)


def test_stop_of_the_agent_saves_every_key_and_tells_of_a_failed_save(service: Service) -> None:
    owner, other = start_pair(service)
    assert [count(other, key) for key in "ab"] == [1, 1]
    assert owner.stop() == 0
    assert [count(other, key) for key in "ab"] == [2, 2]

    (service.folder / "disk-full").touch()
    assert other.stop() == 3
    service.wait_for_finding("exited with code 3 after its stop signal")


@pytest.mark.parametrize("sent", [signal.SIGKILL, signal.SIGSTOP])
@pytest.mark.long
def test_processes_end_before_their_successors_if_the_agent_is_killed_or_frozen(service: Service, sent: int) -> None:
    owner, other = start_pair(service, "--lease", "5s")
    pids = [pid_of(other, key) for key in "abc"]
    owner.process.send_signal(sent)
    service.wait_for_owners(other)

    assert all(pid_of(other, key) not in pids for key in "abc")
    assert (service.lines("overlaps"), any(map(is_running, pids))) == ([], False)


@pytest.mark.long
def test_split_restarts_nothing_and_the_next_move_stops_the_process(service: Service) -> None:
    service.mesh.cli("namespaces", "create", service.name, "--service", service.name, "--wait")
    owner = start(service, "a")
    before = request(owner.port, "/echo/k").json()

    def locate() -> v1.Shard:
        return service.admin.locate_shard(v1.LocateShardRequest(namespace=service.name, key="k"))

    service.mesh.cli("shards", "split", f"{service.name}/{locate().shard}", "--yes")

    wait_for(lambda: request(owner.port, "/echo/k").json()["headers"]["mesh-range"] != before["headers"]["mesh-range"])
    after = request(owner.port, "/echo/k").json()
    assert (after["pid"], after["headers"]["mesh-fence"]) == (before["pid"], before["headers"]["mesh-fence"])

    other = start(service, "b")
    service.mesh.cli("peers", "drain", owner.name, "--yes", "--wait")
    assert not is_running(before["pid"])
    assert request(other.port, "/echo/k").json()["headers"]["mesh-fence"] > before["headers"]["mesh-fence"]


@pytest.mark.long
def test_killed_spawner_is_replaced_and_ends_no_process(service: Service) -> None:
    agent = start_owner(service)
    first = pid_of(agent, "a")
    spawner = child(agent.process.pid, "spawner")
    os.kill(spawner, signal.SIGKILL)
    wait_for(lambda: child(agent.process.pid, "spawner") != spawner)
    assert pid_of(agent, "b") != pid_of(agent, "a") == first


@pytest.mark.long
def test_singleton_needs_no_key_and_can_sleep(service: Service) -> None:
    owner, other = start_pair(service, "--key", "none", "--idle", "1s")
    assert [count(other, "k"), count(owner, "k")] == [1, 2]
    assert request(other.port, "/health/").status == 200
    wait_for(lambda: not states(owner))
    assert {line.split()[0] for line in service.lines("starts")} == {service.name}


@pytest.mark.parametrize(
    ("arguments", "cause"),
    [
        ("--per-key -- server", "the command has no {port}"),
        ("--per-key --cache none -- server {port}", "cannot be used with"),
        ("--per-key --no-key local -- server {port}", "has no process"),
        ("--per-key -- server {port} {shard}", "write {key} instead"),
        ("--cache none --idle 1s -- server {port}", "cannot be used with"),
        ("--idle 1s -- server {port}", "--per-key"),
    ],
)
@pytest.mark.long
def test_contradiction_is_refused(service: Service, arguments: str, cause: str) -> None:
    service.create(2)
    flags = ["--service", service.name, "--listen", f"{HOST}:{free_port()}", "--key", "path:2"]
    agent = service.spawn("a", 0, "agent", *flags, *arguments.split())
    assert agent.process.wait(PATIENCE) == 2
    assert cause in agent.log.read_text()
