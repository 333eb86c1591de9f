"""A router that outlives the nodes and the token with which it began, or says that it cannot."""

import asyncio
import re
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path

import pytest
from devmesh import PATIENCE, PROGRAMS, DevMesh, run, wait_for
from fake_node import FakeNode, begun, retryable, shard, snapshot
from test_asgi_limits import call, scope_of, started, wrap

from meshkit import Client, Context, Member, MeshError, NoOwner, Router, v1
from meshkit._clock import LEASE_CLOCK
from meshkit._transport.companions import Companions

EXPIRED = v1.Problem(code="credential_expired", detail="the token has expired")


def wait_for_owner(router: Router, peer: str) -> None:
    def is_routed() -> bool:
        with suppress(NoOwner):
            owner = router.owner("key")
            return owner.peer == peer and not owner.believed
        return False

    wait_for(is_routed)


@pytest.mark.long
def test_routers_and_peers_outlive_the_replacement_of_all_nodes(tmp_path: Path) -> None:
    with DevMesh(tmp_path, "--nodes", "3", "--service", "orders", "--shards", "1") as mesh, ExitStack() as stack:
        context = Context.load(mesh.data_dir / "orders.toml")
        first = stack.enter_context(Member.join("orders", "127.0.0.1:1", context=context, timeout=PATIENCE))
        beside_peer = stack.enter_context(Router.connect("orders", context=context))
        # Another context stands for another process.
        alone = stack.enter_context(Router.connect("orders", context=replace(context, timeout=11)))
        wait_for(lambda: first.shards)
        second = stack.enter_context(Member.join("orders", "127.0.0.1:2", context=context, timeout=PATIENCE))

        # The routers watch the first node, so nothing disturbs them until every node that they knew has gone.
        for old, new in [(3, 4), (2, 5), (1, 6)]:
            # A router hears from its node once a second, whereas this test could replace all nodes in less time.
            with Client(mesh.context) as admin:
                revision = admin.get_status(v1.GetStatusRequest()).revision
            wait_for(lambda: alone.revision >= revision)  # noqa: B023 - used at once
            mesh.replace_node(old, new)
        first.stop()
        wait_for(lambda: second.shards)
        for router in (beside_peer, alone):
            wait_for_owner(router, second.id)


def test_router_finds_the_leader_of_its_peer_without_any_list_of_nodes(node: FakeNode, other: FakeNode) -> None:
    node.reply("WatchShards", begun(), snapshot(5, shard("a")))
    other.reply("WatchShards", begun(), snapshot(6, shard("b", 2)))
    with Router.connect("orders", context=node.context()) as router:
        Companions.of(node.context()).leader = other.endpoint
        node.stop()
        wait_for(lambda: router.owner("key").peer == "b")


def short_lived_context(mesh: DevMesh) -> Context:
    """Restarts the node without its tolerance for clock skew. Returns a context whose token expires soon."""
    mesh.kill()
    config = Path(mesh.nodes[0]["config"])
    config.write_text(re.sub(r"(?m)^\[auth\]$", "[auth]\nclock_skew_s = 0", config.read_text()))
    mesh.start()

    file = mesh.data_dir / "short.jwt"
    subject = ["--mesh", "dev", "--service", "orders", "--ttl", "12s"]
    run(PROGRAMS / "meshkit-node", "certs", "token", "--key", mesh.data_dir / "jwt.key", *subject, "--out", file)
    return replace(Context.load(mesh.data_dir / "orders.toml"), token_file=file)


@pytest.mark.long
def test_router_outlives_its_token_only_beside_a_peer(tmp_path: Path) -> None:
    with DevMesh(tmp_path, "--service", "orders", "--shards", "1") as mesh, ExitStack() as stack:
        context = short_lived_context(mesh)
        first = stack.enter_context(Member.join("orders", "127.0.0.1:1", context=context, timeout=PATIENCE))
        beside_peer = stack.enter_context(Router.connect("orders", context=context))
        alone = stack.enter_context(Router.connect("orders", context=replace(context, timeout=11)))
        wait_for(lambda: first.shards)
        second = stack.enter_context(Member.join("orders", "127.0.0.1:2", context=context, timeout=PATIENCE))

        assert "expired" in wait_for(lambda: alone.stuck)
        assert beside_peer.stuck is None
        # The secret that the router has borrowed ends with this peer.
        first.stop()
        wait_for_owner(beside_peer, second.id)


def test_secret_that_an_old_node_refuses_is_sent_only_once(node: FakeNode) -> None:
    watch = node.reply("WatchShards", begun(), snapshot(5, shard("a")))
    for refusal in [EXPIRED, v1.Problem(code="scope_missing"), *[EXPIRED] * 3]:
        node.reply("WatchShards", refusal)
    context = node.context(token="service")
    with Router.connect("orders", context=context) as router:
        Companions.of(context).peers["a"] = "orders", "Bearer secret"
        watch.messages.put(EXPIRED)
        wait_for(lambda: len(node.requests["WatchShards"]) >= 6)
        assert router.error and router.error.code == "credential_expired"
    sent = [request.headers["authorization"].split()[1] for request in node.requests["WatchShards"]]
    assert sent[:6] == ["service", "service", "secret", "service", "service", "service"]


def test_only_the_time_in_which_the_mesh_is_there_makes_a_router_stuck(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    watch = node.reply("WatchShards", begun(), snapshot(5, shard("a")))
    with Router.connect("orders", context=node.context()) as router:
        watch.messages.put(retryable("unavailable"))
        wait_for(lambda: router.error)
        heartbeats = Companions.of(node.context()).heartbeats
        now = LEASE_CLOCK() + 3600
        monkeypatch.setattr("meshkit._transport.companions.LEASE_CLOCK", lambda: now)

        stuck = []
        for _ in range(12):
            heartbeats.extend(5)
            stuck.append(router.stuck is not None)
            now += 1.01
        assert stuck == [False] * 10 + [True] * 2
        now += 5
        assert router.stuck is None


@pytest.mark.long
def test_worker_whose_router_is_stuck_is_not_ready_and_the_status_names_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshkit._router.follower._STUCK_AFTER", 4)

    async def readiness_becomes(status: int) -> None:
        while (await call(app, scope_of("/readyz")))["status"] != status:
            await asyncio.sleep(0.1)

    async def refuse(*_: object) -> None:
        raise MeshError("internal", "scripted fault")

    async def main() -> None:
        async with started(app):
            await readiness_becomes(200)
            with monkeypatch.context() as fault:
                fault.setattr("meshkit._router.follower.Follower._apply", refuse)
                await readiness_becomes(503)
                await asyncio.to_thread(wait_for, lambda: "scripted fault" in findings())
                assert "worker-" in findings()
            await readiness_becomes(200)

    def findings() -> str:
        return str(admin.get_status(v1.GetStatusRequest()).findings)

    with DevMesh(tmp_path, "--service", "orders", "--shards", "1") as mesh, Client(mesh.context) as admin:
        app = wrap("orders", context=mesh.data_dir / "orders.toml", name="worker")
        asyncio.run(main())


def test_router_that_resumes_finds_a_namespace_that_was_created_again(mesh: DevMesh, tmp_path: Path) -> None:
    name, cache = "created-again", tmp_path / "map"
    mesh.cli("namespaces", "create", name, "--service", name, "--shards", "2", "--wait")
    Router.connect(name, context=mesh.context, cache=cache).close()

    # The watch replays this change without a shard count, because its namespace is gone by then.
    mesh.cli("shards", "disable", f"{name}/0", "--yes")
    mesh.cli("namespaces", "delete", name, "--force", "--confirm", name, "--yes", "--wait")
    mesh.cli("namespaces", "create", name, "--service", name, "--shards", "3", "--wait")
    with (
        Member.join(name, "127.0.0.1:1", context=mesh.context, timeout=PATIENCE) as member,
        Router.connect(name, context=mesh.context, cache=cache) as router,
    ):
        wait_for_owner(router, member.id)
