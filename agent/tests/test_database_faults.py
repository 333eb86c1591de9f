"""No acknowledged write is lost, whatever happens to the machine that owns a key, or to its disk."""

import os
import signal
import socket
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
from agents import HOST, Agent, needs, request
from devmesh import PATIENCE, wait_for
from store_front import Trap
from stores import (
    Sites,
    folder_of,
    is_acknowledged,
    make_database,
    notes,
    try_upload,
    try_write,
    upload,
    wait_for_notes,
    write,
)

# The call to the store that ends each step, in a run that writes and then falls asleep.
STEPS = {
    "listed": "LIST keys/k/",
    "reserved": r"PUT keys/k/pieces/\d+\.reserved\.",
    "restored": "GET keys/k/",
    "pinned": r"PUT keys/k/pieces/\d+/",
    "uploaded": "PUT keys/k/data/",
    "synced": r"PUT keys/k/pieces/.*\.change\.",
    "indexed": r"PUT keys/k/pieces/.*\.index\.",
    "deleting": r"DELETE .*keys/k/pieces/\d+/",
}
# A write of this size needs objects beside its piece.
LARGE = "padding=2500000"
# The agent is killed, or it is frozen until the next owner has written.
FATES = ["lost", "frozen"]


def start_victim(sites: Sites, *flags: str) -> Agent:
    """Returns the owner of a key that another machine has written."""
    first = sites.start_owner("a")
    write(first, "one", query="padding=100000")
    # The next run makes this data needless, so that there is something to delete.
    upload(first, "draft", os.urandom(100_000))
    upload(first, "draft", b"")
    return sites.replace(first, "b", "--idle", "200ms", "--lease", "3s", *flags, habit="late")


def set_trap(sites: Sites, pattern: str, fate: str) -> Trap:
    """A frozen machine's write arrives late, and so does the response to its read."""
    return sites.fronts["b"].trap(pattern, is_after_effect=fate == "lost" or pattern.startswith(("LIST", "GET")))


def fail_over(sites: Sites, victim: Agent, fate: str) -> Agent:
    if fate == "lost":
        sites.lose_machine("b", victim)
    else:
        victim.process.send_signal(signal.SIGSTOP)
    return sites.start_owner("c")


def thaw(sites: Sites, victim: Agent, trap: Trap) -> None:
    """Returns once the held call has reached the store, and a frozen agent has finished its run."""
    trap.release()
    if victim.process.poll() is None:
        victim.process.send_signal(signal.SIGCONT)
        wait_for(lambda: victim.metric("awake_keys") == 0)
        sites.fronts["b"].wait_for_look_at_orders()


@needs("seaweedfs")
@pytest.mark.parametrize("fate", FATES)
@pytest.mark.parametrize("step", STEPS)
@pytest.mark.long
def test_machine_fails_at_a_step_of_a_run(sites: Sites, step: str, fate: str) -> None:
    victim = start_victim(sites, *(("--history", "5s") if step == "deleting" else ()))
    trap = set_trap(sites, STEPS[step], fate)
    with ThreadPoolExecutor(1) as client:
        second = client.submit(is_acknowledged, victim, "two", query=LARGE)
        trap.wait()
        successor = fail_over(sites, victim, fate)
        write(successor, "three")
        before = notes(successor)
        thaw(sites, victim, trap)

    # A write that was not acknowledged may last. A thawed agent may pass a request on to the new owner.
    seen = notes(successor)
    assert seen[: len(before)] == before
    assert sorted(seen) in [["one", "three", "two"]] + ([] if second.result() else [["one", "three"]])
    assert sites.stored_notes() == seen


@needs("seaweedfs")
@pytest.mark.parametrize("fate", FATES)
@pytest.mark.parametrize("call", [STEPS["indexed"], "DELETE orders/k/"], ids=["taken", "removed"])
@pytest.mark.long
def test_put_is_taken_once_if_its_machine_fails(sites: Sites, tmp_path: Path, call: str, fate: str) -> None:
    victim = start_victim(sites)
    trap = set_trap(sites, call, fate)
    with ThreadPoolExecutor(1) as operator:
        put = operator.submit(sites.cli, "put", "k", make_database(tmp_path / "old.db", "imported"), "--yes")
        trap.wait()
        successor = fail_over(sites, victim, fate)
        put.result()

    write(successor, "later")
    thaw(sites, victim, trap)
    sites.fronts["c"].wait_for_look_at_orders()
    assert notes(successor) == sites.stored_notes() == ["imported", "later"]


@needs("seaweedfs")
@pytest.mark.parametrize("kind", ["events", "socket"])
def test_neither_a_read_nor_a_message_shows_a_write_before_it_is_stored(sites: Sites, kind: str) -> None:
    agent = sites.start_owner("a")
    write(agent, "one")
    upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\n" if kind == "socket" else ""
    with socket.create_connection((HOST, agent.port), PATIENCE) as stream, ThreadPoolExecutor(2) as clients:
        stream.sendall(f"GET /{kind}/k HTTP/1.1\r\nHost: h\r\n{upgrade}\r\n".encode())
        read_until(stream, b"one\n")

        trap = sites.fronts["a"].trap(STEPS["synced"])
        writing = clients.submit(write, agent, "two")
        trap.wait()
        reading = clients.submit(notes, agent)
        wait_for(lambda: agent.metric("running_requests") == 2)
        stream.settimeout(0.5)
        with pytest.raises(TimeoutError):
            read_until(stream, b"two\n")
        assert not writing.done()
        assert not reading.done()

        trap.release()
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


@needs("seaweedfs")
def test_failed_last_sync_keeps_the_folder_and_is_reported(sites: Sites) -> None:
    agent = sites.start_owner("a", "--drain", "3s")
    write(agent, "one")
    sites.fronts["a"].fault = "403 AccessDenied"
    with closing(sqlite3.connect(folder_of(agent) / "data.db", isolation_level=None)) as database:
        database.execute("INSERT INTO notes VALUES ('unstored', NULL)")

    assert agent.stop() == 1
    sites.service.wait_for_finding("after its last response may not be stored")
    with closing(sqlite3.connect(sites.folders("a") / "unsaved/k/data.db")) as kept:
        assert kept.execute("SELECT count(*) FROM notes").fetchone() == (2,)
    assert sites.stored_notes() == ["one"]


def give_small_disk(sites: Sites, name: str, size: str) -> None:
    """Later agents run in a mount namespace of their own, in which this machine's disk is a tmpfs."""
    sites.disk(name).mkdir()
    script = f'mount -t tmpfs -o size={size} tmpfs "$0" && exec "$@"'
    sites.service.prefix += ["unshare", "-m", "--propagation", "private", "sh", "-c", script, str(sites.disk(name))]


@needs("mounts")
@pytest.mark.long
def test_full_disk_acknowledges_nothing_that_is_not_stored(local_sites: Sites) -> None:
    give_small_disk(local_sites, "a", "64m")
    agent = local_sites.start_owner("a", "--hold", "3s")
    write(agent, "one")
    write(agent, "one", key="other")
    film = Path(f"/proc/{agent.process.pid}/root{folder_of(agent)}/film")

    # The upload fits on the disk, and the agent's copy of it does not.
    failed = try_upload(agent, "film", os.urandom(48_000_000))
    assert (failed.status, b"space left" in failed.body) == (502, True), failed.body
    write(agent, "two", key="other")
    assert local_sites.stored_notes() == ["one"]

    film.unlink()
    assert wait_for_notes(agent) == ["one"]
    write(agent, "two")
    assert local_sites.stored_notes() == ["one", "two"]


@needs("mounts")
@pytest.mark.long
def test_folder_that_does_not_fit_on_the_disk_is_not_called_damaged(local_sites: Sites) -> None:
    first = local_sites.start_owner("a")
    write(first, "large", query="padding=6000000")
    assert first.stop() == 0

    give_small_disk(local_sites, "b", "3m")
    agent = local_sites.start_owner("b")
    refused = request(agent.port, "/notes/k")
    assert (refused.status, b"space left" in refused.body, b"damaged" in refused.body) == (503, True, False), refused
    write(agent, "one", key="other")
    assert local_sites.stored_notes() == ["large"]


@pytest.mark.long
def test_folder_beyond_a_limit_fails_only_its_key_and_only_meanwhile(local_sites: Sites) -> None:
    agent = local_sites.start_owner("a", "--hold", "3s")
    write(agent, "one")
    # The path inside the folder has 4,015 bytes.
    folder, names = os.open(folder_of(agent), os.O_DIRECTORY), ["d" * 250] * 16
    try:
        for depth in range(1, len(names) + 1):
            os.mkdir("/".join(names[:depth]), dir_fd=folder)
        failed = try_write(agent, "two")
        assert (failed.status, b"4,000" in failed.body.replace(b"4000", b"4,000")) == (502, True), failed.body
        write(agent, "one", key="other")
        os.rmdir("/".join(names), dir_fd=folder)
    finally:
        os.close(folder)

    assert wait_for_notes(agent) == local_sites.stored_notes() == ["one", "two"]
