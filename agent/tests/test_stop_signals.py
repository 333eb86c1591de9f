"""Stops by other signals than SIGTERM, as the images of nginx, Apache and HAProxy have them."""

import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from signal import SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGWINCH, Signals

import pytest
from agents import HERE, Agent, Service, count, request
from devmesh import PATIENCE, wait_for
from meshkit import v1

# Runs plain_service.py. Its first argument gives signals an action: log, exit (after logging), fail, or ignore.
SERVER = """
import os, runpy, signal, sys

def handle(number, _):
    name = signal.Signals(number).name
    with open(f"{sys.argv[2]}/signals", "a") as log:
        print(name, file=log)
    if actions[name] != "log":
        os._exit(0 if actions[name] == "exit" else 1)

actions = dict(pair.split("=") for pair in sys.argv[1].split())
for name, action in actions.items():
    signal.signal(signal.Signals[name], signal.SIG_IGN if action == "ignore" else handle)
sys.argv = sys.argv[2:]
runpy.run_path(sys.argv[0])
"""
# The tests may run in a terminal, or in the background of a script, which ignores SIGQUIT.
AS_IN_A_CONTAINER = ["setsid", "env", "--default-signal", "sh", "-c", 'exec "$@" </dev/null', "sh"]
CLIENTS = 4


@pytest.fixture(autouse=True)
def _container(service: Service) -> None:
    service.prefix = AS_IN_A_CONTAINER


def python_named(service: Service, name: str) -> Path:
    program = service.folder / name
    program.symlink_to(Path(sys.executable).resolve())
    return program


def server(service: Service, actions: str, python: str | Path = sys.executable) -> list[str]:
    return [str(python), "-c", SERVER, actions, str(HERE / "plain_service.py"), "{port}", str(service.folder), "none"]


def stop(agent: Agent, signal: Signals) -> int:
    agent.process.send_signal(signal)
    return agent.process.wait(PATIENCE)


def is_recorded_as_stopped(service: Service, agent: Agent) -> bool:
    return service.admin.get_peer(v1.GetPeerRequest(id=agent.name)).stopped


@contextmanager
def load(entry: Agent) -> Iterator[None]:
    """Counts from before the block until after it. Fails if a request does, or if an update is lost."""
    is_over = threading.Event()
    values: list[int] = []

    def run() -> None:
        while not is_over.wait(0.005):
            values.append(count(entry))

    def wait_for_requests() -> None:
        enough = len(values) + 20
        wait_for(lambda: len(values) > enough or any(client.done() for client in clients))

    with ThreadPoolExecutor(CLIENTS) as threads:
        clients = [threads.submit(run) for _ in range(CLIENTS)]
        try:
            wait_for_requests()
            yield
            wait_for_requests()
        finally:
            is_over.set()
        for client in clients:
            client.result()
    assert sorted(values) == list(range(1, len(values) + 1))


@pytest.mark.parametrize(("signal", "passed"), [(SIGQUIT, SIGQUIT), (SIGWINCH, SIGWINCH), (SIGINT, SIGTERM)])
def test_stop_signal_hands_over_and_then_ends_the_service(service: Service, signal: Signals, passed: Signals) -> None:
    command = server(service, "SIGQUIT=exit SIGWINCH=exit SIGINT=exit SIGTERM=exit", python_named(service, "httpd"))
    owner, other = service.pair(command=command)
    with load(other):
        assert stop(owner, signal) == 0
    assert service.lines("signals") == [passed.name]
    assert is_recorded_as_stopped(service, owner)


@pytest.mark.parametrize("script", ['"$@"; echo next >>"$0/signals"', '"$@" & wait', '"$@" | cat'])
@pytest.mark.parametrize("shell", ["sh", "bash"])
@pytest.mark.long
def test_stop_signal_reaches_a_server_below_a_shell(service: Service, shell: str, script: str) -> None:
    service.create(1)
    command = [shell, "-c", script, str(service.folder), *server(service, "SIGQUIT=exit SIGTERM=exit")]
    assert stop(service.start("a", command=command), SIGQUIT) == 0
    assert service.lines("signals") == ["SIGQUIT"]


def test_process_of_a_shard_gets_the_stop_signal(service: Service) -> None:
    service.create(1)
    script = 'trap "echo SIGQUIT >>$0/signals; exit" QUIT; touch "$0/ready"; while sleep 0.05; do :; done'
    command = ("sh", "-c", script, service.folder)
    agent = service.spawn("a", 0, "agent", "--service", service.name, "--per-shard", "--", *command)
    wait_for((service.folder / "ready").exists)
    assert stop(agent, SIGQUIT) == 0
    assert service.lines("signals") == ["SIGQUIT"]
    assert is_recorded_as_stopped(service, agent)


@pytest.mark.parametrize(
    ("signal", "action", "seen"),
    [
        (SIGQUIT, "", ["SIGTERM"]),
        (SIGQUIT, "SIGQUIT=ignore", ["SIGTERM"]),
        (SIGQUIT, "SIGQUIT=log", ["SIGQUIT", "SIGTERM"]),
    ],
)
@pytest.mark.long
def test_service_that_the_stop_signal_does_not_stop_gets_sigterm(
    service: Service, signal: Signals, action: str, seen: list[str]
) -> None:
    service.create(1)
    agent = service.start("a", "--drain", "2s", command=server(service, f"SIGTERM=exit {action}"))
    assert stop(agent, signal) == 0
    assert service.lines("signals") == seen


def test_sigquit_is_passed_on_to_java_and_stops_nothing(service: Service) -> None:
    service.create(1)
    java = python_named(service, "java")
    agent = service.start(
        "a", command=["sh", "-c", '"$@"; :', "sh", *server(service, "SIGQUIT=log SIGTERM=exit", java)]
    )
    agent.process.send_signal(SIGQUIT)
    wait_for(lambda: service.lines("signals"))
    assert agent.is_ready()
    assert agent.stop() == 0
    assert service.lines("signals") == ["SIGQUIT", "SIGTERM"]


@pytest.mark.parametrize("flags", [(), ("--cache", "restart"), ("--cache", "hooks", "--hooks", "/hooks")])
@pytest.mark.long
def test_clean_exit_after_a_forwarded_signal_is_a_stop(service: Service, flags: tuple[str, ...]) -> None:
    owner, other = service.pair(*flags, command=server(service, "SIGUSR1=exit"))
    assert count(other) == 1
    owner.process.send_signal(SIGUSR1)
    wait_for(lambda: not owner.is_ready())
    assert request(other.port, "/echo/k").json()["headers"]["mesh-token"] == service.token(2)
    assert owner.process.wait(PATIENCE) == 0
    assert is_recorded_as_stopped(service, owner)


def test_failure_after_a_forwarded_signal_is_a_crash(service: Service) -> None:
    service.create(1)
    agent = service.start("a", command=server(service, "SIGUSR1=fail"))
    assert stop(agent, SIGUSR1) == 1
    assert not is_recorded_as_stopped(service, agent)


def test_proxy_stops_at_sigquit(service: Service) -> None:
    service.create(1)
    assert stop(service.proxy("--key", "path:2", "--linger", "0s"), SIGQUIT) == 0
