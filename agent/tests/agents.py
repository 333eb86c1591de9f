"""Fixtures that run agents and proxies of the built programs, against a mesh with production's defaults."""

import json
import os
import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from http.client import HTTPConnection
from itertools import cycle, islice
from pathlib import Path
from typing import Any

import pytest
from devmesh import PATIENCE, PROGRAMS, DevMesh, wait_for
from meshkit import Client, v1

pytest.register_assert_rewrite("outage_site")

HERE = Path(__file__).parent
# Each test run has loopback addresses of its own.
HOST = f"127.{os.getpid() >> 8 & 255 | 1}.{os.getpid() & 255}.1"
# Above the ports that the kernel hands out, and those of `meshkit-node dev --base-port 0`.
PORT_BLOCKS = range(61_000, 65_500, 100)


def _own_ports() -> Iterator[int]:
    """Yields ports from a block that this process has claimed, because tests run side by side on 127.0.0.1."""
    for first in cycle(PORT_BLOCKS):
        with socket.socket(socket.AF_UNIX) as claim, suppress(OSError):
            # An abstract socket has one holder, and ends with that process.
            claim.bind(f"\0meshkit-test-ports-{first}")
            yield from range(first, first + PORT_BLOCKS.step)


_ports = _own_ports()


def needs(name: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(name in os.environ.get("MESHKIT_MISSING", "").split(","), reason=f"needs {name}")


def free_port() -> int:
    """Returns a port that is free on all addresses."""
    for port in islice(_ports, PORT_BLOCKS.stop - PORT_BLOCKS.start):
        with socket.socket() as probe, suppress(OSError):
            probe.bind(("", port))
            return port
    raise AssertionError


@dataclass
class Reply:
    status: int
    headers: dict[str, str]
    body: bytes

    def json(self) -> Any:
        assert self.status == 200, self.body
        return json.loads(self.body)


def request(port: int, path: str, body: bytes | None = None, *headers: tuple[str, str]) -> Reply:
    with closing(HTTPConnection(HOST, port, timeout=PATIENCE)) as connection:
        connection.putrequest("GET" if body is None else "POST", path)
        for name, value in (*headers, *([("Content-Length", str(len(body)))] if body is not None else [])):
            connection.putheader(name, value)
        connection.endheaders(body)
        response = connection.getresponse()
        return Reply(response.status, {name.lower(): value for name, value in response.getheaders()}, response.read())


def is_running(pid: int) -> bool:
    with suppress(OSError):
        return "(zombie)" not in Path(f"/proc/{pid}/status").read_text()
    return False


def parent(pid: int) -> int:
    with suppress(OSError):
        return int(Path(f"/proc/{pid}/stat").read_bytes().rsplit(b")")[-1].split()[1])
    return 0


def child(of: int, word: str) -> int:
    """Waits for the child that has `word` as an argument."""

    def find() -> int | None:
        for path in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if parent(int(path.name)) == of and word in (path / "cmdline").read_text().split("\0"):
                    return int(path.name)
        return None

    return wait_for(find)


@dataclass
class Agent:
    name: str
    port: int
    admin: int
    process: subprocess.Popen[bytes]
    log: Path
    # The service's port on 127.0.0.1.
    upstream: int = 0

    def is_ready(self) -> bool:
        assert self.process.poll() is None, self.log.read_text()
        with suppress(ConnectionError):
            return request(self.admin, "/readyz").status == 200
        return False

    def metric(self, series: str) -> float:
        """Returns the value of a series, which is named without the labels that all have."""
        text = request(self.admin, "/metrics").body.decode()
        lines = re.sub(r'service="[^"]*",namespace="[^"]*",?', "", text).replace("{}", "").splitlines()
        return next(float(line.split()[-1]) for line in lines if line.startswith(f"meshkit_agent_{series} "))

    def peak_memory_mib(self) -> float:
        lines = Path(f"/proc/{self.process.pid}/status").read_text().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM")) / 1024

    def stop(self) -> int:
        self.process.terminate()
        return self.process.wait(PATIENCE)


def count(agent: Agent, key: str = "k") -> int:
    """Adds 1 to a counter of `plain_service.py`, and returns its value."""
    return int(request(agent.port, f"/count/{key}", b"").json()["value"])


def describe_token(token: str) -> dict[str, str]:
    """Returns a token's fields in a hook."""
    return {"token": token, "fence": "".join(epoch.zfill(20) for epoch in token.split("."))}


class Service:
    """A new service of the shared mesh."""

    def __init__(self, mesh: DevMesh, folder: Path, stack: ExitStack) -> None:
        self.mesh, self.folder, self.stack = mesh, folder, stack
        self.name = f"s{os.urandom(4).hex()}"
        # It is not in `folder`, because a key's process can create no file beside the agent's exit proofs.
        self.run_folder = folder.with_name(f"{folder.name}-run")
        # The words before `mesh` in each command.
        self.prefix: list[str] = []
        self.admin = stack.enter_context(Client(mesh.context))

    def create(self, shards: int) -> None:
        self.mesh.cli("namespaces", "create", self.name, "--service", self.name, "--shards", str(shards), "--wait")
        self._epoch_before = self.shards()[0].token.shard_epoch

    def token(self, owner: int) -> str:
        """Returns the token of a shard's first, second or later owner."""
        return f"1.{self._epoch_before + owner}"

    def spawn(self, name: str, port: int, *arguments: str | Path, admin: str = "") -> Agent:
        """Starts `mesh` with an admin listener. The arguments begin with the subcommand."""
        admin_port, log = free_port(), self.folder / f"{name}.log"
        env = {variable: value for variable, value in os.environ.items() if not variable.startswith("MESH_")}
        env.update(MESH_CONTEXT=str(self.mesh.context), MESH_PEER_NAME=f"{self.name}-{name}")
        env.update(MESH_RUN_DIR=str(self.run_folder))
        command = [*self.prefix, PROGRAMS / "mesh", arguments[0], "--admin", admin or f"{HOST}:{admin_port}"]
        command += arguments[1:]
        with log.open("ab") as output:
            process = self.stack.enter_context(subprocess.Popen(command, stdout=output, stderr=output, env=env))
        self.stack.callback(process.kill)
        return Agent(f"{self.name}-{name}", port, admin_port, process, log)

    def launch(self, name: str, *flags: str | Path, cache: str = "none", command: list[str] | None = None) -> Agent:
        """Starts an agent. `{port}` in the command and in the flags becomes the service's port."""
        port, upstream = free_port(), free_port()
        command = command or [sys.executable, str(HERE / "plain_service.py"), "{port}", str(self.folder), cache]
        defaults = {"--listen": f"{HOST}:{port}", "--upstream": "127.0.0.1:{port}"}
        defaults |= {"--key": "path:2", "--cache": "none", "--linger": "200ms"}
        arguments = ["agent", "--service", self.name]
        arguments += [word for flag in defaults if flag not in flags for word in (flag, defaults[flag])]
        arguments += [*map(str, flags), "--", *command]
        agent = self.spawn(name, port, *(word.replace("{port}", str(upstream)) for word in arguments))
        agent.upstream = upstream
        return agent

    def start(self, name: str, *flags: str | Path, **options: Any) -> Agent:
        agent = self.launch(name, *flags, **options)
        wait_for(agent.is_ready)
        return agent

    def proxy(self, *flags: str | Path) -> Agent:
        port = free_port()
        proxy = self.spawn("proxy", port, "proxy", "--namespace", self.name, "--listen", f"{HOST}:{port}", *flags)
        wait_for(proxy.is_ready)
        return proxy

    def serve(self, address: tuple[str, int], *command: str | int | Path) -> None:
        """Runs a server without an agent, and waits until it listens."""
        process = self.stack.enter_context(subprocess.Popen([str(word) for word in command]))
        self.stack.callback(process.kill)

        def is_listening() -> bool:
            assert process.poll() is None
            with socket.socket() as probe:
                return probe.connect_ex(address) == 0

        wait_for(is_listening)

    def shards(self) -> list[v1.Shard]:
        return list(self.admin.iter_shards(v1.ListShardsRequest(namespace=self.name)))

    def wait_for_owners(self, *agents: Agent) -> None:
        def is_settled() -> bool:
            shards = self.shards()
            is_moving = any(shard.status != v1.Shard.ACTIVE for shard in shards)
            return not is_moving and {shard.owner for shard in shards} == {agent.name for agent in agents}

        wait_for(is_settled)

    def pair(self, *flags: str | Path, **options: Any) -> tuple[Agent, Agent]:
        """Creates one shard, and returns its owner and another agent."""
        self.create(1)
        owner = self.start("a", *flags, **options)
        self.wait_for_owners(owner)
        other = self.start("b", *flags, **options)
        wait_for(lambda: self.admin.get_peer(v1.GetPeerRequest(id=other.name)).health == v1.Peer.ALIVE)
        return owner, other

    def move(self, to: Agent) -> None:
        self.admin.move_shard(v1.MoveShardRequest(namespace=self.name, shard=0, to=to.name))

    def wait_for_stopping(self) -> None:
        wait_for(lambda: self.shards()[0].moving.step == v1.Shard.Move.STOPPING)

    def lines(self, name: str) -> list[str]:
        path = self.folder / name
        return path.read_text().splitlines() if path.exists() else []

    def wait_for_finding(self, text: str) -> None:
        def is_shown() -> bool:
            findings = self.admin.get_status(v1.GetStatusRequest()).findings
            return any(self.name in one.detail and text in one.detail for one in findings)

        wait_for(is_shown)


@pytest.fixture(scope="session")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevMesh]:
    with DevMesh(tmp_path_factory.mktemp("mesh")) as running:
        running.cli("config", "set", "rebalance.ramp=0s", "--yes")
        yield running


@pytest.fixture
def service(mesh: DevMesh, tmp_path: Path) -> Iterator[Service]:
    with ExitStack() as stack:
        yield Service(mesh, tmp_path, stack)
