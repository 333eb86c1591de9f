"""Members, and the program in docs/reference/peer-protocol.md, against the built programs."""

import asyncio
import os
import re
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from devmesh import PATIENCE, ROOT, DevMesh, run, wait_for

from meshkit import Client, Member, MeshError, Router, Token, aio, v1


@contextmanager
def process(log: Path, *command: str | Path, **options: Any) -> Iterator[subprocess.Popen[bytes]]:
    with log.open("wb") as output, subprocess.Popen(command, stdout=output, **options) as child:
        try:
            yield child
        finally:
            child.kill()


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevMesh]:
    """A mesh with the service `orders`, which has one shard."""
    with DevMesh(tmp_path_factory.mktemp("service"), "--service", "orders", "--shards", "1") as mesh:
        yield mesh


def join(mesh: DevMesh, port: int, **options: Any) -> Member:
    defaults = {"service": "orders", "endpoint": f"127.0.0.1:{port}", "context": mesh.data_dir / "orders.toml"}
    arguments: dict[str, Any] = {**defaults, "timeout": PATIENCE, **options}
    return Member.join(**arguments)


def move(mesh: DevMesh, peer: str) -> v1.Shard:
    """Moves the shard. The mesh refuses that while the peer is not alive, or while another move runs."""
    with Client(mesh.context) as admin:

        def arrived() -> v1.Shard | None:
            shard = admin.get_shard(v1.GetShardRequest(namespace="orders"))
            if shard.owner != peer and not shard.HasField("moving"):
                with suppress(MeshError):
                    admin.move_shard(v1.MoveShardRequest(namespace="orders", to=peer))
            return shard if shard.owner == peer else None

        return wait_for(arrived)


def test_bad_joins_get_clear_errors(service: DevMesh) -> None:
    cases: list[tuple[dict[str, Any], str]] = [
        ({"service": "billing"}, "scope_missing.*orders"),
        ({"service": "billing", "context": service.context}, "service_unknown.*namespaces create"),
        ({"endpoint": "0.0.0.0:80"}, "invalid_argument.*0.0.0.0"),
        ({"endpoint": "localhost"}, "invalid_argument.*localhost"),
    ]
    for options, message in cases:
        with pytest.raises(MeshError, match=message):
            join(service, 9000, **options)


def test_namesake_waits_and_takes_over_under_a_higher_token(service: DevMesh, caplog: pytest.LogCaptureFixture) -> None:
    async def replace(first: Member, router: Router) -> None:
        before = wait_for(lambda: first.claim("key"))
        context = service.data_dir / "orders.toml"
        joining = asyncio.create_task(
            aio.Member.join("orders", "127.0.0.1:9002", name=first.id, context=context, timeout=PATIENCE)
        )
        await asyncio.to_thread(wait_for, lambda: "waiting to join" in caplog.text)
        await asyncio.to_thread(first.stop)
        async with await joining as second:
            after = await asyncio.to_thread(wait_for, lambda: second.claim("key"))
            assert after.token > before.token and not first.shards
            await asyncio.to_thread(wait_for, lambda: is_routed_to(router, second))

    def is_routed_to(router: Router, member: aio.Member) -> bool:
        with suppress(MeshError):
            owner = router.owner("key")
            return {owner.shard: owner.token} == member.shards and owner.endpoints[0] == "127.0.0.1:9002"
        return False

    with join(service, 9001) as first, Router.connect("orders", context=service.context, timeout=PATIENCE) as router:
        asyncio.run(replace(first, router))


def test_next_owner_starts_only_after_the_last_request_of_the_old_one(service: DevMesh) -> None:
    running: list[int] = []
    running_at_start: list[int] = []
    ended = threading.Event()
    listener = SimpleNamespace(start=lambda _: running_at_start.append(len(running)))

    def serve(member: Member, number: int) -> None:
        while not ended.wait(0.001):
            with member.hold("key") as claim:
                if claim:
                    running.append(number)
                    time.sleep(0.3)
                    running.remove(number)

    def serve_load(member: Member) -> None:
        wait_for(lambda: len(running) == 4 and member.shards)

    with (
        join(service, 9006, listener=listener) as first,
        join(service, 9007, listener=listener) as second,
        ThreadPoolExecutor(8) as pool,
    ):
        try:
            workers = [pool.submit(serve, member, number) for number, member in enumerate([first, second] * 4)]
            for member in (first, second, first):
                move(service, member.id)
                serve_load(member)
            first.stop()
            serve_load(second)
        finally:
            ended.set()
        assert not any(worker.exception() for worker in workers)
    assert len(running_at_start) >= 4 and not any(running_at_start)


@pytest.mark.long
def test_documented_plain_grpc_peer_receives_and_gives_up_a_shard(service: DevMesh, tmp_path: Path) -> None:
    page = (ROOT / "docs/reference/peer-protocol.md").read_text("utf-8")
    (program,), (commands,) = (re.findall(f"```{kind}\n(.*?)```", page, re.DOTALL) for kind in ("python", "sh"))
    assert len(program.splitlines()) <= 60
    (tmp_path / "peer.py").write_text(program)
    (tmp_path / "proto").symlink_to(ROOT / "proto")
    (tmp_path / ".meshkit-dev").symlink_to(service.data_dir)
    assert "127.0.0.1:7401" in commands
    *setup, start = commands.replace("127.0.0.1:7401", service.nodes[0]["api"].removeprefix("https://")).splitlines()
    # Without PYTHONPATH, the SDK cannot be imported.
    options = {"cwd": tmp_path, "env": {"PATH": f"{Path(sys.executable).parent}:{os.defpath}"}}
    run("sh", "-ec", "\n".join(setup), **options)
    log = tmp_path / "peer.log"

    def lend_shard(member: Member, take_back: Callable[[], object]) -> None:
        move(service, "orders-127.0.0.1-9100")
        token = wait_for(lambda: re.search(r"start orders 0 (\S+)\n\Z", log.read_text()))[1]
        take_back()
        wait_for(lambda: any(held > Token.parse(token) for held in member.shards.values()))
        wait_for(lambda: f"stop orders 0 {token}\n" in log.read_text())

    with join(service, 9003) as member:
        wait_for(lambda: member.shards)
        with process(log, "env", *start.split(), **options) as peer:
            lend_shard(member, lambda: move(service, member.id))
            lend_shard(member, peer.terminate)
            assert peer.wait(PATIENCE) == 0


STALLING = """
import os, signal, sys, time
from meshkit import Member

with Member("orders", endpoint="127.0.0.1:9004", context=sys.argv[1], timeout=90) as member:
    while not member.shards:
        time.sleep(0.01)
    print("serving", flush=True)
    os.kill(os.getpid(), signal.SIGSTOP)
    print(member.claim("key"), member.shards, flush=True)
    while not member.shards:
        member.wait(0.01)
    print("serving")
"""


@pytest.mark.long
def test_process_stopped_beyond_its_lease_claims_nothing_and_rejoins(tmp_path: Path) -> None:
    log = tmp_path / "member.log"
    with DevMesh(tmp_path, "--service", "orders", "--shards", "1") as mesh, Client(mesh.context) as admin:
        mesh.cli("config", "set", "presence.lease=3s", "presence.suspect_after=2s", "join.forget_after=1s", "--yes")
        with process(log, sys.executable, "-c", STALLING, mesh.data_dir / "orders.toml") as stalled:
            wait_for(log.read_text)
            with join(mesh, 9005) as other:
                wait_for(lambda: [peer.id for peer in admin.list_peers(v1.ListPeersRequest()).items] == [other.id])
                wait_for(lambda: other.shards)
                stalled.send_signal(signal.SIGCONT)
                wait_for(lambda: log.read_text().count("\n") >= 2)
            assert stalled.wait(PATIENCE) == 0
    assert log.read_text().splitlines() == ["serving", "None {}", "serving"]
