"""No acknowledged write is lost, whatever happens to the store, to Litestream, to the disk or to the agent."""

import os
import signal
import socket
import sqlite3
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from http.client import HTTPException
from pathlib import Path

import pytest
from agents import HOST, Agent, needs, request
from devmesh import PATIENCE, wait_for
from stores import (
    CREDENTIALS,
    Sites,
    litestream_of,
    make_database,
    notes,
    process_of,
    try_write,
    wait_until_asleep,
    write,
)

pytestmark = [needs("litestream"), needs("seaweedfs")]


def is_piece(number: int) -> Callable[[str], bool]:
    return lambda call: call.startswith("PUT") and f"/0000/{number:016x}-" in call


def is_upload(call: str) -> bool:
    return call.startswith("PUT") and "/0000/" in call


def is_acknowledged(agent: Agent, text: str) -> bool:
    with suppress(OSError, HTTPException):
        return try_write(agent, text).status == 200
    return False


def wait_for_notes(agent: Agent) -> list[str]:
    wait_for(lambda: request(agent.port, "/notes/k").status == 200)
    return list(notes(agent))


# The call to the store that ends each rule's step, in a key's second run.
STEPS: dict[str, Callable[[str], bool]] = {
    "listed": lambda call: call.startswith("GET") and "prefix=" in call and "keys" in call,
    "reserved": lambda call: call.startswith("PUT") and "/reserved-" in call,
    "restored": lambda call: call.startswith("GET") and call.endswith(".ltx"),
    "uploaded": is_piece(1),
    "marked": lambda call: call.startswith("PUT") and call.endswith("/ready"),
    "pruned": lambda call: call.startswith("POST") and "delete" in call,
    "synced": is_piece(2),
}


@pytest.mark.parametrize("step", STEPS)
@pytest.mark.long
def test_machine_is_lost_after_a_step(sites: Sites, step: str) -> None:
    agent = sites.start_owner("a", "--idle", "200ms")
    write(agent, "one")
    wait_until_asleep(agent)

    trap = sites.fronts["a"].trap(STEPS[step], is_after_effect=True)
    with ThreadPoolExecutor(1) as client:
        second = client.submit(is_acknowledged, agent, "two")
        trap.wait()
        sites.lose_machine("a", agent)

    successor = sites.start_owner("b")
    write(successor, "three")
    assert notes(successor) in ([["one", "two", "three"]] + ([] if second.result() else [["one", "three"]]))


@pytest.mark.parametrize("step", ["reserved", "marked", "synced"])
@pytest.mark.long
def test_frozen_machine_takes_its_step_after_the_next_owner_has_written(sites: Sites, step: str) -> None:
    frozen = sites.start_owner("a", "--idle", "200ms", "--lease", "3s")
    successor = sites.start("b")
    write(frozen, "one")
    wait_until_asleep(frozen)

    trap = sites.fronts["a"].trap(STEPS[step])
    with ThreadPoolExecutor(1) as client:
        late = client.submit(is_acknowledged, frozen, "late")
        trap.wait()
        frozen.process.send_signal(signal.SIGSTOP)
        sites.service.wait_for_owners(successor)
        write(successor, "two")

        trap.released.set()
        frozen.process.send_signal(signal.SIGCONT)

    # The thawed agent may pass a request that its service has not seen on to the new owner.
    seen = notes(successor)
    assert seen == (["one", "two", "late"] if late.result() else ["one", "two"])
    assert sites.stored_notes() == seen


@pytest.mark.parametrize("kind", ["events", "socket"])
def test_neither_a_read_nor_a_message_shows_a_write_before_it_is_stored(sites: Sites, kind: str) -> None:
    agent = sites.start_owner("a")
    write(agent, "one")
    upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\n" if kind == "socket" else ""
    with socket.create_connection((HOST, agent.port), PATIENCE) as stream, ThreadPoolExecutor(2) as clients:
        stream.sendall(f"GET /{kind}/k HTTP/1.1\r\nHost: h\r\n{upgrade}\r\n".encode())
        read_until(stream, b"one\n")

        trap = sites.fronts["a"].trap(is_upload)
        writing = clients.submit(write, agent, "two")
        trap.wait()
        reading = clients.submit(notes, agent)
        wait_for(lambda: agent.metric("running_requests") == 2)
        stream.settimeout(0.5)
        with pytest.raises(TimeoutError):
            read_until(stream, b"two\n")
        assert not writing.done()
        assert not reading.done()

        trap.released.set()
        stream.settimeout(PATIENCE)
        read_until(stream, b"two\n")
        assert reading.result() == ["one", "two"]
        writing.result()


def read_until(stream: socket.socket, text: bytes) -> None:
    received = b""
    while text not in received:
        piece = stream.recv(4_096)
        assert piece, received
        received += piece


@pytest.mark.parametrize(
    ("fault", "cause"),
    [
        ("away", b"the store: "),
        ("slow", b"within"),
        ("403 InvalidAccessKeyId", b"InvalidAccessKeyId"),
        ("507 StorageFull", b"StorageFull"),
    ],
)
@pytest.mark.long
def test_failing_store_fails_requests_with_the_cause_until_it_returns(sites: Sites, fault: str, cause: bytes) -> None:
    agent = sites.start_owner("a", "--idle", "1s")
    write(agent, "asleep", key="other")
    wait_until_asleep(agent)
    write(agent, "one")

    front = sites.fronts["a"]
    front.fault = fault
    with ThreadPoolExecutor(2) as clients:
        waking = clients.submit(request, agent.port, "/notes/other")
        failed = try_write(agent, "two")
        refused = waking.result()
    front.fault = ""
    assert front.faults_fired > 0
    assert (failed.status, cause in failed.body) == (502, True), failed.body
    assert (refused.status, cause in refused.body) == (503, True), refused.body

    assert wait_for_notes(agent)[0] == "one"
    write(agent, "three")
    wait_for(lambda: request(agent.port, "/notes/other").status == 200)
    assert notes(agent, "other") == ["asleep"]
    assert sites.stored_notes() == notes(agent)

    assert agent.metric("sync_failures_total") > 0
    wait_for(lambda: f"{sites.service.name} could not store or fetch" in status(sites))
    told = agent.log.read_bytes() + failed.body + refused.body
    assert CREDENTIALS["AWS_ACCESS_KEY_ID"].encode() not in told


def status(sites: Sites) -> str:
    return str(sites.service.admin.get_status().findings)


@pytest.mark.long
def test_agent_starts_while_its_store_is_away(sites: Sites) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        agent = sites.start_owner("a", url=sites.url_at(closed.getsockname()[1]))
        refused = request(agent.port, "/notes/k")
    assert (refused.status, b"Connection refused" in refused.body) == (503, True), refused.body


@pytest.mark.long
def test_slow_syncs_show_in_the_status(sites: Sites) -> None:
    agent = sites.start_owner("a")
    trap = sites.fronts["a"].trap(is_upload)
    with ThreadPoolExecutor(1) as client:
        reading = client.submit(notes, agent)
        trap.wait()
        with pytest.raises(TimeoutError):
            reading.result(3)
        trap.released.set()
    wait_for(lambda: f"the writes of {sites.service.name} wait long" in status(sites))


def test_failed_last_sync_keeps_the_folder_and_is_reported(sites: Sites) -> None:
    agent = sites.start_owner("a", "--drain", "3s")
    write(agent, "one")
    sites.fronts["a"].fault = "403 AccessDenied"
    with closing(sqlite3.connect(Path(process_of(agent)["folder"]) / "data.db", isolation_level=None)) as database:
        database.execute("INSERT INTO notes VALUES ('unstored', NULL)")

    assert agent.stop() == 1
    sites.service.wait_for_finding("no acknowledged write is lost")
    with closing(sqlite3.connect(sites.disk("a") / "unsaved/k/data.db")) as kept:
        assert kept.execute("SELECT count(*) FROM notes").fetchone() == (2,)
    assert sites.stored_notes() == ["one"]


@pytest.mark.long
def test_writes_are_stored_while_litestream_keeps_dying(local_sites: Sites) -> None:
    agent = local_sites.start_owner("a")
    written = []
    for round_number in range(4):
        written.append(str(round_number))
        write(agent, written[-1], query="padding=5000000")
        os.kill(litestream_of(local_sites, "a"), signal.SIGKILL)
    write(agent, "last")
    local_sites.lose_machine("a", agent)
    assert local_sites.stored_notes() == [*written, "last"]


@needs("mounts")
@pytest.mark.long
def test_full_disk_acknowledges_nothing_that_is_not_stored(local_sites: Sites) -> None:
    disk = local_sites.disk("a")
    disk.mkdir()
    script = 'mount -t tmpfs -o size=3m tmpfs "$0" && exec "$@"'
    local_sites.service.prefix += ["unshare", "-m", "--propagation", "private", "sh", "-c", script, str(disk)]
    agent = local_sites.start_owner("a", "--hold", "3s")
    write(agent, "one")

    # The commit fits on the disk, and Litestream's copy of it does not.
    failed = try_write(agent, "large", query="padding=2000000")
    assert (failed.status, b"space left" in failed.body) == (502, True), failed.body
    assert local_sites.stored_notes() == ["one"]


def cut_in_half(path: Path) -> None:
    path.write_bytes(path.read_bytes()[: path.stat().st_size // 2])


def change_a_byte(path: Path) -> None:
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 0xFF
    path.write_bytes(content)


@pytest.mark.parametrize(
    ("pattern", "index", "damage"),
    [
        ("0/*.ltx", 0, Path.unlink),
        ("0/*.ltx", 1, Path.unlink),
        ("0/*.ltx", -1, Path.unlink),
        ("0/*.ltx", 0, change_a_byte),
        ("0/*.ltx", -1, change_a_byte),
        ("0/*.ltx", -1, cut_in_half),
        ("ready", 0, Path.unlink),
        ("ready", 0, cut_in_half),
    ],
)
@pytest.mark.long
def test_damaged_copy_fails_only_its_key_until_a_put(
    local_sites: Sites, pattern: str, index: int, damage: Callable[[Path], object]
) -> None:
    agent = local_sites.start_owner("a", "--idle", "2s")
    for text in ("one", "two", "three"):
        write(agent, text, query="padding=3000")
    wait_until_asleep(agent)
    damage(sorted(local_sites.store_folder.rglob(pattern))[index])

    refused = request(agent.port, "/notes/k")
    assert (refused.status, b"is damaged" in refused.body) == (503, True), refused.body
    assert b"k: the key's copy in the store is damaged" in request(agent.admin, "/keys").body
    assert b"is damaged" in local_sites.run("get", "k", "-").stderr
    write(agent, "one", key="other")

    local_sites.cli("put", "k", make_database(local_sites.service.folder / "backup.db", "saved"), "--yes")
    assert wait_for_notes(agent) == ["saved"]
