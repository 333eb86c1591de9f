"""A mesh with two services, their clients and a Prometheus. It compares the operator's view with the clients'."""

import json
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from http.client import HTTPConnection, HTTPException
from itertools import groupby
from pathlib import Path
from typing import Any

from agents import HERE, HOST, Agent, Service
from devmesh import PROGRAMS, DevMesh, wait_for
from meshkit import MeshError, shard_of, v1
from prometheus import Prometheus

SHARDS = 8
_CANDIDATES = [f"key-{number}" for number in range(200)]
# Three for each shard, in the order of the shards.
KEYS = [key for shard in range(SHARDS) for key in [one for one in _CANDIDATES if shard_of(one, SHARDS) == shard][:3]]
# The operator must see every outage of this length.
OUTAGE_S = 10
# The ends of a reported outage may differ by this much from the clients' view.
PRECISION_S = 4


@dataclass
class Attempt:
    began: float
    ended: float
    # 0 without a response.
    status: int
    body: str


@contextmanager
def repeating(*actions: Callable[[], None]) -> Iterator[None]:
    """Repeats each action in its own thread, with pauses of a second."""
    done = threading.Event()

    def repeat(index: int) -> None:
        pause = index / len(actions)
        while not done.wait(pause):
            actions[index]()
            pause = 1

    with ThreadPoolExecutor(len(actions)) as pool:
        results = pool.map(repeat, range(len(actions)))
        try:
            yield
        finally:
            done.set()
        list(results)


def seconds(timestamp: str) -> float:
    return datetime.fromisoformat(timestamp).timestamp()


class Team(Service):
    """A service with one client for each key."""

    def __init__(self, mesh: DevMesh, folder: Path, stack: ExitStack, keys: list[str], ownership: str) -> None:
        folder.mkdir()
        super().__init__(mesh, folder, stack)
        self.name = folder.name
        self.pods: dict[str, Agent] = {}
        # The pod that the clients call.
        self.entry = "a"
        # By default the clients outlast the agent's --hold.
        self.timeout_s = 15
        self.attempts: dict[str, list[Attempt]] = {key: [] for key in keys}
        flags = ["--service", self.name, "--shards", str(SHARDS), "--ownership", ownership, "--wait"]
        mesh.cli("namespaces", "create", self.name, *flags)

    def add(self, name: str, *flags: str) -> Agent:
        command = [sys.executable, "-IS", str(HERE / "outage_service.py"), "{port}", str(self.folder / name)]
        self.pods[name] = self.launch(name, "--linger", "5s", *flags, command=command)
        return self.pods[name]

    def call(self, key: str) -> None:
        began = time.time()
        try:
            with closing(HTTPConnection(HOST, self.pods[self.entry].port, timeout=self.timeout_s)) as connection:
                connection.request("GET", f"/work/{key}")
                response = connection.getresponse()
                status, body = response.status, response.read().decode()
        except (OSError, HTTPException) as error:
            status, body = 0, repr(error)
        self.attempts[key].append(Attempt(began, time.time(), status, body))

    def is_served(self, since: float) -> bool:
        return all(ones and ones[-1].status == 200 and ones[-1].began > since for ones in self.attempts.values())

    def failures(self) -> list[Attempt]:
        return [one for ones in self.attempts.values() for one in ones if one.status != 200]

    def outages(self, key: str) -> list[tuple[float, float]]:
        """Returns each long interval in which all requests for a key failed."""
        runs = [list(run) for failed, run in groupby(self.attempts[key], lambda one: one.status != 200) if failed]
        return [(run[0].began, run[-1].ended) for run in runs if run[-1].ended - run[0].began >= OUTAGE_S]

    def has_logged(self, *words: str) -> bool:
        lines = [line for pod in self.pods.values() for line in pod.log.read_text().splitlines()]
        return any(all(word in line for word in words) for line in lines)


class Site:
    """Tests hurt `orders`. `carts` serves without the control plane too, so no alert may fire for it."""

    def __init__(self, folder: Path, stack: ExitStack, nodes: int, scrape_interval_s: int) -> None:
        self.folder, self.stack, self.scrape_interval_s = folder, stack, scrape_interval_s
        self.mesh = stack.enter_context(DevMesh(folder, "--nodes", str(nodes)))
        self.orders = Team(self.mesh, folder / "orders", stack, KEYS, "exclusive")
        self.carts = Team(self.mesh, folder / "carts", stack, KEYS[::6], "affinity")
        # The start, the end and the output of each `mesh status`. It is empty if no node responded.
        self.statuses: list[tuple[float, float, dict[str, Any]]] = []
        self.traffic = ExitStack()
        pods = [self.orders.add("a"), self.orders.add("b"), self.carts.add("a")]
        wait_for(lambda: all(pod.is_ready() for pod in pods))
        self.carts.wait_for_owners(pods[2])
        self.prometheus = Prometheus(self.mesh, folder / "prometheus", stack, scrape_interval_s)
        self.prometheus.scrape(pods)
        self.give(pods[0], range(SHARDS // 2))
        self.give(pods[1], range(SHARDS // 2, SHARDS))
        wait_for(self.prometheus.is_ready)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Runs the clients and polls the status. Afterwards, checks the rules that hold in every test."""
        with (
            repeating(self._poll_status, *(partial(self.carts.call, key) for key in self.carts.attempts)),
            self.traffic,
        ):
            self.traffic.enter_context(repeating(*(partial(self.orders.call, key) for key in KEYS)))
            wait_for(lambda: self.orders.is_served(0) and self.statuses)
            self.note("started")
            yield
        assert self.prometheus.rule_health() == {"ok"}
        assert not self.carts.failures()
        assert self.findings("carts") == set()
        assert not self.prometheus.alerts('service!="orders", service!=""')
        assert not self.prometheus.alerts('service="", alertname=~"MeshKit(Shards|Agent|Service|.*Requests).*"')
        assert self.ask("services", "get", "carts")["served"] == 1
        for team in (self.orders, self.carts):
            for key in list(team.attempts)[::3]:
                self._check_no_outage_is_invented(team, key)

    def note(self, text: str, file: str = "steps.log") -> None:
        with (self.folder / file).open("a") as log:
            log.write(f"{time.strftime('%T')} {text}\n")

    def launch(self, name: str, *flags: str) -> Agent:
        pod = self.orders.add(name, *flags)
        self.prometheus.scrape([*self.orders.pods.values(), *self.carts.pods.values()])
        return pod

    def give(self, pod: Agent, shards: range) -> None:
        """Moves shards to a new pod, which would otherwise wait a minute for its share."""
        admin = self.orders.admin
        wait_for(lambda: admin.get_peer(v1.GetPeerRequest(id=pod.name)).health == v1.Peer.ALIVE)
        for shard in shards:
            wait_for(lambda: all(one.owner and one.status == v1.Shard.ACTIVE for one in self.orders.shards()))
            try:
                admin.move_shard(v1.MoveShardRequest(namespace="orders", shard=shard, to=pod.name))
            except MeshError as error:
                # The mesh fills the new pod at the same time.
                if error.code not in ("shard_there", "shard_transition"):
                    raise

    def ask(self, *arguments: str) -> Any:
        """Returns the JSON of a `mesh` command, which exits with 1 if it reports bad health."""
        command = [str(PROGRAMS / "mesh"), "--context", str(self.mesh.context), *arguments, "--json"]
        result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        output = json.loads(result.stdout or "{}")
        if arguments[0] == "status":
            assert (result.returncode == 0) == (output.get("health") in ("healthy", "degraded")), result
        else:
            assert output, result
        return output

    def _poll_status(self) -> None:
        began, status = time.time(), self.ask("status")
        self.statuses.append((began, time.time(), status))
        self.note(f"{status.get('health')} {[one['detail'] for one in status.get('findings', [])]}", "status.log")

    def findings(self, service: str) -> set[tuple[str, str]]:
        """Returns the name and severity of each finding that a service ever had."""
        findings = [one for _, _, status in self.statuses for one in status.get("findings", [])]
        return {(one["name"], one["severity"]) for one in findings if one.get("service") == service}

    def wait_for_outage(self) -> str:
        """Returns a key that its client has not reached for 10 s."""
        key = wait_for(lambda: next((key for key in KEYS if self.orders.outages(key)), None))
        self.note(f"outage of {key}")
        return key

    def expect_alert(self, name: str, labels: str = 'service="orders", namespace="orders"') -> None:
        wait_for(lambda: name in self.prometheus.alerts(f'alertstate="firing", {labels}'))
        self.note(f"{name} has fired")

    def expect_unserved(self, key: str, *causes: str) -> Any:
        """Checks that all views show a key's current outage, and returns the service."""
        self.expect_alert("MeshKitShardsUnserved")
        serving = self.ask("shards", "locate", "orders", key)["serving"]
        assert serving["state"] == "UNSERVED" and serving["cause"] in causes, serving
        assert seconds(serving["since"]) <= self.orders.outages(key)[-1][0] + PRECISION_S, serving
        service = self.ask("services", "get", "orders")
        assert service["health"] == "unhealthy", service
        assert {one["serving"]["cause"] for one in service["outages"]} & set(causes), service
        assert self.ask("status", "--service", "orders")["health"] == "unhealthy"
        carts = self.ask("status", "--service", "carts")
        assert carts["health"] == "healthy", carts
        assert self.ask("services", "get", "carts")["served"] == 1
        by_cause = f'meshkit_service_shards_unserved{{service="orders", cause=~"{"|".join(causes)}"}}'
        assert self.prometheus.query(f"max_over_time({by_cause}[1m]) > 0")
        return service

    def expect_recovery(self, *causes: str) -> None:
        """Waits until all keys are served. Each outage must have shown in the status, and be in `mesh why`."""
        wait_for(partial(self.orders.is_served, time.time()))
        self.note(f"repaired after {len(self.orders.failures())} failed requests")

        def is_calm() -> bool:
            # The warning of a crash loop stays until a process has lived for minutes.
            status = self.statuses[-1][2]
            names = {one["name"] for one in status.get("findings", []) if one["severity"] != "notice"}
            return bool(status) and names <= {"CRASH_LOOP"}

        wait_for(is_calm)
        self.expect_alert("MeshKitRecentOutage")
        wait_for(lambda: not self.prometheus.query('ALERTS{severity="critical", alertstate="firing"}'))
        outages = [(key, *outage) for key in KEYS[::3] for outage in self.orders.outages(key)]
        assert outages
        for key, start, end in outages:
            during = [one for began, ended, one in self.statuses if start + OUTAGE_S <= began and ended <= end]
            assert "healthy" not in [status.get("health") for status in during], (key, start, end)
            reported = self._reported_outages(self.orders, key)
            assert any(
                since <= start + PRECISION_S and end - PRECISION_S <= until and names & set(causes)
                for since, until, names in reported
            ), (key, start, end, reported)

    def expect_silence(self) -> None:
        """Checks that no request failed, and that no alert about a service was even pending."""
        # The rules have evaluated one scrape by the time of the next.
        later = time.time() + 2 * self.scrape_interval_s
        wait_for(lambda: self.prometheus.query(f'timestamp(meshkit_service_peers{{service="orders"}}) > {later}'))
        assert self.prometheus.query('max_over_time(meshkit_agent_requests_total{service="orders"}[1h]) > 0')
        assert not self.orders.failures()
        assert not {one for one in self.findings("orders") if one[1] != "notice"}
        assert not self.prometheus.alerts('service!=""')
        assert not self.prometheus.alerts('severity="critical", alertstate="firing"')

    def _reported_outages(self, team: Team, key: str) -> list[tuple[float, float, set[str]]]:
        """Returns the start, the end and the causes of each interval that `mesh why` calls unserved."""
        timeline, reported = self.ask("why", team.name, key), []
        for outage in timeline.get("outages", []):
            parts = [outage["serving"], *outage.get("laterCauses", [])]
            if any(part["state"] == "UNSERVED" for part in parts):
                until = seconds(outage.get("until") or timeline["to"])
                reported.append((seconds(parts[0]["since"]), until, {part["cause"] for part in parts}))
        return reported

    def _check_no_outage_is_invented(self, team: Team, key: str) -> None:
        for since, until, causes in self._reported_outages(team, key):
            served = [one for one in team.attempts[key] if one.status == 200]
            inside = [one for one in served if since + PRECISION_S < one.ended < until - PRECISION_S]
            assert not inside, (team.name, key, since, until, causes, inside)
