"""Signals under wrappers, orphans, and descendants of killed keepers."""

import json
import os
import sys
import time
from contextlib import suppress
from pathlib import Path
from signal import SIGALRM, SIGHUP, SIGKILL, SIGSTOP, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH, pidfd_send_signal

import pytest
from agents import HERE, Agent, Service, child, is_running, needs, parent, request
from devmesh import PATIENCE, wait_for
from users import IS_ROOT, UNPRIVILEGED

USERS = {"root": [], "user": UNPRIVILEGED, "no-new-privs": [*UNPRIVILEGED, "--no-new-privs"]}
CONTAINER = ["unshare", *([] if IS_ROOT else ["--map-root-user"]), "--pid", "--fork", "--kill-child"]
WARNING = "SURVIVE BESIDE ITS SUCCESSOR"
# Longer than two of the keeper's searches for new processes and orphans.
SEARCHES_S = 0.25

# Logs the earlier processes that still exist. Then its descendants escape in several ways, and log their ids.
ESCAPES = """
cd "$1"
for id in $(cat pids 2>/dev/null); do grep -s '^State:.[^ZX]' /proc/$id/status; done >>overlaps
stay='trap "" TERM HUP IO; echo $$ >>pids; exec env -i sleep 600 <&- >&- 2>&-'
setsid sh -c "$stay" &
timeout 1h sh -c "$stay" &
(setsid sh -c 'sh -c "$0" &' "$stay" &)
bash -c 'set -m; sh -c "$0" &' "$stay"
exec sh -c "$stay"
"""
ESCAPED = 5

# Prints the state that a process inherits.
INHERITED = """
grep -E '^(Umask|Uid|Gid|Groups|SigBlk|SigIgn|Cap|NoNewPrivs|THP|Spec|Cpus_allowed|Mems_allowed)' /proc/self/status
cat /proc/self/limits /proc/self/cgroup /proc/self/oom_score_adj /proc/self/personality /proc/self/timerslack_ns
readlink /proc/self/ns/* /proc/self/cwd /proc/self/fd/1
ls /proc/self/fd
nice
ionice
chrt -p 0 | cut -d: -f2
env | sed 's/^/env /'
"""


def kill_at_end(service: Service, pid: int) -> None:
    handle = os.pidfd_open(pid)
    service.stack.callback(os.close, handle)

    @service.stack.callback
    def kill() -> None:
        with suppress(ProcessLookupError):
            pidfd_send_signal(handle, SIGKILL)


def singleton(service: Service, name: str, script: str, *flags: str) -> Agent:
    command = ("sh", "-c", script, "sh", service.folder)
    return service.spawn(name, 0, "agent", "--service", service.name, "--per-shard", *flags, "--", *command)


def escaped(service: Service, runs: int) -> list[int]:
    wait_for(lambda: len(service.lines("pids")) >= runs * ESCAPED)
    return [int(pid) for pid in service.lines("pids")]


def wrapped(service: Service, script: str, grace: str = "600s") -> Agent:
    """Starts an agent for a shell script, in which `$SERVER` runs signalled.js."""
    service.create(1)
    (service.folder / "package.json").write_text(json.dumps({"scripts": {"start": "$SERVER"}}))
    (service.folder / "server.js").write_text((HERE / "signalled.js").read_text())
    service.prefix = ["env", "--default-signal", *service.prefix]
    variables = ["SERVER=node server.js .", f"PYTHON={sys.executable}", "PORT={port}"]
    variables += ["npm_config_update_notifier=false", "npm_config_cache=npm"]
    command = ["env", "-C", str(service.folder), *variables, "sh", "-c", script]
    return service.start("a", "--drain", grace, "--linger", "0s", command=command)


def assert_saves_after_one_sigterm(service: Service, agent: Agent, *further: str) -> int:
    before = service.lines("events")
    agent.process.terminate()
    wait_for(lambda: "SIGTERM" in service.lines("events") or agent.process.poll() is not None)
    # A wrong second signal would come in this time.
    time.sleep(SEARCHES_S)
    (service.folder / "finish").touch()
    code = agent.process.wait(PATIENCE)
    assert service.lines("events") == [*before, "SIGTERM", "saved", *further], agent.log.read_text()
    return code


@needs("typescript")
@pytest.mark.parametrize(
    ("script", "code"),
    [
        ("$SERVER | cat", 7),
        ("sleep 600 & setsid $SERVER & wait", 7),
        ("(setsid $SERVER &); exec sleep 600", 143),
        ("trap 'exit 3' TERM; $SERVER", 3),
        ("trap 'kill $!; wait $!; exit $?' TERM; $SERVER & wait", 7),
        ("trap 'kill $!; exit 3' TERM; $SERVER & wait", 3),
        ("trap 'kill -- -$!; exit 3' TERM; setsid sh -c '$SERVER; :' & wait", 3),
        ("trap 'kill $(cat ready); exit 3' TERM; sh -c '$SERVER; :' & wait", 3),
        ("""exec "$PYTHON" -c 'import subprocess, sys; subprocess.run(sys.argv[1:])' $SERVER""", 7),
    ],
    ids=[
        "pipe",
        "background",
        "daemon",
        "deferred-trap",
        "forwards",
        "forwards-and-exits",
        "signals-group",
        "skips-a-shell",
        "python",
    ],
)
@pytest.mark.long
def test_wrapped_server_gets_one_sigterm_and_time_to_save(service: Service, script: str, code: int) -> None:
    assert assert_saves_after_one_sigterm(service, wrapped(service, script)) == code


@needs("typescript")
@pytest.mark.long
def test_master_stops_its_own_workers(service: Service) -> None:
    assert_saves_after_one_sigterm(service, wrapped(service, "$SERVER master; :"), "worker SIGTERM", "worker saved")


@needs("typescript")
@pytest.mark.long
def test_server_whose_wrapper_swallows_sigterm_gets_it_before_sigkill(service: Service) -> None:
    agent = wrapped(service, "trap exit TERM; $SERVER & wait", grace="3s")
    began = time.monotonic()
    assert agent.stop() == 128 + SIGKILL
    assert time.monotonic() - began > 4.4, "the grace begins with the server's own signal"
    assert service.lines("events") == ["SIGTERM"]
    assert not is_running(int(service.lines("ready")[0]))


@needs("typescript")
@pytest.mark.parametrize("script", ["exec $SERVER", "$SERVER; echo next >>events", "exec npm start"])
@pytest.mark.long
def test_signals_reach_the_server_and_end_neither_wrapper_nor_agent(service: Service, script: str) -> None:
    service.prefix = UNPRIVILEGED
    agent, sent = wrapped(service, script), []
    for signal in (SIGHUP, SIGUSR1, SIGUSR2, SIGALRM, SIGWINCH):
        agent.process.send_signal(signal)
        sent.append(signal.name)
        wait_for(lambda: agent.is_ready() and service.lines("events") == sent)
    assert assert_saves_after_one_sigterm(service, agent) == 7


@needs("typescript")
@pytest.mark.long
def test_sighup_stays_ignored_under_nohup(service: Service) -> None:
    service.prefix = ["nohup"]
    agent = wrapped(service, "exec $SERVER")
    agent.process.send_signal(SIGHUP)
    assert_saves_after_one_sigterm(service, agent)
    assert "SIGHUP" not in service.lines("events")


def start_escapes(service: Service, user: str, *flags: str) -> tuple[Agent, int]:
    """Returns the agent and its keeper, as soon as the descendants have escaped."""
    service.create(1)
    service.prefix = USERS[user]
    agent = singleton(service, "a", ESCAPES, *flags)
    keeper = child(agent.process.pid, "keeper")
    for pid in (keeper, *escaped(service, 1)):
        kill_at_end(service, pid)
    return agent, keeper


EACH_USER = pytest.mark.parametrize("user", [pytest.param("root", marks=needs("mounts")), "user", "no-new-privs"])


@EACH_USER
@pytest.mark.long
def test_command_restarts_only_after_all_descendants_of_its_killed_keeper(service: Service, user: str) -> None:
    agent, keeper = start_escapes(service, user)
    sentinel = child(agent.process.pid, "sentinel")
    os.kill(keeper, SIGKILL)
    escaped(service, 2)
    assert (service.lines("overlaps"), is_running(sentinel)) == ([], True)
    # The proof is valid again once the second keeper has ended its command.
    agent.process.kill()
    log = service.run_folder / "sentinel.log"
    wait_for(lambda: log.exists() and "the mesh knows" in log.read_text())
    assert not any(map(is_running, escaped(service, 2)))


@EACH_USER
@pytest.mark.long
def test_descendants_die_with_agent_and_keeper_and_no_exit_is_reported(service: Service, user: str) -> None:
    agent, keeper = start_escapes(service, user, "--lease", "3s")
    is_exposed = user == "user" and "NoNewPrivs:\t0" in Path("/proc/self/status").read_text()
    assert (WARNING in agent.log.read_text()) == is_exposed
    if is_exposed:
        # The keeper has two sockets for each group that it has found.
        time.sleep(SEARCHES_S)
        wait_for(lambda: len(os.listdir(f"/proc/{keeper}/fd")) > 4 * ESCAPED)
    # Neither may see the other's end.
    agent.process.send_signal(SIGSTOP)
    os.kill(keeper, SIGKILL)
    agent.process.kill()
    wait_for(lambda: not any(map(is_running, escaped(service, 1))))
    wait_for(lambda: not list(service.run_folder.glob("*.proof")))
    assert "has exited" not in service.mesh.cli("audit", "list", "--target", f"peer/{agent.name}", "-o", "json")


def test_descendants_end_with_the_lease_if_agent_and_keeper_are_frozen(service: Service) -> None:
    agent, keeper = start_escapes(service, "no-new-privs", "--lease", "3s")
    agent.process.send_signal(SIGSTOP)
    os.kill(keeper, SIGSTOP)
    singleton(service, "b", ESCAPES)
    escaped(service, 2)
    assert service.lines("overlaps") == []


@pytest.mark.parametrize("signal", [SIGTERM, SIGKILL])
@pytest.mark.long
def test_frozen_keeper_ends_its_command_when_the_agent_ends(service: Service, signal: int) -> None:
    service.create(1)
    agent = service.start("a")
    keeper, pid = child(agent.process.pid, "keeper"), request(agent.port, "/echo/k").json()["pid"]
    kill_at_end(service, keeper)
    os.kill(keeper, SIGSTOP)
    agent.process.send_signal(signal)
    wait_for(lambda: not is_running(pid))


@pytest.mark.long
def test_killed_keeper_takes_no_other_process_with_it(service: Service) -> None:
    service.create(2)
    service.prefix = ["sh", "-c", 'sleep 601 & exec "$@"', "sh"]
    agent = singleton(service, "a", 'echo $$ >>"$1/pids"; exec sleep 600')
    sidecar = child(agent.process.pid, "601")
    kill_at_end(service, sidecar)
    wait_for(lambda: len(service.lines("pids")) == 2)
    first, second = sorted(map(int, service.lines("pids")), key=parent)
    os.kill(parent(first), SIGKILL)
    wait_for(lambda: len(service.lines("pids")) > 2)
    assert [is_running(pid) for pid in (first, second, sidecar)] == [False, True, True]


def test_command_keeps_its_user_its_privileges_and_its_view_of_processes(service: Service) -> None:
    service.create(1)
    show = 'echo $(grep -E "^(Uid|NoNewPrivs|SigBlk)" /proc/self/status; readlink /proc/self/ns/*) >>'
    service.prefix = [*UNPRIVILEGED, "sh", "-c", f'{show}"$0/seen"; exec "$@"', str(service.folder)]
    singleton(service, "a", f'{show}"$1/seen"; exec sleep 600')
    wait_for(lambda: len(service.lines("seen")) == 2)
    outside, inside = service.lines("seen")
    assert "pid:[" in inside
    assert inside == outside


@pytest.mark.parametrize(
    "unusual",
    [
        "",
        "env --ignore-signal=HUP,INT,QUIT,RTMIN --block-signal=USR2 nice -n 3 ionice -c 3 chrt -b 0 prlimit --core=1:",
    ],
    ids=["usual", "unusual"],
)
@pytest.mark.long
def test_command_inherits_the_state_of_a_direct_start(service: Service, unusual: str) -> None:
    service.create(1)
    (service.folder / "show").write_text(INHERITED)
    # bash leaves the signals as it finds them.
    show = 'bash "$0/show" >"$0/draft" && mv "$0/draft" "$0/$1"'
    start = f'umask 027; ulimit -Sn 512; exec 7</dev/null; bash -c \'{show}\' "$0" direct; exec "$@"'
    service.prefix = ["env", "MESH_TOKEN=", *unusual.split(), "bash", "-c", start, str(service.folder)]
    command = ("bash", "-c", f"{show}; exec sleep 600", service.folder, "kept")
    service.spawn("a", 0, "agent", "--service", service.name, "--per-shard", "--", *command)

    kept = set(wait_for(lambda: service.lines("kept")))
    direct = set(service.lines("direct"))
    assert any(line.split()[:4] == ["Max", "open", "files", "512"] for line in kept)
    assert {line.split("=")[0] for line in direct - kept} - {"env SHLVL"} == {"env MESH_TOKEN"}
    added = {f"env MESH_{name}" for name in ("NAMESPACE", "SHARD", "FENCING_TOKEN", "FENCE")}
    assert {line.split("=")[0] for line in kept - direct} - {"env SHLVL"} == added


@needs("isolation")
@pytest.mark.long
def test_process_1_reaps_orphans_and_its_successor_reports_its_exit(service: Service) -> None:
    service.create(1)
    service.prefix = [*CONTAINER, "--mount-proc", "sh", "-c", '(sleep 601 &); exec "$@"', "sh"]
    agent = singleton(service, "a", ESCAPES)
    escaped(service, 1)
    init = child(agent.process.pid, "agent")
    orphan = child(init, "601")
    os.kill(orphan, SIGKILL)
    wait_for(lambda: parent(orphan) != init)
    os.kill(init, SIGKILL)
    agent.process.wait(PATIENCE)
    singleton(service, "a", ESCAPES)
    escaped(service, 2)
    assert "has exited" in service.mesh.cli("audit", "list", "--target", f"peer/{agent.name}", "-o", "json")


@needs("isolation")
def test_agent_refuses_the_proc_of_another_namespace(service: Service) -> None:
    service.prefix = CONTAINER
    agent = singleton(service, "a", "true")
    assert agent.process.wait(PATIENCE) == 2
    assert "/proc does not show this PID namespace" in agent.log.read_text()
