"""`mesh keys`, the reports of a key's own failure, and the recipe of docs/services/tenants.md."""

import json
import os
import re
import shlex
import signal
import subprocess
import sys
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest
from agents import HERE, HOST, Agent, Service, count, free_port, is_running, request
from devmesh import PATIENCE, PROGRAMS, ROOT, DevMesh, run, wait_for
from meshkit import v1

# A key fails for as long as the folder has a file for it. Its last line would clear a terminal.
SCRIPT = r"""
cd "$1"
if [ -e "broken-{key}" ]; then
    cat "broken-{key}"
    printf 'migration failed \033[2J\n' >&2
    exit 3
fi
exec "$2" -S "$3" {port} . exit
"""


def start(service: Service, name: str, *flags: str | Path) -> Agent:
    port = free_port()
    arguments: list[str | Path] = ["agent", "--service", service.name, "--per-key", "--listen", f"{HOST}:{port}"]
    arguments += [*([] if "--key" in flags else ["--key", "path:2"]), "--linger", "200ms", *flags]
    command = ["sh", "-c", SCRIPT, "sh", str(service.folder), sys.executable, str(HERE / "plain_service.py")]
    agent = service.spawn(name, port, *arguments, "--", *command)
    wait_for(agent.is_ready)
    return agent


def start_owner(service: Service, *flags: str | Path) -> Agent:
    service.create(1)
    agent = start(service, "a", *flags)
    service.wait_for_owners(agent)
    return agent


def cli(service: Service, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
    """Runs a command that may fail."""
    command = [PROGRAMS / "mesh", "--context", service.mesh.context, *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)


def listed(service: Service, *flags: str) -> dict[str, Any]:
    """Returns the items of `mesh keys list`, by their key or else their hash."""
    items = json.loads(service.mesh.cli("keys", "list", service.name, "-o", "json", *flags))["items"]
    return {item["key"] or item["keyHash"]: item for item in items}


def pid_of(agent: Agent, key: str) -> int:
    return int(request(agent.port, f"/echo/{key}").json()["pid"])


def findings(service: Service) -> dict[str, v1.Status.Finding]:
    found = service.admin.get_service(v1.GetServiceRequest(name=service.name)).findings
    return {one.name: one for one in found}


def token(service: Service, scope: str) -> list[str | Path]:
    """Returns the flags of a caller who holds only this scope."""
    path, key = service.folder / f"token-{os.urandom(4).hex()}", service.mesh.data_dir / "jwt.key"
    subject = ["--mesh", "dev", "--subject", "ann", "--scope", scope]
    run(PROGRAMS / "meshkit-node", "certs", "token", "--key", key, *subject, "--out", path)
    return ["--token-file", path]


def send_permit(agent: Agent, permit: str) -> int:
    with closing(HTTPConnection(HOST, agent.port, timeout=PATIENCE)) as connection:
        connection.request("OPTIONS", "/", headers={"Mesh-Hop": "1", "Mesh-Namespace": "?", "Mesh-Permit": permit})
        return connection.getresponse().status


@pytest.mark.long
def test_list_has_the_keys_of_all_machines_and_names_an_agent_that_is_silent(service: Service) -> None:
    service.create(2)
    a, b = start(service, "a"), start(service, "b")
    service.wait_for_owners(a, b)
    owners = {}
    for key in (f"Ann{number}@example.com" for number in range(50)):
        owners[service.admin.locate_shard(v1.LocateShardRequest(namespace=service.name, key=key)).owner] = key
    for _ in range(3):
        count(a, owners[a.name])
    count(a, owners[b.name])

    keys = listed(service)
    rows = {(key, item["peer"], item["state"], item["totalRequests"]) for key, item in keys.items()}
    assert rows == {(owners[a.name], a.name, "AWAKE", 3), (owners[b.name], b.name, "AWAKE", 1)}
    assert all(item["memoryBytes"] > 1 << 20 and item["processorTime"] != "0s" for item in keys.values())
    header = service.mesh.cli("keys", "list", service.name).splitlines()[0]
    assert header.split() == ["KEY", "STATE", "PEER", "AGE", "IDLE", "MEMORY", "CPU", "REQUESTS"]

    b.process.send_signal(signal.SIGSTOP)
    partial = cli(service, "keys", "list", service.name, "--request-timeout", "3s")
    b.process.send_signal(signal.SIGCONT)
    assert (partial.returncode, owners[a.name] in partial.stdout) == (3, True), partial.stderr
    assert f"keys of {b.name} are missing: it has not responded" in partial.stderr


def test_restart_and_stop_touch_one_key_and_are_audited_by_its_hash(service: Service) -> None:
    agent = start_owner(service)
    assert count(agent, "acme") == 1
    first, neighbour = pid_of(agent, "acme"), pid_of(agent, "globex")
    key_hash = listed(service)["acme"]["keyHash"]

    assert "would stop the key acme" in service.mesh.cli("keys", "stop", service.name, "acme", "--dry-run")
    assert is_running(first)

    restart = ["keys", "restart", service.name, "acme", "--reason", "it leaks", "--idempotency-key", service.name]
    assert service.mesh.cli(*restart) == f"restarted the key acme on {agent.name}\n"
    assert (is_running(first), listed(service)["acme"]["state"]) == (False, "AWAKE")
    second = pid_of(agent, "acme")
    assert count(agent, "acme") == 2, "the first process has saved"
    assert "delivered this order already" in cli(service, *restart).stderr
    assert is_running(second)

    assert json.loads(service.mesh.cli("keys", "stop", service.name, "acme", "-o", "json"))["result"] == "stopped"
    assert (is_running(second), list(listed(service))) == (False, ["globex"])
    assert "has no process" in service.mesh.cli("keys", "stop", service.name, "acme")
    assert (count(agent, "acme"), pid_of(agent, "globex")) == (3, neighbour)

    trail = service.mesh.cli("audit", "list", "--target", f"namespace/{service.name}", "-o", "json")
    assert all(text in trail for text in (f"restart of the key with the hash {key_hash}", "keys.stop", "it leaks"))
    assert "acme" not in trail


def test_secret_key_is_listed_and_restarted_by_its_hash(service: Service) -> None:
    agent = start_owner(service, "--key", "cookie:session")
    cookie = ("Cookie", "session=opensesame")
    first = request(agent.port, "/echo/", None, cookie).json()["pid"]

    assert "opensesame" not in service.mesh.cli("keys", "list", service.name, "-o", "json")
    [key_hash] = listed(service)
    service.mesh.cli("keys", "restart", service.name, key_hash)
    assert (is_running(first), list(listed(service))) == (False, [key_hash])
    assert f"hash {key_hash}" in service.mesh.cli("why", service.name, key_hash, "--hash")

    unknown = cli(service, "keys", "restart", service.name, "0123456789abcdef")
    assert (unknown.returncode, "--literal" in unknown.stderr, list(listed(service))) == (1, True, [key_hash])


def test_each_action_needs_the_callers_own_right_and_a_permit_of_the_mesh(service: Service) -> None:
    agent = start_owner(service)
    pid = pid_of(agent, "acme")

    for scope, codes in [
        ("mesh.operate:service/another", (4, 4)),
        (f"mesh.read:namespace/{service.name}", (0, 4)),
        (f"mesh.read:service/{service.name}", (0, 4)),
    ]:
        caller = token(service, scope)
        shown = cli(service, *caller, "keys", "list", service.name)
        stopped = cli(service, *caller, "keys", "stop", service.name, "acme")
        assert (shown.returncode, stopped.returncode) == codes, scope
        assert ("acme" in shown.stdout) == (codes[0] == 0)

    [permitted] = service.admin.list_key_agents(v1.ListKeyAgentsRequest(namespace=service.name)).agents
    assert send_permit(agent, permitted.permit) == 200
    for damaged in ("", "text", permitted.permit[:-4], permitted.permit[::-1]):
        assert send_permit(agent, damaged) == 403
    assert is_running(pid)

    operator = token(service, f"mesh.operate:namespace/{service.name}")
    assert cli(service, *operator, "keys", "stop", service.name, "acme").returncode == 0
    assert not is_running(pid)
    observer = token(service, f"mesh.observe:service/{service.name}")
    assert "stop of the key with the hash" in cli(service, *observer, "audit", "list", "-o", "json").stdout


def test_agents_with_tls_are_reached_with_their_authority(service: Service) -> None:
    ca, [cert] = service.mesh.data_dir / "ca.crt", service.mesh.data_dir.rglob("node*.crt")
    trust = ["--tls-ca", str(ca), "--tls-name", "localhost"]
    start_owner(service, "--tls-cert", cert, "--tls-key", cert.with_suffix(".key"), *trust)

    plain = cli(service, "keys", "list", service.name)
    assert (plain.returncode, "add --tls-ca" in plain.stderr) == (3, True)
    service.mesh.cli("keys", "restart", service.name, "acme", *trust)
    assert listed(service, *trust)["acme"]["state"] == "AWAKE"


def test_service_without_a_process_for_each_key_says_so(service: Service) -> None:
    service.create(1)
    agent = service.start("a")
    service.wait_for_owners(agent)
    pid = pid_of(agent, "acme")

    assert "runs with --per-key" in cli(service, "keys", "list", service.name).stderr
    stopped = cli(service, "keys", "stop", service.name, "acme")
    assert (stopped.returncode, "no agent with --per-key" in stopped.stderr, is_running(pid)) == (1, True, True)


@pytest.mark.long
def test_failing_key_is_named_with_its_exit_code_and_last_lines_by_any_node(tmp_path: Path) -> None:
    with DevMesh(tmp_path, "--nodes", "3") as mesh, ExitStack() as stack:
        service = Service(mesh, tmp_path / "service", stack)
        service.folder.mkdir()
        agent = start_owner(service)
        (service.folder / "broken-initech").write_text("opening data.db\n")

        def all_findings() -> dict[str, v1.Status.Finding] | None:
            assert request(agent.port, "/echo/initech").status == 503
            found = findings(service)
            return found if {"KEYS_FAILING", "REQUESTS_FAILING"} <= set(found) else None

        found = wait_for(all_findings)
        assert found["REQUESTS_FAILING"].summary.endswith("mostly with a server error")
        detail = found["KEYS_FAILING"].detail
        assert all(text in detail for text in ('"initech"', agent.name, "code 3", "opening data.db | migration failed"))

        for node in mesh.nodes:
            why = " ".join(mesh.cli("--endpoints", node["api"], "why", service.name, "initech").split())
            assert why.startswith("state: unserved")
            assert "exit code: 3 output: opening data.db output: migration failed" in why
            assert ("0 outages" in why, "\033" in why) == (False, False)
        assert "exit code" not in mesh.cli("why", service.name, "globex")
        failure = listed(service)["initech"]["failure"]
        assert (failure["exitCode"], failure["lastLines"][0]) == (3, "opening data.db")

        def is_in_history() -> bool:
            assert request(agent.port, "/echo/initech").status == 503
            return "requests_fail" in mesh.cli("why", service.name, "initech")

        wait_for(is_in_history)
        failed = cli(service, "keys", "restart", service.name, "initech")
        assert (failed.returncode, "migration failed" in failed.stderr) == (1, True)

        (service.folder / "broken-initech").unlink()
        mesh.cli("keys", "restart", service.name, "initech")
        assert count(agent, "initech") == 1
        wait_for(lambda: mesh.cli("why", service.name, "initech").split()[1] == "served")
        assert "initech" not in mesh.cli("audit", "list", "-o", "json")


@pytest.mark.long
def test_failed_keys_cost_no_lease_at_a_node_that_refuses_their_size(tmp_path: Path) -> None:
    with DevMesh(tmp_path) as mesh, ExitStack() as stack:
        mesh.kill()
        config = Path(mesh.nodes[0]["config"])
        text = config.read_text()
        limit = "[limits]\nbody_bytes_max = 1024\n"
        config.write_text(text.replace("[limits]\n", limit) if "[limits]\n" in text else f"{text}\n{limit}")
        mesh.start()

        service = Service(mesh, tmp_path / "service", stack)
        service.folder.mkdir()
        agent = start_owner(service)
        neighbour = pid_of(agent, "neighbour")
        (service.folder / "broken-initech").write_text(("ä" * 200 + "\n") * 5)
        assert request(agent.port, "/echo/initech").status == 503

        # Each refusal is followed by a heartbeat without the failures. Together, they outlast a lease.
        wait_for(lambda: agent.log.read_text().count("heartbeat failed") >= 8)
        assert service.admin.get_peer(v1.GetPeerRequest(id=agent.name)).health == v1.Peer.ALIVE
        assert pid_of(agent, "neighbour") == neighbour
        assert "may have failed" in mesh.cli("why", service.name, "initech")


# It tells its version, runs the job for a caller with its secret, and keeps the number of jobs in its folder.
SERVER = """
import json, os, sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

jobs = Path(sys.argv[2], "jobs")

class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        done = len(jobs.read_text()) if jobs.exists() else 0
        body = {"version": Path(sys.argv[0]).parent.name, "secret": os.environ["API_SECRET"], "jobs": done}
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({**body, "pid": os.getpid()}).encode())

    def do_POST(self):
        is_allowed = self.headers["Authorization"] == "Bearer " + os.environ["API_SECRET"]
        if is_allowed:
            with jobs.open("a") as file:
                file.write(".")
        self.send_response(204 if is_allowed else 401)
        self.end_headers()

ThreadingHTTPServer(("127.0.0.1", int(sys.argv[4])), Handler).serve_forever()
"""


@pytest.mark.long
def test_recipe_gives_one_tenant_its_secret_its_version_and_a_job(service: Service) -> None:
    folder, port = service.folder, free_port()
    page = (ROOT / "docs/services/tenants.md").read_text()
    for printed, local in [
        ("s3://bucket/sites", f"file://{folder}/store"),
        ("/srv/sites", f"{folder}/releases"),
        (" sites ", f" {service.name} "),
        (" sites\n", f" {service.name}\n"),
        ("--listen :8080", f"--listen {HOST}:{port}"),
        ("localhost:8080", f"{HOST}:{port}"),
    ]:
        page = page.replace(printed, local)
    blocks = re.findall(r"```sh\n(.*?)```", page, re.DOTALL)
    listing, why, restart_and_stop, script, launch, create, upgrade, job = blocks

    def shell(commands: str) -> str:
        env = {**os.environ, "PATH": f"{PROGRAMS}:{os.environ['PATH']}", "MESH_CONTEXT": str(service.mesh.context)}
        return run("sh", "-ec", commands, cwd=folder, env=env)

    def visit(tenant: str) -> tuple[int, Any]:
        with closing(HTTPConnection(HOST, port, timeout=PATIENCE)) as connection:
            connection.request("GET", "/", headers={"Host": f"{tenant}.example.com"})
            response = connection.getresponse()
            return response.status, json.load(response) if response.status == 200 else response.read()

    for version in ("v1", "v2"):
        server = folder / "releases" / version / "server"
        server.parent.mkdir(parents=True)
        server.write_text(f"#!{sys.executable} -S\n{SERVER}")
        server.chmod(0o755)
    (folder / "releases/start").write_text(script)

    create_namespace, run_agent = launch.splitlines()
    shell(create_namespace)
    agent = service.spawn("a", port, *shlex.split(run_agent)[1:])
    wait_for(agent.is_ready)
    service.wait_for_owners(agent)

    shell(create)
    shell(create.replace("acme", "globex"))
    (_, acme), (_, globex) = visit("acme"), visit("globex")
    secret = (folder / "acme.secret").read_text().strip()
    assert (acme["version"], acme["secret"], visit("stranger")[0]) == ("v1", secret, 404)
    assert secret not in (globex["secret"], "")
    assert secret not in Path(f"/proc/{acme['pid']}/cmdline").read_text()

    shell(restart_and_stop)
    assert "acme" not in shell(listing)
    shell(job)
    assert "acme" in shell(listing)

    shell(upgrade)
    _, acme = visit("acme")
    assert (acme["version"], acme["secret"], acme["jobs"]) == ("v2", secret, 1)
    assert visit("globex") == (200, globex)
    assert "served" in shell(why)
    assert secret not in agent.log.read_text()
