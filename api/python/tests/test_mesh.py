"""The client and the router against the built programs."""

from dataclasses import replace
from pathlib import Path

import pytest
from devmesh import PATIENCE, PROGRAMS, DevMesh, run, wait_for

from meshkit import Client, Context, MeshError, Meta, NoOwner, Router, Token, v1

NODE = PROGRAMS / "meshkit-node"


def register(client: Client, group: str, count: int) -> list[str]:
    names = [f"{group}-{n}" for n in range(count)]
    for name in names:
        client.register_peer(v1.RegisterPeerRequest(id=name, endpoints=[f"{name}:80"], labels={"group": group}))
    return names


def test_client_pages_watches_previews_and_waits(mesh: DevMesh) -> None:
    with Client(mesh.context) as client:
        messages = client.watch_peers(v1.WatchPeersRequest(selector="group=paged", snapshot=True))
        assert any(message.snapshot.last for message in messages)
        metas: list[Meta] = []
        preview = v1.RegisterPeerRequest(id="preview", endpoints=["a:1"], labels={"group": "paged"})
        client.register_peer(preview, dry_run=True, on_meta=metas.append)
        assert metas[0].preview is not None
        names = register(client, "paged", 5)
        assert [peer.id for peer in client.iter_peers(v1.ListPeersRequest(selector="group=paged", limit=2))] == names
        changes = (change.id for message in messages for change in message.unit.changes)
        assert [next(changes) for _ in names] == names
        client.drain_peer(v1.DrainPeerRequest(id=names[0], reason="test", confirm=names[0], idempotency_key="drain"))
        (drain,) = client.iter_operations(v1.ListOperationsRequest(target=f"peer/{names[0]}"))
        assert client.wait_operation(drain.id, timeout=PATIENCE).state == v1.Operation.SUCCEEDED
        assert sum(len(chunk.data) for chunk in client.save_backup(v1.SaveBackupRequest(reason="test"))) > 0


def test_refusals_carry_the_problem(mesh: DevMesh) -> None:
    with Client(mesh.context) as client:
        with pytest.raises(MeshError, match="^scope_missing") as raised:
            register(client.with_token((mesh.data_dir / "tokens/read.jwt").read_text()), "refused", 1)
        assert raised.value.problem and raised.value.problem.missing_scope == "mesh.operate"
        with pytest.raises(MeshError, match="^unauthenticated"):
            next(client.watch_peers(token="wrong"))
        with pytest.raises(MeshError, match="known clusters are dev-1"):
            client.in_cluster("absent").get_status()
        with pytest.raises(TypeError, match="takes a meshkit.v1.GetPeerRequest, not str"):
            client.get_peer("a")  # type: ignore[arg-type]
    with pytest.raises(MeshError, match="^not_found.*absent"):
        Router.connect("absent", context=mesh.context)


def test_server_of_another_ca_is_refused_without_waiting(mesh: DevMesh, tmp_path: Path) -> None:
    run(NODE, "certs", "ca", "--mesh", "dev", "--out", tmp_path / "ca")
    with pytest.raises(MeshError, match="check `ca`") as raised:
        Router.connect("orders", context=replace(Context.load(mesh.context), ca=tmp_path / "ca.crt"))
    assert not raised.value.retryable


def test_router_with_a_service_credential_follows_a_recreated_namespace(mesh: DevMesh, tmp_path: Path) -> None:
    token = tmp_path / "token"
    run(NODE, "certs", "token", "--key", mesh.data_dir / "jwt.key", "--mesh", "dev", "--service", "re", "--out", token)
    with Client(mesh.context) as client:
        register(client, "re", 1)
        client.create_namespace(v1.CreateNamespaceRequest(id="re", shards=2, selector="group=re"))
        with Router.connect("re", context=replace(Context.load(mesh.context), token_file=token)) as router:

            def shard() -> int | None:
                try:
                    return router.owner("customer-17").shard
                except NoOwner:
                    return None

            assert shard() == 1
            mesh.cli("namespaces", "delete", "re", "--reason", "test", "--force", "--confirm", "re", "--wait")
            wait_for(lambda: shard() is None)
            client.create_namespace(v1.CreateNamespaceRequest(id="re", shards=7, selector="group=re"))
            wait_for(lambda: shard() == 5)


def test_router_agrees_with_the_node_and_restarts_from_its_cache_with_mtls(tmp_path: Path) -> None:
    cache = tmp_path / "map"
    with DevMesh(tmp_path) as mesh, Client(mesh.context) as client:
        register(client, "orders", 3)
        client.create_namespace(v1.CreateNamespaceRequest(id="orders", shards=100))
        with Router.connect("orders", context=mesh.context, cache=cache) as router:
            for key in (f"clé-{n}" for n in range(20)):
                shard = client.locate_shard(v1.LocateShardRequest(namespace="orders", key=key))
                token = Token(shard.token.mesh_epoch, shard.token.shard_epoch)
                assert router.owner(key)[:4] == (shard.owner, (f"{shard.owner}:80",), shard.shard, token)
            before = router.owner("key")
        mesh.kill()
        authority = ("--ca", str(mesh.data_dir / "ca.crt"), "--ca-key", str(mesh.data_dir / "ca.key"))
        run(NODE, "certs", "client", *authority, "--mesh", "dev", "--service", "orders", "--out", tmp_path / "pod")
        with open(mesh.nodes[0]["config"], "a") as config:
            config.write('[[auth.binding]]\nspiffe = "spiffe://dev/service/*"\nscopes = ["mesh.join"]\n')
        env = {"MESH_CERT": f"{tmp_path}/pod.crt", "MESH_KEY": f"{tmp_path}/pod.key"}
        with Router.connect("orders", context=Context.load(mesh.context, env=env), cache=cache) as router:
            assert router.owner("key") == before._replace(believed=True)
            mesh.start()
            client.patch_peer(v1.PatchPeerRequest(id=before.peer, endpoints=["moved:80"]))
            wait_for(lambda: router.owner("key") == before._replace(endpoints=("moved:80",), believed=False))


@pytest.mark.long
def test_router_only_believes_a_node_without_a_leader(tmp_path: Path) -> None:
    with DevMesh(tmp_path, "--nodes", "3") as mesh:
        with Client(mesh.context) as client:
            register(client, "owner", 1)
        mesh.cli("namespaces", "create", "orders", "--shards", "1", "--wait")
        context = replace(Context.load(mesh.context), endpoints=(mesh.nodes[0]["api"],))
        with Router.connect("orders", context=context, timeout=PATIENCE) as router:
            wait_for(lambda: not router.owner("key").believed)
            mesh.kill(1)
            mesh.kill(2)
            wait_for(lambda: router.owner("key").believed, timeout=30)
            mesh.start(1)
            wait_for(lambda: not router.owner("key").believed)
