"""The commands of `mesh databases`, with and without a running service."""

import json
import os
import re
import shlex
import shutil
import signal
import sqlite3
import stat
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime, timedelta, timezone
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from agents import Agent, needs, request
from devmesh import PATIENCE, PROGRAMS, wait_for
from stores import Sites, folder_of, make_database, notes, run_databases, try_write, upload, write


def listed(sites: Sites, *arguments: str) -> list[dict[str, Any]]:
    items: list[dict[str, Any]] = json.loads(sites.cli(*arguments, "-o", "json"))["items"]
    return items


def assert_refused(result: subprocess.CompletedProcess[bytes], exit_code: int, cause: str) -> None:
    assert (result.returncode, cause in result.stderr.decode()) == (exit_code, True), result.stderr


def notes_in(path: Path) -> list[str]:
    with closing(sqlite3.connect(path)) as database:
        return [text for (text,) in database.execute("SELECT text FROM notes ORDER BY rowid")]


def content_of(folder: Path) -> dict[Path, object]:
    """Returns all that follows a key, for each entry."""

    def describe(path: Path) -> object:
        found = path.lstat()
        if stat.S_ISLNK(found.st_mode):
            return path.readlink()
        if stat.S_ISDIR(found.st_mode):
            return found.st_mode
        return (found.st_mode, found.st_nlink, found.st_mtime_ns, path.read_bytes())

    return {path.relative_to(folder): describe(path) for path in folder.rglob("*")}


def files_with(folder: Path, content: bytes) -> list[Path]:
    """Uses `grep`, which goes on if an agent deletes a file meanwhile."""
    found = subprocess.run(["grep", "-rlsF", content, folder], capture_output=True, check=False)
    return [Path(os.fsdecode(line)) for line in found.stdout.splitlines()]


@needs("seaweedfs")
def test_operator_lists_gets_and_puts_while_the_service_runs(sites: Sites, tmp_path: Path) -> None:
    imported = make_database(tmp_path / "my old.db", "imported")
    assert b"add --sqlite" in sites.run("put", "Ann", imported).stderr
    sites.cli("put", "Ann", "-", "--sqlite", "data.db", input=imported.read_bytes())
    assert "not started yet" in sites.cli("list")

    agent = sites.start_owner("a")
    write(agent, "one", key="Ann")
    write(agent, "one")
    upload(agent, "uploads/photo", b"pixels")
    assert sites.stored_notes("Ann") == ["imported", "one"]
    items = listed(sites, "list")
    assert [(item["key"], item["database"], item["waiting"]) for item in items] == [
        ("Ann", "data.db", False),
        ("k", "data.db", False),
    ]
    assert all(item["folderBytes"] >= item["bytes"] > 0 and item["writtenAt"].endswith("Z") for item in items)

    assert b"--yes" in sites.run("put", "k", imported).stderr
    assert b"data.db will stay" in sites.run("put", "k", imported, "--sqlite", "typo.db").stderr
    sites.cli("put", "k", imported, "--yes")
    write(agent, "two")
    sites.lose_machine("a", agent)
    agent = sites.start_owner("b")
    assert notes(agent) == ["imported", "two"]
    assert (folder_of(agent) / "uploads/photo").read_bytes() == b"pixels"
    assert_refused(sites.run("get", "unknown", tmp_path / "unknown.db"), 1, "no key unknown")


def test_put_refuses_what_is_no_whole_database(local_sites: Sites, tmp_path: Path) -> None:
    whole = make_database(tmp_path / "whole.db", "one")
    (tmp_path / "dump.sql").write_text("CREATE TABLE notes (text);" * 10)
    (tmp_path / "cut.db").write_bytes(whole.read_bytes()[:5_000])
    (tmp_path / "hole 100%?.db").write_bytes(whole.read_bytes()[:4_096].ljust(whole.stat().st_size, b"\0"))
    (tmp_path / "folder").mkdir()
    shutil.copy(whole, tmp_path / "open.db")
    with closing(sqlite3.connect(tmp_path / "open.db", isolation_level=None)) as database:
        database.executescript("PRAGMA journal_mode = WAL; INSERT INTO notes VALUES ('two', NULL)")
        for name, cause in [
            ("dump.sql", "no SQLite database"),
            ("cut.db", "end is missing"),
            ("hole 100%?.db", "it is damaged"),
            ("open.db", "`-wal`"),
            ("missing.db", "No such file"),
            ("folder", "is a folder"),
        ]:
            assert_refused(local_sites.run("put", "k", tmp_path / name, "--sqlite", "data.db"), 2, cause)


@pytest.mark.long
def test_put_points_out_a_new_key_and_an_unusual_name(local_sites: Sites, tmp_path: Path) -> None:
    imported = make_database(tmp_path / "old.db", "imported")
    agent = local_sites.start_owner("a")
    write(agent, "one")

    mistyped = local_sites.run("put", "new", imported, "--sqlite", "dta.db")
    assert_refused(mistyped, 6, "Other keys have data.db instead")
    assert "dta.db" not in local_sites.cli("list")

    assert "created the key new" in local_sites.cli("put", "new", imported, "--sqlite", "data.db")
    assert notes(agent, "new") == ["imported"]
    assert "created" not in local_sites.cli("put", "new", imported, "--yes")
    assert b"in as `acme`" in local_sites.run("put", "Acme", imported, "--sqlite", "data.db").stderr
    assert_refused(local_sites.run("release"), 6, "--yes")


@pytest.mark.long
@needs("seaweedfs")
def test_restore_undoes_a_wrong_delete_and_can_be_undone(sites: Sites) -> None:
    agent = sites.start_owner("a")
    write(agent, "one")
    write(agent, "two")
    [period] = listed(sites, "history", "k")
    good = period["lastWrittenAt"]
    assert good in sites.cli("history", "k")

    with closing(sqlite3.connect(folder_of(agent) / "data.db", isolation_level=None)) as database:
        database.execute("DELETE FROM notes")
    write(agent, "after")
    assert_refused(sites.run("restore", "k", "--at", good), 6, "--yes")
    assert notes(agent) == ["after"]

    undo = sites.cli("restore", "k", "--at", good, "--yes").splitlines()[-1]
    assert notes(agent) == ["one", "two"]
    write(agent, "three")

    *start, url, _, moment, key = shlex.split(undo.removeprefix("To undo it: "))
    assert (start, url) == (["mesh", "databases", "restore", "--store"], sites.url)
    sites.cli("restore", key, "--at", moment, "--yes")
    assert notes(agent) == ["after"]


@pytest.mark.long
def test_get_and_copy_find_an_earlier_moment(local_sites: Sites, tmp_path: Path) -> None:
    sites, agent = local_sites, local_sites.start_owner("a")
    write(agent, "one")
    upload(agent, "photo", b"pixels")
    earlier = datetime.now(UTC)
    write(agent, "two")

    local = earlier.astimezone(timezone(timedelta(hours=9))).replace(tzinfo=None).isoformat(" ")
    sites.cli("get", "k", tmp_path / "earlier.db", "--at", local, env=os.environ | {"TZ": "JST-9"})
    assert notes_in(tmp_path / "earlier.db") == ["one"]
    assert_refused(sites.run("get", "k", tmp_path / "no.db", "--at", "2h"), 1, "history")
    earliest = listed(sites, "history", "k")[-1]["firstWrittenAt"]
    too_early = sites.run("restore", "k", "--at", "2020-01-01 09:00", "--yes", env=os.environ | {"TZ": "JST-9"})
    assert_refused(too_early, 1, f"the moment 2020-01-01T00:00:00.000Z: its earliest one is {earliest}")
    sites.cli("get", "k", tmp_path / "earliest", "--folder", "--at", earliest)
    assert_refused(sites.run("get", "k", tmp_path / "no.db", "--at", "2999-01-01 00:00"), 2, "future")
    assert_refused(sites.run("restore", "k", "--yes"), 2, "--at")

    assert "created the key test" in sites.cli("copy", "k", "test", "--at", earlier.isoformat())
    write(agent, "only here", key="test")
    assert (notes(agent, "test"), notes(agent)) == (["one", "only here"], ["one", "two"])
    assert (folder_of(agent, "test") / "photo").read_bytes() == b"pixels"

    assert_refused(sites.run("copy", "k", "test"), 6, "Replace the whole folder of test")
    sites.cli("copy", "k", "test", "--yes")
    assert notes(agent, "test") == ["one", "two"]
    assert_refused(sites.run("copy", "k", "k"), 2, "itself")
    for command in [("copy", "unknown", "test", "--yes"), ("history", "unknown"), ("delete", "unknown", "--yes")]:
        assert_refused(sites.run(*command), 1, "unknown")


@pytest.mark.long
def test_folder_comes_back_with_its_modes_links_and_odd_names(local_sites: Sites, tmp_path: Path) -> None:
    sites, given, temporary = local_sites, tmp_path / "given", tmp_path / "temporary"
    for folder in (given / "empty", given / "read only", temporary):
        folder.mkdir(parents=True)
    for name in ["run.sh", "read only/file", "-a b\n\x1b[31m%2F ü", os.fsdecode(b"\xff"), "x" * 255]:
        (given / name).write_bytes(os.fsencode(name))
    (given / "large").write_bytes(os.urandom(3_000_000))
    (given / "twin").hardlink_to(given / "large")
    (given / "dangling").symlink_to("nowhere")
    (given / "outside.db").symlink_to(make_database(tmp_path / "outside.db", "of this machine"))
    for name, mode in [("run.sh", 0o750), ("read only/file", 0o400), ("read only", 0o500)]:
        (given / name).chmod(mode)
    options = {"env": os.environ | {"TMPDIR": str(temporary)}}

    assert "created the key k" in sites.cli("put", "k", given, **options)
    assert [(item["database"], item["waiting"]) for item in listed(sites, "list")] == [(None, True)]
    sites.cli("copy", "k", "copied", **options)
    agent = sites.start_owner("a", habit="late")
    assert content_of(folder_of(agent, "copied")) == content_of(given)

    fetched = tmp_path / "fetched"
    sites.cli("get", "copied", f"{fetched}/", "--folder", **options)
    assert content_of(fetched) == content_of(given)
    assert stat.S_IMODE(fetched.stat().st_mode) == 0o700
    assert_refused(sites.run("get", "k", fetched, "--folder"), 5, "already exists")
    assert_refused(sites.run("get", "unknown", tmp_path / "no", "--folder"), 1, "no such key")
    assert_refused(sites.run("get", "k", tmp_path / "no"), 1, "--folder")
    for name in ("read only/file", "outside.db"):
        assert_refused(sites.run("get", "k", tmp_path / "no", "--sqlite", name, **options), 2, "--folder")
    for name, exit_code, cause in [
        ("read only", 2, "has a folder of that name"),
        ("dangling/data.db", 2, "dangling is no folder"),
        ("run.sh", 6, "Replace run.sh"),
    ]:
        assert_refused(sites.run("put", "k", tmp_path / "outside.db", "--sqlite", name, **options), exit_code, cause)
    assert [*temporary.iterdir(), *tmp_path.glob("no*"), *tmp_path.glob("*.part")] == []

    assert_refused(sites.run("put", "copied", given / "empty"), 6, "Replace the whole folder")
    sites.cli("put", "copied", given / "empty", "--yes")
    assert content_of(folder_of(agent, "copied")) == {}


@pytest.mark.long
@pytest.mark.parametrize("mode", ["WAL", "DELETE"])
def test_get_recovers_a_database_that_needs_an_extension(local_sites: Sites, tmp_path: Path, mode: str) -> None:
    (tmp_path / "live/in here").mkdir(parents=True)
    name = "in here/my 100%.db"
    with closing(sqlite3.connect(make_database(tmp_path / "live" / name, "one"), isolation_level=None)) as database:
        database.executescript(f"""
            PRAGMA journal_mode = {mode};
            INSERT INTO notes VALUES ('two', NULL);
            PRAGMA writable_schema = ON;
            INSERT INTO sqlite_schema VALUES ('table', 'v', 'v', 0, 'CREATE VIRTUAL TABLE v USING vectors(a)');
            PRAGMA cache_size = 1;
            BEGIN;
            UPDATE notes SET text = 'uncommitted ' || text, padding = randomblob(500000);
        """)
        shutil.copytree(tmp_path / "live", tmp_path / "crashed")
    assert (tmp_path / "crashed" / (name + {"WAL": "-wal", "DELETE": "-journal"}[mode])).stat().st_size > 0

    local_sites.cli("put", "k", tmp_path / "crashed")
    (tmp_path / "fetched.db").write_bytes(local_sites.run("get", "k", "-").stdout)
    assert notes_in(tmp_path / "fetched.db") == ["one", "two"]
    local_sites.cli("put", "other", tmp_path / "fetched.db", "--sqlite", name)


def test_new_key_that_looks_like_a_host_name_gets_a_note(tmp_path: Path) -> None:
    url = f"file://{tmp_path / 'store'}"
    (given := tmp_path / "given").mkdir()
    (given / "page").write_text("content")
    assert b"whole text" not in run_databases(url, "put", "ann@example.com", given).stderr

    for result, key, part in [
        (run_databases(url, "put", "globex.example", given), "globex.example", "globex"),
        (run_databases(url, "copy", "ann@example.com", "acme.example.com"), "acme.example.com", "acme"),
    ]:
        assert result.returncode == 0, result.stderr
        assert re.search(f"the whole text `{key}`.* such as `{part}`", result.stderr.decode(), re.DOTALL)


@pytest.mark.parametrize("stop", [signal.SIGTERM, signal.SIGHUP], ids=["SIGTERM", "SIGHUP"])
def test_signal_leaves_no_temporary_folder(tmp_path: Path, stop: signal.Signals) -> None:
    """The command waits for the rest of its input."""
    (temporary := tmp_path / "temporary").mkdir()
    command = ["env", "--default-signal", str(PROGRAMS / "mesh"), "databases", "put", "k", "-"]
    command += ["--store", f"file://{tmp_path / 'store'}"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, env=os.environ | {"TMPDIR": str(temporary)}) as put:
        wait_for(lambda: list(temporary.glob("mesh-databases-*/database")))
        put.send_signal(stop)
        assert put.wait(PATIENCE) == 130
    assert list(temporary.iterdir()) == []


def test_command_under_nohup_outlasts_its_terminal(tmp_path: Path) -> None:
    (temporary := tmp_path / "temporary").mkdir()
    command = ["nohup", str(PROGRAMS / "mesh"), "databases", "put", "k", "-", "--sqlite", "data.db"]
    command += ["--store", f"file://{tmp_path / 'store'}"]
    environment = os.environ | {"TMPDIR": str(temporary)}
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment) as put:
        wait_for(lambda: list(temporary.glob("mesh-databases-*/database")))
        put.send_signal(signal.SIGHUP)
        output, _ = put.communicate(make_database(tmp_path / "old.db", "one").read_bytes(), PATIENCE)
    assert (put.returncode, b"created the key k" in output) == (0, True)


@pytest.mark.long
def test_ctrl_c_leaves_no_temporary_folder(local_sites: Sites, tmp_path: Path) -> None:
    (tmp_path / "given/read only").mkdir(parents=True)
    (tmp_path / "given/read only/file").write_text("content")
    (tmp_path / "given/read only").chmod(0o500)
    local_sites.cli("put", "given", tmp_path / "given")
    agent = local_sites.start_owner("a")
    write(agent, "one")
    # The key has run, and has no owner now, so the command waits.
    local_sites.lose_machine("a", agent)

    (temporary := tmp_path / "temporary").mkdir()
    command = [str(PROGRAMS / "mesh"), "databases", "copy", "given", "k", "--yes", "--store", local_sites.url]
    with subprocess.Popen(command, env=os.environ | {"TMPDIR": str(temporary)}) as copy:
        wait_for(lambda: local_sites.objects("orders/k/*.folder"))
        assert [stat.S_IMODE(folder.stat().st_mode) for folder in temporary.iterdir()] == [0o700]
        copy.send_signal(signal.SIGINT)
        assert copy.wait(PATIENCE) == 130
    assert list(temporary.iterdir()) == []


@pytest.mark.long
def test_busy_key_is_deleted_from_the_store_and_from_every_machine(local_sites: Sites, tmp_path: Path) -> None:
    sites, secret = local_sites, os.urandom(16).hex()
    first = sites.start_owner("a")
    write(first, secret)
    write(first, "stays", key="other")
    before = datetime.now(UTC).isoformat()
    owner = sites.start("b")
    sites.move(owner)
    assert notes(owner) == [secret]
    places = [sites.store_folder, sites.disk("a"), sites.disk("b")]
    assert all(files_with(place, secret.encode()) for place in places)

    is_done, acknowledged = threading.Event(), list[str]()

    def keep_writing() -> None:
        for text in map(str, count()):
            if is_done.is_set():
                return
            if try_write(owner, text).status == 200:
                acknowledged.append(text)

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(keep_writing)
        try:
            earlier = wait_for(acknowledged.copy)
            assert_refused(sites.run("delete", "k"), 6, "cannot be undone")
            sites.cli("delete", "k", "--yes")
            assert set(notes(owner)).isdisjoint([secret, *earlier])
        finally:
            is_done.set()
        writer.result()

    wait_for(lambda: not any(files_with(place, secret.encode()) for place in places))
    assert sites.run("get", "k", tmp_path / "old.db", "--at", before).returncode == 1

    sites.cli("delete", "k", "--yes")
    assert [item["key"] for item in listed(sites, "list")] == ["other"]
    assert_refused(sites.run("delete", "k", "--yes"), 1, "no key k")
    sites.move(first)
    assert (notes(first), notes(first, "other")) == ([], ["stays"])


def damage_key(sites: Sites) -> Agent:
    """Returns the owner of a key `k` whose last piece is damaged. Its last good state has the note `one` and a photo."""
    agent = sites.start_owner("a")
    write(agent, "whole", key="other")
    write(agent, "one")
    upload(agent, "photo", b"pixels")
    good = set(sites.objects("keys/k/pieces/**/*.change.*"))
    upload(agent, "photo", b"later pixels")
    sites.lose_machine("a", agent)

    damaged = set(sites.objects("keys/k/pieces/**/*.change.*")) - good
    assert damaged
    for piece in damaged:
        piece.write_bytes(piece.read_bytes()[:-1])
    agent = sites.start_owner("b")
    assert request(agent.port, "/notes/k").status == 503
    return agent


@pytest.mark.long
def test_damaged_key_is_listed_and_is_repaired_by_restore(local_sites: Sites, tmp_path: Path) -> None:
    agent = damage_key(local_sites)
    items = listed(local_sites, "list")
    assert [(item["key"], item["damage"] is None) for item in items] == [("k", False), ("other", True)]
    assert "damaged" in local_sites.cli("list")

    refused = local_sites.run("get", "k", tmp_path / "k.db")
    assert_refused(refused, 1, "damaged")
    moment = re.search(r"\d{4}-\d\d-\d\dT[\d:.]+Z", refused.stderr.decode())
    assert moment, refused.stderr
    local_sites.cli("restore", "k", "--at", moment[0], "--yes")
    assert notes(agent) == ["one"]
    assert (folder_of(agent) / "photo").read_bytes() == b"pixels"


@pytest.mark.long
@pytest.mark.parametrize("has_good_moment", [True, False])
def test_damaged_key_is_repaired_by_put(local_sites: Sites, tmp_path: Path, has_good_moment: bool) -> None:
    agent = damage_key(local_sites)
    if not has_good_moment:
        for piece in local_sites.objects("keys/k/pieces/*/*/*"):
            piece.write_bytes(b"noise")

    put = ("put", "k", make_database(tmp_path / "saved.db", "saved"), "--sqlite", "data.db")
    assert_refused(local_sites.run(*put), 6, "last good moment" if has_good_moment else "other files are lost")
    local_sites.cli(*put, "--yes")
    assert notes(agent) == ["saved"]
    photos = [path.read_bytes() for path in folder_of(agent).glob("photo")]
    assert photos == ([b"pixels"] if has_good_moment else [])
