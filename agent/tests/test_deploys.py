"""Uploads, downloads and streams while their shard changes its owner."""

import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from http.client import IncompleteRead

import grpc
import pytest
from agents import HERE, HOST, Agent, Service, free_port, needs, request
from calls import (
    PROTOCOLS,
    WAIT_S,
    begin_download,
    begin_upload,
    command_for,
    echo,
    grpc_service,
    open_channel,
    open_websocket,
)
from devmesh import run, wait_for

BODIES = [os.urandom(size) for size in (100, 65_537, 200_000, 6_000_000)]
WATCH_AND_STOP = """
const session = require("node:http2").connect(process.argv[1]).once("goaway", () => console.log("goaway"));
session.request({ ":method": "POST", ":path": "/Watch/k", "content-type": "application/grpc" }).end()
  .once("data", () => process.kill(Number(process.argv[2])))
  .on("trailers", (trailers) => console.log(trailers["grpc-status"]));
"""


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.long
def test_uploads_forwarded_to_a_peer_that_has_let_go_reach_the_next_owner(service: Service, protocol: str) -> None:
    hooks = free_port()
    service.serve(("127.0.0.1", hooks), sys.executable, HERE / "plain_service.py", hooks, service.folder, "none")
    owner, other = service.pair("--hooks", f"http://127.0.0.1:{hooks}/hooks", command=command_for(service, protocol))
    (service.folder / "hang-stop").touch()
    owner.process.terminate()
    wait_for(lambda: any('"stop"' in line for line in service.lines("hooks")))
    with ThreadPoolExecutor() as threads:
        uploads = [threads.submit(echo, service, protocol, other.port, body) for body in BODIES]
        wait_for(
            lambda: (
                owner.metric("waiting_requests") + other.metric("waiting_requests") >= len(uploads)
                or any(upload.done() for upload in uploads)
            )
        )
        (service.folder / "hang-stop").unlink()
        assert {upload.result()["mesh-token"] for upload in uploads} == {service.token(2)}


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.long
def test_moves_and_a_stop_fail_none_of_a_steady_flow_of_uploads(service: Service, protocol: str) -> None:
    first, second = service.pair(command=command_for(service, protocol))
    proxy, done = service.proxy("--key", "path:2"), threading.Event()
    tokens: set[str] = set()

    def upload(entry: Agent, body: bytes) -> None:
        while not done.wait(0.01):
            tokens.add(echo(service, protocol, entry.port, body)["mesh-token"])

    def wait_for_upload_to(owner: Agent, number: int) -> None:
        service.wait_for_owners(owner)
        wait_for(lambda: service.token(number) in tokens or any(client.done() for client in clients))

    with ThreadPoolExecutor(6) as threads:
        clients = [threads.submit(upload, entry, body) for entry in (second, proxy) for body in BODIES[1:]]
        try:
            wait_for_upload_to(first, 1)
            for number, owner in enumerate((second, first), 2):
                service.move(owner)
                wait_for_upload_to(owner, number)
            first.stop()
            wait_for_upload_to(second, 4)
        finally:
            done.set()
        for client in clients:
            client.result()


def begin_transfer(service: Service, entry: Agent, kind: str, key: str) -> Callable[[], None]:
    """Returns a function that lets the transfer end, and checks that it is whole."""
    if kind == "upload":
        upload = begin_upload(service, entry.port, f"/echo/{key}", 2)

        def finish_upload() -> None:
            upload.send(b"x")
            assert upload.getresponse().status == 200

        return finish_upload
    download = begin_download(service, entry.port, f"/{kind}/{key}")

    def finish_download() -> None:
        (service.folder / f"gate-{key}").touch()
        assert download.read() == b"loaded\nsaved\n"

    return finish_download


def assert_served_for(seconds: float, service: Service, entry: Agent) -> None:
    end = time.monotonic() + seconds
    while (began := time.monotonic()) < end:
        assert request(entry.port, "/echo/other").json()["headers"]["mesh-token"] == service.token(1)
        assert time.monotonic() - began < 2
        time.sleep(0.05)


@pytest.mark.parametrize("kind", ["file", "export", "upload"])
@pytest.mark.long
def test_slow_transfers_before_and_during_a_move_delay_other_requests_under_2_s(service: Service, kind: str) -> None:
    _, other = service.pair()
    finish_first = begin_transfer(service, other, "file", "first")
    service.move(other)
    service.wait_for_stopping()
    assert_served_for(0.5, service, other)
    finish_second = begin_transfer(service, other, kind, "second")
    assert_served_for(0.3, service, other)
    finish_first()
    assert_served_for(1.5, service, other)
    finish_second()
    service.wait_for_owners(other)


@needs("typescript")
def test_grpc_client_is_told_to_go_away_before_a_stop_cuts_its_watch(service: Service) -> None:
    owner, _ = service.pair("--drain", "1s", command=grpc_service(service))
    events = run("node", "-e", WATCH_AND_STOP, f"http://{HOST}:{owner.port}", str(owner.process.pid))
    assert events.split() == ["goaway", "14"]


def freeze(service: Service, owner: Agent, heir: Agent) -> None:
    owner.process.send_signal(signal.SIGSTOP)
    service.wait_for_owners(heir)


@pytest.mark.long
def test_forwarded_event_stream_websocket_and_request_end_if_their_owner_freezes(service: Service) -> None:
    owner, other = service.pair("--lease", "3s")
    events, websocket = begin_download(service, other.port, "/events/k"), open_websocket(service, other.port)
    waiting = begin_upload(service, other.port, "/gated/k", 1)
    wait_for(lambda: service.lines("gated"))
    freeze(service, owner, other)
    with pytest.raises(IncompleteRead):
        events.read()
    assert websocket.read(4) == b"\x88\x02" + (1012).to_bytes(2, "big")
    assert waiting.getresponse().status == 502
    assert len(service.lines("gated")) == 1
    open_websocket(service, other.port)


@needs("typescript")
@pytest.mark.long
def test_forwarded_grpc_calls_become_unavailable_if_their_owner_freezes(service: Service) -> None:
    owner, other = service.pair("--lease", "3s", command=grpc_service(service))
    channel = open_channel(service, other.port)
    watch, quiet = (channel.unary_stream(path)(b"") for path in ("/Watch/k", "/Gated/k"))
    assert next(watch) == b"open"
    wait_for(lambda: service.lines("gated"))
    freeze(service, owner, other)
    assert [call.exception(WAIT_S).code() for call in (watch, quiet)] == [grpc.StatusCode.UNAVAILABLE] * 2
    assert next(channel.unary_stream("/Watch/k")(b"", timeout=WAIT_S)) == b"open"


@needs("typescript")
@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.long
def test_hop_passes_a_sidecar_that_routes_by_host_and_keeps_the_clients_host(service: Service, protocol: str) -> None:
    service.create(1)
    sidecar, command = free_port(), command_for(service, protocol)
    owner = service.start("a", "--advertise", f"{HOST}:{sidecar}", command=command)
    service.wait_for_owners(owner)
    other = service.start("b", command=command)
    service.serve((HOST, sidecar), "node", HERE / "sidecar.js", HOST, sidecar, owner.port, other.port)
    for entry in (other, owner):
        for body in BODIES[:3]:
            headers = echo(service, protocol, entry.port, body)
            assert {name for name in headers if "mesh" in name} == {"mesh-shard", "mesh-token", "mesh-fence"}
