"""The way of a request through agents and proxies."""

import hashlib
import os
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path

import pytest
from agents import HOST, Service, describe_token, request
from calls import open_websocket
from devmesh import PATIENCE, wait_for
from meshkit import Router


def exchange(port: int, message: bytes) -> bytes:
    with socket.create_connection((HOST, port), PATIENCE) as connection:
        connection.sendall(message)
        return connection.recv(4096)


def test_any_agent_and_the_proxy_reach_the_owner_that_a_router_names(service: Service) -> None:
    service.create(8)
    agents = [service.start(name) for name in "ab"]
    service.wait_for_owners(*agents)
    proxy = service.proxy("--key", "path:2")
    owners = set()
    with Router.connect(service.name, context=service.mesh.context) as router:
        for number in range(20):
            replies = [request(entry.port, f"/echo/k%20{number}?q=1").json() for entry in (*agents, proxy)]
            route = router.owner(f"k {number}")
            assert {reply["headers"]["mesh-shard"] for reply in replies} == {str(int(route.shard))}
            assert {reply["path"] for reply in replies} == {f"/echo/k%20{number}?q=1"}
            owners |= {(route.peer, reply["pid"]) for reply in replies}
            for located in (
                request(proxy.admin, f"/locate/echo/k%20{number}"),
                request(agents[0].admin, "/locate", None, ("X-Original-URI", f"/echo/k%20{number}")),
            ):
                assert located.headers["mesh-owner"] == route.endpoints[0]
    assert len(owners) == 2
    assert proxy.metric('requests_total{outcome="forwarded"}') == 20
    assert sum(agent.metric('requests_total{outcome="local"}') for agent in agents) == 60


def test_forged_headers_never_reach_the_service_or_choose_a_target(service: Service) -> None:
    owner, other = service.pair()
    forged = [("Mesh-Token", "9.9"), ("Mesh_Token", "9.9"), ("Mesh-Shard", "5"), ("Mesh-Owner", f"{HOST}:1")]
    forged.append(("Mesh-Host", "forged.example"))
    for entry in (owner, other):
        headers = request(entry.port, "/echo/k", None, *forged, ("Connection", "Mesh-Token")).json()["headers"]
        assert {name: value for name, value in headers.items() if "mesh" in name} == {
            "mesh-shard": "0",
            "mesh-token": service.token(1),
            "mesh-fence": describe_token(service.token(1))["fence"],
        }
        assert headers["host"] == f"{HOST}:{entry.port}"
        assert "," not in headers["x-forwarded-for"]
    for entry, meant in ((other, other.name), (owner, "another")):
        refusal = request(entry.port, "/echo/k", None, ("Mesh-Hop", "1"), ("Mesh-Peer", meant))
        assert (refusal.status, refusal.headers["mesh-refused"]) == (421, "not_owner")


@pytest.mark.long
def test_refused_upload_leaves_its_connection_usable_or_announces_its_end(service: Service) -> None:
    _, other = service.pair()
    with closing(HTTPConnection(HOST, other.port, timeout=PATIENCE)) as connection:
        for _ in range(5):
            connection.request("POST", "/echo/k", bytes(60_000), {"Mesh-Hop": "1"})
            response = connection.getresponse()
            assert (response.status, response.will_close) == (421, False)
            response.read()
    assert b"connection: close" in exchange(other.port, b"POST /echo HTTP/1.1\r\nHost: h\r\nContent-Length: 9\r\n\r\n")


def test_bad_requests_are_refused_with_their_cause(service: Service) -> None:
    service.create(1)
    agent = service.start("a", "--key", "header:Customer", "--key", "path:2")
    port = agent.port
    for reply, cause in (
        (request(port, "/echo"), b"no key in header customer or segment 2"),
        (request(port, "/echo/k", None, ("Customer", "1"), ("Customer", "2")), b"is repeated"),
        (request(port, "/echo/" + "k" * 5000), b"over 4096 bytes"),
        (request(port, "/echo/k/../other"), b"`..`"),
    ):
        assert reply.status == 400
        assert cause in reply.body
    head = b"POST /echo/k HTTP/1.1\r\nHost: h\r\n"
    assert b" 400 " in exchange(port, head + b"Content-Length: 1\r\nContent-Length: 2\r\n\r\nxx")
    assert b" 431 " in exchange(port, head + b"X: " + b"x" * 70_000 + b"\r\n\r\n")
    assert b" 400 " in exchange(port, b"CONNECT example:1 HTTP/1.1\r\nHost: h\r\nCustomer: 1\r\n\r\n")
    wait_for(lambda: "cannot parse a request" in agent.log.read_text())


@pytest.mark.long
def test_request_without_a_key_goes_to_the_local_service_if_asked(service: Service) -> None:
    agents = service.pair("--no-key", "local")
    assert len({request(agent.port, "/health").json()["pid"] for agent in agents}) == 2


def test_large_bodies_stream_through_in_bounded_memory(service: Service) -> None:
    owner, other = service.pair()
    request(other.port, "/echo/k").json()
    before = [agent.peak_memory_mib() for agent in (owner, other)]
    body = os.urandom(1 << 20) * 128
    assert request(other.port, "/echo/k", body).json()["sha256"] == hashlib.sha256(body).hexdigest()
    assert len(request(other.port, "/zeros/k", None, ("Chunks", "2048")).body) == len(body)
    assert all(agent.peak_memory_mib() < mib + 16 for agent, mib in zip((owner, other), before, strict=True))


def test_request_is_held_during_a_move_and_sent_again_with_its_body(service: Service) -> None:
    owner, other = service.pair("--hooks", "http://127.0.0.1:{port}/hooks")
    first, body = request(owner.port, "/echo/k").json()["pid"], os.urandom(60_000)
    with ThreadPoolExecutor() as threads:
        (service.folder / "hang-stop").touch()
        service.move(other)
        wait_for(lambda: request(owner.port, "/echo/k", None, ("Mesh-Hop", "1")).status == 421)
        held = threads.submit(request, other.port, "/echo/k", body)
        wait_for(
            lambda: other.metric("waiting_requests") == 1 and owner.metric('requests_total{outcome="redirected"}') > 2
        )
        assert service.shards()[0].owner == owner.name
        (service.folder / "hang-stop").unlink()
        reply = held.result().json()
    assert (reply["sha256"], reply["headers"]["mesh-token"]) == (hashlib.sha256(body).hexdigest(), service.token(2))
    assert reply["pid"] != first


@pytest.mark.long
def test_request_beyond_the_drain_keeps_its_shard_and_gets_its_response(service: Service) -> None:
    owner, other = service.pair("--drain", "300ms")
    with ThreadPoolExecutor() as threads:
        running = threads.submit(request, other.port, "/gated/k")
        wait_for(lambda: service.lines("gated"))
        service.move(other)
        wait_for(lambda: "requests still run after --drain" in owner.log.read_text())
        service.wait_for_owners(owner)
        request(other.port, "/echo/k").json()
        (service.folder / "gate").touch()
        running.result().json()


@pytest.mark.long
def test_key_without_an_owner_and_a_silent_service_get_errors_in_time(service: Service) -> None:
    service.create(1)
    proxy = service.proxy("--key", "path:2", "--hold", "200ms", "--response-timeout", "200ms")
    refusal = request(proxy.port, "/echo/k")
    assert (refusal.status, refusal.headers["retry-after"]) == (503, "1")
    assert b"has no owner" in refusal.body
    request(service.start("a").port, "/echo/k").json()
    wait_for(lambda: request(proxy.admin, "/locate/echo/k").status == 200)
    assert request(proxy.port, "/gated/k").status == 504


@pytest.mark.parametrize("entry", [0, 1])
@pytest.mark.long
def test_websocket_is_closed_with_1012_when_its_shard_moves(service: Service, entry: int) -> None:
    agents = service.pair()
    data = open_websocket(service, agents[entry].port)
    service.move(agents[1])
    assert data.read() == b"\x88\x02" + (1012).to_bytes(2, "big")
    service.wait_for_owners(agents[1])


def test_agents_serve_and_forward_over_tls(service: Service) -> None:
    ca, [cert] = service.mesh.data_dir / "ca.crt", service.mesh.data_dir.rglob("node*.crt")
    flags: list[str | Path] = ["--tls-cert", cert, "--tls-key", cert.with_suffix(".key"), "--tls-ca", ca]
    _, other = service.pair(*flags, "--tls-name", "localhost")
    context = ssl.create_default_context(cafile=ca)
    context.check_hostname = False
    with closing(HTTPSConnection(HOST, other.port, context=context, timeout=PATIENCE)) as connection:
        connection.request("GET", "/echo/k")
        assert connection.getresponse().status == 200
    proxy = service.proxy("--key", "path:2", "--tls-ca", ca, "--tls-name", "another", "--hold", "100ms")
    assert b"not valid for name" in request(proxy.port, "/echo/k").body


@pytest.mark.long
def test_a_crowd_of_clients_leaves_descriptors_for_probes_and_requests(service: Service) -> None:
    service.create(1)
    service.prefix = ["prlimit", "--nofile=400"]
    agent = service.start("a")
    service.wait_for_owners(agent)
    with ExitStack() as stack:
        crowd = [stack.enter_context(socket.create_connection((HOST, agent.port), PATIENCE)) for _ in range(500)]
        assert crowd[-1].recv(1) == b""
        crowd[0].sendall(b"GET /echo/k HTTP/1.1\r\nHost: x\r\n\r\n")
        assert crowd[0].recv(12) == b"HTTP/1.1 200"
        assert agent.is_ready()
    wait_for(lambda: "raise `ulimit -n`" in agent.log.read_text())
    assert agent.log.read_text().count("raise `ulimit -n`") == 1
