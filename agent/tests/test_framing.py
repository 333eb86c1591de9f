"""A message passes through one or two agents whole, or fails visibly (RFC 9112, sections 6 and 7)."""

import gzip
import hashlib
import json
import socket
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from http.client import HTTPException, HTTPResponse
from itertools import product

import pytest
from agents import HERE, HOST, Agent, Service, needs
from calls import WAIT_S
from devmesh import DevMesh, run
from wire import LATER

BODY = b"balance=1000"
CHUNKS = b"9\r\nbalance=1\r\n3\r\n000\r\n0\r\n\r\n"
INVALID_CHUNKS = b"9\r\nbalance=1000\r\n0\r\n\r\n"
ZIPPED = gzip.compress(BODY)
ZIPPED_CHUNKS = b"%x\r\n%b\r\n0\r\n\r\n" % (len(ZIPPED), ZIPPED)
CHUNKED = "Transfer-Encoding: chunked"
CLOSE = "Connection: close"
BROKEN = "broken off"
VERSIONS = ["1.0", "1.1", pytest.param("2", marks=needs("typescript"))]
# Sends each part of a body in a frame of its own, and prints the status and the body of a complete response.
HTTP2_CLIENT = """
const [url, headers, ...parts] = process.argv.slice(1);
const session = require("node:http2").connect(url).on("error", () => {});
const stream = session.request({ ":path": "/items/k", ...JSON.parse(headers) }, { endStream: !parts.length });
let status, body = "";
stream.on("response", (head) => (status = head[":status"])).on("data", (data) => (body += data)).on("error", () => {});
stream.on("close", () => {
  console.log(JSON.stringify(status && !stream.rstCode ? [status, body] : null));
  session.destroy();
});
// The pause lets the agent pass a part on before it sees the next.
const send = () => (parts.length ? stream.write(parts.shift(), () => setTimeout(send, 100)) : stream.end());
send();
"""
Outcome = tuple[int, bytes] | str


def encode(first_line: str, *headers: str, body: bytes = b"") -> bytes:
    return "\r\n".join([first_line, *headers, "", ""]).encode() + body


def ok(*headers: str, body: bytes = b"") -> bytes:
    return encode("HTTP/1.1 200 OK", *headers, body=body)


def length(value: int | str) -> str:
    return f"Content-Length: {value}"


WHOLE = {
    "chunks and a shorter length": ok(CHUNKED, length(9), body=CHUNKS),
    "a longer length and chunks": ok(length(99), CHUNKED, body=CHUNKS),
    "chunks and an invalid length": ok(CHUNKED, length("x"), body=CHUNKS),
    "a repeated length": ok(length(12), length(12), body=BODY),
    "a listed length": ok(length("12, 12"), body=BODY),
    "Connection names the length": ok(length(12), "Connection: Content-Length", body=BODY),
    "the connection ends the body": ok(CLOSE, body=BODY),
    "the coding identity": ok("Transfer-Encoding: identity", CLOSE, body=BODY),
    "identity and a shorter length": ok("Transfer-Encoding: identity", length(9), CLOSE, body=BODY),
    "extensions and trailers": ok(CHUNKED, "Trailer: X", body=b"c;a=b\r\n" + BODY + b"\r\n0\r\nX: 1\r\n\r\n"),
    "an interim response with a length": encode("HTTP/1.1 103 Early Hints", length(5)) + ok(length(12), body=BODY),
    "a second response at once": ok(length(12), body=BODY) + ok(length(6), body=b"forged"),
}
INVALID = {
    "two lengths": ok(length(9), length(12), body=BODY),
    "a list of two lengths": ok(length("9, 12"), body=BODY),
    "a signed length": ok(length("+12"), body=BODY),
    "a huge length": ok(length(1 << 70), body=BODY),
    "gzip in chunks": ok("Transfer-Encoding: gzip, chunked", body=ZIPPED_CHUNKS),
    "gzip on a line of its own": ok("Transfer-Encoding: gzip", CHUNKED, body=ZIPPED_CHUNKS),
    "gzip alone": ok("Transfer-Encoding: gzip", CLOSE, body=ZIPPED),
    "chunks are not last": ok("Transfer-Encoding: chunked, identity", CLOSE, body=CHUNKS),
    "chunks twice": ok("Transfer-Encoding: chunked, chunked", body=b"%x\r\n%b\r\n0\r\n\r\n" % (len(CHUNKS), CHUNKS)),
    "chunks in HTTP/1.0": encode("HTTP/1.0 200 OK", CHUNKED, CLOSE, body=CHUNKS),
    "an upgrade that was not asked for": encode("HTTP/1.1 101 Switching Protocols", "Upgrade: other", CLOSE),
}
# The large ones have begun to reach the client when they break off.
TORN = {
    "a short body": ok(length(13), CLOSE, body=BODY),
    "no last chunk": ok(CHUNKED, CLOSE, body=CHUNKS[:-5]),
    "no last chunk of many": ok(CHUNKED, CLOSE, body=b"1000\r\n%b\r\n" % (b"x" * 4096) * 200),
    "no last chunk of gRPC": ok(CHUNKED, CLOSE, "Content-Type: application/grpc", body=CHUNKS[:-5]),
    "an invalid chunk": ok(CHUNKED, body=INVALID_CHUNKS),
    "no last chunk, at the length": ok(CHUNKED, length(12), CLOSE, body=CHUNKS[:-5]),
}


@dataclass
class Pair:
    """The owner and a forwarding agent, in front of `wire.py`."""

    service: Service
    agents: tuple[Agent, Agent]

    def script(self, response: bytes) -> None:
        (self.service.folder / "request").write_text("{}")
        (self.service.folder / "response").write_bytes(response)

    def received(self) -> dict[str, list[str]]:
        """Returns the request that has reached the service whole since the last script."""
        return dict(json.loads((self.service.folder / "request").read_text()))


@pytest.fixture(scope="module")
def pair(mesh: DevMesh, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    with ExitStack() as stack:
        service = Service(mesh, tmp_path_factory.mktemp("framing"), stack)
        command = [sys.executable, str(HERE / "wire.py"), "{port}", str(service.folder)]
        yield Pair(service, service.pair(command=command))


def send_http1(agent: Agent, version: str, method: str, *headers: str, body: bytes = b"") -> Outcome:
    with socket.create_connection((HOST, agent.port), WAIT_S) as connection:
        connection.sendall(encode(f"{method} /items/k HTTP/{version}", "Host: shop", *headers, body=body))
        with HTTPResponse(connection, method=method) as response:
            try:
                response.begin()
                return response.status, response.read()
            except (ConnectionError, HTTPException):
                return BROKEN


def send_http2(agent: Agent, headers: dict[str, str], *parts: str) -> Outcome:
    printed = json.loads(run("node", "-e", HTTP2_CLIENT, f"http://{HOST}:{agent.port}", json.dumps(headers), *parts))
    return (printed[0], printed[1].encode()) if printed else BROKEN


def fetch(agent: Agent, version: str, method: str = "GET") -> Outcome:
    return send_http2(agent, {":method": method}) if version == "2" else send_http1(agent, version, method)


def status_of(outcome: Outcome) -> int | str:
    return outcome if isinstance(outcome, str) else outcome[0]


def outcomes_of(pair: Pair, version: str, responses: dict[str, bytes]) -> Iterator[tuple[str, Outcome]]:
    for (case, response), agent in product(responses.items(), pair.agents):
        pair.script(response)
        yield f"{case}, at {agent.name}", fetch(agent, version)


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.long
def test_response_with_a_clear_end_arrives_whole(pair: Pair, version: str) -> None:
    assert not {case: got for case, got in outcomes_of(pair, version, WHOLE) if got != (200, BODY)}


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.long
def test_response_with_invalid_framing_gets_502(pair: Pair, version: str) -> None:
    assert not {case: got for case, got in outcomes_of(pair, version, INVALID) if status_of(got) != 502}


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.long
def test_response_that_breaks_off_never_looks_complete(pair: Pair, version: str) -> None:
    # In HTTP/2, a gRPC response fails by its trailers.
    torn = {case: response for case, response in TORN.items() if version != "2" or "gRPC" not in case}
    statuses = {case: status_of(got) for case, got in outcomes_of(pair, version, torn)}
    assert not {case: status for case, status in statuses.items() if status not in (BROKEN, 502)}


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize(("method", "status"), [("HEAD", 200), ("GET", 204), ("GET", 304)])
@pytest.mark.long
def test_response_without_a_body_leaves_no_bytes_for_the_next(
    pair: Pair, version: str, method: str, status: int
) -> None:
    forged = ok(length(6), body=b"forged")
    framings = [[length(len(forged))], [length(5), length(5)], [length("x")], [CHUNKED]]
    for headers, agent in product(framings, pair.agents):
        pair.script(encode(f"HTTP/1.1 {status} Fine", *headers, body=LATER + forged))
        assert fetch(agent, version, method) == (status, b""), headers
        pair.script(ok(length(12), body=BODY))
        assert fetch(agent, "1.1") == (200, BODY), headers


def is_whole(request: dict[str, list[str]]) -> bool:
    has_one_framing = len(request.get("Content-Length", []) + request.get("Transfer-Encoding", [])) == 1
    return has_one_framing and request["body"] == [f"12 bytes, {hashlib.sha256(BODY).hexdigest()}"]


def test_request_with_a_clear_end_arrives_whole(pair: Pair) -> None:
    requests = [
        ("1.0", [length(12)], BODY),
        ("1.1", [length(12), length(12)], BODY),
        ("1.1", [length(12), "Connection: Content-Length"], BODY),
        ("1.1", [CHUNKED, "Connection: Transfer-Encoding"], CHUNKS),
        ("1.1", [CHUNKED, length(9)], CHUNKS),
        ("1.1", [length(9), CHUNKED], CHUNKS),
        ("1.1", [CHUNKED, "Trailer: Content-Length"], CHUNKS[:-2] + b"Content-Length: 9\r\n\r\n"),
    ]
    for (version, headers, body), method, agent in product(requests, ["GET", "POST"], pair.agents):
        pair.script(ok(length(0)))
        assert send_http1(agent, version, method, *headers, body=body) == (200, b""), headers
        assert is_whole(pair.received()), headers


def test_request_with_invalid_framing_gets_400_and_never_arrives(pair: Pair) -> None:
    requests = [
        ("1.1", [length(9), length(12)], BODY),
        ("1.1", [length("9, 12")], BODY),
        ("1.1", [length("+12")], BODY),
        ("1.1", ["Transfer-Encoding: gzip, chunked"], ZIPPED_CHUNKS),
        ("1.1", ["Transfer-Encoding: gzip", CHUNKED], ZIPPED_CHUNKS),
        ("1.1", ["Transfer-Encoding: chunked, gzip"], CHUNKS),
        ("1.1", [CHUNKED, CHUNKED], CHUNKS),
        ("1.0", [CHUNKED], CHUNKS),
        ("1.1", [length(12), "Connection: Host"], BODY),
    ]
    for (version, headers, body), agent in product(requests, pair.agents):
        pair.script(ok(length(0)))
        assert status_of(send_http1(agent, version, "POST", *headers, body=body)) == 400, headers
        assert not pair.received(), headers


def test_request_with_an_invalid_chunk_fails_and_never_arrives_whole(pair: Pair) -> None:
    for agent in pair.agents:
        pair.script(ok(length(0)))
        assert status_of(send_http1(agent, "1.1", "POST", CHUNKED, body=INVALID_CHUNKS)) == 400
        assert not pair.received()


@needs("typescript")
@pytest.mark.long
def test_http2_request_arrives_only_if_its_body_has_its_length(pair: Pair) -> None:
    for stated, agent in product([9, 12, 13], pair.agents):
        pair.script(ok(length(0)))
        outcome = send_http2(agent, {":method": "POST", "content-length": str(stated)}, "balance=1", "000")
        if stated == len(BODY):
            assert outcome == (200, b"") and is_whole(pair.received())
        else:
            assert outcome == BROKEN and not pair.received(), stated
