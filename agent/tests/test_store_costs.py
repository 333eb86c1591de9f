"""What a key costs: the calls of a request and of a wake, the folder that a machine keeps, and the space of the history."""

import json
import os
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from agents import needs
from devmesh import wait_for
from stores import Sites, folder_of, notes, upload, wait_until_asleep, write


@needs("seaweedfs")
def test_lone_write_is_one_call_and_a_read_is_none(sites: Sites) -> None:
    agent, front = sites.start_owner("a"), sites.fronts["a"]
    write(agent, "first")

    for text in ("one", "two", "three"):
        front.calls.clear()
        write(agent, text)
        for _ in range(5):
            assert notes(agent)[-1] == text
        # An idle agent lists the orders, and tests its right to delete.
        calls = front.seen("(?!LIST orders|.* identity/probe)")
        assert [call.matches(r"PUT keys/k/pieces/.*\.change\.") for call in calls] == [True], calls


@needs("seaweedfs")
@pytest.mark.long
def test_wake_uploads_no_data_and_on_the_last_machine_downloads_none(sites: Sites) -> None:
    photo = os.urandom(5_000_000)
    first = sites.start_owner("a", habit="rollback")
    write(first, "one", query="padding=3000000")
    upload(first, "photo", photo)
    sites.lose_machine("a", first)

    def wake() -> int:
        """Returns the number of objects that the agent has fetched."""
        front = sites.fronts["b"]
        front.calls.clear()
        assert notes(agent) == ["one"]
        assert (folder_of(agent) / "photo").read_bytes() == photo
        wait_until_asleep(agent)
        assert {len(call.body) for call in front.seen("PUT keys/")} == {0}
        return len(front.seen("GET keys/"))

    agent = sites.start_owner("b", "--idle", "500ms", habit="rollback")
    assert wake() > 0
    assert wake() == 0

    assert agent.stop() == 0
    agent = sites.start_owner("b", "--idle", "500ms", habit="rollback")
    assert wake() == 0


@pytest.mark.long
def test_kept_folder_is_not_served_after_another_machine_has_written(local_sites: Sites) -> None:
    first, second = local_sites.start_owner("a"), local_sites.start("b")
    write(first, "one")
    local_sites.move(second)
    assert (local_sites.dir_on("a") / "data.db").exists()
    write(second, "two")

    local_sites.move(first)
    assert notes(first) == ["one", "two"]


def overwrite_and_keep_the_time(folder: Path) -> None:
    before = (folder / "page").stat()
    with (folder / "page").open("r+b") as file:
        file.write(b"forged")
    os.utime(folder / "page", ns=(before.st_atime_ns, before.st_mtime_ns))


CHANGES: dict[str, Callable[[Path], object]] = {
    "overwritten": overwrite_and_keep_the_time,
    "added": lambda folder: (folder / "deep/added").write_bytes(b"forged"),
    "deleted": lambda folder: (folder / "deep/page").unlink(),
}


@pytest.mark.parametrize("restarts", [False, True], ids=["agent-runs", "agent-restarts"])
@pytest.mark.long
def test_kept_folder_is_not_served_after_a_change_on_the_disk(local_sites: Sites, restarts: bool) -> None:
    agent = local_sites.start_owner("a", "--idle", "500ms", habit="late")
    for key in CHANGES:
        upload(agent, "page", b"stored", key)
        upload(agent, "deep/page", b"stored", key)
    wait_until_asleep(agent)

    if restarts:
        assert agent.stop() == 0
    for key, change in CHANGES.items():
        change(local_sites.dir_on("a", key))
    if restarts:
        agent = local_sites.start_owner("a", "--idle", "500ms", habit="late")

    for key in CHANGES:
        folder = folder_of(agent, key)
        files = {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}
        assert files == {"page": b"stored", "deep/page": b"stored"}, key


@pytest.mark.long
def test_folder_of_a_killed_agent_is_not_served_with_changes_that_the_store_lacks(local_sites: Sites) -> None:
    agent = local_sites.start_owner("a")
    write(agent, "one")
    folder = folder_of(agent)
    agent.process.kill()
    agent.process.wait()
    (folder / "unstored").touch()

    restarted = local_sites.start_owner("a")
    assert notes(restarted) == ["one"]
    assert not (folder_of(restarted) / "unstored").exists()


@pytest.mark.long
def test_history_is_deleted_after_its_period_and_each_key_stays_whole(local_sites: Sites) -> None:
    photo = os.urandom(1_500_000)
    first = local_sites.start_owner("a")
    upload(first, "photo", photo, "asleep")
    upload(first, "film", os.urandom(5_000_000), "asleep")
    upload(first, "film", b"cut", "asleep")

    def has_film(key: str) -> bool:
        paths = local_sites.objects(f"keys/{key}/**/*")
        try:
            return sum(path.stat().st_size for path in paths) > 5_000_000
        except FileNotFoundError:
            return True

    # This agent never wakes the first key.
    assert has_film("asleep")
    agent = local_sites.replace(first, "b", "--history", "5s")
    upload(agent, "photo", photo, "awake")
    upload(agent, "film", os.urandom(5_000_000), "awake")
    cut_at = time.monotonic()
    upload(agent, "film", b"cut", "awake")
    # A running key stores an index after about 128 pieces.
    texts = [str(number) for number in range(150)]
    for text in texts:
        write(agent, text, "awake")

    wait_for(lambda: not has_film("awake"))
    assert time.monotonic() - cut_at >= 5
    wait_for(lambda: not has_film("asleep"))
    local_sites.lose_machine("b", agent)

    successor = local_sites.start_owner("c")
    assert notes(successor, "awake") == texts
    for key in ("asleep", "awake"):
        folder = folder_of(successor, key)
        assert ((folder / "photo").read_bytes(), (folder / "film").read_bytes()) == (photo, b"cut")


@pytest.mark.long
def test_store_remembers_the_period_of_its_history_for_all_agents(local_sites: Sites) -> None:
    def remembered_ms() -> list[str]:
        return [path.name.split(".")[1] for path in local_sites.objects("identity/history.*")]

    def has_film() -> bool:
        return bool(local_sites.objects("keys/k/data/**/*"))

    # The owner's own period is short, and a later agent has been given a long one.
    owner = local_sites.start_owner("a", "--history", "1s", "--idle", "200ms")
    wait_for(lambda: remembered_ms() == ["1000"])
    later = local_sites.start("b", "--history", "30d")
    wait_for(lambda: remembered_ms() == [str(30 * 86_400_000)])
    assert later.stop() == 0

    local_sites.service.wait_for_owners(owner)
    upload(owner, "film", os.urandom(3_000_000))
    upload(owner, "film", b"cut")
    wait_until_asleep(owner)
    # The owner sweeps every second.
    with pytest.raises(AssertionError):
        wait_for(lambda: not has_film(), 5)
    assert owner.stop() == 0

    # An agent without the flag follows the store, here to a period that a test can wait for.
    [record] = local_sites.objects("identity/history.*")
    record.rename(record.with_name("history.1000.00000000"))
    local_sites.start_owner("c")
    wait_for(lambda: not has_film())
    assert remembered_ms() == ["1000"]


@pytest.mark.long
def test_folder_with_nearly_the_most_entries_is_stored(local_sites: Sites, tmp_path: Path) -> None:
    """A snapshot opens each file, and must not take that for a change."""
    for number in range(150):
        (tmp_path / f"many/{number}").mkdir(parents=True)
        for name in range(1_000):
            (tmp_path / f"many/{number}/{name}").touch()
    local_sites.cli("put", "k", tmp_path / "many")
    assert json.loads(local_sites.cli("list", "-o", "json"))["items"][0]["files"] == 150_000
