"""A key leaves a process only once that process has finished with it."""

import signal
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection, IncompleteRead

import pytest
from agents import HOST, Agent, Service, count, request
from devmesh import PATIENCE, wait_for
from meshkit import v1


def connect(service: Service, agent: Agent, method: str, path: str) -> HTTPConnection:
    connection = service.stack.enter_context(closing(HTTPConnection(HOST, agent.port, timeout=PATIENCE)))
    connection.request(method, path)
    return connection


@pytest.mark.parametrize(
    ("method", "change", "client"),
    [("POST", "move", "stays"), ("POST", "stop", "leaves"), ("GET", "stop", "stays"), ("GET", "move", "leaves")],
)
@pytest.mark.long
def test_handler_that_saves_after_its_first_line_loses_no_update(
    service: Service, method: str, change: str, client: str
) -> None:
    owner, other = service.pair()
    connection = connect(service, other, method, "/early/k")
    response = connection.getresponse()
    assert response.readline() == b"loaded\n"
    if client == "leaves":
        response.close()
        connection.close()
    service.move(other) if change == "move" else owner.process.terminate()
    service.wait_for_owners(other)
    assert count(other) == 2
    assert client == "leaves" or response.read() == b"saved\n"


@pytest.mark.parametrize("cache", ["none", "restart"])
@pytest.mark.long
def test_stopping_agent_serves_other_keys_while_a_request_outlasts_the_drain(service: Service, cache: str) -> None:
    owner, other = service.pair("--cache", cache, "--drain", "1s")
    response = connect(service, other, "POST", "/early/k").getresponse()
    gated = connect(service, other, "POST", "/gated/k")
    wait_for(lambda: service.lines("gated"))
    owner.process.terminate()
    service.wait_for_stopping()
    assert response.read() == b"loaded\nsaved\n"
    assert request(other.port, "/echo/other").json()["headers"]["mesh-token"] == service.token(1)
    (service.folder / "gate").touch()
    assert gated.getresponse().status == 200
    assert owner.process.wait(PATIENCE) == 128 + signal.SIGTERM


def test_last_agent_keeps_its_lease_for_a_running_request(service: Service) -> None:
    service.create(1)
    agent = service.start("a", "--lease", "2s")
    response = connect(service, agent, "POST", "/early/k").getresponse()
    assert (agent.stop(), response.read()) == (128 + signal.SIGTERM, b"loaded\nsaved\n")


@pytest.mark.long
def test_stopping_agent_finishes_a_call_that_it_only_forwards(service: Service) -> None:
    _, other = service.pair("--drain", "500ms")
    response = connect(service, other, "POST", "/early/k").getresponse()
    other.stop()
    assert response.read() == b"loaded\nsaved\n"


@pytest.mark.long
def test_endless_request_ends_with_sigterm_for_the_service_and_a_clean_exit(service: Service) -> None:
    owner, other = service.pair("--drain", "2s", "--stop-timeout", "2s", cache="exit")
    assert count(other) == 1
    endless = connect(service, other, "POST", "/gated/k")
    wait_for(lambda: service.lines("gated"))
    assert (owner.stop(), endless.getresponse().status, count(other)) == (0, 502, 2)


@pytest.mark.parametrize("flags", [("--drain", "1s"), ("--streams", "GET:/poll")])
@pytest.mark.long
def test_service_learns_that_a_long_polls_client_has_left(service: Service, flags: tuple[str, ...]) -> None:
    _, other = service.pair(*flags)
    poll = connect(service, other, "GET", "/poll/k")
    wait_for(lambda: service.lines("polls"))
    poll.close()
    wait_for(lambda: service.lines("polls") == ["open", "closed"])
    service.move(other)
    service.wait_for_owners(other)


def test_move_cuts_event_streams_and_named_requests(service: Service) -> None:
    _, other = service.pair("--streams", "POST:/poll", "--drain", "2s")
    poll, events = connect(service, other, "POST", "/poll/k"), connect(service, other, "GET", "/events/k").getresponse()
    wait_for(lambda: len(service.lines("polls")) == 2)
    service.move(other)
    assert poll.getresponse().status == 502
    with pytest.raises(IncompleteRead):
        events.read()
    wait_for(lambda: service.lines("polls").count("closed") == 2)
    service.wait_for_owners(other)


@pytest.mark.long
def test_client_that_reads_nothing_does_not_keep_a_stopping_agent(service: Service) -> None:
    owner, other = service.pair("--drain", "1s", "--stop-timeout", "1h")
    with socket.create_connection((HOST, owner.port), PATIENCE) as stalled:
        stalled.sendall(b"GET /zeros/k HTTP/1.1\r\nHost: h\r\nChunks: 1000\r\n\r\n")
        assert stalled.recv(12) == b"HTTP/1.1 200"
        owner.process.terminate()
        service.wait_for_owners(other)


@pytest.mark.parametrize(("message", "flags"), [(b"task", ()), (b"slow", ("--streams", "GET:/socket"))])
@pytest.mark.long
def test_websocket_message_in_progress_is_saved_and_answered_before_the_move(
    service: Service, message: bytes, flags: tuple[str, ...]
) -> None:
    _, other = service.pair(*flags)
    with socket.create_connection((HOST, other.port), PATIENCE) as connection, connection.makefile("rb") as data:
        connection.sendall(b"GET /socket/k HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
        while data.readline().strip():
            pass
        connection.sendall(b"\x81\x84\0\0\0\0" + message)
        wait_for(lambda: service.lines("slow"))
        service.move(other)
        service.wait_for_owners(other)
        assert (count(other), data.read()) == (2, b"\x81\x04" + message + b"\x88\x02\x03\xf4")


@pytest.mark.long
def test_handlers_that_call_another_key_do_not_block_a_move(service: Service) -> None:
    (owner, other), is_over = service.pair("--drain", "1h"), threading.Event()

    def send(pause: float) -> None:
        while not is_over.wait(pause):
            request(owner.port, f"/nested/{other.port}", b"").json()

    with ThreadPoolExecutor() as threads:
        clients = [threads.submit(send, pause) for pause in (0, 0.01, 0.02, 0.03)]
        try:
            wait_for(lambda: int((service.lines("count-inner") or "0")[0]) > 20)
            service.move(other)
            service.wait_for_owners(other)
        finally:
            is_over.set()
    assert not any(client.exception() for client in clients)


@pytest.mark.long
def test_stream_of_nested_calls_does_not_keep_a_shard(service: Service) -> None:
    (owner, other), is_over = service.pair(), threading.Event()

    def send(number: int) -> None:
        # Each takes 0.1 s, so some always overlap.
        while not is_over.wait(number / 500):
            request(owner.port, f"/sleep/{number}", b"", ("Mesh-Nested", "1")).json()

    with ThreadPoolExecutor(8) as threads:
        clients = [threads.submit(send, number) for number in range(8)]
        try:
            wait_for(lambda: owner.metric('requests_total{outcome="local"}') > 20)
            service.move(other)
            service.wait_for_owners(other)
        finally:
            is_over.set()
    assert not any(client.exception() for client in clients)


@pytest.mark.long
def test_settle_waits_for_a_delayed_save(service: Service) -> None:
    _, other = service.pair("--settle", "5s", "--hold", "2s")
    request(other.port, "/later/k", b"").json()
    service.move(other)
    wait_for(lambda: request(other.port, "/echo/k").json()["headers"]["mesh-token"] == service.token(2))
    assert count(other) == 2


@pytest.mark.long
def test_busy_key_takes_its_new_token_without_an_overlap(service: Service) -> None:
    service.mesh.cli("namespaces", "create", service.name, "--service", service.name, "--rebalance", "off", "--wait")
    agent, is_over = service.start("a", "--cache", "token"), threading.Event()

    def send() -> None:
        while not is_over.is_set():
            request(agent.port, "/overlap/k", b"").json()

    with ThreadPoolExecutor(8) as threads:
        clients = [threads.submit(send) for _ in range(8)]
        try:
            wait_for(lambda: service.lines("tokens"))
            shard = service.admin.locate_shard(v1.LocateShardRequest(namespace=service.name, key="k")).shard
            service.admin.split_shard(v1.SplitShardRequest(namespace=service.name, shard=shard, key="k"))
            wait_for(lambda: len(set(service.lines("tokens"))) == 2)
        finally:
            is_over.set()
    assert not any(client.exception() for client in clients)
    assert service.lines("tokens") == sorted(service.lines("tokens"))
