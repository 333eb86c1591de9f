"""Deploys, a rollback and a scale-out of real agents, with the mesh's default settings. `./check long` runs them."""

import socket
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import cycle

import pytest
from agents import HOST, Agent, Service, count
from devmesh import PATIENCE, DevMesh, wait_for
from meshkit import shard_of, v1

SHARDS = 64
KEYS = [f"room-{number}" for number in range(200)]
SHARD_OF_KEY = [shard_of(key, SHARDS) for key in KEYS]
# The default of `rebalance.ramp`, in seconds.
RAMP = 60
PING, CLOSE_1012 = b"\x81\x82\0\0\0\0hi", b"\x88\x02\x03\xf4"


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevMesh]:
    with DevMesh(tmp_path_factory.mktemp("mesh")) as running:
        yield running


def start_all(service: Service, *names: str) -> list[Agent]:
    pods = [service.launch(name) for name in names]
    wait_for(lambda: all(pod.is_ready() for pod in pods))
    return pods


def wait_until_even(service: Service, pods: list[Agent], shards: Sequence[int] = SHARD_OF_KEY) -> None:
    """Waits until no fill is left, and each pod has about its share of `shards`: by default, one per key."""
    began = time.monotonic()
    history: dict[tuple[int, ...], int] = {}

    def is_even() -> bool:
        owners = {shard.shard: shard.owner for shard in service.shards() if shard.status == v1.Shard.ACTIVE}
        owned = Counter(owners.get(shard) for shard in shards)
        counts = tuple(owned[pod.name] for pod in pods)
        history.setdefault(counts, round(time.monotonic() - began))
        if len(owners) < SHARDS or sum(counts) < len(shards) or min(counts) * len(pods) < 0.65 * len(shards):
            return False
        return not any("still getting its shards" in explain(service, pod) for pod in pods)

    try:
        wait_for(is_even, 2 * RAMP)
    finally:
        print(f"owned by second, until {time.monotonic() - began:.0f}: {history}")


def explain(service: Service, pod: Agent) -> str:
    return service.admin.explain_rebalancer(v1.ExplainRebalancerRequest(peer=pod.name)).summary


def start_fleet(service: Service, size: int) -> list[Agent]:
    service.create(SHARDS)
    pods = start_all(service, *(f"pod-{number}" for number in range(size)))
    wait_until_even(service, pods, range(SHARDS))
    return pods


@contextmanager
def clients(service: Service, with_sockets: bool, rounds: int = 4) -> Iterator[list[str]]:
    """Sends requests, none of which may fail. Yields a list that gets the key of each WebSocket that was cut.

    Each key first gets `rounds` requests, from which the mesh learns the load of its shard.
    """
    proxy, is_over = service.proxy("--key", "path:2"), threading.Event()
    cuts: list[str] = []
    counts: Counter[str] = Counter()

    def send_requests() -> None:
        for key in cycle(KEYS):
            counts[key] += 1
            assert count(proxy, key) == counts[key]
            if is_over.wait(0.03):
                return

    def chat(key: str) -> None:
        upgrade = f"GET /socket/{key} HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
        while not is_over.is_set():
            with socket.create_connection((HOST, proxy.port), PATIENCE) as stream, stream.makefile("rb") as data:
                stream.sendall(upgrade.encode())
                assert b" 101 " in data.readline()
                while data.readline().strip():
                    pass
                while not is_over.is_set():
                    is_over.wait(2)
                    stream.sendall(PING)
                    if (frame := data.read(4)) == CLOSE_1012:
                        cuts.append(key)
                        break
                    assert frame == b"\x81\x02hi"

    with ThreadPoolExecutor(len(KEYS) + 1) as pool:
        tasks = [pool.submit(send_requests), *(pool.submit(chat, key) for key in KEYS if with_sockets)]
        try:
            wait_for(lambda: counts[KEYS[-1]] >= rounds or tasks[0].done(), 2 * RAMP)
            yield cuts
        finally:
            is_over.set()
    for task in tasks:
        task.result()


def surge_of_one(service: Service, old: list[Agent]) -> list[Agent]:
    """A Deployment does not wait for the end of a pod that it stops."""
    new = []
    for number, pod in enumerate(old):
        new.append(service.start(f"new-{number}"))
        pod.process.terminate()
    return new


def kubernetes_defaults(service: Service, old: list[Agent]) -> list[Agent]:
    """Five replicas have a surge of two, and one may be unavailable."""
    old[0].process.terminate()
    new = start_all(service, "new-0", "new-1", "new-2")
    for pod in old[1:4]:
        pod.process.terminate()
    new += start_all(service, "new-3", "new-4")
    old[4].process.terminate()
    return new


def stateful_set(service: Service, old: list[Agent]) -> list[Agent]:
    new = []
    for number, pod in reversed(list(enumerate(old))):
        pod.stop()
        new.append(service.start(f"pod-{number}"))
    return new


# The fewest moves per shard that any placement needs: see docs/reference/placement-rules.md.
@pytest.mark.parametrize(
    ("deploy", "fewest", "with_sockets"),
    [(surge_of_one, 1, False), (surge_of_one, 1, True), (kubernetes_defaults, 1.2, False), (stateful_set, 1.4, False)],
)
def test_deploy_makes_few_moves_and_fails_no_request(
    service: Service, deploy: Callable[[Service, list[Agent]], list[Agent]], fewest: float, with_sockets: bool
) -> None:
    old = start_fleet(service, 5)
    with clients(service, with_sockets) as cuts:
        before = sum(shard.token.shard_epoch for shard in service.shards())
        wait_until_even(service, deploy(service, old))
        moves = sum(shard.token.shard_epoch for shard in service.shards()) - before
    print(f"{moves} moves, {len(cuts)} reconnects")
    assert moves <= 1.15 * fewest * SHARDS
    assert len(cuts) <= 1.15 * fewest * len(KEYS)


def test_pods_become_even_after_a_crashing_version_is_rolled_back(service: Service) -> None:
    healthy, *pods = start_fleet(service, 3)
    for _ in range(6):
        for pod in pods:
            pod.process.kill()
        pods = start_all(service, "pod-1", "pod-2")
    with clients(service, with_sockets=False, rounds=0):
        assert "kept dying" in explain(service, healthy)
        wait_until_even(service, [healthy, *pods])


def test_fourth_pod_gets_its_share_of_shards_with_open_websockets(service: Service) -> None:
    pods = start_fleet(service, 3)
    with clients(service, with_sockets=True) as cuts:
        wait_until_even(service, [*pods, service.start("new")])
    print(f"{len(cuts)} reconnects")
    assert len(set(cuts)) == len(cuts) <= len(KEYS) / 3
