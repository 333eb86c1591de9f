"""A key's databases follow it: moves, lost machines, the habits of services, and the commands of operators."""

import json
import shutil
import sqlite3
import ssl
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from agents import Service, is_running, needs, request
from devmesh import PATIENCE, wait_for
from stores import (
    CREDENTIALS,
    Front,
    Sites,
    litestream_of,
    make_database,
    notes,
    process_of,
    run_databases,
    try_write,
    wait_until_asleep,
    write,
)

pytestmark = [needs("litestream"), needs("seaweedfs")]


@pytest.mark.parametrize("kind", ["sites", "local_sites"])
def test_database_follows_its_key_through_a_move_a_stop_and_a_lost_machine(
    request: pytest.FixtureRequest, kind: str
) -> None:
    sites: Sites = request.getfixturevalue(kind)
    first = sites.start_owner("a")
    second, third = sites.start("b"), sites.start("c")
    write(second, "one")
    write(second, "other", key="Ann@example.com")

    sites.service.move(second)
    sites.service.wait_for_owners(second)
    write(first, "two")
    assert first.stop() == 0
    assert second.stop() == 0

    write(third, "three")
    uploader = litestream_of(sites, "c")
    sites.lose_machine("c", third)
    wait_for(lambda: not is_running(uploader))

    last = sites.start_owner("d")
    assert notes(last) == ["one", "two", "three"]
    assert notes(last, "Ann@example.com") == ["other"]
    assert notes(last, "new") == []
    assert list(sites.disk("a").glob("meshkit-databases-*")) == []


@pytest.mark.parametrize("habit", ["", "reopen"])
@pytest.mark.long
def test_busy_key_shares_uploads_and_keeps_its_wal_and_its_copies_small(local_sites: Sites, habit: str) -> None:
    agent = local_sites.start_owner("a", habit=habit)
    texts = [str(number) for number in range(1_500)]
    with ThreadPoolExecutor(16) as clients:
        list(clients.map(lambda text: write(agent, text), texts))

    # Each write adds two pages of 4 KiB.
    wal = Path(process_of(agent)["folder"]) / "data.db-wal"
    assert not wal.exists() or wal.stat().st_size < len(texts) * 8_192
    assert agent.metric("sync_duration_seconds_count") < len(texts)
    local_sites.lose_machine("a", agent)

    assert sorted(local_sites.stored_notes()) == sorted(texts)
    assert len(list(local_sites.store_folder.rglob("*.ltx"))) < 200


@pytest.mark.long
def test_read_without_a_pending_write_calls_neither_litestream_nor_the_store(sites: Sites) -> None:
    agent = sites.start_owner("a")
    write(agent, "one")
    syncs = agent.metric("sync_duration_seconds_count")
    sites.fronts["a"].fault = "away"
    assert [notes(agent) for _ in range(20)] == [["one"]] * 20
    assert agent.metric("sync_duration_seconds_count") == syncs


@pytest.mark.long
def test_commit_without_a_response_is_stored_too(local_sites: Sites) -> None:
    agent = local_sites.start_owner("a")
    with closing(sqlite3.connect(Path(process_of(agent)["folder"]) / "data.db", isolation_level=None)) as database:
        database.execute("INSERT INTO notes VALUES ('background', NULL)")
    wait_for(lambda: local_sites.stored_notes() == ["background"])


@pytest.mark.long
def test_writer_that_never_waits_for_a_sync_spoils_no_copy(local_sites: Sites) -> None:
    """Litestream misses commits of such a writer, if it makes checkpoints or loses its read lock."""
    agent = local_sites.start_owner("a")
    path = Path(process_of(agent)["folder"]) / "data.db"

    def write_directly() -> None:
        with closing(sqlite3.connect(path, PATIENCE, isolation_level=None)) as database:
            database.execute("PRAGMA synchronous = OFF")
            for number in range(8_000):
                database.execute("INSERT INTO notes VALUES (?, randomblob(3000))", (str(number),))
                time.sleep(0.000_5)

    with ThreadPoolExecutor(1) as background:
        writing = background.submit(write_directly)
        while not writing.done():
            process_of(agent)
        writing.result()
    write(agent, "last")
    local_sites.lose_machine("a", agent)
    assert len(local_sites.stored_notes()) == 8_001


@pytest.mark.long
def test_database_without_wal_mode_works_and_is_named(local_sites: Sites) -> None:
    agent = local_sites.start_owner("a", "--idle", "200ms", habit="rollback")
    for count in (1, 2):
        write(agent, str(count))
        wait_until_asleep(agent)
    assert notes(agent) == ["1", "2"]
    assert "switching the database to WAL mode" in agent.log.read_text()


@pytest.mark.long
def test_wrong_name_of_the_only_database_gets_no_write_acknowledged(local_sites: Sites) -> None:
    agent = local_sites.start_owner("a", "--hold", "2s", habit="late")
    process_of(agent)
    refused = try_write(agent, "lost", query="file=other.db")
    assert refused.status == 502
    assert b"other.db" in refused.body
    assert b"which --sqlite does not name" in refused.body


@pytest.mark.long
def test_databases_may_appear_late_and_other_files_are_named(local_sites: Sites) -> None:
    agent = local_sites.start_owner("a", "--sqlite", "more/logs.db", "--idle", "1s", habit="late")
    process_of(agent, "unused")
    write(agent, "one")
    write(agent, "logged", query="file=more/logs.db")
    write(agent, "lost", query="file=other.db")
    wait_until_asleep(agent)

    assert [path.name for path in (local_sites.store_folder / "keys").iterdir()] == ["k"]
    wait_for(lambda: "name it with --sqlite; otherwise" in agent.log.read_text())
    assert '"other.db"' in agent.log.read_text()
    assert "logs.db" not in agent.log.read_text()
    assert agent.stop() == 0

    # This agent's flags lack the second database.
    successor = local_sites.start_owner("b")
    write(successor, "two")
    assert notes(successor, query="file=more/logs.db") == ["logged"]
    assert b"choose one with --sqlite" in local_sites.run("get", "k", "-").stderr


@pytest.mark.long
def test_deleted_folder_does_not_empty_the_store(local_sites: Sites) -> None:
    agent = local_sites.start_owner("a", habit="reopen")
    write(agent, "one")
    for path in Path(process_of(agent)["folder"]).iterdir():
        path.unlink()

    assert try_write(agent, "into a new file").status != 200
    wait_for(lambda: request(agent.port, "/notes/k").status == 200)
    assert notes(agent) == ["one"]
    wait_for(lambda: "data.db was deleted or replaced" in agent.log.read_text())


def test_service_gets_no_credential(sites: Sites) -> None:
    agent = sites.start_owner("a")
    assert not [name for name in process_of(agent)["environment"] if name.startswith("AWS_")]

    arguments = Path(f"/proc/{litestream_of(sites, 'a')}/cmdline").read_text()
    files = "".join(path.read_text() for path in sites.disk("a").rglob("litestream.json"))
    assert CREDENTIALS["AWS_SECRET_ACCESS_KEY"] not in arguments + files + agent.log.read_text()


@pytest.mark.long
def test_credentials_come_from_a_profile_too(sites: Sites) -> None:
    path = sites.service.folder / "credentials"
    lines = [f"{name.lower()} = {value}" for name, value in CREDENTIALS.items()]
    path.write_text("\r\n".join(["[default]", "[sites]", *lines]))
    profile = [f"AWS_SHARED_CREDENTIALS_FILE={path}", "AWS_PROFILE=sites", "AWS_EC2_METADATA_DISABLED=true"]
    sites.service.prefix = ["env", "-u", "AWS_ACCESS_KEY_ID", "-u", "AWS_SECRET_ACCESS_KEY", *profile]
    write(sites.start_owner("a"), "one")
    assert sites.stored_notes() == ["one"]


@pytest.mark.long
def test_store_behind_tls_is_trusted_by_its_authority(sites: Sites) -> None:
    folder = sites.service.mesh.data_dir
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(folder / "dev-1/node-1/node.crt", folder / "dev-1/node-1/node.key")
    assert sites.s3_port
    with closing(Front(sites.s3_port, tls)) as front:
        url = sites.url_at(front.server_address[1]).replace("http:", "https:")
        sites.service.prefix.append(f"AWS_CA_BUNDLE={folder / 'ca.crt'}")
        write(sites.start_owner("a", url=url), "one")
        assert b"certificate" in run_databases(url, "list").stderr
    assert sites.stored_notes() == ["one"]


@pytest.mark.parametrize(("version", "cause"), [(None, "cannot find the program"), ("v0.3.13", "says: v0.3.13")])
def test_agent_names_a_missing_or_old_litestream(local_sites: Sites, version: str | None, cause: str) -> None:
    programs = local_sites.service.folder / "programs"
    programs.mkdir()
    if version:
        (programs / "litestream").write_text(f"#!/bin/sh\necho {version}\n")
        (programs / "litestream").chmod(0o755)
    local_sites.service.prefix.append(f"PATH={programs}")

    agent = local_sites.launch("a")
    assert agent.process.wait(PATIENCE) == 2
    assert cause in agent.log.read_text()
    assert "install Litestream 0.5.10 or later" in agent.log.read_text()


@pytest.mark.long
def test_second_namespace_is_refused_until_the_store_is_released(local_sites: Sites, tmp_path: Path) -> None:
    first = local_sites.start_owner("a")
    write(first, "one")

    with ExitStack() as stack:
        others = Sites(Service(local_sites.service.mesh, tmp_path, stack), None)
        refused = others.launch("b")
        assert refused.process.wait(PATIENCE) == 2
        assert f"it belongs to the namespace {local_sites.service.name}" in refused.log.read_text()

        assert first.stop() == 0
        assert b"--yes" in local_sites.run("release").stderr
        local_sites.cli("release", "--yes")
        assert notes(others.start_owner("c")) == ["one"]


@pytest.mark.long
def test_store_that_has_lost_its_mount_starts_no_key_empty(local_sites: Sites) -> None:
    agent = local_sites.start_owner("a", "--idle", "200ms")
    write(agent, "one")
    wait_until_asleep(agent)

    away = local_sites.store_folder.rename(local_sites.store_folder.with_name("away"))
    local_sites.store_folder.mkdir()
    refused = request(agent.port, "/notes/k")
    assert (refused.status, b"is mounted" in refused.body) == (503, True)

    away.rename(local_sites.store_folder)
    wait_for(lambda: request(agent.port, "/notes/k").status == 200)
    assert notes(agent) == ["one"]


def test_namespace_with_overlapping_owners_is_refused(local_sites: Sites) -> None:
    service = local_sites.service
    service.mesh.cli("namespaces", "policy", service.name, "--hand-off", "overlap", "--yes")
    agent = local_sites.launch("a")
    assert agent.process.wait(PATIENCE) == 2
    assert "would lose each other's writes" in agent.log.read_text()


def test_operator_lists_gets_and_puts_while_the_service_runs(sites: Sites, tmp_path: Path) -> None:
    imported = make_database(tmp_path / "my old.db", "imported")
    assert b"add --sqlite" in sites.run("put", "Ann", imported).stderr
    sites.cli("put", "Ann", "-", "--sqlite", "data.db", input=imported.read_bytes())
    assert "not started yet" in sites.cli("list")

    agent = sites.start_owner("a")
    write(agent, "one", key="Ann")
    write(agent, "one")
    assert sites.stored_notes("Ann") == ["imported", "one"]
    items = json.loads(sites.cli("list", "-o", "json"))["items"]
    assert [(item["key"], item["database"], item["waiting"]) for item in items] == [
        ("Ann", "data.db", False),
        ("k", "data.db", False),
    ]
    assert all(item["bytes"] > 0 and item["writtenAt"].endswith("Z") for item in items)

    assert b"--yes" in sites.run("put", "k", imported).stderr
    assert b"data.db will stay" in sites.run("put", "k", imported, "--sqlite", "typo.db").stderr
    sites.cli("put", "k", imported, "--yes")
    write(agent, "two")
    sites.lose_machine("a", agent)
    assert notes(sites.start_owner("b")) == ["imported", "two"]
    assert sites.run("get", "unknown", tmp_path / "unknown.db").returncode == 1


@pytest.mark.long
def test_put_points_out_a_new_key_and_an_unusual_name(local_sites: Sites, tmp_path: Path) -> None:
    imported = make_database(tmp_path / "old.db", "imported")
    agent = local_sites.start_owner("a")
    write(agent, "one")

    mistyped = local_sites.run("put", "new", imported, "--sqlite", "dta.db")
    assert mistyped.returncode != 0
    assert b"Other keys have data.db instead" in mistyped.stderr
    assert "dta.db" not in local_sites.cli("list")

    assert "created the key new" in local_sites.cli("put", "new", imported, "--sqlite", "data.db")
    assert notes(agent, "new") == ["imported"]
    assert "created" not in local_sites.cli("put", "new", imported, "--yes")
    assert b"in as `acme`" in local_sites.run("put", "Acme", imported, "--sqlite", "data.db").stderr


def test_put_refuses_what_is_no_whole_database(local_sites: Sites, tmp_path: Path) -> None:
    whole = make_database(tmp_path / "whole.db", "one")
    (tmp_path / "dump.sql").write_text("CREATE TABLE notes (text);" * 10)
    (tmp_path / "cut.db").write_bytes(whole.read_bytes()[:5_000])
    (tmp_path / "hole 100%?.db").write_bytes(whole.read_bytes()[:4_096].ljust(whole.stat().st_size, b"\0"))
    shutil.copy(whole, tmp_path / "open.db")
    with closing(sqlite3.connect(tmp_path / "open.db", isolation_level=None)) as database:
        database.executescript("PRAGMA journal_mode = WAL; INSERT INTO notes VALUES ('two', NULL)")
        for name, cause in [
            ("dump.sql", b"no SQLite database"),
            ("cut.db", b"end is missing"),
            ("hole 100%?.db", b"it is damaged"),
            ("open.db", b"`-wal`"),
        ]:
            refused = local_sites.run("put", "k", tmp_path / name, "--sqlite", "data.db")
            assert (refused.returncode, cause in refused.stderr) == (2, True), refused.stderr
