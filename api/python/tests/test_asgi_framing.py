"""The framing of what `meshkit.asgi` forwards (RFC 9112, section 6), with raw bytes on both sides of a real server."""

import os
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection, IncompleteRead
from pathlib import Path
from queue import Queue
from socketserver import StreamRequestHandler, ThreadingTCPServer
from typing import Any

import pytest
from devmesh import PATIENCE, DevMesh, wait_for
from test_asgi import UVICORN, Pair, Service, call, pair, shared
from test_asgi_limits import scope_of, stall

from meshkit import Member
from meshkit.asgi._request import HttpError, Request

__all__ = ["pair", "shared"]

BODY = b"balance=1000"
CHUNKS = b"8\r\nbalance=\r\n4\r\n1000\r\n0\r\n\r\n"
REFUSAL = b"HTTP/1.1 421 X\r\nMesh-Refused: not_owner\r\nMesh-Hop: 2\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"


class Owner(ThreadingTCPServer):
    """Gives each request the response in `script`, and then closes its connection."""

    daemon_threads = True
    script = b""
    entry = ""
    """The public address of the worker that forwards to this owner."""
    entry_log = Path()

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Exchange)
        self.uploads = Queue[bytes]()


class Exchange(StreamRequestHandler):
    server: Owner

    def handle(self) -> None:
        head = list(iter(lambda: self.rfile.readline().strip().lower(), b""))
        if b"expect: 100-continue" in head:
            self.wfile.write(b"HTTP/1.1 100 Continue\r\n\r\n")
            self.server.uploads.put(self.rfile.read1())
            self.server.uploads.put(self.rfile.read())
        else:
            self.wfile.write(REFUSAL if head[0].startswith(b"options") else self.server.script)


@pytest.fixture(scope="module", params=["C parser", "Python parser"])
def owner(request: pytest.FixtureRequest, shared: DevMesh, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Owner]:
    """aiohttp has two parsers, which differ in what they accept."""
    with ExitStack() as stack:
        service = Service(shared, tmp_path_factory.mktemp("framing"), stack, 1)
        server = stack.enter_context(Owner())
        threading.Thread(target=server.serve_forever).start()
        stack.callback(server.shutdown)

        endpoint = f"127.0.0.1:{server.server_address[1]}"
        member = stack.enter_context(Member.join(service.name, endpoint, context=shared.context, timeout=PATIENCE))
        wait_for(lambda: member.shards)
        env = {"AIOHTTP_NO_EXTENSIONS": "1"} if request.param == "Python parser" else {}
        worker = service.start(UVICORN, "asgi_app:app", **env)
        server.entry, server.entry_log = worker.address(), worker.log
        yield server


def script(status: int, body: bytes, *headers: str) -> bytes:
    return "\r\n".join([f"HTTP/1.1 {status} X", "Connection: close", *headers, "", ""]).encode() + body


@pytest.mark.parametrize(
    ("body", "headers"),
    [
        (CHUNKS, ["Content-Length: 9", "Transfer-Encoding: chunked"]),
        (CHUNKS, ["Transfer-Encoding: chunked", "Content-Length: 9"]),
        (CHUNKS, ["Transfer-Encoding: chunked", "Content-Length: 99"]),
        (CHUNKS, ["Transfer-Encoding: gzip, chunked"]),
        (CHUNKS, ["Transfer-Encoding: gzip", "Transfer-Encoding: chunked"]),
        (CHUNKS, ["Transfer-Encoding: chunked", "Transfer-Encoding: chunked"]),
        (CHUNKS, ["Transfer-Encoding: chunked, gzip"]),
        (BODY, ["Transfer-Encoding: gzip"]),
        (BODY, ["Content-Length: 9", "Content-Length: 12"]),
        (BODY, ["Content-Length: 9, 12"]),
        (BODY, ["Content-Length: +9"]),
        (BODY, ["Content-Length: -1"]),
        (BODY, ["Content-Length: 0x9"]),
        (BODY, ["Content-Length: "]),
    ],
    ids=str,
)
def test_response_with_doubtful_framing_gets_502(owner: Owner, body: bytes, headers: list[str]) -> None:
    owner.script = script(200, body, *headers)
    assert call(owner.entry, "GET /inspect/a").status == 502


def test_log_of_a_failed_hop_does_not_have_the_key(owner: Owner) -> None:
    def warnings() -> list[str]:
        return [line for line in owner.entry_log.read_text().splitlines() if "cannot forward" in line]

    owner.script = b"no response of HTTP\r\n\r\n"
    earlier = warnings()
    # The worker logs only one such line each second.
    wait_for(lambda: call(owner.entry, "GET /inspect/session-of-ann").status == 502 and warnings() != earlier)
    assert "session-of-ann" not in warnings()[-1]


@pytest.mark.parametrize(
    ("method", "status", "body", "headers", "length"),
    [
        ("GET", 200, BODY, ["Content-Length: 12"], "12"),
        ("GET", 200, BODY, ["Content-Length: 12", "Connection: content-length"], None),
        ("GET", 200, BODY, [], None),
        ("GET", 200, CHUNKS, ["Transfer-Encoding: Chunked"], None),
        ("HEAD", 200, b"", ["Content-Length: 12"], "12"),
        ("HEAD", 200, b"", ["Transfer-Encoding: chunked"], None),
        ("GET", 204, b"", ["Content-Length: 12"], None),
        ("GET", 204, b"", ["Transfer-Encoding: chunked"], None),
        ("GET", 304, b"", ["Content-Length: 12"], None),
        ("GET", 304, b"", ["Transfer-Encoding: chunked"], None),
    ],
    ids=str,
)
def test_response_arrives_whole_and_leaves_the_connection_usable(
    owner: Owner, method: str, status: int, body: bytes, headers: list[str], length: str | None
) -> None:
    owner.script = script(status, body, *headers)
    with closing(HTTPConnection(owner.entry, timeout=PATIENCE)) as connection:
        for _ in range(2):
            connection.request(method, "/inspect/a")
            response = connection.getresponse()
            assert (response.status, response.headers["Content-Length"]) == (status, length)
            assert response.read() == (BODY if body else b"")


@pytest.mark.parametrize(
    ("body", "header"),
    [
        (BODY[:9], "Content-Length: 12"),
        (CHUNKS[:17], "Transfer-Encoding: chunked"),
        (CHUNKS[:-5], "Transfer-Encoding: chunked"),
        (CHUNKS[:13] + b"zz\r\n", "Transfer-Encoding: chunked"),
    ],
    ids=str,
)
@pytest.mark.long
def test_response_that_breaks_off_does_not_look_complete(owner: Owner, body: bytes, header: str) -> None:
    owner.script = script(200, body, header)
    with suppress(IncompleteRead):
        assert call(owner.entry, "GET /inspect/a").status == 502


@pytest.mark.parametrize(
    ("header", "start"), [("Transfer-Encoding: chunked", b"2\r\nab\r\n"), ("Content-Length: 99999", b"ab")]
)
def test_upload_that_breaks_off_does_not_look_complete(owner: Owner, header: str, start: bytes) -> None:
    host, port = owner.entry.split(":")
    with socket.create_connection((host, int(port))) as client:
        client.sendall(f"POST /digest/a HTTP/1.1\r\nHost: a\r\n{header}\r\n\r\n".encode() + start)
        received = owner.uploads.get(timeout=PATIENCE)
    assert received + owner.uploads.get(timeout=PATIENCE) == start


@pytest.mark.parametrize(
    ("version", "headers", "status"),
    [
        ("1.1", ["content-length: 1", "transfer-encoding: chunked"], 400),
        ("1.1", ["content-length: 1", "content-length: 2"], 400),
        ("1.1", ["content-length: 1, 2"], 400),
        ("1.1", ["content-length: +1"], 400),
        ("1.1", ["content-length: 1_0"], 400),
        ("1.1", ["content-length: " + "1" * 5000], 400),
        ("1.1", ["transfer-encoding: chunked, gzip"], 400),
        ("1.1", ["transfer-encoding: gzip, chunked"], 501),
        ("1.1", ["transfer-encoding: gzip", "transfer-encoding: chunked"], 501),
        ("1.0", ["transfer-encoding: chunked"], 400),
    ],
    ids=lambda value: str(value)[:80],
)
def test_request_with_doubtful_framing_is_refused_if_the_server_passes_it(
    version: str, headers: list[str], status: int
) -> None:
    with pytest.raises(HttpError) as refusal:
        Request({**scope_of("/a", *headers), "http_version": version}, stall)
    assert (refusal.value.status, refusal.value.headers) == (status, ((b"connection", b"close"),))


def test_request_with_a_repeated_length_is_forwarded_with_one() -> None:
    request = Request(scope_of("/a", "content-length: 5, 5", "content-length: 05"), stall)
    assert (request.body.length, request.values(b"content-length")) == (5, [b"5"])


def test_chunked_response_of_the_application_loses_its_wrong_length(pair: Pair) -> None:
    for address in (pair.owner, pair.other):
        reply = call(address, "GET /balance/a")
        assert (reply.status, reply.body, reply.headers["Content-Length"]) == (200, BODY, None)


@pytest.mark.long
def test_thousands_of_exchanges_share_one_connection_on_each_side_of_a_forwarding_worker(pair: Pair) -> None:
    with closing(HTTPConnection(pair.other, timeout=PATIENCE)) as connection:
        connection.connect()
        first = connection.sock
        for turn in range(3000):
            body = os.urandom(turn % 50)
            # An iterator makes the upload chunked.
            sent: Any = iter([body]) if turn % 2 else body
            connection.request("POST", "/echo/a", sent)
            response = connection.getresponse()
            assert (response.status, response.read()) == (200, body), turn
        assert connection.sock is first
