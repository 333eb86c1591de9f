"""The status names ordinary incidents, and their causes. Each test has a mesh of its own, with default settings."""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest
from agents import Agent, Service, request
from devmesh import PATIENCE, PROGRAMS, DevMesh, run, wait_for


@contextmanager
def own_mesh(folder: Path, nodes: int = 1) -> Iterator[Service]:
    with DevMesh(folder, "--nodes", str(nodes)) as mesh, ExitStack() as stack:
        service = Service(mesh, folder, stack)
        service.create(2)
        yield service


def ask(service: Service, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Runs a command of `mesh` that may fail."""
    command: list[str | Path] = [PROGRAMS / "mesh", "--context", service.mesh.context, *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)


def status(service: Service, *flags: str) -> Any:
    return json.loads(ask(service, "status", "-o", "json", *flags).stdout)


def find(service: Service, name: str, text: str = "") -> Any:
    """Returns the finding with this name whose summary has a text, or `None`."""
    findings = status(service).get("findings", [])
    return next((one for one in findings if one["name"] == name and text in one["summary"]), None)


def serve(service: Service, name: str = "a") -> Agent:
    agent = service.start(name)
    wait_for(lambda: request(agent.port, "/echo/k").status == 200)
    return agent


def stop_cleanly(service: Service, agent: Agent) -> None:
    agent.stop()
    wait_for(lambda: find(service, "SERVICE_STOPPED"))
    wait_for(lambda: status(service)["health"] == "healthy")


def issue_token(service: Service, key: Path, lifetime: str) -> Path:
    token = service.folder / f"token-{key.stem}-{lifetime}"
    subject = ["--mesh", "dev", "--service", service.name]
    run(PROGRAMS / "meshkit-node", "certs", "token", "--key", key, *subject, "--ttl", lifetime, "--out", token)
    return token


def follower_api(service: Service) -> str:
    now = status(service)
    return next(str(node["api"]) for node in now["nodes"] if node["id"] != now["leader"]["id"])


@pytest.mark.long
def test_restart_with_an_expired_token_is_reported_although_a_follower_refuses_it(tmp_path: Path) -> None:
    with own_mesh(tmp_path, nodes=3) as service:
        key = service.mesh.data_dir / "jwt.key"
        token = issue_token(service, key, "1s")
        service.prefix = ["env", f"MESH_TOKEN_FILE={token}"]
        stop_cleanly(service, serve(service))
        # Nodes tolerate a minute of clock skew.
        time.sleep(max(0, token.stat().st_mtime + 63 - time.time()))

        service.prefix.append(f"MESH_ENDPOINTS={follower_api(service)}")
        agent = service.launch("a")
        assert agent.process.wait(PATIENCE) != 0
        assert "the token expired" in agent.log.read_text()
        found = wait_for(lambda: find(service, "JOINS_REFUSED", "has expired"))
        assert (found["severity"], found["service"]) == ("critical", service.name)
        shown = ask(service, "status")
        assert shown.returncode == 1
        assert "certs token" in shown.stdout
        assert "delete its namespace" not in shown.stdout

        service.prefix = ["env", f"MESH_TOKEN_FILE={issue_token(service, key, '1h')}"]
        serve(service)
        wait_for(lambda: status(service)["health"] == "healthy")


@pytest.mark.long
def test_forged_token_changes_nothing_and_a_revoked_one_cannot_fill_the_history(tmp_path: Path) -> None:
    with own_mesh(tmp_path) as service:
        stop_cleanly(service, serve(service))
        run(PROGRAMS / "meshkit-node", "certs", "jwt-key", "--out", tmp_path / "other")
        forged = issue_token(service, tmp_path / "other.key", "1h")
        revoked = issue_token(service, service.mesh.data_dir / "jwt.key", "1h")
        service.mesh.cli("auth", "revoke", f"spiffe://dev/service/{service.name}", "--reason", "leaked", "--yes")

        def use(token: Path) -> None:
            assert ask(service, "--token-file", str(token), "namespaces", "get", service.name).returncode == 4

        def audited() -> str:
            return service.mesh.cli("audit", "list", "--action", "audit.refusals", "-o", "json")

        use(forged)
        # A node commits its refusals every second.
        time.sleep(3)
        assert service.name not in audited()
        assert status(service)["health"] == "healthy"

        for _ in range(10):
            use(revoked)
        wait_for(lambda: find(service, "JOINS_REFUSED", "revoked"))
        time.sleep(2)
        assert 1 <= audited().count("credential_expired") <= 4


@pytest.mark.long
def test_join_over_a_limit_is_a_warning_once_it_lasts(tmp_path: Path) -> None:
    with own_mesh(tmp_path) as service:
        service.mesh.cli("config", "set", "join.peers_max=1", "join.surge=0%", "--yes")
        first = serve(service)
        second = service.launch("b")

        def is_reported() -> Any:
            nonlocal second
            if second.process.poll() is not None:
                second = service.launch("b")
            return find(service, "JOINS_REFUSED")

        found = wait_for(is_reported)
        assert found["severity"] == "warning"
        assert "join.peers_max" in found["summary"] + found["hint"]
        assert request(first.port, "/echo/k").status == 200


@pytest.mark.long
def test_lost_quorum_says_when_services_stop_and_why_still_answers(tmp_path: Path) -> None:
    with own_mesh(tmp_path, nodes=3) as service:
        agent = service.start("a", "--hold", "50ms")
        wait_for(lambda: request(agent.port, "/echo/k").status == 200)
        survivor = follower_api(service)
        for index, node in enumerate(service.mesh.nodes):
            if node["api"] != survivor:
                service.mesh.kill(index)

        wait_for(lambda: find(service, "NO_WRITES", "services stop within"))
        wait_for(lambda: find(service, "NO_WRITES", "services stopped"))
        assert request(agent.port, "/echo/k").status == 503
        now = status(service)
        assert not now.get("leader")
        assert [node["role"].lower() for node in now["nodes"] if node["api"] != survivor] == ["unreachable"] * 2

        why = ask(service, "--request-timeout", "5s", "why", service.name, "k")
        assert why.returncode == 0, why.stderr
        text = " ".join(why.stdout.split())
        assert agent.name in text
        assert "has no quorum, and answers from its own copy" in text
        assert "are not served after" in text


@pytest.mark.long
def test_namespace_that_awaits_its_first_deploy_is_a_notice(tmp_path: Path) -> None:
    with own_mesh(tmp_path) as service:
        until = time.monotonic() + 50
        while time.monotonic() < until:
            now = status(service)
            assert now["health"] == "healthy", now["findings"]
            time.sleep(1)
        assert [one["severity"] for one in now["findings"] if one.get("namespace") == service.name] == ["notice"]

        agent = service.launch("a")
        served_since = None
        while served_since is None or time.monotonic() < served_since + 12:
            now = status(service)
            assert now["health"] == "healthy", now["findings"]
            if served_since is None and agent.is_ready() and request(agent.port, "/echo/k").status == 200:
                served_since = time.monotonic()
            time.sleep(0.2)
        assert not now.get("findings")


def test_crash_loop_names_the_service_the_peer_and_the_exit_code(tmp_path: Path) -> None:
    with own_mesh(tmp_path) as service:
        serve(service, "steady")
        command = ["sh", "-c", f'echo $$ > {tmp_path}/pid; exec "$@"', "-", sys.executable]
        command += [str(Path(__file__).with_name("plain_service.py")), "{port}", str(tmp_path), "none"]
        for _ in range(3):
            agent = service.launch("b", command=command)
            wait_for(lambda: "lease granted" in agent.log.read_text())  # noqa: B023
            os.kill(int((tmp_path / "pid").read_text()), signal.SIGKILL)
            assert agent.process.wait(PATIENCE) == 137
            agent.log.unlink()

        sentence = f"{service.name}: {agent.name} has crashed 3 times in a row (its process has exited with code 137)"
        wait_for(lambda: find(service, "CRASH_LOOP", sentence))
        restarted = service.launch("b")
        wait_for(lambda: "lease granted" in restarted.log.read_text())
        assert sentence in " ".join(ask(service, "status").stdout.split())


@pytest.mark.parametrize(
    ("flags", "command", "cause"),
    [
        ([], ["sh", "-c", "exit 3"], "it exited with code 3 before it was healthy"),
        ([], ["sleep", "600"], "it is not healthy after 60s"),
        (["--key", "header:user"], None, "header:user"),
    ],
    ids=["exits", "never gets ready", "contradicts the namespace"],
)
@pytest.mark.long
def test_broken_deploy_after_a_clean_stop_names_its_cause(
    tmp_path: Path, flags: list[str], command: list[str] | None, cause: str
) -> None:
    with own_mesh(tmp_path) as service:
        service.mesh.cli("namespaces", "policy", service.name, "--key", "path:2", "--yes")
        stop_cleanly(service, serve(service))

        assert service.launch("b", *flags, command=command).process.wait(PATIENCE) != 0
        wait_for(lambda: find(service, "SERVICE_CRASHED", cause))
        wait_for(lambda: status(service)["health"] == "unhealthy")

        serve(service, "c")
        wait_for(lambda: status(service)["health"] == "healthy")


@pytest.mark.long
def test_start_that_an_orchestrator_abandons_is_a_failed_start(tmp_path: Path) -> None:
    with own_mesh(tmp_path) as service:
        stop_cleanly(service, serve(service))

        agent = service.launch("b", command=["sh", "-c", "sleep 11; echo still starting; exec sleep 600"])
        wait_for(lambda: "still starting" in agent.log.read_text())
        agent.stop()
        wait_for(lambda: find(service, "SERVICE_CRASHED", "before it was healthy"))
