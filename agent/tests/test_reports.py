"""The agent's metrics, logs and reports to the mesh agree with what its clients saw."""

import json
import os
import signal
import socket
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import grpc
import pytest
from agents import HOST, Agent, Service, free_port, needs, request
from calls import begin_upload, connect, echo_grpc, grpc_service, open_channel
from devmesh import PATIENCE, DevMesh, wait_for
from meshkit import v1


def read_log(service: Service, count: int) -> list[Any]:
    wait_for(lambda: len(service.lines("access")) >= count)
    return [json.loads(line) for line in service.lines("access")]


def count_failures(agent: Agent) -> dict[str, int]:
    lines = request(agent.admin, "/metrics").body.decode().splitlines()
    series = [line.split('"') for line in lines if line.startswith("meshkit_agent_failures_total")]
    assert series
    return {cause: int(end[1:]) for *_, cause, end in series if end != "} 0"}


def wait_for_line(agent: Agent, *parts: str) -> None:
    wait_for(lambda: any(all(part in line for part in parts) for line in agent.log.read_text().splitlines()))


def describe(service: Service) -> v1.Service:
    return service.admin.get_service(v1.GetServiceRequest(name=service.name))


def test_access_log_follows_a_request_and_a_rotation_and_hides_keys(service: Service) -> None:
    log = service.folder / "access"
    owner, other = service.pair("--access-log", log, "--hot-keys")
    reply = request(other.port, "/echo/secret%0A/items?password=secret")
    entry, served = sorted(read_log(service, 2), key=lambda line: line["from_peer"])
    assert (entry["outcome"], served["outcome"]) == ("forwarded", "local")
    expected = {"request_id": reply.json()["headers"]["x-request-id"], "path": "/echo/{key}/items", "status": 200}
    expected |= {"shard": 0, "peer": owner.name, "bytes": len(reply.body)}
    assert all(line.items() >= expected.items() for line in (entry, served))
    assert "secret" not in log.read_text()
    assert request(owner.admin, "/hot-keys").body.decode().split()[3:] == ["1", entry["key_hash"], r'"secret\n"']

    log.rename(log.with_suffix(".1"))
    request(owner.port, "/zeros/k", None, ("Chunks", "16"), ("X-Request-Id", '"\\\t\xff' + "x" * 500))
    [line] = read_log(service, 1)
    assert (line["request_id"], line["bytes"], line.get("cause")) == ('"\\\t\ufffd' + "x" * 124, 1 << 20, None)


@pytest.mark.long
def test_blocked_access_log_delays_no_request_and_no_stop(service: Service) -> None:
    service.create(1)
    os.mkfifo(pipe := service.folder / "pipe")
    service.stack.callback(os.close, os.open(pipe, os.O_RDONLY | os.O_NONBLOCK))
    proxy = service.proxy("--key", "path:2", "--access-log", pipe, "--linger", "0s")
    for _ in range(200):
        with socket.create_connection((HOST, proxy.port), PATIENCE) as client, client.makefile("rb") as responses:
            client.sendall(b"GET / HTTP/1.1\r\n\r\n" * 99 + b"GET / HTTP/1.0\r\n\r\n")
            assert responses.read().count(b" 400 ") == 100
    assert proxy.metric("access_log_dropped_total") > 0
    assert proxy.stop() == 0


def test_errors_count_once_and_aborts_never(service: Service) -> None:
    owner, other = service.pair()
    assert "x-request-id" not in request(other.port, "/echo/k").json()["headers"]
    assert request(owner.admin, "/hot-keys").status == 403
    for entry in (owner, other):
        wait_for(lambda: owner.metric("running_requests") == 0)
        with closing(begin_upload(service, entry.port, "/echo/k", 100)):
            wait_for(lambda: owner.metric("running_requests") == 1)
    wait_for(lambda: [one.metric('abandoned_requests_total{stage="upload"}') for one in (owner, other)] == [2, 1])
    with closing(connect(service, other.port)) as client:
        client.request("GET", "/gated/k", headers={"X-Request-Id": "impatient"})
        wait_for(lambda: service.lines("gated"))
    for agent, stage in ((owner, 'stage="service"'), (other, 'stage="peer"')):
        wait_for_line(agent, "request abandoned", stage, "impatient", owner.name)
        assert agent.metric(f"abandoned_requests_total{{{stage}}}") == 1
        assert (count_failures(agent), agent.metric('requests_total{outcome="failed"}')) == ({}, 0)

    for status in (404, 500, 500):
        assert request(other.port, "/status/k", None, ("Status", str(status))).status == status
    connect(service, owner.port).request("GET", "/torn/k")
    wait_for(lambda: count_failures(owner) == {"service_error": 2, "broken": 1})
    assert count_failures(other) == {}
    assert owner.metric('responses_total{source="service",status="500"}') == 2
    assert other.metric('responses_total{source="peer",status="404"}') == 1


@pytest.mark.long
def test_client_that_leaves_a_stalled_response_has_timed_out(service: Service) -> None:
    owner, other = service.pair()
    with socket.create_connection((HOST, other.port), PATIENCE) as client, client.makefile("rb") as response:
        client.sendall(b"GET /stalled/k HTTP/1.1\r\nHost: a\r\n\r\n")
        assert b" 200 " in response.readline()
        client.settimeout(2)
        with pytest.raises(TimeoutError):
            response.read()
    wait_for_line(owner, "request failed", "the response stalled")
    assert (count_failures(owner), count_failures(other)) == ({"timeout": 1}, {})


@needs("typescript")
def test_grpc_status_is_logged(service: Service) -> None:
    service.create(1)
    agent = service.start("a", "--access-log", service.folder / "access", command=grpc_service(service))
    channel = open_channel(service, agent.port)
    echo_grpc(channel)
    with pytest.raises(grpc.RpcError):
        channel.unary_unary("/Echo")(b"", timeout=PATIENCE)
    assert [(line["grpc_status"], line.get("cause")) for line in read_log(service, 2)] == [(0, None), (3, "client")]


@pytest.mark.parametrize("target", ["closed", "silent", "another agent"])
@pytest.mark.long
def test_wrong_advertised_address_is_named(service: Service, target: str) -> None:
    service.create(1)
    wrong = free_port()
    owner = service.start("a", "--advertise", f"{HOST}:{wrong}")
    service.wait_for_owners(owner)
    port = wrong if target == "another agent" else free_port()
    other = service.start("b", "--listen", f"{HOST}:{port}", "--hold", "50ms")
    if target == "silent":
        service.stack.enter_context(socket.create_server((HOST, wrong)))

    def is_reported() -> bool:
        if target == "silent":
            with socket.create_connection((HOST, port), PATIENCE) as client:
                client.sendall(b"GET /echo/k HTTP/1.1\r\n\r\n")
                client.settimeout(0.02)
                with pytest.raises(TimeoutError):
                    client.recv(1)
        else:
            assert request(port, "/echo/k").headers["mesh-cause"] == "unreachable"
        return service.shards()[0].serving.cause == "owner_unreachable"

    wait_for(is_reported)
    if target == "silent":
        wait_for_line(other, "request abandoned", 'stage="connect"', owner.name)
    else:
        assert 0 < other.log.read_text().count("request failed") < count_failures(other)["unreachable"]


@pytest.mark.long
def test_timeout_at_a_frozen_agent_reaches_the_mesh(service: Service) -> None:
    owner, other = service.pair()
    request(other.port, "/echo/k").json()
    owner.process.send_signal(signal.SIGSTOP)
    os.waitid(os.P_PID, owner.process.pid, os.WSTOPPED)
    with socket.create_connection((HOST, other.port), 1.5) as client:
        client.sendall(b"GET /echo/k HTTP/1.1\r\n\r\n")
        with pytest.raises(TimeoutError):
            client.recv(1)
    wait_for(lambda: describe(service).traffic.errors_per_second > 0)


@pytest.mark.long
def test_request_that_blocks_a_move_is_named_without_its_key(service: Service) -> None:
    owner, other = service.pair("--drain", "50s")
    connect(service, owner.port).request("POST", "/gated/secret/export")
    wait_for(lambda: service.lines("gated"))
    service.move(other)
    wait_for_line(owner, "a move waits for a request", "POST /gated/{key}/export")
    assert owner.metric("move_blocker_seconds") >= 1
    wait_for(lambda: any("a request for the key with hash" in move.blocked_by for move in describe(service).moves))
    assert "gated" not in str(describe(service))
    assert "secret" not in str(describe(service)) + owner.log.read_text()
    (service.folder / "gate").touch()
    service.wait_for_owners(other)
    assert owner.metric("move_blocker_seconds") == 0


@pytest.mark.long
def test_lost_lease_is_named_at_the_owner_and_at_a_proxy(tmp_path: Path) -> None:
    with DevMesh(tmp_path) as mesh, ExitStack() as stack:
        service = Service(mesh, tmp_path, stack)
        service.create(1)
        owner = service.start("a", "--lease", "2s", "--hold", "50ms")
        service.wait_for_owners(owner)
        proxy = service.proxy("--key", "path:2", "--hold", "50ms")
        wait_for(lambda: owner.metric("lease_remaining_seconds") > 0)
        mesh.kill()
        wait_for(lambda: owner.metric("lease_lost_seconds") > 0)
        for entry in (owner, proxy):
            reply = request(entry.port, "/echo/k")
            assert (reply.status, reply.headers["mesh-cause"]) == (503, "no_lease")
            assert f"{owner.name} lost its lease" in reply.body.decode()
            wait_for_line(entry, "request failed", "lost its lease")
            labels = f'service="{service.name}",namespace="{service.name}",cause="no_lease"'
            assert f"{{{labels}}} 1\n" in request(entry.admin, "/metrics").body.decode()


@pytest.mark.parametrize("fate", ["exits", "gets sick", "never starts"])
@pytest.mark.long
def test_failed_program_does_not_look_stopped(service: Service, fate: str) -> None:
    service.create(1)
    agent = service.start("a", "--health", "http:/health", "--health-interval", "50ms")
    pid = request(agent.port, "/echo/k").json()["pid"]
    if fate == "exits":
        assert request(agent.port, "/crash/k").headers["mesh-cause"] == "broken"
    elif fate == "gets sick":
        (service.folder / f"sick-{pid}").touch()
    else:
        agent.stop()
        wait_for(lambda: describe(service).health == "stopped")
        agent = service.launch("b", command=["false"])
    assert agent.process.wait(PATIENCE) != 0
    assert describe(service).peers.dead == 1
    wait_for(lambda: service.shards()[0].serving.state == v1.Serving.UNSERVED)
