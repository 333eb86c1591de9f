"""The package of the latest release, and the files that each release has stored, against today's package and today's nodes."""

import gzip
import json
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from devmesh import PATIENCE, ROOT, DevMesh, run, wait_for

from meshkit import Client, Context, Member, Router, Token, v1

FIXTURES = ROOT / "tests/released"
LATEST = "0.5.0"
WITH_CACHE_FILE = ["0.2.0", "0.3.0", "0.4.0", LATEST]
INTERFACE = Path(__file__).with_name("interface.py")

# A program for the latest release. It prints a line for each event, and for each key on its input.
RELEASED_MEMBER = """
import sys
import meshkit

class Printer(meshkit.Listener):
    def start(self, shard, token):
        print("start", token, flush=True)

    def stop(self, shard, token, why):
        print("stop", token, why.name, flush=True)

assert meshkit.__file__.startswith(sys.argv[1])
options = dict(name="old", region="eu", zone="a", labels={"a": "b"}, weight=100, listener_timeout=30, stop_within=60)
with meshkit.Member.join("orders", "127.0.0.1:9001", Printer(), timeout=90, **options) as member:
    with meshkit.Router.connect("orders", timeout=90) as router:
        for key in sys.stdin:
            claim = member.claim(key)
            print("serves", claim and claim.token, "routes", router.call(key, lambda owner: owner.peer), flush=True)
"""


@pytest.fixture(scope="module")
def released(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder that holds the released package."""
    folder = tmp_path_factory.mktemp("released")
    run("tar", "-xzf", FIXTURES / LATEST / "python.tar.gz", "-C", folder)
    return folder


def breaks(old: dict[str, Any], new: dict[str, Any] | None) -> bool:
    """Returns true if some use of the old item fails with the new one."""
    if new is None or any(new.get(key) != value for key, value in old.items() if key != "parameters"):
        return True
    before, after = old.get("parameters", []), new.get("parameters", [])
    if "parameters" not in old:
        return False
    # A required parameter may become optional.
    required = {found["name"] for found in before if found["default"] is None}
    after = [{**found, "default": None} if found["name"] in required else found for found in after]
    positional = [found for found in before if found["kind"].startswith("POSITIONAL")]
    added = [found for found in after if found not in before]
    return (
        after[: len(positional)] != positional
        or any(found not in after for found in before)
        or any(found["default"] is None and not found["kind"].startswith("VAR") for found in added)
    )


def test_interface_contains_the_released_one(released: Path) -> None:
    old = json.loads(run(sys.executable, INTERFACE, env={**os.environ, "PYTHONPATH": str(released)}))
    new = json.loads(run(sys.executable, INTERFACE))
    assert old["file"].startswith(str(released)) and new["file"] != old["file"]
    assert {"meshkit.Member.claim", "meshkit.aio.Client.drain_peer", "meshkit.v1.Shard"} < old["interface"].keys()
    assert [name for name, item in old["interface"].items() if breaks(item, new["interface"].get(name))] == []


def test_breaking_signatures_are_noticed() -> None:
    def function(*parameters: tuple[str, str | None]) -> dict[str, Any]:
        listed = [{"name": name, "kind": "POSITIONAL_OR_KEYWORD", "default": value} for name, value in parameters]
        return {"is_async": False, "parameters": listed}

    old = function(("key", None))
    assert not breaks(old, function(("key", None), ("timeout", "1")))
    assert not breaks(old, function(("key", "None"))) and breaks(function(("key", "None")), old)
    for new in (None, function(), function(("name", None)), function(("key", None), ("timeout", None))):
        assert breaks(old, new)
    assert breaks(old, {**old, "is_async": True})


def test_released_member_serves_and_trades_a_shard_with_todays(released: Path, tmp_path: Path) -> None:
    log = tmp_path / "member.log"

    def events(verb: str) -> list[list[str]]:
        return [line.split()[1:] for line in log.read_text().splitlines() if line.startswith(verb)]

    with DevMesh(tmp_path, "--service", "orders", "--shards", "1") as mesh, log.open("w") as output:
        context = mesh.data_dir / "orders.toml"
        environment = {**os.environ, "PYTHONPATH": str(released), "MESH_CONTEXT": str(context)}
        command = [sys.executable, "-u", "-c", RELEASED_MEMBER, str(released)]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output, env=environment, bufsize=0) as old:
            try:
                assert old.stdin
                requests = old.stdin
                ((first,),) = wait_for(lambda: events("start"))

                def serves() -> bool:
                    requests.write(b"key\n")
                    return [first, "routes", "old"] in events("serves")

                wait_for(serves)
                with Member.join("orders", "127.0.0.1:9002", context=context, timeout=PATIENCE) as new:
                    with Client(mesh.context) as admin:
                        wait_for(lambda: admin.get_peer(v1.GetPeerRequest(id=new.id)).health == v1.Peer.ALIVE)
                        admin.move_shard(v1.MoveShardRequest(namespace="orders", to=new.id))
                    second = wait_for(lambda: new.claim("key")).token
                    assert events("stop") == [[first, "MOVING"]]
                # Today's member has handed the shard back.
                wait_for(lambda: len(events("start")) == 2)
                assert Token.parse(first) < second < Token.parse(events("start")[1][0])
                requests.close()
                assert old.wait(PATIENCE) == 0
            finally:
                old.kill()


@pytest.mark.parametrize("old_part", ["member", "sentinel"])
@pytest.mark.long
def test_exit_proof_works_between_the_release_and_today(
    released: Path, mesh: DevMesh, tmp_path: Path, old_part: str
) -> None:
    name = f"old-{old_part}"
    mesh.cli("namespaces", "create", name, "--service", name, "--shards", "1", "--wait")
    join = f"import meshkit, sys; member = meshkit.Member.join({name!r}, 'a:1', name={name!r}); sys.stdin.read()"

    with ExitStack() as stack:

        def start(part: str, *arguments: str) -> "subprocess.Popen[bytes]":
            env = {**os.environ, "MESH_CONTEXT": str(mesh.context), "MESH_RUN_DIR": str(tmp_path)}
            if part == old_part:
                env["PYTHONPATH"] = str(released)
            process = subprocess.Popen([sys.executable, *arguments], stdin=subprocess.PIPE, env=env)
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        start("sentinel", "-m", "meshkit.sentinel")
        wait_for((tmp_path / "sentinel.lock").exists)
        member = start("member", "-c", join)
        wait_for(lambda: list(tmp_path.glob("*.proof")))
        member.kill()
        wait_for(lambda: "has exited" in mesh.cli("audit", "list", "--target", f"peer/{name}", "-o", "json"))

    # The member has started no sentinel of its own.
    assert not (tmp_path / "sentinel.log").exists()


@pytest.mark.parametrize("version", WITH_CACHE_FILE)
def test_router_starts_from_the_released_cache_file(version: str, tmp_path: Path) -> None:
    """The mesh that wrote the file does not run."""
    files = FIXTURES / version
    run("tar", "-xzf", files / "home.tar.gz", "-C", tmp_path)
    cache = tmp_path / "carts.map"
    cache.write_bytes(gzip.decompress((files / "python.map.gz").read_bytes()))
    context = Context(("https://127.0.0.1:1",), ca=tmp_path / "ca.crt", token="unused")
    with Router.connect("carts", context=context, cache=cache, timeout=1) as router:
        owner = router.owner("customer-17")
        assert (owner.peer, owner.endpoints, owner.believed) == ("cart-1", ("cart-1.example:8080",), True)


@pytest.mark.parametrize("version", WITH_CACHE_FILE[1:])
def test_router_finds_ranges_and_readers_in_the_released_cache_file(version: str, tmp_path: Path) -> None:
    run("tar", "-xzf", FIXTURES / version / "fleet.tar.gz", "-C", tmp_path, "ca.crt", "python.map")
    hot = json.loads(gzip.decompress((FIXTURES / version / "fleet.json.gz").read_bytes()))["hot"]
    context = Context(("https://127.0.0.1:1",), ca=tmp_path / "ca.crt", token="unused")
    with Router.connect("pages", context=context, cache=tmp_path / "python.map", timeout=1) as router:
        assert router.owner("home").peer == hot["owner"]
        assert {router.reader("home").peer for _ in range(200)} == {hot["owner"], *hot["readers"]}
