"""The servers of docs/services/recipes.md with their own clients, through a service's life. They need HAProxy and Node.js."""

import json
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

import pytest
from agents import HOST, Agent, Service, request
from devmesh import PATIENCE, ROOT, DevMesh, wait_for
from recipe_fleet import Deployment, code_block, kill_servers, servers_of
from recipe_history import Crash, Write, violations
from recipe_stores import STORES


@pytest.fixture
def mesh(tmp_path: Path) -> Iterator[DevMesh]:
    """A mesh in which no setting is changed."""
    with DevMesh(tmp_path) as running:
        yield running


class Trial:
    """One instance of a recipe, with clients that write to every key until `finish`."""

    def __init__(self, service: Service, name: str, changes: dict[str, str]) -> None:
        recipe = code_block("recipes.md", f"--service {name} ")
        for old, new in changes.items():
            assert old in recipe
            recipe = recipe.replace(old, new)
        service.name = name
        self.fleet, self._store = Deployment(service, recipe), STORES[name]
        self._keys = self._store.create_keys(self.fleet.folder)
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

    def keys_of(self, agent: Agent) -> set[str]:
        routing_keys = {write.key: write.routing_key for write in self.writes() if write.routing_key}
        return {key for key in self._keys if self.fleet.locate(routing_keys.get(key, key)).owner == agent.name}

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
        failed = sum(bool(one.error) for one in writes)
        slowest = max(one.end - one.start for one in writes if one.value)
        print(f"{start:.0f} {name}, {time.time() - start:.0f} s: {len(writes)} writes, {failed=}, {slowest=:.1f} s")
        print("keys of each instance:", [len(self.keys_of(agent)) for agent in self.fleet.agents])

    def wait_for_keys(self, agent: Agent) -> None:
        """Waits for the rebalancer, which takes a minute to fill a new instance."""
        if self.fleet.is_per_key:
            self._give_key(agent)
        wait_for(lambda: self.keys_of(agent), 60 + PATIENCE)

    def _give_key(self, agent: Agent) -> None:
        """Moves a key to an instance that has none. A few keys may all miss the shards that the rebalancer moves."""

        def has_key() -> bool:
            if self.keys_of(agent):
                return True
            most = max(map(self.keys_of, self.fleet.agents), key=len)
            if most:
                self.fleet.try_to_move(min(most), agent)
            return False

        wait_for(has_key)

    def wait_for_shares(self) -> None:
        """Waits until all instances have their share of the keys at the same time."""
        fleet = self.fleet
        try:
            if fleet.is_per_key:
                wait_for(lambda: len(self.keys_of(fleet.agents[0])) < len(self._keys), 60 + PATIENCE)
                for agent in fleet.agents:
                    self._give_key(agent)
            else:
                wait_for(
                    lambda: min(len(self.keys_of(one)) for one in fleet.agents) >= self._store.share, 60 + PATIENCE
                )
        finally:
            print(fleet.service.mesh.cli("shards", "rebalance", "explain"))

    def let_keys_sleep(self) -> None:
        """Pauses the clients until no server runs, and checks that their return starts each key again."""
        fleet = self.fleet
        self._tell_clients(b"pause\n")
        wait_for(lambda: fleet.total("awake_keys") == 0 and not any(map(servers_of, fleet.agents)))
        assert fleet.total("key_failures_total") == 0
        starts = fleet.total("key_starts_total")

        self._tell_clients(b"resume\n")
        self.wait_for_writes()
        assert fleet.total("key_starts_total") >= starts + len(self._keys)

    def _tell_clients(self, line: bytes) -> None:
        assert self._clients.stdin
        self._clients.stdin.write(line)
        self._clients.stdin.flush()

    def crash(self, agent: Agent, kill: Callable[[Agent], None]) -> None:
        """Kills an agent or its servers, once it serves keys."""
        self.wait_for_keys(agent)
        self.wait_for_writes()
        # A client that logs in gets a new key, which may be on the victim.
        keys = set(self._keys) if self.fleet.mints_keys else self.keys_of(agent)
        start = time.time()
        kill(agent)
        killed = time.time()
        # With a process for each shard or key, the agent outlives its servers.
        if kill is kill_agent or not (self.fleet.is_per_shard or self.fleet.is_per_key):
            self.fleet.agents.remove(agent)
        wait_for(self.fleet.is_balanced)
        self._crashes.append(Crash(start, killed, time.time(), keys))

    def finish(self) -> list[str]:
        """Stops the clients and all instances, and returns the violations."""
        self._clients.communicate(timeout=PATIENCE)
        assert self._clients.returncode == 0
        while self.fleet.agents:
            self.fleet.stop_oldest()
        stored = dict(zip(self._keys, self._store.read(self.fleet.folder, self._keys), strict=True))
        print(f"in all: {len(self.writes())} writes, {sum(map(len, stored.values()))} stored values")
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


def check_tenants(fleet: Deployment) -> None:
    """Datasette must serve a tenant under each spelling of its host, and no unknown tenant."""
    for host, status in {"K1.example.com:80": 200, "unknown.example.com": 404}.items():
        with closing(HTTPConnection(HOST, fleet.port, timeout=PATIENCE)) as connection:
            connection.request("GET", "/site/notes.json", headers={"Host": host})
            assert connection.getresponse().status == status


def check_tokens(fleet: Deployment) -> None:
    """Jupyter must accept only the user's own token, and `ps` must not show it."""
    own = (fleet.folder / "data/k1/token").read_text()
    other = (fleet.folder / "data/k2/token").read_text()
    assert request(fleet.port, "/user/k1/api/contents", None, ("Authorization", f"token {own}")).status == 200
    assert request(fleet.port, "/user/k1/api/contents", None, ("Authorization", f"token {other}")).status == 403
    assert request(fleet.port, "/user/k1/api/contents").status == 403
    assert request(fleet.port, "/user/unknown/api/contents").status == 404

    for pid in servers_of(fleet.agents[0]):
        assert own not in Path(f"/proc/{pid}/cmdline").read_text()


ACCESS_CHECKS = {"sites": check_tenants, "notebooks": check_tokens}


@pytest.mark.parametrize("name", STORES)
def test_recipe_keeps_acknowledged_writes_and_running_calls(service: Service, name: str) -> None:
    with undisturbed_neighbour(service):
        trial = Trial(service, name, {})
        fleet = trial.fleet
        if fleet.is_per_key:
            with trial.stage("idle stop"):
                trial.let_keys_sleep()
            ACCESS_CHECKS[name](fleet)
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
        ("documents", {"--cache restart": "--cache none"}, "lost: "),
        ("boards", {"path:1": "query:board --no-key local"}, "not delivered"),
        ("chat", {"query:room": "query:chat --no-key local"}, "not delivered"),
        ("notes", {" Mcp-Method=subscriptions/listen": ""}, "shard has stopped here"),
        ("tenants", {"--per-shard": "--upstream 127.0.0.1:8081 --cache none", "{port}": "8081"}, "Could not set lock"),
        ("sites", {"host:{key}.example.com": "host"}, "404 the key does not exist"),
        ("notebooks", {"$MESH_KEY_IN_URL": "{key}"}, "404 Not Found"),
        ("shop", {"--cache restart": "--cache none"}, "lost: "),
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
        if name == "shop":
            # A session is surely stale only in an instance to which its shard returns.
            trial.wait_for_keys(trial.fleet.agents[1])
            trial.wait_for_writes()
            trial.fleet.agents.reverse()
        trial.fleet.stop_oldest()
    assert harm in "\n".join(trial.finish())
