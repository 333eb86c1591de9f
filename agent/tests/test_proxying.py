"""Behaviour that users expect of any reverse proxy. `differences.py` compares generated messages."""

import hashlib
import json
import queue
import socket
import ssl
import sys
import time
from contextlib import closing, suppress
from http.client import HTTPSConnection
from pathlib import Path

import grpc
import pytest
from agents import HERE, HOST, Agent, Service, free_port, needs, request
from calls import AUTHORITY, WAIT_S, begin_upload, connect, echo_grpc, grpc_service, open_channel
from devmesh import PROGRAMS, run, wait_for

HTTP2_GET = """
const session = require("node:http2").connect(process.argv[1]);
const stream = session.request({ ":path": "/echo/k", ":authority": process.argv[2] }, { endStream: false });
stream.end("query").on("end", () => session.close()).pipe(process.stdout);
"""
# Saves the bytes of each connection, and notes its end.
RECORDER = """
import socket, sys
server, file = socket.create_server(("127.0.0.1", int(sys.argv[1]))), open(sys.argv[2], "ab", 0)
while True:
    with server.accept()[0] as connection:
        while data := connection.recv(4096):
            file.write(data)
    file.write(b"closed")
"""
# The error codes of HTTP/2, and the statuses that gRPC gives them.
RESETS = {
    2: grpc.StatusCode.INTERNAL,
    8: grpc.StatusCode.CANCELLED,
    11: grpc.StatusCode.RESOURCE_EXHAUSTED,
    12: grpc.StatusCode.PERMISSION_DENIED,
}


@needs("typescript")
@pytest.mark.long
def test_get_keeps_its_host_and_a_body_without_a_length_in_both_http_versions(service: Service) -> None:
    for agent in service.pair():
        connection = connect(service, agent.port)
        connection.request("GET", "/echo/k", iter([b"que", b"ry"]), {"Host": AUTHORITY})
        over_http2 = run("node", "-e", HTTP2_GET, f"http://{HOST}:{agent.port}", AUTHORITY)
        for reply in (json.load(connection.getresponse()), json.loads(over_http2)):
            assert (reply["sha256"], reply["headers"]["host"]) == (hashlib.sha256(b"query").hexdigest(), AUTHORITY)


@pytest.mark.long
def test_response_timeout_starts_at_the_end_of_the_upload(service: Service) -> None:
    agents = service.pair("--response-timeout", "1s")
    uploads = [begin_upload(service, agent.port, path, 9) for path in ("/echo/k", "/gated/k") for agent in agents]
    for _ in range(8):
        time.sleep(0.2)
        sent_at = time.monotonic()
        for upload in uploads:
            upload.send(b"x")
    assert [upload.getresponse().status for upload in uploads] == [200, 200, 504, 504]
    assert time.monotonic() - sent_at >= 1


@pytest.mark.long
def test_upload_that_the_service_never_reads_times_out(service: Service) -> None:
    service.create(1)
    agent = service.start("a", "--response-timeout", "1s")
    service.wait_for_owners(agent)
    upload = begin_upload(service, agent.port, "/gated/k", 1 << 30)
    upload.sock.settimeout(0.5)
    with suppress(TimeoutError, ConnectionError):
        upload.send(bytes(64 << 20))
    upload.sock.settimeout(WAIT_S)
    with upload.getresponse() as response:
        assert response.status == 504


@needs("typescript")
@pytest.mark.long
def test_response_timeout_spares_quiet_grpc_watches(service: Service) -> None:
    agents = service.pair("--response-timeout", "1s", command=grpc_service(service))
    channels = [open_channel(service, agent.port) for agent in agents]
    watches = [channel.unary_stream("/Gated/k")(b"", timeout=limit) for channel in channels for limit in (None, 600)]
    wait_for(lambda: len(service.lines("gated")) == len(watches))
    # Only its own deadline ends a call.
    for call in [channel.unary_unary("/Gated/k").future(b"", timeout=1.5) for channel in channels]:
        assert call.exception(WAIT_S).code() == grpc.StatusCode.DEADLINE_EXCEEDED
    (service.folder / "gate").touch()
    assert all(len(list(watch)) == 1 for watch in watches)


@needs("typescript")
@pytest.mark.long
def test_grpc_reset_keeps_its_status_before_and_after_the_first_message(service: Service) -> None:
    owner, other = service.pair(command=grpc_service(service))
    for address in ((owner.upstream, "127.0.0.1"), (owner.port, HOST), (other.port, HOST)):
        channel = open_channel(service, *address)
        for when in ("early", "late"):
            for code, status in RESETS.items():
                messages: queue.SimpleQueue[None] = queue.SimpleQueue()
                metadata = (("code", str(code)), ("when", when))
                call = channel.stream_stream("/Reset/k")(iter(messages.get, None), metadata=metadata, timeout=WAIT_S)
                assert when == "early" or next(call) == b"open"
                messages.put(None)
                assert call.code() == status, (address, when, call.details())
        echo_grpc(channel)


@pytest.mark.long
def test_upload_that_its_client_resets_without_an_error_never_ends_at_the_service(service: Service) -> None:
    def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
        return len(payload).to_bytes(3, "big") + bytes([kind, flags, 0, 0, 0, stream]) + payload

    received = service.folder / "received"
    received.touch()
    service.create(1)
    agent = service.start("a", command=[sys.executable, "-c", RECORDER, "{port}", str(received)])
    service.wait_for_owners(agent)
    with socket.create_connection((HOST, agent.port), WAIT_S) as client:
        post = frame(1, 4, 1, b"\x83\x86\x04\x05/up/k\x01\x01h")
        client.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(4, 0, 0, b"") + post + frame(0, 0, 1, b"half"))
        wait_for(lambda: received.read_bytes().endswith(b"half\r\n"))
        client.sendall(frame(3, 0, 1, bytes(4)))
        wait_for(lambda: not received.read_bytes().endswith(b"half\r\n"))
    assert b"half\r\nclosed" in received.read_bytes()


def issue_certificate(folder: Path) -> ssl.SSLContext:
    """Replaces the authority and the certificate. Returns a context that trusts only the new authority."""
    program, shared = PROGRAMS / "meshkit-node", ("--mesh", "shop", "--force", "--out")
    run(program, "certs", "ca", *shared, folder / "ca")
    issuer = ("--ca", folder / "ca.crt", "--ca-key", folder / "ca.key")
    run(program, "certs", "node", *issuer, "--cluster", "c", "--node", "1", "--host", HOST, *shared, folder / "tls")
    return ssl.create_default_context(cafile=folder / "ca.crt")


def test_tls_sets_x_forwarded_proto_and_renewed_files_are_read(service: Service) -> None:
    def scheme_at(agent: Agent, headers: dict[str, str]) -> str | None:
        connection = HTTPSConnection(HOST, agent.port, context=trust, timeout=WAIT_S)
        with closing(connection), suppress(ssl.SSLCertVerificationError):
            connection.request("GET", "/echo/k", headers=headers)
            return str(json.load(connection.getresponse())["headers"]["x-forwarded-proto"])
        return None

    folder, trust = service.folder, issue_certificate(service.folder)
    authority = ("--tls-ca", folder / "ca.crt")
    agents = service.pair("--tls-cert", folder / "tls.crt", "--tls-key", folder / "tls.key", *authority)
    proxy = service.proxy("--key", "path:2", *authority)
    for agent in agents:
        assert (scheme_at(agent, {}), scheme_at(agent, {"X-Forwarded-Proto": "http"})) == ("https", "http")
    trust = issue_certificate(folder)
    wait_for(lambda: all(scheme_at(agent, {}) == "https" for agent in agents), WAIT_S)
    # The proxy's first connection needs the new authority. Its own client has used no TLS.
    assert "x-forwarded-proto" not in request(proxy.port, "/echo/k").json()["headers"]


@pytest.mark.long
def test_cors_preflight_needs_no_key_and_gets_no_token(service: Service) -> None:
    origin = {"Origin": "https://app.example"}
    for agent in service.pair("--key", "header:Customer"):
        connection = connect(service, agent.port)
        connection.request("OPTIONS", "/echo/k", headers={**origin, "Access-Control-Request-Method": "PUT"})
        response = connection.getresponse()
        assert response.status == 200
        assert "mesh-token" not in json.load(response)["headers"]
        connection.request("OPTIONS", "/echo/k", headers=origin)
        assert connection.getresponse().status == 400


@pytest.mark.parametrize("upstream", ["localhost:{port}", "http://127.0.0.1:{port}", "http://localhost:{port}/"])
@pytest.mark.long
def test_upstream_may_be_a_name_or_a_url(service: Service, upstream: str) -> None:
    service.create(1)
    assert request(service.start("a", "--upstream", upstream).port, "/echo/k").status == 200


def test_agent_without_upstream_gives_the_command_a_port_and_posts_hooks_there(service: Service) -> None:
    service.create(1)
    port = free_port()
    flags = ["--listen", f"{HOST}:{port}", "--key", "path:2", "--cache", "hooks", "--hooks", "/hooks"]
    command = [sys.executable, str(HERE / "plain_service.py"), "{port}", str(service.folder), "hooks"]
    agent = service.spawn("a", port, "agent", "--service", service.name, *flags, "--", *command)
    wait_for(agent.is_ready)

    assert request(port, "/echo/k").status == 200
    assert "start" in [json.loads(line)["hook"] for line in service.lines("hooks")]
