"""Clients that are numerous, slow or paused harm no other client, at either hop."""

import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import grpc
import pytest
from agents import Agent, Service, needs, request
from calls import (
    WAIT_S,
    begin_download,
    begin_upload,
    echo,
    echo_grpc,
    grpc_service,
    open_channel,
    open_websocket,
)
from devmesh import PATIENCE, wait_for

STALLED = 24
# Larger than a stream's window, so it needs a connection that still flows.
BODY = os.urandom(3 << 20)
CHUNK = bytes(1 << 16)


def wait_for_stall(progress: Callable[[], int]) -> None:
    """Waits until all buffers on the way are full."""

    def is_stalled() -> bool:
        before = progress()
        time.sleep(0.3)
        return progress() == before

    wait_for(is_stalled, WAIT_S)


@contextmanager
def bounded_memory(*agents: Agent) -> Iterator[None]:
    """Allows 2 MiB for each stalled transfer."""
    before = [agent.peak_memory_mib() for agent in agents]
    yield
    assert max(agent.peak_memory_mib() - mib for agent, mib in zip(agents, before, strict=True)) < 2 * STALLED


def open_watches(channels: list[Any]) -> list[Any]:
    watches = [channel.unary_stream("/Watch/k")(b"", timeout=PATIENCE) for channel in channels]
    assert {next(watch) for watch in watches} == {b"open"}
    return watches


@needs("typescript")
@pytest.mark.long
def test_210_forwarded_watches_and_their_cancellation_harm_no_other_call(service: Service) -> None:
    _, other = service.pair(command=grpc_service(service))
    bystander = open_channel(service, other.port)
    (lasting,) = open_watches([bystander])
    for count in (10, 1):
        channels = [open_channel(service, other.port) for _ in range(count)]
        watches = open_watches(channels * (210 // count))
        echo_grpc(bystander)
        echo_grpc(channels[0])
        assert all(watch.is_active() for watch in watches)
        # These are cancelled while they are still on their way.
        watches += [channels[0].unary_stream("/Watch/k")(b"") for _ in range(100)]
        for channel in channels:
            channel.close()
        echo_grpc(bystander)
    assert lasting.is_active()


@needs("typescript")
@pytest.mark.long
def test_service_with_4_streams_per_connection_gets_a_burst_of_watches_and_further_calls(service: Service) -> None:
    agents = service.pair(command=grpc_service(service, "4"))
    channels = [open_channel(service, agent.port) for agent in agents]
    watches = open_watches(channels * 15)
    for channel in channels:
        echo_grpc(channel)
    assert all(watch.is_active() for watch in watches)


@needs("typescript")
@pytest.mark.long
def test_paused_grpc_downloads_delay_no_other_call_and_can_resume(service: Service) -> None:
    owner, other = service.pair(command=grpc_service(service))

    def download(agent: Agent, messages: int) -> Any:
        call = open_channel(service, agent.port).unary_stream("/Download/k")(b"", timeout=PATIENCE)
        assert all(next(call) == CHUNK for _ in range(messages))
        return call

    with bounded_memory(owner, other):
        paused = [download(other, 1) for _ in range(STALLED)]
        wait_for_stall(lambda: (service.folder / "progress").stat().st_size)
        for agent in (owner, other):
            download(agent, 50).cancel()
    assert all(next(paused[0]) == CHUNK for _ in range(200))


@needs("typescript")
@pytest.mark.long
def test_grpc_uploads_that_the_service_does_not_read_delay_no_other_call(service: Service) -> None:
    owner, other = service.pair(command=grpc_service(service))
    channel = open_channel(service, other.port)
    sent: list[None] = []

    def chunks() -> Iterator[bytes]:
        while True:
            sent.append(None)
            yield CHUNK

    with bounded_memory(owner, other):
        uploads = [channel.stream_unary("/Gated/k").future(chunks()) for _ in range(STALLED)]
        wait_for(lambda: len(service.lines("gated")) == STALLED)
        wait_for_stall(lambda: len(sent))
        # A gateway puts several clients on one connection, so the uploads' own must flow too.
        for entry in (open_channel(service, owner.port), open_channel(service, other.port), channel):
            echo_grpc(entry, BODY)
    assert all(upload.is_active() for upload in uploads)


@pytest.mark.long
def test_paused_http_downloads_and_unread_uploads_delay_no_other_request(service: Service) -> None:
    owner, other = service.pair()
    with bounded_memory(owner, other):
        downloads = [begin_download(service, other.port, "/zeros/k", Chunks="100000") for _ in range(STALLED // 2)]
        uploads = [begin_upload(service, other.port, "/gated/k", 1 << 30).sock for _ in range(STALLED // 2)]
        sent: list[int] = []

        def fill() -> int:
            for upload in uploads:
                upload.setblocking(False)
                with suppress(BlockingIOError):
                    while True:
                        sent.append(upload.send(CHUNK))
            return sum(sent)

        wait_for_stall(fill)
        for agent in (owner, other):
            echo(service, "http", agent.port, BODY)
    assert len(downloads[0].read(32 << 20)) == 32 << 20


def test_request_beyond_max_requests_is_refused_at_once_and_streams_do_not_count(service: Service) -> None:
    owner, other = service.pair("--max-requests", "3", "--streams", "POST:/poll")
    begin_download(service, other.port, "/events/k")
    open_websocket(service, other.port)
    begin_upload(service, other.port, "/poll/k", 1)
    wait_for(lambda: len(service.lines("polls")) == 2)
    running = [begin_upload(service, agent.port, "/gated/k", 1) for agent in (owner, other, other)]
    wait_for(lambda: len(service.lines("gated")) == 3)
    for agent in (owner, other):
        held = agent.metric("held_requests_total")
        refusal = request(agent.port, "/count/k", b"")
        assert (refusal.status, refusal.headers["retry-after"]) == (503, "1")
        assert b"--max-requests" in refusal.body
        assert agent.metric("held_requests_total") == held
    (service.folder / "gate").touch()
    assert [connection.getresponse().status for connection in running] == [200] * 3
    assert request(other.port, "/count/k", b"").json()["value"] == 1


@needs("typescript")
@pytest.mark.long
def test_grpc_call_beyond_max_requests_is_unavailable_until_another_is_cancelled(service: Service) -> None:
    _, other = service.pair("--max-requests", "1", command=grpc_service(service))
    channel = open_channel(service, other.port)
    (watch,) = open_watches([channel])
    running = channel.unary_unary("/Gated/k").future(b"")
    wait_for(lambda: service.lines("gated"))
    call = channel.unary_unary("/Echo/k")
    assert call.future(b"", timeout=WAIT_S).code() == grpc.StatusCode.UNAVAILABLE
    running.cancel()
    wait_for(lambda: call.future(b"", timeout=WAIT_S).code() == grpc.StatusCode.OK, WAIT_S)
    assert watch.is_active()
