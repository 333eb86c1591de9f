"""Runs a recipe of docs/services/recipes.md as printed, behind the HAProxy of docs/services/gateways.md. Only the addresses differ."""

import csv
import os
import re
import shlex
import shutil
import signal
import subprocess
from contextlib import suppress
from pathlib import Path

from agents import HERE, HOST, Agent, Service, free_port, request
from devmesh import ROOT, wait_for
from meshkit import MeshError, v1

INSTALLED = Path(os.environ.get("MESHKIT_CACHE", Path.home() / ".cache/meshkit")) / "clients/recipes"
INSTANCES = "abcdefg"


def code_block(page: str, text: str) -> str:
    """Returns the only code block of a page that contains the text."""
    blocks: list[str] = re.findall(r"```\w+\n(.*?)```", (ROOT / "docs/services" / page).read_text(), re.DOTALL)
    (block,) = (block for block in blocks if text in block)
    return block.replace("\\\n", "")


def install(folder: Path) -> None:
    """Copies the servers and their clients, and links their packages."""
    assert (INSTALLED / "tomcat").exists(), "cannot find the servers: run scripts/clients.sh recipes"
    ignore = shutil.ignore_patterns("node_modules", ".venv", "data", "work")
    shutil.copytree(ROOT / "samples/recipes", folder, ignore=ignore)
    shutil.copytree(HERE / "recipe_clients", folder / "clients")
    (folder / "node_modules").symlink_to(INSTALLED / "npm/node_modules")
    (folder / ".venv").symlink_to(INSTALLED / "pip")


def servers_of(agent: Agent) -> list[int]:
    """Returns the process ids of the agent's descendants, except its keepers and its spawner."""
    parents = {}
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            parents[int(stat.parent.name)] = int(stat.read_text().rpartition(")")[2].split()[1])

    tree, servers = [agent.process.pid], []
    for pid in tree:
        tree += [child for child, parent in parents.items() if parent == pid]
        with suppress(FileNotFoundError, ProcessLookupError):
            if Path(f"/proc/{pid}/exe").readlink().name.startswith(("java", "node", "python")):
                servers.append(pid)
    return servers


def kill_servers(agent: Agent) -> None:
    """Sends SIGKILL to the agent's servers, and waits until they have ended."""
    servers = wait_for(lambda: servers_of(agent))
    for pid in servers:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    wait_for(lambda: not any(Path(f"/proc/{pid}").exists() for pid in servers))


class Deployment:
    """The instances of one recipe, and their load balancer."""

    def __init__(self, service: Service, recipe: str) -> None:
        self.service, self.folder, self.port = service, service.folder / "app", free_port()
        self.agents: list[Agent] = []
        self._unused = [(name, free_port(), free_port()) for name in INSTANCES]
        create, self._command = recipe.splitlines()
        self.is_per_shard = "--per-shard" in self._command
        self.is_per_key = "--per-key" in self._command
        self.mints_keys = "--no-key mint" in self._command
        install(self.folder)
        service.prefix = ["env", "-C", str(self.folder), f"PATH={INSTALLED / 'tomcat'}:{os.environ['PATH']}"]
        # Jupyter's kernels write below the home folder.
        service.prefix.append(f"HOME={service.folder}")
        service.mesh.cli(*shlex.split(create)[1:])
        self._balancer = self._start_balancer()

    def _start_balancer(self) -> subprocess.Popen[bytes]:
        text = code_block("gateways.md", "roundrobin").replace(":8000", f"{HOST}:{self.port}")
        text = re.sub(r" +server \w 10\..*\n", "", text) + "    stats uri /haproxy\n"
        for name, port, admin in self._unused:
            text += f"    server {self.service.name}-{name} {HOST}:{port} port {admin}\n"
        config = self.service.folder / "haproxy.cfg"
        config.write_text(text)
        with config.with_suffix(".log").open("w") as log:
            balancer = self.service.stack.enter_context(subprocess.Popen(["haproxy", "-f", config], stderr=log))
        self.service.stack.callback(balancer.kill)
        return balancer

    def start(self) -> Agent:
        """Adds an instance, and waits until the load balancer uses it."""
        name, port, admin = self._unused.pop(0)
        # `spawn` adds --admin again.
        command = self._command.replace("--admin 0.0.0.0:8090", "").replace("0.0.0.0:8080", f"{HOST}:{port}")
        assert "0.0.0.0" not in command
        words = shlex.split(re.sub(r"\b8081\b", str(free_port()), command))
        agent = self.service.spawn(name, port, *words[1:], admin=f"{HOST}:{admin}")
        agent.admin = admin
        self.agents.append(agent)
        wait_for(agent.is_ready)
        wait_for(self.is_balanced)
        return agent

    def stop_oldest(self) -> None:
        agent = self.agents.pop(0)
        code = agent.stop()
        # The agent exits with its service's code, and a JVM's is 143 after an orderly stop at SIGTERM.
        expected = 143 if "catalina.sh" in self._command else 0
        assert code in (0, expected), f"{agent.name} has exited with {code}:\n{agent.log.read_text()[-3000:]}"

    def is_balanced(self) -> bool:
        """Returns true if the load balancer uses exactly the running instances."""
        assert self._balancer.poll() is None, "HAProxy has exited"
        with suppress(ConnectionError):
            rows = csv.DictReader(request(self.port, "/haproxy;csv").body.decode().splitlines())
            used = {row["svname"] for row in rows if row["status"].startswith("UP")} - {"BACKEND"}
            return used == {agent.name for agent in self.agents}
        return False

    def locate(self, key: str) -> v1.Shard:
        return self.service.admin.locate_shard(v1.LocateShardRequest(namespace=self.service.name, key=key))

    def try_to_move(self, key: str, to: Agent) -> None:
        """Asks for a move of the key's shard. The mesh refuses if the rebalancer is moving that shard."""
        move = v1.MoveShardRequest(namespace=self.service.name, shard=self.locate(key).shard, to=to.name)
        with suppress(MeshError):
            self.service.admin.move_shard(move)

    def total(self, series: str) -> float:
        return sum(agent.metric(series) for agent in self.agents)
