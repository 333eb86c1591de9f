"""Agents of the latest release beside today's. The two take each role in turn, so both keep one contract.

These tests need the release's built programs, so only `./check long` runs them.
"""

import json
import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import test_asgi
import test_keys_command
from agents import HOST, Agent, Service, describe_token, free_port, needs, request
from calls import PROTOCOLS, command_for, echo
from devmesh import PATIENCE, PROGRAMS, ROOT, DevMesh, run, wait_for
from meshkit import v1
from stores import CREDENTIALS, Sites, make_database, notes, try_write, wait_for_notes, write
from test_asgi import stack
from test_asgi_hop import LARGE, headers_seen, start_mesh, upload
from test_released import LATEST
from test_spellings import COMMAND, check_spellings

__all__ = ["stack"]

RELEASED = PROGRAMS / "released"
HOOKS = ("--cache", "hooks", "--hooks", "http://127.0.0.1:{port}/hooks")
METRICS = ('requests_total{outcome="local"}', "request_duration_seconds_count")

pytestmark = needs("released")


@pytest.fixture(params=[(RELEASED, PROGRAMS), (PROGRAMS, RELEASED)], ids=["upgrade", "rollback"])
def releases(request: pytest.FixtureRequest) -> list[Path]:
    """The programs of the first agent and of the second."""
    assert RELEASED.exists(), "run scripts/released.sh"
    return list(request.param)


def start(service: Service, programs: Path, name: str, *flags: str | Path, **options: Any) -> Agent:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("agents.PROGRAMS", programs)
        agent = service.start(name, *flags, **options)
    wait_for(lambda: service.admin.get_peer(v1.GetPeerRequest(id=agent.name)).health == v1.Peer.ALIVE)
    return agent


def create_elastic(service: Service) -> None:
    service.mesh.cli("namespaces", "create", service.name, "--service", service.name, "--rebalance", "off", "--wait")


def locate(service: Service) -> dict[str, Any]:
    """Returns the shard of the key `k`, as the hook /start gets it."""
    shard = service.admin.locate_shard(v1.LocateShardRequest(namespace=service.name, key="k"))
    return {
        "namespace": service.name,
        "shard": shard.shard,
        "range": {"first": shard.range.first, "last": shard.range.last},
        **describe_token(f"{shard.token.mesh_epoch}.{shard.token.shard_epoch}"),
    }


def has(items: list[dict[str, Any]], **wanted: Any) -> bool:
    """Returns true if an item has these fields. A later release may add others."""
    return any(wanted.items() <= item.items() for item in items)


def hooks(service: Service, name: str) -> list[dict[str, Any]]:
    return [call for call in map(json.loads, service.lines("hooks")) if call["hook"] == name]


def test_headers_hooks_shards_file_and_metrics_are_those_of_the_release(service: Service, releases: list[Path]) -> None:
    create_elastic(service)
    path = service.folder / "shards.json"
    owner = start(service, releases[0], "a", *HOOKS, "--resize-hook", "--shards-file", path)
    wait_for(lambda: len(hooks(service, "start")) == 16)
    other = start(service, releases[1], "b", *HOOKS)
    parent = locate(service)
    for agent in (owner, other):
        headers = request(agent.port, "/echo/k").json()["headers"]
        assert (headers["mesh-shard"], headers["mesh-token"]) == (str(parent["shard"]), parent["token"])
        assert headers["mesh-fence"] == parent["fence"]
        assert headers["mesh-range"] == "{first}-{last}".format(**parent["range"])
        assert headers["x-forwarded-for"].startswith("127.")
    hop = {"Mesh-Hop": "2", "Mesh-Namespace": f"{service.name};2", "Mesh-Peer": owner.name}
    refused = request(other.port, "/echo/k", None, *hop.items())
    assert (refused.status, refused.headers["mesh-refused"]) == (421, "not_owner")
    probe = request(other.port, "/echo/k", None, ("Mesh-Hop", "1"), ("Mesh-Namespace", "?"))
    assert (probe.status, probe.headers["mesh-hop"]) == (421, "2")
    assert has(json.loads(path.read_text())["shards"], **parent)
    assert all(owner.metric(series) > 0 for series in METRICS)
    assert other.metric('requests_total{outcome="forwarded"}') == 1

    service.admin.split_shard(v1.SplitShardRequest(namespace=service.name, shard=parent["shard"], key="k"))
    (resize,), child = wait_for(lambda: hooks(service, "resize")), locate(service)
    assert has(resize["old"], **parent) and has(resize["new"], **child)

    service.admin.move_shard(v1.MoveShardRequest(namespace=service.name, shard=child["shard"], to=other.name))
    wait_for(lambda: len(hooks(service, "start")) == 17)
    (prepare,) = hooks(service, "prepare")
    endpoints = list(service.admin.get_peer(v1.GetPeerRequest(id=owner.name)).endpoints)
    assert has([prepare], namespace=service.name, shard=child["shard"], range=child["range"])
    assert has([prepare["owner"]], id=owner.name, endpoints=endpoints)
    assert has(hooks(service, "stop"), why="moving", **child)
    assert has(hooks(service, "start"), **locate(service))


def test_gateways_and_clients_get_the_owner_and_the_causes_of_the_release(
    service: Service, releases: list[Path]
) -> None:
    create_elastic(service)
    owner = start(service, releases[0], "a", *HOOKS)
    wait_for(lambda: len(hooks(service, "start")) == 16)
    other = start(service, releases[1], "b", *HOOKS, "--hold", "1s")
    shard = locate(service)
    (endpoint,) = service.admin.get_peer(v1.GetPeerRequest(id=owner.name)).endpoints
    for agent in (owner, other):
        located = request(agent.admin, "/locate", None, ("X-Original-URI", "/echo/k")).headers
        assert (located["mesh-owner"], located["mesh-peer"]) == (endpoint, owner.name)
        assert located["mesh-shard"] == str(shard["shard"])
        assert located["mesh-range"] == "{first}-{last}".format(**shard["range"])
        keyless = request(agent.port, "/")
        assert (keyless.status, keyless.headers["mesh-cause"]) == (400, "client")

    service.admin.disable_shard(v1.DisableShardRequest(namespace=service.name, shard=shard["shard"]))
    wait_for(lambda: hooks(service, "stop"))
    unserved = request(other.port, "/echo/k")
    assert (unserved.status, unserved.headers["mesh-cause"]) == (503, "no_owner")


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_hop_keeps_body_and_host_also_after_another_release_took_the_owners_address(
    service: Service, releases: list[Path], protocol: str
) -> None:
    service.create(1)
    address, body = f"{HOST}:{free_port()}", os.urandom(60_000)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("agents.PROGRAMS", releases[0])
        proxy = service.proxy("--key", "path:2")
    for name, programs in zip("ab", releases, strict=True):
        owner = start(service, programs, name, "--listen", address, command=command_for(service, protocol))
        service.wait_for_owners(owner)
        echo(service, protocol, proxy.port, body)
        owner.process.kill()
        owner.process.wait()


def test_moves_and_a_replacement_lose_no_request_and_no_update(service: Service, releases: list[Path]) -> None:
    service.create(1)
    first = start(service, releases[0], "a", "--cache", "token", cache="token")
    service.wait_for_owners(first)
    second = start(service, releases[1], "b", "--cache", "token", cache="token")
    values: list[int] = []
    done = threading.Event()

    def count() -> None:
        while not done.is_set():
            values.append(request(second.port, "/count/k", b"").json()["value"])

    def serves(owner: Agent) -> None:
        service.wait_for_owners(owner)
        goal = len(values) + 20
        wait_for(lambda: len(values) >= goal or any(client.done() for client in clients))

    with ThreadPoolExecutor() as threads:
        clients = [threads.submit(count) for _ in range(3)]
        try:
            serves(first)
            for owner in (second, first):
                service.move(owner)
                serves(owner)
            first.stop()
            serves(second)
        finally:
            done.set()
        for client in clients:
            client.result()
    assert sorted(values) == list(range(1, len(values) + 1))


def test_process_of_a_shard_gets_its_variables_and_succeeds_a_killed_one(
    service: Service, releases: list[Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    service.create(1)
    script = "echo {shard} $MESH_NAMESPACE $MESH_SHARD $MESH_FENCING_TOKEN $MESH_FENCE >>$0; exec sleep 600"
    command = ("agent", "--service", service.name, "--per-shard", "--", "sh", "-c", script, service.folder / "starts")
    monkeypatch.setattr("agents.PROGRAMS", releases[0])
    first = service.spawn("a", 0, *command)
    wait_for(lambda: service.lines("starts"))
    monkeypatch.setattr("agents.PROGRAMS", releases[1])
    wait_for(service.spawn("b", 0, *command).is_ready)
    first.process.kill()
    wait_for(lambda: len(service.lines("starts")) == 2)
    tokens = [describe_token(service.token(owner)) for owner in (1, 2)]
    assert service.lines("starts") == [f"0 {service.name} 0 {one['token']} {one['fence']}" for one in tokens]


def test_agents_of_two_namespaces_serve_all_keys_with_a_released_node_and_after_its_upgrade(tmp_path: Path) -> None:
    with ExitStack() as stack:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("devmesh.PROGRAMS", RELEASED)
            mesh = stack.enter_context(DevMesh(tmp_path))
        service, names = Service(mesh, tmp_path, stack), ("carts", "orders")

        def owners() -> set[tuple[str, str]]:
            return {(shard.namespace, shard.owner) for shard in service.admin.iter_shards(v1.ListShardsRequest())}

        def statuses() -> set[int]:
            return {request(agent.port, f"/echo/{key}").status for agent in (carts, orders) for key in range(32)}

        for name in names:
            mesh.cli("namespaces", "create", name, "--service", service.name, "--shards", "4", "--wait")
        carts = service.start("a", "--namespace", "carts")
        wait_for(lambda: owners() == {("carts", carts.name), ("orders", "")})
        orders = service.start("b", "--namespace", "orders")
        wait_for(lambda: owners() == {("carts", carts.name), ("orders", orders.name)})
        assert statuses() == {200}

        mesh.kill()
        mesh.nodes[0]["command"][0] = PROGRAMS / "meshkit-node"
        mesh.start()
        wait_for(lambda: not service.admin.get_upgrade(v1.GetUpgradeRequest()).blockers)
        mesh.cli("upgrade", "finalize", "--yes")
        wait_for(lambda: owners() == {("carts", carts.name), ("orders", orders.name)})
        assert statuses() == {200}


def test_agent_joins_a_namespace_with_rules_and_its_first_hop_is_believed(
    service: Service, releases: list[Path]
) -> None:
    service.create(1)
    service.mesh.cli("namespaces", "policy", service.name, "--key", "path:2", "--yes")
    service.wait_for_owners(start(service, releases[0], "a"))
    other = start(service, releases[1], "b")
    # An owner that does not believe the sender would append its address.
    assert "," not in echo(service, "http", other.port)["x-forwarded-for"]


@needs("typescript")
def test_each_spelling_reaches_the_one_owner_or_is_refused(service: Service) -> None:
    service.create(2)
    agents = start(service, RELEASED, "a", command=COMMAND), start(service, PROGRAMS, "b", command=COMMAND)
    service.wait_for_owners(*agents)
    check_spellings(*agents)


def test_workers_and_agents_of_both_releases_reach_and_believe_each_other(
    mesh: DevMesh, tmp_path: Path, stack: ExitStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    package = tmp_path / "released"
    monkeypatch.setenv("MESH_RUN_DIR", str(tmp_path / "run"))
    package.mkdir()
    run("tar", "-xzf", ROOT / f"tests/released/{LATEST}/python.tar.gz", "-C", package)

    service = test_asgi.Service(mesh, tmp_path, stack, 1)
    workers = [service.start(test_asgi.UVICORN, KEYS="path:2", PYTHONPATH=path) for path in ("", str(package))]
    entries = []
    for programs in (PROGRAMS, RELEASED):
        port = str(free_port())
        flags = ["--service", service.name, "--upstream", f"127.0.0.1:{port}", "--cache", "none"]
        command = [sys.executable, "-m", "uvicorn", "--no-proxy-headers", "--port", port, "asgi_app:api"]
        entries.append(start_mesh(service, programs, "agent", *flags, "--", *command))
    entries += [worker.address() for worker in workers]
    wait_for(lambda: len(service.peers()) == 4)

    pids = set()
    for peer in service.peers():
        if wait_for(lambda: service.shards()[0].owner) != peer:
            service.admin.move_shard(v1.MoveShardRequest(namespace=service.name, shard=0, to=peer))
        wait_for(lambda: service.shards()[0].owner == peer)  # noqa: B023 - used at once
        replies = [upload(entry, body, {}) for body in (b"small", LARGE) for entry in entries]
        ((url, pid),) = {(seen["url"], seen["pid"]) for seen in replies}
        assert url == "http://shop.example/digest/a"
        pids.add(pid)
        # A receiver that does not believe the sender would append 127.0.0.1. A worker adds nothing to its own requests.
        assert {headers_seen(entry, {}).get("x-forwarded-for", "127.0.0.2") for entry in entries} == {"127.0.0.2"}
    assert len(pids) == 4


def start_released(sites: Sites, name: str) -> Agent:
    """Starts an agent of 0.5.0, which stores the named database with Litestream."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("agents.PROGRAMS", RELEASED)
        return sites.start_owner(name, "--sqlite", "data.db")


def put_with_released(sites: Sites, key: str, database: Path) -> None:
    """Returns once the put waits in the store. The command itself would wait a minute for an agent to take it."""
    arguments = ["put", key, str(database), "--sqlite", "data.db", "--yes", "--store", sites.url]
    with subprocess.Popen([RELEASED / "mesh", "databases", *arguments], env=os.environ | CREDENTIALS) as put:
        try:
            wait_for(lambda: sites.objects(f"puts/{key}/*/data.db"))
        finally:
            put.kill()


def check_refusal(agent: Agent, key: str) -> None:
    for reply in (request(agent.port, f"/notes/{key}"), try_write(agent, "refused", key)):
        assert (reply.status, b"a later release has written it" in reply.body) == (503, True), reply.body


@needs("litestream")
@pytest.mark.parametrize("kind", [pytest.param("sites", marks=needs("seaweedfs")), "local_sites"])
def test_key_of_the_release_continues_and_is_then_refused_by_the_release(
    request: pytest.FixtureRequest, kind: str
) -> None:
    sites: Sites = request.getfixturevalue(kind)
    old = start_released(sites, "a")
    for key in ("k", "read", "untouched"):
        write(old, "one", key)

    new = sites.start("b")
    sites.move(new)
    write(new, "two")
    write(new, "two", key="created")
    assert notes(new, "read") == ["one"]

    sites.move(old)
    for key in ("k", "read", "created"):
        check_refusal(old, key)
    write(old, "two", key="untouched")

    assert new.stop() == 0
    last = sites.start("c")
    sites.move(last)
    wanted = {"k": ["one", "two"], "read": ["one"], "created": ["two"], "untouched": ["one", "two"]}
    assert {key: notes(last, key) for key in wanted} == wanted


@needs("litestream")
def test_put_of_the_release_does_not_make_it_serve_a_key_of_today(local_sites: Sites, tmp_path: Path) -> None:
    first = start_released(local_sites, "a")
    write(first, "one")
    new = local_sites.replace(first, "b")
    write(new, "two")
    write(new, "two", key="created")
    local_sites.lose_machine("b", new)

    database = make_database(tmp_path / "old.db", "imported")
    for key in ("k", "created"):
        put_with_released(local_sites, key, database)
    old = start_released(local_sites, "c")
    for key in ("k", "created"):
        check_refusal(old, key)
    assert old.stop() == 0

    last = local_sites.start_owner("d")
    assert (notes(last), notes(last, "created")) == (["one", "two"], ["two"])


@needs("litestream")
def test_litestream_is_needed_only_for_the_first_start_of_a_key_of_the_release(local_sites: Sites) -> None:
    old = start_released(local_sites, "a")
    write(old, "one")
    write(old, "one", key="untouched")
    first = local_sites.replace(old, "b")
    write(first, "two")
    local_sites.lose_machine("b", first)

    local_sites.service.prefix.append(f"PATH={local_sites.service.folder / 'no programs'}")
    agent = local_sites.start_owner("c")
    assert (notes(agent), notes(agent, "new")) == (["one", "two"], [])
    refused = request(agent.port, "/notes/untouched")
    assert (refused.status, b"Litestream" in refused.body, b"damaged" in refused.body) == (503, True, False), refused
    assert local_sites.stored_notes("untouched") == ["one"]


def test_store_serves_with_a_released_node_and_is_bound_after_its_upgrade(tmp_path: Path) -> None:
    with ExitStack() as stack:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("devmesh.PROGRAMS", RELEASED)
            mesh = stack.enter_context(DevMesh(tmp_path))
        sites = Sites(Service(mesh, tmp_path, stack), None)
        first = sites.start_owner("a")
        write(first, "one")

        mesh.kill()
        mesh.nodes[0]["command"][0] = PROGRAMS / "meshkit-node"
        mesh.start()
        wait_for(lambda: not sites.service.admin.get_upgrade(v1.GetUpgradeRequest()).blockers)
        mesh.cli("upgrade", "finalize", "--yes")
        assert wait_for_notes(first) == ["one"]
        write(first, "two", key="new")

        second = sites.replace(first, "b")
        assert (notes(second), notes(second, "new")) == (["one"], ["two"])
        mistyped = sites.launch("c", url=f"file://{tmp_path / 'mistyped'}")
        assert mistyped.process.wait(PATIENCE) == 2
        assert "forget-store" in mistyped.log.read_text()


def test_list_of_keys_names_a_released_agent_and_has_the_keys_of_the_others(service: Service) -> None:
    current = test_keys_command.start_owner(service)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("agents.PROGRAMS", RELEASED)
        released = test_keys_command.start(service, "b")
    assert request(released.port, "/echo/acme").status == 200

    listed = test_keys_command.cli(service, "keys", "list", service.name)
    assert (listed.returncode, listed.stdout.split()[8:11]) == (3, ["acme", "awake", current.name])
    assert f"keys of {released.name} are missing: it is no agent with --per-key, or one of release" in listed.stderr


def test_released_node_accepts_heartbeats_with_failed_keys(tmp_path: Path) -> None:
    with ExitStack() as stack:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("devmesh.PROGRAMS", RELEASED)
            mesh = stack.enter_context(DevMesh(tmp_path))
        service = Service(mesh, tmp_path / "service", stack)
        service.folder.mkdir()
        agent = test_keys_command.start_owner(service)

        (service.folder / "broken-initech").touch()
        assert request(agent.port, "/echo/initech").status == 503
        wait_for(lambda: "KEYS_FAILING" in test_keys_command.findings(service))
        assert "heartbeat failed" not in agent.log.read_text()
