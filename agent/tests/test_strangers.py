"""No client's request goes to a program that only has the address of the key's owner."""

import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import grpc
import pytest
from agents import HOST, Agent, Service, free_port, request
from calls import WAIT_S, open_channel
from devmesh import PATIENCE, wait_for
from meshkit import Member

REFUSED = {"Mesh-Refused": "not_owner"}
AS_A_PEER = (421, REFUSED | {"Mesh-Hop": "2"})


@contextmanager
def listening(port: int, status: int, headers: dict[str, str], protocol: str = "HTTP/1.0") -> Iterator[Counter[str]]:
    """Gives this response to a probe, and 200 to a POST. Yields the number of requests of each method."""
    methods = Counter[str]()

    class Handler(BaseHTTPRequestHandler):
        protocol_version = protocol

        def reply(self, status: int, headers: dict[str, str]) -> None:
            methods[self.command] += 1
            self.rfile.read(int(self.headers["Content-Length"] or 0))
            self.send_response(status)
            for name, value in (headers | {"Content-Length": "4"}).items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(b"body")

        def do_OPTIONS(self) -> None:
            self.reply(status, headers)

        def do_POST(self) -> None:
            self.reply(200, {})

    with ThreadingHTTPServer((HOST, port), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield methods
        finally:
            server.shutdown()


def proxy_for_owner_at(service: Service, port: int) -> Agent:
    service.create(1)
    member = Member.join(
        service.name, f"{HOST}:{port}", context=service.mesh.context, timeout=PATIENCE, exit_proof=False
    )
    service.stack.enter_context(member)
    wait_for(lambda: member.shards)
    return service.proxy("--key", "path:2", "--hold", "1s")


def test_stranger_gets_only_probes_and_a_peer_that_follows_it_is_reached_at_once(service: Service) -> None:
    port = free_port()
    proxy = proxy_for_owner_at(service, port)
    for status, headers in [(200, {}), (404, {}), (421, REFUSED), (200, AS_A_PEER[1])]:
        with listening(port, status, headers) as methods:
            reply = request(proxy.port, "/echo/k", b"secret")
        assert set(methods) == {"OPTIONS"}, status
        assert (reply.status, reply.headers["mesh-cause"]) == (503, "unreachable")
        assert f"no peer responds at {HOST}:{port}: it answers a probe with {status}".encode() in reply.body

    with listening(port, *AS_A_PEER):
        assert request(proxy.port, "/echo/k", b"secret").status == 200


def test_stranger_that_takes_the_address_of_a_killed_peer_between_two_requests_gets_only_probes(
    service: Service,
) -> None:
    port = free_port()
    proxy = proxy_for_owner_at(service, port)
    with listening(port, *AS_A_PEER):
        assert request(proxy.port, "/echo/k", b"secret").status == 200

    with listening(port, 200, {}) as methods:
        assert request(proxy.port, "/echo/k", b"secret").status == 503
    assert set(methods) == {"OPTIONS"}


def test_peer_that_stays_connected_is_not_probed_for_each_request(service: Service) -> None:
    port = free_port()
    proxy = proxy_for_owner_at(service, port)
    with listening(port, *AS_A_PEER, protocol="HTTP/1.1") as methods:
        assert {request(proxy.port, "/echo/k", b"secret").status for _ in range(20)} == {200}
    # A pause of a second between two requests closes the idle connection.
    assert methods["OPTIONS"] < methods["POST"] / 2


@pytest.mark.long
def test_grpc_server_that_rejects_the_probe_gets_no_call(service: Service) -> None:
    port, calls = free_port(), []
    proxy = proxy_for_owner_at(service, port)

    def echo(body: bytes, _: object) -> bytes:
        calls.append(body)
        return body

    threads = service.stack.enter_context(ThreadPoolExecutor())
    methods = grpc.method_handlers_generic_handler("Echo", {"k": grpc.unary_unary_rpc_method_handler(echo)})
    server = grpc.server(threads, [methods])
    server.add_insecure_port(f"{HOST}:{port}")
    server.start()
    service.stack.callback(server.stop, 0)

    with pytest.raises(grpc.RpcError) as failure:
        open_channel(service, proxy.port).unary_unary("/Echo/k")(b"secret", timeout=WAIT_S)
    assert (failure.value.code(), calls) == (grpc.StatusCode.UNAVAILABLE, [])

    open_channel(service, port).unary_unary("/Echo/k")(b"direct", timeout=WAIT_S)
    assert calls == [b"direct"]
