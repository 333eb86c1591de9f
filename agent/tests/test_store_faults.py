"""The store is away, slow or refuses, its calls arrive late and twice, and it has objects of others."""

import os
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from agents import Agent, needs, request
from devmesh import wait_for
from stores import (
    CREDENTIALS,
    S3Server,
    Sites,
    is_acknowledged,
    make_database,
    notes,
    process_of,
    run_databases,
    try_write,
    upload,
    wait_until_asleep,
    write,
)

pytestmark = [needs("seaweedfs"), pytest.mark.long]

KEYS = [f"key-{number}" for number in range(12)]
SERVED_WITHIN_S = 10


def wait_for_write(agent: Agent, key: str) -> None:
    """Each attempt has a text of its own, because one that has failed may last."""
    wait_for(lambda: is_acknowledged(agent, f"after {os.urandom(4).hex()}", key))


@pytest.mark.parametrize(
    ("fault", "cause", "uplink_bytes_per_s"),
    [
        ("away", b"the store: ", 0),
        ("hangs", b"responded", 0),
        ("503 SlowDown", b"SlowDown", 0),
        ("403 InvalidAccessKeyId", b"InvalidAccessKeyId", 0),
        ("507 StorageFull", b"StorageFull", 0),
        ("away", b"the store: ", 1_000_000),
        ("hangs", b"responded", 1_000_000),
    ],
    ids=["away", "hangs", "throttles", "refuses", "full", "away-slow-uplink", "hangs-slow-uplink"],
)
def test_failing_store_fails_requests_with_the_cause_and_all_keys_return_with_it(
    sites: Sites, fault: str, cause: bytes, uplink_bytes_per_s: int
) -> None:
    # Behind the slow uplink, the keys would need 18 s to upload themselves whole.
    padding = f"padding={1_500_000 if uplink_bytes_per_s else 0}"
    awake, asleep = KEYS[:9], KEYS[9:]
    with ThreadPoolExecutor(len(KEYS)) as clients:
        first = sites.start_owner("a")
        for key in KEYS:
            write(first, "one", key, padding)
        assert first.stop() == 0
        agent, front = sites.start_owner("b"), sites.fronts["b"]
        for key in awake:
            write(agent, "two", key)

        front.fault, front.uplink_bytes_per_s = fault, uplink_bytes_per_s
        queries = {KEYS[0]: "padding=3000000"}
        failed = list(clients.map(lambda key: try_write(agent, "unsure", key, queries.get(key, "")), KEYS))
        front.fault, returned_at = "", time.monotonic()
        list(clients.map(lambda key: wait_for_write(agent, key), KEYS))
        assert time.monotonic() - returned_at < SERVED_WITHIN_S

    assert front.faults_fired > 0
    for key, reply in zip(KEYS, failed, strict=True):
        assert (reply.status, cause in reply.body) == (502 if key in awake else 503, True), (key, reply.body)
    for key in (awake[0], awake[-1], asleep[0]):
        assert notes(agent, key)[0] == "one"
        assert sites.stored_notes(key) == notes(agent, key)

    assert agent.metric("sync_failures_total") > 0
    sites.wait_for_finding("SYNCS_FAILING")
    told = agent.log.read_bytes() + b"".join(reply.body for reply in failed)
    assert CREDENTIALS["AWS_ACCESS_KEY_ID"].encode() not in told


def test_large_write_behind_a_slow_uplink_is_uploaded_once_while_other_keys_are_served(sites: Sites) -> None:
    agent, front = sites.start_owner("a", "--hold", "60s"), sites.fronts["a"]
    film, served = os.urandom(4_000_000), 0
    write(agent, "first", key="other")

    front.uplink_bytes_per_s = 300_000
    with ThreadPoolExecutor(1) as client:
        uploading = client.submit(upload, agent, "film", film)
        wait_for(lambda: (sites.dir_on("a") / "film").exists())
        while not uploading.done():
            write(agent, str(served), key="other")
            served += 1
        uploading.result()

    assert served > 3
    assert len(film) < sum(len(call.body) for call in front.seen("PUT keys/k/")) < 1.1 * len(film)
    assert agent.metric("sync_failures_total") == 0
    assert (sites.stored_folder() / "film").read_bytes() == film


def test_agent_uploads_at_most_eight_large_objects_at_once_and_sends_them_again_if_they_hang(sites: Sites) -> None:
    agent, front = sites.start_owner("a", "--hold", "60s"), sites.fronts["a"]
    keys = KEYS[:3]
    front.faulty_calls, front.fault = "PUT keys/[^/]*/data/", "hangs"

    def large_objects() -> set[str]:
        return {call.summary for call in front.seen(front.faulty_calls)}

    with ThreadPoolExecutor(len(keys)) as clients:
        uploads = [clients.submit(upload, agent, "film", os.urandom(6_000_000), key) for key in keys]
        wait_for(lambda: len(large_objects()) >= 8)
        write(agent, "small", key="other")
        front.wait_for_look_at_orders()
        assert len(large_objects()) == 8

        # The calls that hang now stay so.
        front.fault, returned_at = "", time.monotonic()
        for one in uploads:
            one.result()
        assert time.monotonic() - returned_at < SERVED_WITHIN_S


def test_upload_that_hangs_while_the_store_responds_does_not_fail_its_request(sites: Sites) -> None:
    agent, film = sites.start_owner("a"), os.urandom(3_000_000)
    write(agent, "first")
    trap = sites.fronts["a"].trap("PUT keys/k/data/")

    upload(agent, "film", film)
    assert trap.caught.is_set()
    assert not trap.took_effect.is_set()
    assert (sites.stored_folder() / "film").read_bytes() == film


def test_agent_starts_while_its_store_is_away(sites: Sites) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        agent = sites.start_owner("a", url=sites.url_at(closed.getsockname()[1]))
        refused = request(agent.port, "/notes/k")
    assert (refused.status, b"Connection refused" in refused.body) == (503, True), refused.body


def test_slow_syncs_show_in_the_status(sites: Sites) -> None:
    agent = sites.start_owner("a")
    trap = sites.fronts["a"].trap(r"PUT keys/k/pieces/\d+/")
    with ThreadPoolExecutor(1) as client:
        reading = client.submit(process_of, agent)
        trap.wait()
        with pytest.raises(TimeoutError):
            reading.result(3)
        trap.release()
    sites.wait_for_finding("SYNCS_SLOW")


def test_upload_that_arrives_after_its_repetition_and_later_writes_changes_nothing(sites: Sites) -> None:
    agent = sites.start_owner("a", "--hold", "30s")
    write(agent, "one")
    trap = sites.fronts["a"].trap("PUT keys/k/pieces/")
    write(agent, "two")
    trap.wait()
    write(agent, "three")

    trap.release()
    sites.lose_machine("a", agent)
    assert notes(sites.start_owner("b")) == ["one", "two", "three"]


@pytest.mark.parametrize("history", ["7d", "5s"])
def test_every_call_may_arrive_again_later_even_that_of_a_put(sites: Sites, tmp_path: Path, history: str) -> None:
    first = sites.start_owner("a", "--idle", "200ms", "--history", history)
    write(first, "replaced", query="padding=1500000")
    database = make_database(tmp_path / "old.db", "imported", padding=1_500_000)
    put = run_databases(sites.url_with_front("operator"), "put", "k", database, "--yes")
    assert put.returncode == 0, put.stderr
    write(first, "one")
    wait_until_asleep(first)
    if history == "5s":
        wait_for(lambda: sites.fronts["a"].seen("DELETE .*keys/k/data/"))

    agent, front = sites.replace(first, "b", "--history", history), sites.fronts["b"]
    texts = [str(number) for number in range(20)]
    for text in texts:
        write(agent, text)
    pid = process_of(agent)["pid"]

    # In reverse, each object arrives after its deletion.
    calls = [call for name in ("operator", "a", "b") for call in sites.fronts[name].seen("PUT|DELETE")]
    assert any(call.matches("PUT orders/k/") for call in calls)
    for call in reversed(calls):
        assert front.deliver(call)[0] < 300, call
    front.wait_for_look_at_orders()

    assert process_of(agent)["pid"] == pid
    write(agent, "last")
    sites.lose_machine("b", agent)
    assert notes(sites.start_owner("c")) == ["imported", "one", *texts, "last"]


STRAY_FOLDERS = ["", "identity/", "users/", "puts/", "puts/k/", "orders/", "orders/k/", "keys/", "keys/k/"]
STRAY_FOLDERS += ["keys/k/pieces/", "keys/k/pieces/0000000000/", "keys/k/data/", "keys/k/given/", "keys/new/pieces/"]
STRAY_NAMES = [".keep", "0", "README.txt", "zz/copy of 1.2.index.3", "Thumbs.db"]


@pytest.mark.parametrize("kind", ["sites", "local_sites"])
def test_objects_of_others_are_ignored(
    request: pytest.FixtureRequest, s3_server: S3Server, tmp_path: Path, kind: str
) -> None:
    sites: Sites = request.getfixturevalue(kind)
    for name in (folder + name for folder in STRAY_FOLDERS for name in STRAY_NAMES):
        if sites.s3_port:
            assert s3_server.put(f"{sites.service.name}/{name}".replace(" ", "%20"), b"stray")
        else:
            (sites.store_folder / name).parent.mkdir(parents=True, exist_ok=True)
            (sites.store_folder / name).write_bytes(b"stray")

    agent = sites.start_owner("a")
    write(agent, "replaced")
    sites.cli("put", "k", make_database(tmp_path / "old.db", "imported"), "--yes")
    write(agent, "one")
    sites.lose_machine("a", agent)

    successor = sites.start_owner("b")
    assert [line.split()[0] for line in sites.cli("list").splitlines()[1:]] == ["k"]
    assert notes(successor) == ["imported", "one"]
    assert notes(successor, "new") == []
    assert successor.metric("sync_failures_total") == 0


def test_credentials_that_may_not_delete_serve_all_keys_and_raise_a_finding(sites: Sites, tmp_path: Path) -> None:
    url, front = sites.url_with_front("a"), sites.fronts["a"]
    front.faulty_calls, front.fault = "DELETE", "403 AccessDenied"
    agent = sites.start_owner("a", url=url)
    write(agent, "replaced")
    sites.wait_for_finding("DELETIONS_REFUSED")
    assert "AccessDenied" in agent.log.read_text()

    put = run_databases(url, "put", "k", make_database(tmp_path / "old.db", "imported"), "--yes")
    assert put.returncode == 0, put.stderr
    write(agent, "one")
    pid = process_of(agent)["pid"]
    front.wait_for_look_at_orders()
    assert front.seen("DELETE orders/k/")
    assert (notes(agent), process_of(agent)["pid"]) == (["imported", "one"], pid)

    # The order is still in the store when the next owner wakes the key.
    sites.lose_machine("a", agent)
    successor = sites.start_owner("b", url=url)
    write(successor, "two")
    front.wait_for_look_at_orders()
    assert notes(successor) == sites.stored_notes() == ["imported", "one", "two"]
