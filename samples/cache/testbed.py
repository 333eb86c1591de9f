"""The drill's processes: a two-region development mesh, and caches that join it. All listen on loopback."""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from transport import request

WAIT_S = 90


class DrillError(Exception):
    """A check failed."""


def check(holds: object, expectation: str) -> None:
    if not holds:
        raise DrillError(f"expected {expectation}")


class Testbed:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        self.endpoints: dict[str, str] = {}
        # The drill must never reach a mesh that the user's environment names.
        for name in [name for name in os.environ if name.startswith("MESH_")]:
            del os.environ[name]
        os.environ["MESH_CONTEXT"] = str(directory / "mesh/orders.toml")

    def spawn(self, name: str, *command: str | Path) -> None:
        environment = os.environ | {"MESH_PEER_NAME": name}
        with open(self.directory / f"{name}.log", "wb") as log:
            self.running[name] = subprocess.Popen(command, env=environment, stdout=log, stderr=log)

    def spawn_sample(self, name: str, script: str, argument: str) -> None:
        self.spawn(name, sys.executable, Path(__file__).with_name(script), argument)

    def output(self, name: str) -> str:
        return (self.directory / f"{name}.log").read_text(errors="replace")

    def wait_until(self, condition: Callable[[], object], expectation: str) -> None:
        """Polls a condition. Fails at the deadline, or if a process exits by itself."""
        deadline = time.monotonic() + WAIT_S
        while not condition():
            for name, process in self.running.items():
                check(process.poll() is None, f"{name} to keep running")
            check(time.monotonic() < deadline, f"{expectation} within {WAIT_S} s")
            time.sleep(0.2)

    def start_mesh(self, nodes: int, shards: int, base_port: int) -> None:
        flags = f"--service orders --ownership affinity --regions 2 --nodes {nodes} --shards {shards}".split()
        self.spawn(
            "dev", "meshkit-node", "dev", *flags, f"--base-port={base_port}", f"--data-dir={self.directory}/mesh"
        )
        self.wait_until((self.directory / "mesh/dev.json").exists, "a ready mesh")

    def mesh(self, line: str) -> Any:
        """Runs `mesh` as the administrator, and returns its JSON output."""
        flags = ["--json", f"--context={self.directory}/mesh/context.toml", "--request-timeout=60s"]
        result = subprocess.run(
            ["mesh", *line.split(), *flags], capture_output=True, text=True, timeout=WAIT_S, check=False
        )
        check(result.returncode == 0, f"`mesh {line}` to succeed: {result.stdout}{result.stderr}")
        return json.loads(result.stdout)

    def start_caches(self, *names: str) -> None:
        """Starts caches on free ports. A restarted one keeps its name and changes its address, like a StatefulSet's pod."""
        for name in names:
            self.spawn_sample(name, "cache.py", "0")
        self.wait_until(lambda: all(f"{name} joined (pid" in self.output(name) for name in names), "the caches to join")
        for name in names:
            self.endpoints[name] = self.mesh(f"peers get {name}")["endpoints"][0]

    def end_cache(self, name: str, how: signal.Signals) -> int:
        """Signals a cache, and returns its exit status."""
        self.running[name].send_signal(how)
        status = self.running[name].wait(WAIT_S)
        del self.running[name], self.endpoints[name]
        return status

    def served_shards(self) -> dict[str, int]:
        """Asks each cache how many shards it serves."""
        replies = {name: request(endpoint, "GET", "/status") for name, endpoint in sorted(self.endpoints.items())}
        return {name: json.loads(reply.text)["shards"] for name, reply in replies.items()}

    def kill_first_region(self) -> None:
        nodes = json.loads((self.directory / "mesh/dev.json").read_text())["clusters"][0]["nodes"]
        for node in nodes:
            os.kill(node["pid"], signal.SIGKILL)
        self.wait_until(lambda: self.output("dev").count("killed by signal 9") == len(nodes), "the nodes to die")

    def print_logs(self) -> None:
        for log in sorted(self.directory.rglob("*.log")):
            if "data" not in log.relative_to(self.directory).parts:
                print(f"--- {log}\n{log.read_text(errors='replace')[-2000:]}", file=sys.stderr)

    def close(self) -> None:
        """Kills all processes. The nodes die with `meshkit-node dev`."""
        for process in self.running.values():
            process.kill()
            process.wait()
