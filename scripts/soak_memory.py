"""Checks that the nodes' memory levels off under churn. `scripts/soak.sh memory` runs it.

Usage: soak_memory.py PROGRAMS FOLDER SECONDS

Every second, a new agent joins a development mesh, and the oldest one stops or is killed. Watches, namespaces and
services come and go too. The mesh keeps everything only briefly, so its state has a constant size.
"""

import json
import signal
import ssl
import subprocess
import sys
import time
import urllib.request
from collections import deque
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import IO

AGENTS = 8
# One agent in this many is killed. The others hand their shards over.
CRASH_EVERY = 4
# The number of deploys between two samples. The watch and the short-lived service are replaced as often.
DEPLOYS_PER_ROUND = 10
SETTINGS = [
    "retention.history=1m",
    "retention.idempotency_key=1m",
    "join.forget_after=30s",
    # The default of 10,000 ended operations would take half a day to reach.
    "limits.operations=100",
    "rebalance.mode=auto",
    "rebalance.ramp=0s",
    "rebalance.hold=30s",
    "rebalance.rest=0s",
    "rebalance.incident_rest=0s",
]
# The most that a node's memory may grow from the third quarter of the run to the last. The allocator's huge pages have
# 2 MiB each, so smaller differences are noise.
GROWTH_MAX_MIB = 4.0
MIB = 1 << 20


@dataclass
class Sample:
    """One node's state at one time."""

    resident_mib: float
    # RocksDB's block caches and write buffers. They have fixed limits, but can take hours to reach them.
    caches_mib: float
    # The memory that is neither those caches nor the program's file.
    other_mib: float
    history_floor: float


class Mesh:
    """A development mesh with the service `kv`. Its nodes and clients end when `cleanup` closes."""

    def __init__(self, programs: Path, folder: Path, log: IO[str], cleanup: ExitStack) -> None:
        self.programs = programs
        self.log = log
        self.clients: list[subprocess.Popen[bytes]] = []

        data = folder / "mesh"
        flags = ["--base-port", "0", "--service", "kv", "--shards", "48", "--data-dir", str(data)]
        dev = subprocess.Popen([programs / "meshkit-node", "dev", *flags], stdout=log, stderr=log)
        cleanup.callback(dev.wait, timeout=60)
        cleanup.callback(dev.terminate)
        cleanup.callback(self.kill_clients)

        # The file appears once the mesh is ready. If the mesh cannot start, `dev` gives up and exits.
        while not (data / "dev.json").exists():
            if dev.poll() is not None:
                sys.exit(f"soak: cannot start a mesh: `meshkit-node dev` has exited with code {dev.returncode}")
            time.sleep(0.2)
        self.dev = json.loads((data / "dev.json").read_text())
        self.tls = ssl.create_default_context(cafile=self.dev["ca"])

    def kill_clients(self) -> None:
        for client in self.clients:
            client.kill()
            client.wait()

    def run(self, words: str) -> str:
        """Runs a command of `mesh` as the admin, and returns its output."""
        command = [str(self.programs / "mesh"), "--context", self.dev["context"], *words.split()]
        return subprocess.run(command, check=True, stdout=subprocess.PIPE, stderr=self.log, text=True).stdout

    def spawn(self, context: str, words: str) -> subprocess.Popen[bytes]:
        command = [str(self.programs / "mesh"), "--context", context, *words.split()]
        client = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=self.log)
        self.clients = [other for other in self.clients if other.poll() is None]
        self.clients.append(client)
        return client

    def start_agent(self) -> subprocess.Popen[bytes]:
        return self.spawn(self.dev["service"]["context"], "agent --service kv --per-shard -- sleep infinity")

    def start_watch(self) -> subprocess.Popen[bytes]:
        return self.spawn(self.dev["context"], "watch --snapshot")

    def sample_nodes(self) -> list[Sample]:
        return [self.sample(node["api"], node["pid"]) for node in self.dev["clusters"][0]["nodes"]]

    def sample(self, api: str, pid: int) -> Sample:
        headers = {"Authorization": f"Bearer {self.dev['tokens']['observe']}"}
        request = urllib.request.Request(f"{api}/metrics", headers=headers)
        with urllib.request.urlopen(request, context=self.tls, timeout=30) as response:
            metrics = response.read().decode()
        status = Path(f"/proc/{pid}/status").read_text()

        caches_mib = total(metrics, "meshkit_storage_memory_bytes") / MIB
        return Sample(
            resident_mib=total(status.replace(" kB", ""), "VmRSS:") / 1024,
            caches_mib=caches_mib,
            other_mib=total(status.replace(" kB", ""), "RssAnon:") / 1024 - caches_mib,
            history_floor=total(metrics, "meshkit_history_floor_revision"),
        )


def total(text: str, prefix: str) -> float:
    """Adds up the last words of the lines that begin with the prefix."""
    values = [float(line.split()[-1]) for line in text.splitlines() if line.startswith(prefix)]
    if not values:
        sys.exit(f"soak: cannot sample a node: it does not report {prefix}")
    return sum(values)


def deploy(mesh: Mesh, agents: deque[subprocess.Popen[bytes]], is_crash: bool) -> None:
    """Replaces the oldest agent."""
    agents.append(mesh.start_agent())
    time.sleep(1)

    oldest = agents.popleft()
    if oldest.poll() is not None:
        sys.exit(f"soak: an agent has exited by itself, with code {oldest.returncode}")
    oldest.send_signal(signal.SIGKILL if is_crash else signal.SIGTERM)


def churn(mesh: Mesh, seconds: int) -> list[list[Sample]]:
    """Returns the samples of all nodes after each round."""
    mesh.run(f"config set {' '.join(SETTINGS)} --yes")
    agents = deque(mesh.start_agent() for _ in range(AGENTS))
    rounds: list[list[Sample]] = []
    began = time.monotonic()

    while time.monotonic() - began < seconds:
        job = f"job-{len(rounds)}"
        watch = mesh.start_watch()
        mesh.run(f"namespaces create {job} --service {job} --shards 4")

        first = len(rounds) * DEPLOYS_PER_ROUND
        for number in range(first, first + DEPLOYS_PER_ROUND):
            deploy(mesh, agents, is_crash=number % CRASH_EVERY == 0)

        mesh.run(f"namespaces delete {job} --force --confirm {job} --yes")
        watch.kill()

        rounds.append(mesh.sample_nodes())
        figures = (f"{one.resident_mib:4.0f} {one.caches_mib:4.0f} {one.other_mib:4.0f}" for one in rounds[-1])
        print(f"{time.monotonic() - began:6.0f} s  ", "  |  ".join(figures), flush=True)
    return rounds


def is_level(node: int, samples: list[Sample]) -> bool:
    """Judges one node. The first half of the run is left out, because bounded queues and caches fill during it."""
    quarter = len(samples) // 4
    earlier = median(sample.other_mib for sample in samples[-2 * quarter : -quarter])
    later = median(sample.other_mib for sample in samples[-quarter:])
    peak = max(sample.resident_mib for sample in samples)
    print(f"node {node}: other memory went from {earlier:.1f} to {later:.1f} MiB; at most {peak:.0f} MiB were resident")

    if samples[-1].history_floor <= samples[0].history_floor:
        sys.exit("soak: cannot judge the memory: the history was never compacted")
    return later - earlier <= GROWTH_MAX_MIB


def main() -> None:
    programs, folder, seconds = sys.argv[1:]
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))

    print("MiB of each node: resident, RocksDB's caches, other memory")
    with ExitStack() as cleanup:
        log = cleanup.enter_context(Path(folder, "output").open("a"))
        rounds = churn(Mesh(Path(programs), Path(folder), log, cleanup), int(seconds))

    verdicts = [is_level(node, list(samples)) for node, samples in enumerate(zip(*rounds, strict=True), start=1)]
    if not all(verdicts):
        sys.exit(f"soak: the memory of a node has grown by more than {GROWTH_MAX_MIB:.0f} MiB")


if __name__ == "__main__":
    main()
