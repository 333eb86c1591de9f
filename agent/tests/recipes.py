"""The servers of docs/services/recipes.md with their own clients, through a service's life. They need HAProxy and Node.js."""

import json
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
from agents import HOST, Agent, Service, request
from devmesh import PATIENCE, ROOT, DevMesh, run, wait_for
from recipe_fleet import Deployment, code_block, kill_servers
from recipe_history import Crash, Write, violations

# Each of these programs prints the values in the named files, as one line of JSON for each file.
READ_YJS = """const Y = require("yjs");
for (const file of process.argv.slice(1)) {
  const document = new Y.Doc();
  Y.applyUpdate(document, fs.readFileSync(file));
  console.log(JSON.stringify(document.getArray("values")));
}"""
READ_CHAT = """for (const file of process.argv.slice(1)) {
  console.log(JSON.stringify(JSON.parse(fs.readFileSync(file)).map(({ text }) => text)));
}"""
READ_DUCKDB = """import duckdb, json, sys
for file in sys.argv[1:]:
    print(json.dumps([body for body, in duckdb.connect(file, read_only=True).execute("FROM events").fetchall()]))"""


@dataclass
class Store:
    extension: str
    reader: list[str]
    # The longest time for which an acknowledged write is only in memory, in seconds.
    unsaved: float = 0
    keys: int = 24
    # The keys that each instance must own after the scale-out to three. Only many keys spread evenly.
    share: int = 1


STORES = {
    "documents": Store("yjs", ["node", "-e", READ_YJS], unsaved=5),
    "boards": Store("yjs", ["node", "-e", READ_YJS], unsaved=1, keys=100, share=25),
    "chat": Store("json", ["node", "-e", READ_CHAT], keys=100, share=25),
    "notes": Store("json", ["awk", "1"]),
    "tenants": Store("duckdb", [".venv/bin/python", "-c", READ_DUCKDB]),
}


@pytest.fixture
def mesh(tmp_path: Path) -> Iterator[DevMesh]:
    """A mesh in which no setting is changed."""
    with DevMesh(tmp_path) as running:
        yield running


class Trial:
    """One instance of a recipe, with clients that write to every key until `finish`."""

    def __init__(self, service: Service, name: str, changes: dict[str, str]) -> None:
        recipe = code_block("recipes.md", f"--service {name}")
        for old, new in changes.items():
            assert old in recipe
            recipe = recipe.replace(old, new)
        service.name = name
        self.fleet, self._store = Deployment(service, recipe), STORES[name]
        self._keys = [f"k{number}" for number in range(self._store.keys)]
        self._history = service.folder / "history.jsonl"
        self._crashes: list[Crash] = []
        service.wait_for_owners(self.fleet.start())
        command = ["node", "clients/write.js", name, f"{HOST}:{self.fleet.port}", *self._keys]
        with self._history.open("w") as output:
            self._clients = subprocess.Popen(command, cwd=self.fleet.folder, stdin=subprocess.PIPE, stdout=output)
        service.stack.callback(service.stack.enter_context(self._clients).kill)
        self.wait_for_writes()

    def writes(self) -> list[Write]:
        return [Write(**json.loads(line)) for line in self._history.read_text().split("\n")[:-1]]

    def wait_for_writes(self) -> None:
        """Waits until each client has ended a new write, so that a later crash cannot excuse a hanging one."""
        start = time.time()

        def has_all_clients() -> bool:
            assert self._clients.poll() is None, "the clients have exited"
            latest = {(write.key, write.client): write.start for write in self.writes() if write.value}
            return {key for key, _ in latest} == set(self._keys) and min(latest.values()) > start

        wait_for(has_all_clients)

    @contextmanager
    def stage(self, name: str) -> Iterator[None]:
        start = time.time()
        yield
        self.wait_for_writes()
        writes = [write for write in self.writes() if write.end > start]
        failed, slowest = sum(bool(one.error) for one in writes), max(one.end - one.start for one in writes)
        print(f"{start:.0f} {name}, {time.time() - start:.0f} s: {len(writes)} writes, {failed=}, {slowest=:.1f} s")
        print("keys of each instance:", [len(self.fleet.keys_of(agent, self._keys)) for agent in self.fleet.agents])

    def wait_for_keys(self, agent: Agent) -> None:
        """Waits for the rebalancer, which takes a minute to fill a new instance."""
        wait_for(lambda: self.fleet.keys_of(agent, self._keys), 60 + PATIENCE)

    def wait_for_shares(self) -> None:
        """Waits until all instances have their share of the keys at the same time."""
        fleet, share = self.fleet, self._store.share
        try:
            wait_for(lambda: min(len(fleet.keys_of(one, self._keys)) for one in fleet.agents) >= share, 60 + PATIENCE)
        finally:
            print(fleet.service.mesh.cli("shards", "rebalance", "explain"))

    def crash(self, agent: Agent, kill: Callable[[Agent], None]) -> None:
        """Kills an agent or its servers, once it serves keys."""
        self.wait_for_keys(agent)
        self.wait_for_writes()
        keys, start = self.fleet.keys_of(agent, self._keys), time.time()
        kill(agent)
        killed = time.time()
        # With a process for each shard, the agent outlives its servers.
        if kill is kill_agent or not self.fleet.is_per_shard:
            self.fleet.agents.remove(agent)
        wait_for(self.fleet.is_balanced)
        self._crashes.append(Crash(start, killed, time.time(), keys))

    def finish(self) -> list[str]:
        """Stops the clients and all instances, and returns the violations."""
        self._clients.communicate(timeout=PATIENCE)
        assert self._clients.returncode == 0
        while self.fleet.agents:
            self.fleet.stop_oldest()
        files = [f"data/{key}.{self._store.extension}" for key in self._keys]
        lines = run(*self._store.reader, *files, cwd=self.fleet.folder).splitlines()
        stored = dict(zip(self._keys, map(json.loads, lines), strict=True))
        return violations(self.writes(), stored, self._crashes, self._store.unsaved)


def kill_agent(agent: Agent) -> None:
    agent.process.kill()


@contextmanager
def undisturbed_neighbour(service: Service) -> Iterator[None]:
    """Runs a second service on the mesh, which must keep its shards and its memory."""
    neighbour = Service(service.mesh, service.folder, service.stack)
    neighbour.create(8)
    command = ["node", str(ROOT / "samples/visits/server.js"), "{port}"]
    agent = neighbour.start("neighbour", "--cache", "restart", command=command)
    neighbour.wait_for_owners(agent)
    tokens = [shard.token for shard in neighbour.shards()]
    assert request(agent.port, "/pages/home").body.startswith(b"visit 1 ")
    yield
    assert request(agent.port, "/pages/home").body.startswith(b"visit 2 ")
    assert [shard.token for shard in neighbour.shards()] == tokens
    agent.stop()


@pytest.mark.parametrize("name", STORES)
def test_recipe_keeps_acknowledged_writes_and_running_calls(service: Service, name: str) -> None:
    with undisturbed_neighbour(service):
        trial = Trial(service, name, {})
        fleet = trial.fleet
        with trial.stage("scale-out"):
            fleet.start()
            fleet.start()
            trial.wait_for_shares()
        with trial.stage("rolling deploy"):
            for _ in range(3):
                fleet.start()
                fleet.stop_oldest()
        with trial.stage("scale-in"):
            trial.wait_for_keys(fleet.agents[0])
            fleet.stop_oldest()
        with trial.stage("kill -9 of an agent"):
            trial.crash(fleet.agents[0], kill_agent)
        with trial.stage("kill -9 of a server"):
            # A crash of the instance that has just taken over would start the crash brake.
            trial.crash(fleet.start(), kill_servers)
        found = trial.finish()
        assert not found, "\n".join([f"{len(found)} violations", *found[:20]])


@pytest.mark.parametrize(
    ("name", "mistake", "harm"),
    [
        ("documents", {"--settle 3s": ""}, "lost: "),
        ("boards", {"path:1": "query:board --no-key local"}, "not delivered"),
        ("chat", {"query:room": "query:chat --no-key local"}, "not delivered"),
        ("notes", {"--cache none": "--cache none --streams POST"}, "Request timed out"),
        ("tenants", {"--per-shard": "--upstream 127.0.0.1:8081 --cache none", "{port}": "8081"}, "Could not set lock"),
    ],
    ids=list(STORES),
)
def test_planted_mistake_in_a_recipe_is_caught(service: Service, name: str, mistake: dict[str, str], harm: str) -> None:
    trial = Trial(service, name, mistake)
    with trial.stage("deploy"):
        trial.fleet.start()
        if harm == "not delivered":
            # A room is split only while both instances run.
            trial.wait_for_writes()
        trial.fleet.stop_oldest()
    assert harm in "\n".join(trial.finish())
