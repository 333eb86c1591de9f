"""Crashes, pauses and failing shards of real processes, against the built programs with production's defaults."""

import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from devmesh import PATIENCE, PROGRAMS, ROOT, DevMesh, wait_for

from meshkit import Client, Member, Shard, Source, v1
from meshkit._exit_proof import files

# It exits in the start of shard $POISON.
MEMBER = """
import json, os, sys
from meshkit import Member

class Listener:
    def start(self, shard):
        if str(int(shard)) == os.environ.get("POISON"):
            os._exit(9)

with Member.join(sys.argv[1], sys.argv[2], Listener(), timeout=90, **json.loads(sys.argv[3])):
    sys.stdin.read()
"""

# It raises once it owns the key, if the file exists.
WORKER = """
import contextlib, os, sys
from meshkit import Member

member = Member.join(sys.argv[1], sys.argv[2], timeout=90)
print("joined", flush=True)
with member if sys.argv[4] == "with" else contextlib.nullcontext():
    while not member.wait(0.05):
        if member.claim("job") and os.path.exists(sys.argv[3]):
            raise ValueError("bad job")
"""


class Service:
    """A new service of the shared mesh, with its own folder of proof files."""

    def __init__(self, mesh: DevMesh, name: str, folder: Path, stack: ExitStack) -> None:
        self.mesh, self.name, self.folder, self.stack = mesh, name, folder, stack
        self.admin = stack.enter_context(Client(mesh.context))

    def create(self, shards: int, **fields: Any) -> None:
        self.admin.create_namespace(v1.CreateNamespaceRequest(id=self.name, service=self.name, shards=shards, **fields))

    def spawn(self, *command: str | Path, **env: str) -> subprocess.Popen[str]:
        env = {**os.environ, "MESH_CONTEXT": str(self.mesh.context), "MESH_RUN_DIR": str(self.folder), **env}
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=env)
        self.stack.enter_context(process)
        self.stack.callback(process.kill)
        return process

    def start(self, host: str, poison: str = "", **options: Any) -> subprocess.Popen[str]:
        endpoint = f"{host}.{self.name}:1"
        options = {"name": self.peer(host), **options}
        return self.spawn(sys.executable, "-c", MEMBER, self.name, endpoint, json.dumps(options), POISON=poison)

    def join(self, host: str, listener: object, **options: Any) -> Member:
        options.update(name=self.peer(host), context=self.mesh.context, timeout=PATIENCE)
        return self.stack.enter_context(Member.join(self.name, f"{host}.{self.name}:1", listener, **options))

    def peer(self, host: str) -> str:
        return f"{self.name}-{host}"

    def shards(self) -> list[v1.Shard]:
        return list(self.admin.iter_shards(v1.ListShardsRequest(namespace=self.name)))

    def wait_for_owners(self, *hosts: str) -> list[v1.Shard]:
        wanted = set(map(self.peer, hosts))
        wait_for(lambda: {shard.owner for shard in self.shards()} == wanted)
        return self.shards()

    def history(self, host: str) -> str:
        return self.mesh.cli("audit", "list", "--target", f"peer/{self.peer(host)}", "-o", "json")

    def wait_for_health(self, host: str, health: int) -> None:
        wait_for(lambda: any((peer.id, peer.health) == (self.peer(host), health) for peer in self.admin.iter_peers()))

    def wait_for_finding(self, name: str, text: str) -> None:
        def is_shown() -> bool:
            findings = self.admin.get_status(v1.GetStatusRequest()).findings
            return any(one.name == name and self.name in one.detail and text in one.detail for one in findings)

        wait_for(is_shown)


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevMesh]:
    with DevMesh(tmp_path_factory.mktemp("recovery")) as mesh:
        mesh.cli("config", "set", "rebalance.ramp=0s", "--yes")
        yield mesh


@pytest.fixture
def service(shared: DevMesh, tmp_path: Path) -> Iterator[Service]:
    with ExitStack() as stack:
        yield Service(shared, f"s{os.urandom(4).hex()}", tmp_path, stack)


@pytest.mark.parametrize("sentinel", ["its own", "mesh"])
@pytest.mark.long
def test_sentinel_reports_most_of_a_service_killed_at_once(service: Service, sentinel: str) -> None:
    if sentinel == "mesh":
        service.spawn(PROGRAMS / "mesh", "sentinel")
        wait_for((service.folder / files.SENTINEL_LOCK).exists)
    service.create(12)
    processes = [service.start(host) for host in "abc"]
    service.wait_for_owners(*"abc")
    wait_for(lambda: len(list(service.folder.glob("*.proof"))) == 3)
    for process in processes[:2]:
        process.kill()
    service.wait_for_owners("c")
    assert all("its process has exited" in service.history(host) for host in "ab")
    assert (service.folder / "sentinel.log").exists() == (sentinel == "its own")
    processes[2].communicate(timeout=PATIENCE)
    wait_for(lambda: not list(service.folder.glob("*.proof")))
    assert "its process has exited" not in service.history("c")


def test_python_without_optional_attributes_keeps_an_exit_proof_and_the_boot_clock(service: Service) -> None:
    """conda's Python is built for old versions of glibc, and so has no `os.memfd_create`."""
    program = f"""
import os, time
vars(os).pop("memfd_create", None)
vars(time).pop("CLOCK_BOOTTIME", None)
from meshkit._clock import LEASE_CLOCK
print(LEASE_CLOCK is time.monotonic, flush=True)
{MEMBER}"""
    service.create(1)
    options = json.dumps({"name": service.peer("a")})
    process = service.spawn(sys.executable, "-c", program, service.name, "127.0.0.1:1", options)
    service.wait_for_owners("a")
    assert process.stdout and process.stdout.readline() == "False\n"
    assert list(service.folder.glob("*.proof"))

    wait_for((service.folder / "sentinel.log").exists)
    process.kill()
    wait_for(lambda: "its process has exited" in service.history("a"))


@pytest.mark.parametrize("has_sentinel", [True, False])
@pytest.mark.long
def test_successor_keeps_the_shards_under_higher_tokens(service: Service, has_sentinel: bool) -> None:
    if not has_sentinel:
        # Peers take this lock for that of a running sentinel.
        lock = files.open_own(service.folder / files.SENTINEL_LOCK, os.O_CREAT)
        service.stack.callback(os.close, lock)
        assert files.lock(lock)
    service.create(8)
    first = service.start("a", restart_wait=120 * has_sentinel)
    service.start("b")
    wait_for(lambda: sum(shard.owner == service.peer("a") for shard in service.shards()) == 4)
    before = service.wait_for_owners(*"ab")
    first.kill()
    first.wait()
    if has_sentinel:
        service.wait_for_health("a", v1.Peer.DEAD)
    service.start("a")
    expected = [(shard.owner, shard.token.shard_epoch + (shard.owner == service.peer("a"))) for shard in before]
    wait_for(lambda: [(shard.owner, shard.token.shard_epoch) for shard in service.shards()] == expected)
    assert "its process has exited" in service.history("a")


@pytest.mark.long
def test_shards_move_once_the_restart_wait_is_over(service: Service) -> None:
    service.create(8)
    first = service.start("a", restart_wait=1)
    service.start("b")
    service.wait_for_owners(*"ab")
    first.kill()
    service.wait_for_owners("b")


@pytest.mark.long
def test_frozen_process_and_a_copy_of_its_file_prove_nothing(service: Service) -> None:
    service.create(8)
    frozen = service.start("a", lease=3)
    service.wait_for_owners("a")
    (proof,) = service.folder.glob("*.proof")
    copy = proof.with_name("copy.proof")
    copy.touch()
    copy.write_bytes(proof.read_bytes())
    service.start("b")
    service.wait_for_owners(*"ab")
    frozen.send_signal(signal.SIGSTOP)
    service.wait_for_owners("b")
    assert proof.exists() and "peers.leave" not in service.history("a")


@pytest.mark.long
def test_shard_that_crashes_its_owners_waits_and_is_named(service: Service) -> None:
    service.create(8)
    first = service.start("a")
    service.wait_for_owners("a")
    service.mesh.cli("shards", "pause", f"{service.name}/0", "--yes")
    others = [service.start(host, poison="0") for host in "bcd"]
    service.wait_for_owners(*"abcd")
    service.mesh.cli("shards", "resume", f"{service.name}/0", "--yes")
    first.kill()
    service.wait_for_finding("CRASH_LOOP", f"{service.name}/0")
    assert sum(process.poll() is None for process in others) == 2


@pytest.mark.long
def test_slow_start_ends_no_peer_and_its_shard_is_served_in_the_end(service: Service) -> None:
    service.create(9)
    is_loaded = threading.Event()
    is_loaded.set()
    listener = SimpleNamespace(start=lambda shard: int(shard) != 0 or is_loaded.wait())
    members = [service.join(host, listener, listener_timeout=5) for host in "abc"]

    def served() -> list[int]:
        return sorted(int(shard) for member in members for shard in member.shards)

    # The slow start begins only after the peers have their shares, because a move during it would end its peer.
    wait_for(lambda: all(len(member.shards) == 3 for member in members))
    service.mesh.cli("shards", "disable", f"{service.name}/0", "--yes")
    wait_for(lambda: served() == list(range(1, 9)))

    is_loaded.clear()
    service.stack.callback(is_loaded.set)
    service.mesh.cli("shards", "enable", f"{service.name}/0", "--yes")
    service.wait_for_finding("SHARDS_FAILING", f"{service.name}/0")
    is_loaded.set()
    wait_for(lambda: served() == list(range(9)))
    assert not any(member.wait(0) for member in members)


@pytest.mark.parametrize("form", ["with", "bare"])
@pytest.mark.long
def test_uncaught_exception_engages_the_crash_brake(service: Service, form: str) -> None:
    service.create(1)
    job, name = service.folder / "job", service.name
    workers = [service.spawn(sys.executable, "-c", WORKER, name, f"{host}.{name}:1", job, form) for host in "abc"]
    assert all(worker.stdout and worker.stdout.readline() for worker in workers)
    job.touch()
    service.wait_for_finding("CRASH_LOOP", f"{name}/0")
    wait_for(lambda: [worker.poll() for worker in workers].count(1) == 2)
    assert sum(worker.poll() is None for worker in workers) == 1


@pytest.mark.long
def test_shard_that_cannot_start_harms_no_other_and_is_named(service: Service) -> None:
    tried: set[str] = set()
    broken = {5}

    def start_on(host: str) -> Callable[[Shard], None]:
        def start(shard: Shard) -> None:
            if shard in broken:
                tried.add(host)
                raise OSError("the index is damaged")

        return start

    service.create(24)
    members = [service.join(host, SimpleNamespace(start=start_on(host))) for host in "abc"]
    service.wait_for_finding("SHARDS_FAILING", "listener.start raised OSError('the index is damaged')")
    wait_for(lambda: len(tried) > 1 and sum(len(member.shards) for member in members) == 23)
    broken.clear()
    wait_for(lambda: sum(len(member.shards) for member in members) == 24)


@pytest.mark.parametrize("method", ["prepare", "stop"])
@pytest.mark.long
def test_shard_that_cannot_move_is_served_and_delays_no_other(service: Service, method: str) -> None:
    broken = {0}

    def fail(shard: Shard) -> None:
        if shard in broken:
            raise OSError("no")

    service.create(8)
    listener = SimpleNamespace(**{method: fail})
    first = service.join("a", listener)
    service.stack.callback(broken.clear)
    wait_for(lambda: len(first.shards) == 8)
    second = service.join("b", listener)
    service.stack.callback(broken.clear)
    wait_for(lambda: len(second.shards) >= 3)
    service.mesh.cli("peers", "drain", first.id, "--yes")
    service.wait_for_finding("SHARDS_FAILING", f"listener.{method} raised OSError('no')")
    wait_for(lambda: (list(first.shards), len(second.shards)) == ([0], 7))


def test_standby_follows_the_owner_and_gets_its_shards(service: Service) -> None:
    followed: dict[tuple[str, int], Source] = {}

    def standby(host: str) -> object:
        return SimpleNamespace(follow=lambda shard, owner: followed.update({(service.peer(host), int(shard)): owner}))

    service.create(9, replicas=1)
    owner = service.start("a")
    service.wait_for_owners("a")
    for host in "bc":
        service.join(host, standby(host))
    wait_for(lambda: sum(shard.owner == service.peer("a") and bool(shard.replicas) for shard in service.shards()) == 3)
    standbys = {shard.shard: shard.replicas[0] for shard in service.shards() if shard.owner == service.peer("a")}
    source = Source(service.peer("a"), (f"a.{service.name}:1",))
    wait_for(lambda: all(followed.get((peer, shard)) == source for shard, peer in standbys.items()))
    owner.kill()
    shards = service.wait_for_owners(*"bc")
    assert {shard: shards[shard].owner for shard in standbys} == standbys


def test_live_peers_with_one_endpoint_are_named(service: Service) -> None:
    service.create(2)
    service.start("a")
    service.start("a", name=service.peer("b"))
    service.wait_for_finding("ENDPOINT_SHARED", "are both at")


@pytest.mark.long
def test_fenced_sample_writes_through_an_outage_and_a_second_owner_loses_no_count(tmp_path: Path) -> None:
    def increment(process: subprocess.Popen[str]) -> int | None:
        assert process.stdin and process.stdout
        print("visits", file=process.stdin, flush=True)
        with suppress(ValueError):
            return int(process.stdout.readline())
        assert process.poll() is None
        return None

    arguments = ("--service", "counters", "--shards", "1", "--ownership", "affinity")
    with DevMesh(tmp_path, *arguments) as mesh, ExitStack() as stack:
        service = Service(mesh, "counters", tmp_path, stack)
        command = (sys.executable, ROOT / "samples/fenced/counter.py", tmp_path / "store")
        first = service.spawn(*command, "a:1")
        counts = [wait_for(lambda: increment(first))]
        second = service.spawn(*command, "b:1")
        first.send_signal(signal.SIGSTOP)
        counts.append(wait_for(lambda: increment(second)))
        # The first process cannot learn that it has lost the shard.
        mesh.kill()
        first.send_signal(signal.SIGCONT)
        end = time.monotonic() + 4  # beyond the lease
        while time.monotonic() < end:
            assert increment(first) is None
            counts.append(increment(second) or 0)
            time.sleep(0.05)
    assert counts == list(range(1, len(counts) + 1))


@pytest.mark.long
def test_copies_spread_again_after_a_zone_returns(service: Service) -> None:
    def count_spread() -> int:
        return sum(len({peer[-2] for peer in (shard.owner, *shard.replicas)}) == 2 for shard in service.shards())

    service.create(12, replicas=1, strategy="LOCALITY")
    processes = {host: service.start(host, zone=host[0]) for host in ("a1", "a2", "b1")}
    service.wait_for_owners(*processes)
    processes["b1"].kill()
    service.wait_for_owners("a1", "a2")
    service.wait_for_finding("ZONES_CROWDED", "two peers in one zone")
    service.start("b2", zone="b")
    wait_for(lambda: count_spread() == 12)


@pytest.mark.long
def test_paused_plan_delays_no_other_service_and_names_who_moved_its_shard(service: Service, tmp_path: Path) -> None:
    def plans() -> list[v1.RebalancePlan]:
        heads = service.admin.iter_rebalance_plans()
        whole = [service.admin.get_rebalance_plan(v1.GetRebalancePlanRequest(id=head.id)) for head in heads]
        return [plan for plan in whole if plan.moves and plan.moves[0].namespace == service.name]

    may_prepare = threading.Event()
    service.create(8)
    service.start("a")
    service.wait_for_owners("a")
    service.join("b", SimpleNamespace(prepare=lambda shard: may_prepare.wait(PATIENCE)))
    [plan] = wait_for(plans)
    service.mesh.cli("shards", "rebalance", "pause", plan.id)
    may_prepare.set()

    other = Service(service.mesh, f"{service.name}x", tmp_path, service.stack)
    other.create(8)
    other.start("a")
    other.wait_for_owners("a")
    other.start("b")
    other.wait_for_owners("a", "b")

    last = plan.moves[-1]
    service.admin.move_shard(v1.MoveShardRequest(namespace=service.name, shard=last.shard, to=last.to))
    wait_for(lambda: service.shards()[last.shard].owner == last.to)
    service.mesh.cli("shards", "rebalance", "resume", plan.id)
    detail = wait_for(lambda: plans()[-1].moves[-1].detail)
    assert detail.split()[1:4] == ["moved", "the", "shard"]
    assert not detail.startswith(("system:", "peer"))


def test_process_gets_another_name_if_another_service_has_taken_the_derived_one(service: Service) -> None:
    other = Service(service.mesh, f"{service.name}x", service.folder, service.stack)
    service.create(1)
    other.create(1)
    taken = f"{service.name}-host-1"
    with (
        Member.join(other.name, "elsewhere:1", name=taken, context=service.mesh.context),
        Member.join(service.name, "host:1", context=service.mesh.context) as member,
    ):
        assert member.id.startswith(service.name)
        assert member.id != taken
