"""The hop of `meshkit.asgi` between real servers: beside agents and proxies, and with difficult clients."""

import hmac
import os
import re
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from hashlib import sha256
from http.client import HTTPConnection, IncompleteRead
from pathlib import Path
from typing import Any

import pytest
from devmesh import PATIENCE, PROGRAMS, DevMesh, wait_for
from test_asgi import (
    DIRECT_CLIENTS,
    HOP,
    UVICORN,
    Pair,
    Reply,
    Service,
    call,
    is_closed,
    pair,
    shared,
    stack,
    start_late_savers,
    start_pair,
)
from test_asgi_limits import scope_of, stall

from meshkit import Token, v1
from meshkit.asgi._hop import HopEnd
from meshkit.asgi._request import Request

__all__ = ["pair", "shared", "stack"]

LARGE = os.urandom(200_000)
PREFLIGHT = ("Origin", "https://shop.example"), ("Access-Control-Request-Method", "POST")


def connect(address: str, source: str = "127.0.0.1") -> closing[HTTPConnection]:
    return closing(HTTPConnection(address, timeout=PATIENCE, source_address=(source, 0)))


def reply_of(connection: HTTPConnection) -> Reply:
    response = connection.getresponse()
    return Reply(response.status, response.headers, response.read())


def upload(address: str, body: bytes, headers: dict[str, str], source: str = "127.0.0.1") -> Any:
    with connect(address, source) as connection:
        connection.request("POST", "/digest/a", body, {"Host": "shop.example", **headers})
        seen = reply_of(connection).json()
    assert seen["sha256"] == sha256(body).hexdigest()
    return seen


def hop_to(service: Service, peer: str, token: Token) -> dict[str, str]:
    names = {"Mesh-Namespace": f"{service.name};2", "Mesh-Peer": peer, "Mesh-Host": "inner.example"}
    return {"Mesh-Hop": "2", "Mesh-Route": token.fence(), "Mesh-Proof": service.proof_for(peer), **names}


def headers_seen(address: str, headers: dict[str, str]) -> dict[str, str]:
    """Returns the last value of each header that the application gets from a client at 127.0.0.2."""
    with connect(address, "127.0.0.2") as connection:
        connection.request("GET", "/inspect/a", headers={"Host": "shop.example", **headers})
        return dict(reply_of(connection).json()["headers"])


@pytest.mark.long
def test_scheme_host_and_client_survive_forwarding(pair: Pair) -> None:
    """uvicorn trusts the proxy headers of 127.0.0.1 only."""
    claimed = {"X-Forwarded-Proto": "https", "X-Forwarded-For": "192.0.2.7"}
    for address in (pair.owner, pair.other):
        for source, scheme, client in [("127.0.0.1", "https", "192.0.2.7"), ("127.0.0.2", "http", "127.0.0.2")]:
            seen = upload(address, b"", claimed, source)
            assert (seen["url"], seen["client"][0]) == (f"{scheme}://shop.example/digest/a", client)


@pytest.fixture(scope="module")
def open_pair(shared: DevMesh, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    """Two workers whose own ports serve clients too."""
    with ExitStack() as stack:
        yield start_pair(Service(shared, tmp_path_factory.mktemp("open"), stack, 1), DIRECT_CLIENTS)


def test_own_port_of_a_worker_serves_only_senders_with_a_proof(pair: Pair) -> None:
    owner, other = pair.service.owner_and_other()
    port = pair.service.peers()[owner]
    proven = hop_to(pair.service, owner, Token(0, 0))
    unproven = {name: value for name, value in proven.items() if name != "Mesh-Proof"}

    refusal = call(port, "POST /count/guarded")
    assert refusal.status == 403 and b"direct_clients=True" in refusal.body
    for headers in (dict([HOP]), unproven, proven | {"Mesh-Proof": pair.service.proof_for(other)}):
        assert call(port, "POST /count/guarded", *headers.items()).status == 421

    assert call(port, "POST /count/guarded", *proven.items()).json()["count"] == 1


def test_client_cannot_choose_its_address(open_pair: Pair) -> None:
    pair = open_pair
    owner, _ = pair.service.owner_and_other()
    forged = {"Mesh-Client": "https 192.0.2.7 1", "X-Forwarded-For": "192.0.2.7", "Mesh-Host": "inner.example"}
    port, hop = pair.service.peers()[owner], hop_to(pair.service, owner, Token(0, 0))
    for address, headers in [(pair.other, {}), (pair.owner, dict([HOP])), (port, dict([HOP]))]:
        seen = upload(address, b"", forged | headers, "127.0.0.2")
        assert (seen["url"], seen["client"][0]) == ("http://shop.example/digest/a", "127.0.0.2")
    assert call(pair.owner, "GET /digest/a", *(forged | hop).items()).status == 421


def test_hop_without_a_valid_proof_gains_nothing_where_it_is_served(open_pair: Pair) -> None:
    pair = open_pair
    owner, other = pair.service.owner_and_other()
    port = pair.service.peers()[owner]
    forged = {"Mesh-Client": "https 192.0.2.7 1", "X-Forwarded-For": "192.0.2.7", "Mesh-Host": "inner.example"}
    proven = forged | hop_to(pair.service, owner, Token(0, 0))
    unproven = {name: value for name, value in proven.items() if name != "Mesh-Proof"}
    unversioned = forged | {"Mesh-Hop": "1", "Mesh-Proof": proven["Mesh-Proof"]}
    wrong = [proven | {"Mesh-Proof": proof} for proof in ("", "\xe9", pair.service.proof_for(other))]

    for address, headers in [(pair.owner, unversioned), *((port, one) for one in (unversioned, unproven, *wrong))]:
        seen = upload(address, b"", headers, "127.0.0.2")
        assert (seen["url"], seen["client"][0]) == ("http://shop.example/digest/a", "127.0.0.2")
        assert headers_seen(address, headers)["x-forwarded-for"] == "127.0.0.2"

    # The next peer believes this one, which must therefore not vouch for the client's claims.
    passed_on = unproven | {"Mesh-Peer": other}
    seen = upload(pair.service.peers()[other], LARGE, passed_on, "127.0.0.2")
    assert (seen["url"], seen["client"][0]) == ("http://shop.example/digest/a", "127.0.0.2")

    # A proxy sends this until it has the key.
    assert headers_seen(port, unproven | {"Host": port})["host"] == "inner.example"
    believed = headers_seen(port, proven)
    assert (believed["host"], believed["x-forwarded-for"]) == ("inner.example", "192.0.2.7")
    assert "mesh-proof" not in believed


@pytest.mark.parametrize("key", [bytes(32), b"another"])
def test_backlog_counts_only_with_a_valid_proof(key: bytes) -> None:
    proof = hmac.digest(key, b"a", "sha256").hex()
    hop = ("mesh-hop: 2", "mesh-namespace: orders;2", "mesh-peer: a", f"mesh-proof: {proof}")
    request = Request(scope_of("/a", *hop, "mesh-backlog: 1"), stall)
    HopEnd("orders", "a", "127.0.0.1:1", bytes(32)).accept(request, is_at_peer_port=True)
    assert request.is_backlog == (key == bytes(32))


def test_chunked_get_keeps_its_body(pair: Pair) -> None:
    with connect(pair.other) as connection:
        connection.request("GET", "/digest/a", iter([b"a", LARGE]))
        assert reply_of(connection).json()["sha256"] == sha256(b"a" + LARGE).hexdigest()


def test_preflight_without_a_key_is_served_locally(pair: Pair) -> None:
    assert len({call(address, "OPTIONS /", *PREFLIGHT).json() for address in (pair.owner, pair.other)}) == 2
    assert call(pair.other, "OPTIONS /", PREFLIGHT[0]).status == 400


def test_wrong_receiver_refuses_a_small_body_and_passes_a_large_one_on(pair: Pair) -> None:
    _, other = pair.service.owner_and_other()
    port, hop = pair.service.peers()[other], hop_to(pair.service, other, Token(0, 0))
    for refusal in call(port, "POST /digest/a", *hop.items()), call(port, "OPTIONS /", HOP, ("Mesh-Namespace", "?")):
        assert (refusal.status, refusal.headers["Mesh-Hop"]) == (421, "2")
    seen = upload(port, LARGE, hop | {"Mesh-Client": "https 192.0.2.7 1", "X-Forwarded-For": "192.0.2.7"})
    assert (seen["url"], seen["client"]) == ("https://inner.example/digest/a", ["192.0.2.7", 1])


@pytest.mark.long
def test_paused_and_numerous_clients_delay_no_other_and_need_little_memory(pair: Pair, stack: ExitStack) -> None:
    status = Path(f"/proc/{call(pair.other, 'OPTIONS /', *PREFLIGHT).json()}/status")

    def peak_megabytes() -> int:
        return int(re.findall(r"VmHWM:\s*(\d+)", status.read_text())[0]) >> 10

    before = peak_megabytes()
    for path in ["/zeros/a"] * 12 + ["/endless/a"] * 250:
        connection = stack.enter_context(connect(pair.other))
        connection.request("GET", path)
        assert connection.getresponse().status == 200
    for _ in range(12):
        stack.enter_context(connect(pair.other)).request("POST", "/digest/a", LARGE, {"Content-Length": "9999999"})
    upload(pair.other, bytes(100 << 20), {})
    assert peak_megabytes() - before < 50


@pytest.mark.long
def test_forwarded_work_ends_once_the_key_leaves_a_frozen_owner(
    shared: DevMesh, tmp_path: Path, stack: ExitStack
) -> None:
    service, _, entry = start_pair(Service(shared, tmp_path, stack, 1))
    frozen = upload(entry, b"", {})["pid"]
    # Both would give up before `idle_timeout`.
    stream, request = (stack.enter_context(closing(HTTPConnection(entry, timeout=50))) for _ in range(2))
    stream.request("GET", "/endless/a")
    request.request("PUT", "/block/a")
    response = stream.getresponse()
    wait_for(lambda: "block a" in service.events())
    os.kill(frozen, signal.SIGSTOP)
    with pytest.raises(IncompleteRead):
        response.read()
    assert reply_of(request).status == 502 and upload(entry, b"", {})["pid"] != frozen


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return f"127.0.0.1:{probe.getsockname()[1]}"


def start_mesh(service: Service, programs: Path, command: str, *arguments: str) -> str:
    """Starts an agent or a proxy, and returns its address."""
    address = free_address()
    words = [str(programs / "mesh"), command, "--listen", address, "--key", "path:2", *arguments]
    paths = os.pathsep.join([str(Path(__file__).parent), *sys.path])
    env = {"MESH_CONTEXT": str(service.mesh.context), "SERVICE": service.name, "STORE": str(service.folder)}
    process = service.stack.enter_context(subprocess.Popen(words, env=os.environ | env | {"PYTHONPATH": paths}))
    service.stack.callback(process.kill)
    wait_for(lambda: not is_closed(address))
    return address


@pytest.mark.long
def test_stop_fails_no_upload_or_preflight(shared: DevMesh, tmp_path: Path, stack: ExitStack) -> None:
    service = Service(shared, tmp_path, stack, 1)
    leaving, staying = start_late_savers(service, 2)
    owner, _ = service.owner_and_other()
    address, port, token = leaving.address(), service.peers()[owner], service.shards()[0].token
    entries = [staying.address(), start_mesh(service, PROGRAMS, "proxy", "--namespace", service.name)]
    clients, done = stack.enter_context(ThreadPoolExecutor()), threading.Event()
    stack.callback(done.set)

    def load(entry: str) -> None:
        while not done.wait(0.02):
            upload(entry, LARGE, {})

    assert {upload(entry, LARGE, {})["pid"] for entry in entries} == {leaving.process.pid}
    loads = [clients.submit(load, entry) for entry in entries * 2]
    leaving.process.terminate()
    wait_for(lambda: call(address, "OPTIONS /", *PREFLIGHT).json() == staying.process.pid)
    with connect(port) as slow:
        hop = hop_to(service, owner, Token(token.mesh_epoch, token.shard_epoch))
        slow.request("POST", "/digest/a", LARGE, hop | {"Content-Length": str(len(LARGE) + 1)})
        wait_for(lambda: "Waiting for application shutdown" in leaving.log.read_text())
        with pytest.raises(subprocess.TimeoutExpired):
            leaving.process.wait(0.5)
        assert not is_closed(port)
        slow.send(b"x")
        assert reply_of(slow).json()["sha256"] == sha256(LARGE + b"x").hexdigest()
    leaving.process.wait(PATIENCE)
    done.set()
    for finished in loads:
        finished.result()


def test_workers_agents_and_proxies_believe_each_others_proofs(
    shared: DevMesh, tmp_path: Path, stack: ExitStack
) -> None:
    service = Service(shared, tmp_path, stack, 1)
    upstream = free_address()
    flags = ["--service", service.name, "--upstream", upstream, "--cache", "none"]
    command = [sys.executable, "-m", "uvicorn", "--no-proxy-headers", "--port", upstream.split(":")[1], "asgi_app:api"]
    worker = service.start(UVICORN, KEYS="path:2").address()
    agent = start_mesh(service, PROGRAMS, "agent", *flags, "--", *command)
    proxy = start_mesh(service, PROGRAMS, "proxy", "--namespace", service.name)
    wait_for(lambda: len(service.peers()) == 2)

    for peer, endpoint in service.peers().items():
        if wait_for(lambda: service.shards()[0].owner) != peer:
            service.admin.move_shard(v1.MoveShardRequest(namespace=service.name, shard=0, to=peer))
        wait_for(lambda: service.shards()[0].owner == peer)  # noqa: B023 - used at once
        # A receiver that does not believe the sender would append 127.0.0.1.
        for entry in (proxy, worker if endpoint == agent else agent):
            assert headers_seen(entry, {})["x-forwarded-for"] == "127.0.0.2", (entry, peer)


@pytest.mark.long
def test_proxy_takes_the_new_key_of_a_namespace_that_was_created_again(
    shared: DevMesh, tmp_path: Path, stack: ExitStack
) -> None:
    service = Service(shared, tmp_path, stack, 1)
    proxy = start_mesh(service, PROGRAMS, "proxy", "--namespace", service.name)

    shared.cli("namespaces", "delete", service.name, "--force", "--confirm", service.name, "--yes", "--wait")
    shared.cli("namespaces", "create", service.name, "--service", service.name, "--shards", "1", "--wait")
    assert call(service.start(UVICORN).address(), "GET /inspect/a").status == 200

    assert headers_seen(proxy, {})["x-forwarded-for"] == "127.0.0.2"
