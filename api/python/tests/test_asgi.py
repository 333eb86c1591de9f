"""`meshkit.asgi` under real uvicorn and gunicorn, against the built programs, with the defaults of all three."""

import hmac
import json
import os
import re
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPMessage
from itertools import cycle
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from devmesh import PATIENCE, DevMesh, wait_for

from meshkit import Client, Token, shard_of, v1

UVICORN = "uvicorn --port 0"
GUNICORN = "gunicorn --bind 127.0.0.1:0 --workers 2 --worker-class uvicorn_worker.UvicornWorker --no-control-socket"
PRELOAD = f"{GUNICORN} --preload"
HOP = ("Mesh-Hop", "1")
DIRECT_CLIENTS = '{"direct_clients": true}'


class Reply(NamedTuple):
    status: int
    headers: HTTPMessage
    body: bytes

    def json(self) -> Any:
        assert self.status == 200, self
        return json.loads(self.body)


def call(address: str, request: str, *headers: tuple[str, str], body: bytes = b"") -> Reply:
    """Sends one request, such as "GET /readyz", and never repeats it."""
    with closing(HTTPConnection(address, timeout=PATIENCE)) as connection:
        method, target = request.split()
        connection.putrequest(method, target, skip_accept_encoding=True)
        for name, value in [*headers, ("Content-Length", str(len(body)))]:
            connection.putheader(name, value)
        connection.endheaders(body)
        response = connection.getresponse()
        return Reply(response.status, response.headers, response.read())


def is_closed(address: str) -> bool:
    host, port = address.split(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) != 0


class Server(NamedTuple):
    process: subprocess.Popen[bytes]
    log: Path
    workers: int

    def address(self) -> str:
        """Waits until all workers have started."""

        def find() -> list[str] | None:
            log = self.log.read_text()
            assert self.process.poll() is None, log
            found = re.findall(r"(?:running on|Listening at:) http://(\S+)", log)
            return found if log.count("startup complete") >= self.workers else None

        return wait_for(find)[0]

    def failure(self) -> str:
        assert self.process.wait(PATIENCE) != 0
        return self.log.read_text()


class Service:
    """A new service of the shared mesh, and its servers."""

    def __init__(self, mesh: DevMesh, folder: Path, stack: ExitStack, shards: int, name: str = "") -> None:
        self.mesh, self.folder, self.stack, self.name = mesh, folder, stack, name or f"s{os.urandom(4).hex()}"
        self.admin = stack.enter_context(Client(mesh.context))
        self.admin.create_namespace(v1.CreateNamespaceRequest(id=self.name, service=self.name, shards=shards))
        (folder / "events").touch()

    def start(self, command: str, app: str = "asgi_app:app", **env: str) -> Server:
        paths = [*filter(None, [env.get("PYTHONPATH")]), str(self.folder), str(Path(__file__).parent), *sys.path]
        env |= {"MESH_CONTEXT": str(self.mesh.context), "SERVICE": self.name, "STORE": str(self.folder)}
        env = os.environ | env | {"PYTHONPATH": os.pathsep.join(paths)}
        log = self.folder / f"{os.urandom(4).hex()}.log"
        with log.open("wb") as output:
            arguments = [sys.executable, "-m", *command.split(), app]
            process = subprocess.Popen(arguments, stdout=output, stderr=output, env=env, start_new_session=True)

        @self.stack.callback
        def kill() -> None:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

        return Server(process, log, 2 if "--workers" in command else 1)

    def shards(self) -> list[v1.Shard]:
        return list(self.admin.iter_shards(v1.ListShardsRequest(namespace=self.name)))

    def peers(self) -> dict[str, str]:
        """Returns the endpoint of each live peer."""
        alive = [peer for peer in self.admin.iter_peers() if (peer.service, peer.health) == (self.name, v1.Peer.ALIVE)]
        return {peer.id: peer.endpoints[0] for peer in alive}

    def proof_for(self, peer: str) -> str:
        key = self.admin.get_forwarding_key(v1.GetForwardingKeyRequest(id=self.name)).key
        return hmac.digest(key, peer.encode(), "sha256").hex()

    def owner_and_other(self) -> tuple[str, str]:
        """Returns the two peers of a service with one shard, once the owner serves it."""
        wait_for(lambda: len(self.peers()) == 2)
        peers = self.peers()
        owner = wait_for(lambda: self.shards()[0].owner)
        proof = ("Mesh-Proof", self.proof_for(owner))
        wait_for(lambda: call(peers[owner], "GET /inspect/a", HOP, proof).status == 200)
        (other,) = peers.keys() - {owner}
        return owner, other

    def events(self) -> list[str]:
        return (self.folder / "events").read_text().splitlines()


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevMesh]:
    with DevMesh(tmp_path_factory.mktemp("asgi")) as mesh:
        mesh.cli("config", "set", "rebalance.ramp=0s", "--yes")
        yield mesh


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as opened:
        yield opened


class Pair(NamedTuple):
    """Two uvicorn servers with one shard, and their public addresses."""

    service: Service
    owner: str
    other: str


def start_pair(service: Service, options: str = "{}") -> Pair:
    servers = [service.start(UVICORN, OPTIONS=options) for _ in range(2)]
    pid = call(servers[0].address(), "GET /inspect/a").json()["pid"]
    servers.sort(key=lambda server: server.process.pid != pid)
    return Pair(service, *(server.address() for server in servers))


@pytest.fixture(scope="module")
def pair(shared: DevMesh, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    with ExitStack() as stack:
        yield start_pair(Service(shared, tmp_path_factory.mktemp("pair"), stack, 1))


@pytest.mark.long
def test_rolling_restart_under_load_fails_no_request_and_loses_no_update(
    shared: DevMesh, tmp_path: Path, stack: ExitStack
) -> None:
    service = Service(shared, tmp_path, stack, 20)
    commands = [GUNICORN, PRELOAD, UVICORN]
    old = [service.start(command) for command in commands]
    entries = [server.address() for server in old]
    wait_for(lambda: len({shard.owner for shard in service.shards()} - {""}) == len(service.peers()) == 5)
    counts: dict[str, list[int]] = {f"k{number}": [] for number in range(40)}
    done = threading.Event()

    def load(body: bytes) -> None:
        for turn, (key, seen) in enumerate(cycle(counts.items())):
            if done.wait(0.01):
                return
            reply = call(entries[turn % 3], f"POST /count/{key}", body=body).json()
            assert (reply["size"], reply["shard"]) == (len(body), shard_of(key, 20))
            seen.append(reply["count"])

    clients = stack.enter_context(ThreadPoolExecutor())
    stack.callback(done.set)
    # The last body is too large to be kept for a retry.
    loads = [clients.submit(load, bytes(size)) for size in (0, 100, 200_000)]
    leaving = set(service.peers())
    remaining = len(leaving)
    for index, command in enumerate(commands):
        replacement, address = service.start(command).address(), entries[index]
        remaining -= old[index].workers
        old[index].process.terminate()
        wait_for(lambda: len(leaving & service.peers().keys()) == remaining)  # noqa: B023 - used at once
        # The hand-over has ended, and the socket is still open. A load balancer would notice now.
        assert call(address, "GET /readyz").status == 503
        assert call(address, "GET /inspect/a").headers["Connection"] == "close"
        assert call(replacement, "GET /readyz").status == 200
        entries[index] = replacement
    with closing(HTTPConnection(address, timeout=PATIENCE)) as late:
        late.connect()
        wait_for(lambda: is_closed(address))
        late.request("GET", "/inspect/a")
        assert late.getresponse().read().startswith(b'{"target"')
    assert [server.process.wait(PATIENCE) for server in old] == [0, 0, -signal.SIGTERM]
    wait_for(lambda: all(counts.values()) or any(one.done() for one in loads))
    done.set()
    for finished in loads:
        finished.result()
    for key, seen in counts.items():
        assert sorted(seen) == list(range(1, int((tmp_path / f"count-{key}").read_text()) + 1))
    assert set(service.events()) == {"prepare", "stop MOVING"}
    assert not [log for log in tmp_path.glob("*.log") if "Traceback" in log.read_text()]


def test_killed_worker_fails_only_its_running_request_which_is_not_repeated(
    shared: DevMesh, tmp_path: Path, stack: ExitStack
) -> None:
    service = Service(shared, tmp_path, stack, 1)
    service.start(PRELOAD, MESH_PEER_NAME=service.name, OPTIONS=DIRECT_CLIENTS).address()
    owner, other = service.owner_and_other()
    entry = service.peers()[other]
    pid = call(entry, "POST /count/a").json()["pid"]
    running = stack.enter_context(ThreadPoolExecutor()).submit(call, entry, "PUT /block/a")
    stack.callback((tmp_path / "release-a").touch)
    wait_for(lambda: "block a" in service.events())
    os.kill(pid, signal.SIGKILL)
    wait_for(lambda: not Path(f"/proc/{pid}").exists())
    assert call(entry, "POST /count/a").json()["count"] == 2
    assert running.result().status == 502
    assert service.events().count("block a") == 1
    assert "its process has exited" in shared.cli("audit", "list", "--target", f"peer/{owner}", "-o", "json")


def test_move_admits_requests_beside_a_slow_one_and_then_holds_them(
    shared: DevMesh, tmp_path: Path, stack: ExitStack
) -> None:
    service, owner, other = start_pair(Service(shared, tmp_path, stack, 1))
    name, successor = service.owner_and_other()
    before = call(owner, "POST /count/a").json()["pid"]
    clients = stack.enter_context(ThreadPoolExecutor())
    stack.callback((tmp_path / "release-a").touch)
    running = clients.submit(call, other, "PUT /block/a")
    wait_for(lambda: "block a" in service.events())
    service.admin.move_shard(v1.MoveShardRequest(namespace=service.name, shard=0, to=successor))
    wait_for(lambda: service.shards()[0].moving.step == v1.Shard.Move.STOPPING)
    assert {call(other, "POST /count/b").json()["pid"] for _ in range(20)} == {before}
    stack.callback((tmp_path / "release-b").touch)
    second = clients.submit(call, other, "PUT /block/b")
    wait_for(lambda: "block b" in service.events())
    (tmp_path / "release-a").touch()
    assert running.result().status == 200
    wait_for(lambda: wait([clients.submit(call, owner, "GET /inspect/a")], 0.5).not_done)
    sizes = (10, 200_000)
    held = [clients.submit(call, at, "POST /count/a", body=bytes(size)) for at in (owner, other) for size in sizes]
    assert service.shards()[0].owner == name
    (tmp_path / "release-b").touch()
    assert second.result().status == 200
    replies = [reply.result().json() for reply in held]
    assert [reply["size"] for reply in replies] == [*sizes, *sizes]
    assert sorted(reply["count"] for reply in replies) == [2, 3, 4, 5]
    assert before not in {reply["pid"] for reply in replies}


@pytest.mark.parametrize("event", ["stop under overlap", "disabled shard"])
@pytest.mark.long
def test_requests_beyond_the_drain_time_finish_if_no_move_waits_for_them(
    shared: DevMesh, tmp_path: Path, stack: ExitStack, event: str
) -> None:
    service = Service(shared, tmp_path, stack, 1)
    if event == "stop under overlap":
        service.admin.set_namespace_policy(
            v1.SetNamespacePolicyRequest(id=service.name, policy={"hand_off": "OVERLAP"})
        )
    servers = [service.start(UVICORN, OPTIONS='{"drain": 3, "linger": 0}') for _ in range(2)]
    (pid,) = {call(server.address(), "GET /inspect/a").json()["pid"] for server in servers}
    owner, other = sorted(servers, key=lambda server: server.process.pid != pid)
    name, _ = service.owner_and_other()

    clients = stack.enter_context(ThreadPoolExecutor())
    for key in "ab":
        stack.callback((tmp_path / f"release-{key}").touch)
    slow = [clients.submit(call, other.address(), request) for request in ("PUT /block/a", "GET /report/b")]
    wait_for(lambda: {"block a", "block b"} <= set(service.events()))
    if event == "stop under overlap":
        owner.process.terminate()
        wait_for(lambda: service.shards()[0].owner != name)
    else:
        shared.cli("shards", "disable", f"{service.name}/0", "--yes")

    assert not wait(slow, 4).done
    for key in "ab":
        (tmp_path / f"release-{key}").touch()
    assert [reply.result().body for reply in slow] == [b"null", b"first last"]
    if event == "disabled shard":
        owner.process.terminate()
    assert owner.process.wait(PATIENCE) == -signal.SIGTERM and name not in service.peers()
    assert "Traceback" not in owner.log.read_text() and "ERROR" not in owner.log.read_text()


@pytest.mark.long
def test_status_tells_of_a_shutdown_that_could_not_save(shared: DevMesh, tmp_path: Path, stack: ExitStack) -> None:
    service = Service(shared, tmp_path, stack, 4)
    server = service.start(UVICORN, "asgi_late_app:app", UNSAVED="1")
    assert call(server.address(), "POST /count/a").json() == 1
    server.process.terminate()
    server.process.wait(PATIENCE)
    findings = service.admin.get_status(v1.GetStatusRequest()).findings
    assert any(service.name in one.detail and "shutdown failed" in one.detail for one in findings), findings


def start_late_savers(service: Service, count: int) -> list[Server]:
    """Returns the servers of a service with one shard, the owner first."""
    servers = [service.start(UVICORN, "asgi_late_app:app") for _ in range(count)]
    (pid,) = {call(server.address(), "GET /inspect/a").json()["pid"] for server in servers}
    return sorted(servers, key=lambda server: server.process.pid != pid)


@pytest.mark.long
def test_stops_finish_running_calls_and_save_before_the_successor_loads(
    shared: DevMesh, tmp_path: Path, stack: ExitStack
) -> None:
    clients, service = stack.enter_context(ThreadPoolExecutor()), Service(shared, tmp_path, stack, 1)
    servers = start_late_savers(service, 3)
    owner, relay, last = (server.address() for server in servers)
    slow, stream = (clients.submit(call, relay, request) for request in ("POST /early/a", "GET /early/b"))
    wait_for(lambda: {"block a", "block b"} <= set(service.events()))
    for server in servers[:2]:
        server.process.terminate()
    assert stream.result().body == b"first "
    wait_for(lambda: is_closed(relay))
    counts = [call(owner, "POST /count/c").json() for _ in range(25)]
    (tmp_path / "release-a").touch()
    while servers[0].process.poll() is None:
        counts.append(call(last, "POST /count/c").json())
        assert counts[-1] == len(counts) < 100_000
    assert slow.result().body == b"first 1" and call(last, "POST /count/a").json() == 2
    servers[2].process.terminate()
    assert {server.process.wait(PATIENCE) for server in servers} == {-signal.SIGTERM}
    assert int((tmp_path / "c").read_text()) == len(counts) and not service.peers()
    assert not [server for server in servers if "ERROR" in server.log.read_text()]


@pytest.mark.long
def test_long_poll_is_cancelled_or_cut_but_a_request_without_a_client_cancels_the_move(
    shared: DevMesh, tmp_path: Path, stack: ExitStack
) -> None:
    clients, service = stack.enter_context(ThreadPoolExecutor()), Service(shared, tmp_path, stack, 1)
    entry = start_late_savers(service, 2)[1].address()
    owner, successor = service.owner_and_other()
    for method, path in [("PUT", "block"), ("GET", "poll")]:
        with closing(HTTPConnection(entry)) as leaving:
            leaving.request(method, f"/{path}/a")
            wait_for(lambda: f"{path} a" in service.events())  # noqa: B023 - used at once
    wait_for(lambda: "disconnect a" in service.events(), 30)
    poll = clients.submit(call, entry, "GET /poll/b")
    move = v1.MoveShardRequest(namespace=service.name, shard=0, to=successor)
    service.admin.move_shard(move)
    wait_for(lambda: not service.shards()[0].HasField("moving"))
    assert "shards.cancel_move" in shared.cli("audit", "list", "--target", f"shard/{service.name}/0", "-o", "json")
    assert service.shards()[0].owner == owner and not poll.done()
    (tmp_path / "release-a").touch()
    wait_for(lambda: service.name not in str(service.admin.get_status(v1.GetStatusRequest()).findings))
    service.admin.move_shard(move)
    wait_for(lambda: service.shards()[0].owner == successor)
    assert poll.result().status == 503 and "disconnect b" in service.events()


def test_forwarding_changes_only_its_own_headers(pair: Pair) -> None:
    kept = [("cookie", "a=b; c"), ("x-twice", "1"), ("x-twice", "2"), ("content-length", "0")]
    forged = [(name, "9") for name in ("Mesh-Shard", "MESH-TOKEN", "Mesh_Token", "Mesh-Peer", "Mesh-Fence")]
    target, token = "/inspect/%61%20b?x=%2f+&x", pair.service.shards()[0].token
    added = [("mesh-shard", "0"), ("mesh-token", f"{token.mesh_epoch}.{token.shard_epoch}")]
    added.append(("mesh-fence", Token(token.mesh_epoch, token.shard_epoch).fence()))
    for address, client in [(pair.owner, []), (pair.other, [("x-forwarded-for", "127.0.0.1")])]:
        reply = call(address, f"GET {target}", *forged, *kept[:-1])
        assert reply.json()["target"] == target
        assert list(map(tuple, reply.json()["headers"])) == [("host", address), *kept, *client, *added]
        assert sorted(map(str.lower, reply.headers)) == ["content-length", "content-type", "date", "server"]


def test_forwarded_request_is_refused_unless_it_reaches_the_intended_owner(pair: Pair) -> None:
    owner, other = pair.service.owner_and_other()
    right = [HOP, ("Mesh-Namespace", pair.service.name), ("Mesh-Peer", owner)]
    assert call(pair.owner, "GET /inspect/a", *right).status == 200
    for address, headers in [
        (pair.other, [HOP]),
        (pair.owner, [HOP, ("Mesh-Peer", other)]),
        (pair.owner, [HOP, ("Mesh-Namespace", "another")]),
    ]:
        reply = call(address, "GET /inspect/a", *headers)
        assert (reply.status, reply.headers["Mesh-Refused"]) == (421, "not_owner")


def test_refusal_by_the_application_is_not_retried(pair: Pair) -> None:
    reply = call(pair.other, "GET /refuse/a")
    assert (reply.status, reply.headers["Mesh-Refused"]) == (421, None)
    assert pair.service.events().count("refuse a") == 1


def test_bad_requests_get_400(pair: Pair) -> None:
    for target in ["/inspect", "/inspect/", "/inspect/a?id=1&id=1", "/inspect/a%2Fb", "/inspect/" + "a" * 4097, "*"]:
        assert call(pair.other, f"GET {target}").status == 400, target
    assert call(pair.other, "GET /inspect/" + "a" * 4096).status == 200
    assert call(pair.other, "GET /inspect/a", ("Transfer-Encoding", "chunked"), body=b"0\r\n\r\n").status == 400
    assert call(pair.other, "GET /inspect/a", ("X-Latin", "\xe9")).status == 400


def test_forwarded_bodies_stream_in_both_directions(pair: Pair) -> None:
    with closing(HTTPConnection(pair.other, timeout=PATIENCE)) as connection:
        connection.request("POST", "/echo/a", b"1\r\na\r\n", {"Transfer-Encoding": "chunked"})
        response = connection.getresponse()
        assert response.read(1) == b"a"
        for chunk in (b"b", os.urandom(100_000)):
            connection.send(b"%x\r\n%b\r\n" % (len(chunk), chunk))
            assert response.read(len(chunk)) == chunk
        connection.send(b"0\r\n\r\n")
        assert response.read() == b""


def test_owner_notices_that_the_client_of_a_forwarded_response_has_gone(pair: Pair) -> None:
    with closing(HTTPConnection(pair.other, timeout=PATIENCE)) as connection:
        connection.request("GET", "/endless/a")
        connection.getresponse().close()
    wait_for(lambda: "disconnect" in pair.service.events())


def test_joining_in_the_gunicorn_master_logs_an_error(shared: DevMesh, tmp_path: Path, stack: ExitStack) -> None:
    service = Service(shared, tmp_path, stack, 1)
    (tmp_path / "early.py").write_text(f"import meshkit\nmeshkit.Member.join({service.name!r}, '127.0.0.1:1')")
    assert "joining while gunicorn preloads" in service.start(PRELOAD, "early:app").failure()


@pytest.mark.long
def test_worker_without_a_free_port_fails_the_boot(shared: DevMesh, tmp_path: Path, stack: ExitStack) -> None:
    port = stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1]
    server = Service(shared, tmp_path, stack, 1).start(PRELOAD, ADVERTISE=f"127.0.0.1:{port}")
    assert "no port is free" in server.failure()
