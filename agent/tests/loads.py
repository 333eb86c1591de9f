"""The load that real agents report, and the shards that follow from it. All settings are the defaults, so this takes minutes."""

import asyncio
import sys
import threading
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import count, cycle

import pytest
from agents import HERE, HOST, Agent, Service
from aiohttp import ClientError, ClientSession, ClientTimeout, TCPConnector
from devmesh import DevMesh, wait_for
from meshkit import key_hash, v1

RAMP_S = 60
# One key for each 256th of all hashes.
KEYS = list({key_hash(f"k{number}") >> 56: f"k{number}" for number in range(5000)}.values())
Client = Callable[[ClientSession], Awaitable[None]]


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevMesh]:
    with DevMesh(tmp_path_factory.mktemp("mesh")) as running:
        running.cli("config", "set", f"rebalance.ramp={RAMP_S}s", "--yes")
        yield running


def start(service: Service, name: str, *flags: str) -> Agent:
    command = [sys.executable, str(HERE / "loaded_service.py"), "{port}", str(service.folder), name]
    return service.start(name, *flags, command=command)


def start_three(service: Service) -> list[Agent]:
    """Returns agents that share 64 shards."""
    service.create(64)
    # The rebalancer would move the same shards meanwhile.
    service.mesh.cli("config", "set", "rebalance.newcomers=off", "--yes")
    agents = [start(service, name) for name in "abc"]
    for shard, agent in zip(range(64), cycle(agents)):
        wait_for(lambda: all(one.owner and one.status == v1.Shard.ACTIVE for one in service.shards()))
        if service.shards()[shard].owner != agent.name:
            service.admin.move_shard(v1.MoveShardRequest(namespace=service.name, shard=shard, to=agent.name))
    service.wait_for_owners(*agents)
    service.mesh.cli("config", "set", "rebalance.newcomers=auto", "--yes")
    return agents


def owned(service: Service, agent: Agent) -> int:
    return sum(shard.owner == agent.name for shard in service.shards())


def presence(service: Service, agent: Agent) -> v1.Presence:
    return next(one for one in service.admin.list_presence(v1.ListPresenceRequest()).items if one.peer == agent.name)


def within(seconds: float, measure: Callable[[], float], low: float, high: float) -> None:
    began = time.monotonic()
    while not low <= (value := measure()) <= high:
        assert time.monotonic() < began + seconds, f"{value} is not within {low} to {high}"
        time.sleep(1)
    print(f"{value} after {time.monotonic() - began:.0f} s")


@contextmanager
def running(agent: Agent, *clients: Client) -> Iterator[None]:
    stop = threading.Event()

    async def run() -> None:
        async with ClientSession(f"http://{HOST}:{agent.port}", connector=TCPConnector(limit=0)) as session:
            tasks = [asyncio.ensure_future(client(session)) for client in clients]
            await asyncio.to_thread(stop.wait)
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)

    thread = threading.Thread(target=asyncio.run, args=[run()])
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def requests(keys: list[str], rate: float, servers: list[str]) -> Client:
    """Sends requests at a fixed rate, and notes who served each; an empty name for a failure."""

    async def send(session: ClientSession, key: str) -> None:
        server = ""
        with suppress(ClientError, TimeoutError):
            async with session.get(f"/work/{key}", timeout=ClientTimeout(3), raise_for_status=True) as response:
                server = await response.text()
        servers.append(server)

    async def run(session: ClientSession) -> None:
        async with asyncio.TaskGroup() as group:
            for key, due in zip(cycle(keys), count(time.monotonic(), 1 / rate)):
                await asyncio.sleep(due - time.monotonic())
                group.create_task(send(session, key))

    return run


def idle_socket(key: str, servers: dict[str, str]) -> Client:
    async def run(session: ClientSession) -> None:
        while True:
            with suppress(ClientError):
                async with session.ws_connect(f"/socket/{key}") as socket:
                    await socket.send_str("")
                    async for message in socket:
                        servers[key] = message.data
            await asyncio.sleep(0.1)

    return run


def test_fourth_peer_gets_its_share_of_200_idle_websockets(service: Service) -> None:
    agents, servers = start_three(service), dict[str, str]()
    with running(agents[0], *(idle_socket(key, servers) for key in KEYS[:200])):
        within(30, lambda: sum(presence(service, agent).load for agent in agents), 200, 200)
        start(service, "d")
        within(RAMP_S + 20, lambda: list(servers.values()).count("d"), 43, 57)


def test_messages_of_one_websocket_are_load_that_isolates_its_key(service: Service) -> None:
    async def chat(session: ClientSession) -> None:
        async with session.ws_connect("/socket/hot") as socket:
            for due in count(time.monotonic(), 1 / 50):
                await asyncio.sleep(due - time.monotonic())
                await socket.send_str("")
                await socket.receive_str()

    def width() -> int:
        hashes = service.admin.locate_shard(v1.LocateShardRequest(namespace=service.name, key="hot")).range
        return int(hashes.last, 16) - int(hashes.first, 16) + 1

    service.mesh.cli("namespaces", "create", service.name, "--service", service.name, "--wait")
    agent = start(service, "a")
    with running(agent, chat):
        within(40, width, 1, 1)
        split = presence(service, agent).heard_at.seconds
        wait_for(lambda: presence(service, agent).heard_at.seconds > split + 6)
        within(10, lambda: presence(service, agent).load, 95, 107)


@pytest.mark.parametrize("fault", ["fails", "hangs"])
def test_bad_canary_gets_no_more_shards_until_it_recovers(service: Service, fault: str) -> None:
    agents, servers = start_three(service), list[str]()
    (service.folder / f"d-{fault}").touch()
    with running(agents[0], requests(KEYS, 50, servers)):
        canary = start(service, "d")
        within(2 * RAMP_S, lambda: len(servers), 50 * (RAMP_S + 15), sys.maxsize)
        telemetry = dict(presence(service, canary).telemetry)
        print(owned(service, canary), "shards", telemetry)
        # Its full share would fail 128 of these requests.
        assert 0 < servers[-512:].count("") <= 72
        assert telemetry["errors_permille"] == 1000 if fault == "fails" else telemetry["latency_p99_us"] >= 2e6
        (service.folder / f"d-{fault}").unlink()
        within(RAMP_S, lambda: servers[-512:].count("d"), 104, 160)


def test_streams_that_fail_after_a_good_start_are_errors(service: Service) -> None:
    service.create(1)
    (service.folder / "a-fails").touch()
    agent = start(service, "a")
    with running(agent, *(idle_socket(key, {}) for key in KEYS[:8])):
        within(30, lambda: presence(service, agent).telemetry.get("errors_permille", 0), 450, 550)


def test_bad_keys_condemn_no_peer_and_a_drain_ends_even_if_all_peers_fail(service: Service) -> None:
    agents, servers = start_three(service), list[str]()

    def figures(name: str) -> list[int]:
        return [presence(service, agent).telemetry.get(name, -1) for agent in agents]

    with running(agents[0], requests(KEYS, 20, servers), requests(["fails", "hangs"], 20, [])):
        within(60, lambda: len(servers), 300, sys.maxsize)
        assert figures("errors_permille") == [0, 0, 0] and max(figures("latency_p99_us")) < 1e6
        assert max(figures("backlog")) >= 20
    for name in "abc":
        (service.folder / f"{name}-fails").touch()
    with running(agents[0], requests(KEYS, 20, [])):
        wait_for(lambda: figures("errors_permille") == [1000] * 3)
        service.admin.drain_peer(v1.DrainPeerRequest(id=agents[2].name))
        within(60, lambda: owned(service, agents[2]), 0, 0)


def test_heat_map_shows_half_of_25_requests_a_second(service: Service) -> None:
    def last_column() -> list[int]:
        columns = service.admin.get_shard_heat(v1.GetShardHeatRequest(namespace=service.name)).columns
        return list(columns[-1].loads) if columns else [0]

    service.mesh.cli("namespaces", "create", service.name, "--service", service.name, "--wait")
    with running(start(service, "a"), requests(["hot"], 12.5, []), requests(KEYS, 12.5, [])):
        within(60, lambda: max(last_column()), 11, 14)
        within(10, lambda: sum(last_column()), 23, 27)


def test_key_that_is_hot_from_a_fleets_start_leaves_no_peer_above_130_percent(service: Service) -> None:
    service.mesh.cli("namespaces", "create", service.name, "--service", service.name, "--readers-max", "8", "--wait")
    agents, servers = [start(service, name, "--reads", "GET:/work") for name in "abcdefghij"], list[str]()
    keys = list({key_hash(f"k{number}") >> 54: f"k{number}" for number in range(20_000)}.values())
    with running(agents[0], requests(["hot"], 60, servers), requests(keys, 140, servers)):
        within(240, lambda: len(servers), 200 * 135, sys.maxsize)
    served = Counter(servers[-3000:])
    print(served)
    assert max(served.values()) <= 390
