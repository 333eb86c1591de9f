"""Runs the recipes of docs/services/fencing.md against real stores, with the fences that an agent gives its processes."""

import re
import sqlite3
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from itertools import pairwise
from pathlib import Path

import pytest
from agents import HOST, Agent, Service, free_port
from devmesh import ROOT, DevMesh, run, wait_for
from meshkit import Token, v1
from users import UNPRIVILEGED

# Loads with a key and a fence, or saves with a value too. Returns the value, or None for a refusal.
Store = Callable[..., str | None]


def recipe(store: str) -> list[str]:
    section = (ROOT / "docs/services/fencing.md").read_text().split(f"\n## {store}\n")[1].split("\n## ")[0]
    return re.findall(r"```\w+\n(.*?)```", section, re.DOTALL)


@contextmanager
def server(log: Path, *command: str | Path) -> Iterator[None]:
    with log.open("wb") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            wait_for(lambda: process.poll() is not None or "ready to accept" in log.read_text().lower())
            assert process.poll() is None, log.read_text()
            yield
        finally:
            process.terminate()


def postgresql(folder: Path) -> Iterator[Store]:
    (create, load, save), port, data = recipe("PostgreSQL"), str(free_port()), folder / "data"
    psql = ["psql", "-XqAt", "-h", HOST, "-p", port, "-U", "postgres", "-c"]

    def call(*values: str) -> str | None:
        rows = run(*psql, f"PREPARE step AS {save if values[2:] else load} EXECUTE step{values}")
        return rows.strip() if rows else None

    run(*UNPRIVILEGED, "initdb", "--no-sync", "--no-locale", "-U", "postgres", data)
    with server(folder / "log", *UNPRIVILEGED, "postgres", "-F", "-D", data, "-h", HOST, "-p", port, "-k", ""):
        run(*psql, create)
        yield call


def redis(folder: Path) -> Iterator[Store]:
    (load, save), port = recipe("Redis"), str(free_port())

    def call(*values: str) -> str | None:
        reply = run("redis-cli", "-h", HOST, "-p", port, "EVAL", save if values[2:] else load, "1", *values)
        return None if reply.startswith("FENCED") else reply.strip()

    with server(folder / "log", "redis-server", "--bind", HOST, "--port", port, "--dir", folder):
        yield call


def sqlite(folder: Path) -> Iterator[Store]:
    create, load, save = recipe("SQLite")

    def call(key: str, fence: str, value: str = "") -> str | None:
        rows = database.execute(save if value else load, {"key": key, "fence": fence, "value": value}).fetchall()
        return (rows[0][0] or "") if rows else None

    with closing(sqlite3.connect(folder / "items.db", isolation_level=None)) as database:
        database.execute(create)
        yield call


@pytest.fixture(scope="module", params=[postgresql, redis, sqlite])
def store(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Store]:
    yield from request.param(tmp_path_factory.mktemp("store"))


@pytest.fixture(scope="module")
def owners(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """Returns the tokens and fences of a singleton's owners up to 1.10, and of one after a restore."""
    folder = tmp_path_factory.mktemp("owners")
    with DevMesh(folder) as mesh, ExitStack() as stack:
        mesh.cli("config", "set", "presence.lease=3s", "presence.suspect_after=2s", "presence.drift=200ms", "--yes")
        service, seen = Service(mesh, folder, stack), dict[str, str]()
        service.create(1)
        mesh.cli("backup", "save", str(folder / "backup"))
        command = ("sh", "-c", 'echo $MESH_FENCING_TOKEN $MESH_FENCE >>"$0"; exec sleep 600', folder / "owners")

        def start(name: str) -> Agent:
            agent = service.spawn(name, 0, "agent", "--service", service.name, "--per-shard", "--", *command)
            wait_for(agent.is_ready)
            wait_for(lambda: service.admin.get_peer(v1.GetPeerRequest(id=agent.name)).health == v1.Peer.ALIVE)
            return agent

        def next_token() -> Token:
            wait_for(lambda: len(set(service.lines("owners"))) > len(seen))
            seen.update(dict(line.split() for line in service.lines("owners")))
            return Token.parse(list(seen)[-1])

        owner = start("first")
        while next_token() < Token(1, 10):
            previous, owner = owner, start(f"next{len(seen)}")
            previous.stop()
        owner.stop()
        mesh.kill()
        mesh.restore(folder / "backup", "second", "--longest-lease", "3s")
        stack.callback(start("last").stop)
        assert next_token().shard_epoch < 10
    return seen


def assert_only_the_latest_owner_writes(store: Store, key: str, fences: list[str]) -> None:
    assert (store(key, fences[0]), store(key, fences[0], "0")) == ("", "0")
    for count, (old, new) in enumerate(pairwise(fences)):
        assert store(key, new) == str(count), f"{new} cannot load"
        assert (store(key, old, "stale"), store(key, old)) == (None, None)
        assert store(key, new) == str(count)
        assert store(key, new, str(count + 1)) == str(count + 1)


def test_agent_and_python_make_the_same_fences(owners: dict[str, str]) -> None:
    assert owners == {token: Token.parse(token).fence() for token in owners}


def test_recipe_admits_each_new_owner_and_refuses_the_last(store: Store, owners: dict[str, str]) -> None:
    highest = [Token(2**64 - 1, 2**64 - less).fence() for less in (2, 1)]
    assert_only_the_latest_owner_writes(store, "fences", [*owners.values(), *highest])


def test_short_tokens_would_refuse_a_rightful_owner(store: Store, owners: dict[str, str]) -> None:
    with pytest.raises(AssertionError, match=r"1\.10 cannot load"):
        assert_only_the_latest_owner_writes(store, "tokens", list(owners))
