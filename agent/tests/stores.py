"""A real S3 server on loopback, and agents whose folders follow their keys."""

import glob
import json
import os
import shutil
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any

import pytest
from agents import HERE, HOST, Agent, Reply, Service, free_port, request
from devmesh import PATIENCE, PROGRAMS, wait_for
from meshkit import key_hash, v1
from store_front import Front

BUCKET = "sites"
CREDENTIALS = {
    "AWS_ACCESS_KEY_ID": "AKIDOFTHETESTS",
    "AWS_SECRET_ACCESS_KEY": "secret-of-the-tests",
    "AWS_EC2_METADATA_DISABLED": "true",
}
# The S3 server accepts these too.
RENEWED_CREDENTIALS = CREDENTIALS | {"AWS_ACCESS_KEY_ID": "AKIDRENEWED", "AWS_SECRET_ACCESS_KEY": "renewed-secret"}


@dataclass
class S3Server:
    port: int
    # SeaweedFS's filer has the same objects, and needs no signature.
    filer_port: int

    def put(self, name: str, content: bytes) -> bool:
        """Writes an object, and creates the bucket if it is missing. Returns true if that has succeeded."""
        with suppress(OSError), closing(HTTPConnection("127.0.0.1", self.filer_port, timeout=PATIENCE)) as filer:
            filer.request("PUT", f"/buckets/{BUCKET}/{name}", content)
            return filer.getresponse().status < 300
        return False


@pytest.fixture(scope="session")
def s3_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    folder = tmp_path_factory.mktemp("s3")
    keys = [
        {"accessKey": one["AWS_ACCESS_KEY_ID"], "secretKey": one["AWS_SECRET_ACCESS_KEY"]}
        for one in (CREDENTIALS, RENEWED_CREDENTIALS)
    ]
    identities = [{"name": "tests", "credentials": keys, "actions": ["Admin", "Read", "Write", "List"]}]
    (folder / "s3.json").write_text(json.dumps({"identities": identities}))

    ports = {
        f"{part}.port{kind}": free_port() for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")
    }
    command = ["weed", "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3", "-s3.config=s3.json"]
    command += ["-master.peers=none", "-master.telemetry=false", "-master.volumeSizeLimitMB=256", "-volume.max=50"]
    command += ["-s3.port.iceberg=0", "-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]
    command += [f"-{name}={port}" for name, port in ports.items()]
    # After a bucket's first volume, a new server would pause all writes for 15 s before it creates six more.
    environment = os.environ | {"WEED_MASTER_VOLUME_GROWTH_COPY_1": "1"}
    with (
        (folder / "log").open("wb") as log,
        subprocess.Popen(command, cwd=folder, env=environment, stdout=log, stderr=log) as process,
    ):
        try:
            server = S3Server(ports["s3.port"], ports["filer.port"])
            wait_for(lambda: server.put(".started", b"x" * 4096))
            wait_for(lambda: _takes_uploads(server.port, make_database(folder / f"{os.urandom(4).hex()}.db")))
            yield server
        finally:
            process.kill()


@pytest.fixture(scope="session")
def s3_port(s3_server: S3Server) -> int:
    return s3_server.port


def _takes_uploads(port: int, database: Path) -> bool:
    """A new server listens for some seconds before it does."""
    url = f"s3://{BUCKET}/.probe?endpoint=http://127.0.0.1:{port}"
    return run_databases(url, "put", "k", database, "--sqlite", "data.db", "--yes").returncode == 0


def run_databases(url: str, *arguments: str | Path, **options: Any) -> subprocess.CompletedProcess[bytes]:
    command = [PROGRAMS / "mesh", "databases", *arguments, "--store", url]
    options.setdefault("env", os.environ | CREDENTIALS)
    return subprocess.run(command, capture_output=True, timeout=PATIENCE, check=False, **options)


def make_database(path: Path, *texts: str, padding: int = 0) -> Path:
    """Each note gets `padding` random bytes."""
    with closing(sqlite3.connect(path, isolation_level=None)) as database:
        database.execute("CREATE TABLE notes (text TEXT PRIMARY KEY, padding BLOB)")
        database.executemany("INSERT INTO notes VALUES (?, randomblob(?))", [(text, padding) for text in texts])
    return path


def dir_in(folders: Path, key: str) -> Path:
    """Returns the `{dir}` that a key has among the folders of a machine, without waking it."""
    return folders / f"{key_hash(key):016x}.0/dir"


class Sites:
    """A service of `sqlite_service.py`. Each agent has a disk of its own, and its own front for the store."""

    def __init__(self, service: Service, s3_port: int | None) -> None:
        self.service, self.s3_port = service, s3_port
        self.fronts: dict[str, Front] = {}
        self.store_folder = service.folder / "the store"
        self.url = self.url_at(s3_port)
        service.prefix = ["env", *(f"{name}={value}" for name, value in CREDENTIALS.items())]
        service.create(1)

    def url_at(self, port: int | None) -> str:
        if port is None:
            return f"file://{self.store_folder}"
        return f"s3://{BUCKET}/{self.service.name}?endpoint=http://127.0.0.1:{port}"

    def url_with_front(self, name: str) -> str:
        """Returns the store's URL through a new front, which becomes `fronts[name]`."""
        assert self.s3_port
        front = self.fronts[name] = Front(self.s3_port)
        self.service.stack.callback(front.close)
        return self.url_at(front.server_address[1])

    def disk(self, name: str) -> Path:
        return self.service.folder / f"disk-{name}"

    def folders(self, name: str) -> Path:
        """Returns the place of the keys' folders on a machine."""
        return self.disk(name) / "folders" / self.service.name

    def dir_on(self, name: str, key: str = "k") -> Path:
        """Returns a key's `{dir}` on a machine, without waking the key."""
        return dir_in(self.folders(name), key)

    def launch(
        self,
        name: str,
        *flags: str,
        server: str = "sqlite_service.py",
        habit: str = "",
        script: str = "",
        url: str = "",
    ) -> Agent:
        """Starts an agent. `script` is a line of the shell, which runs before the server at each start of a key."""
        url = url or (self.url_with_front(name) if self.s3_port else self.url)
        port = free_port()
        arguments = ["agent", "--service", self.service.name, "--per-key", "--key", "path:2", "--linger", "200ms"]
        arguments += ["--listen", f"{HOST}:{port}", "--state-dir", str(self.disk(name)), "--store", url, *flags]
        command = [sys.executable, "-S", str(HERE / server), "{port}", "{dir}", habit]
        if script:
            command = ["sh", "-c", f'{script}; exec "$@"', "sh", *command]
        return self.service.spawn(name, port, *arguments, "--", *command)

    def start(self, name: str, *flags: str, **options: str) -> Agent:
        agent = self.launch(name, *flags, **options)
        wait_for(agent.is_ready)
        peer = v1.GetPeerRequest(id=agent.name)
        wait_for(lambda: self.service.admin.get_peer(peer).health == v1.Peer.ALIVE)
        return agent

    def start_owner(self, name: str, *flags: str, **options: str) -> Agent:
        agent = self.start(name, *flags, **options)
        self.service.wait_for_owners(agent)
        return agent

    def replace(self, old: Agent, name: str, *flags: str, **options: str) -> Agent:
        """Hands the keys over to a new machine. After a time without an owner, its loss would engage the crash brake."""
        agent = self.start(name, *flags, **options)
        assert old.stop() == 0
        self.service.wait_for_owners(agent)
        return agent

    def move(self, to: Agent) -> None:
        self.service.move(to)
        self.service.wait_for_owners(to)

    def lose_machine(self, name: str, agent: Agent) -> None:
        agent.process.kill()
        agent.process.wait()
        # The proof of the agent's exit stays, which only saves the wait for its lease.
        shutil.rmtree(self.disk(name) / "folders", ignore_errors=True)

    def run(self, *arguments: str | Path, **options: Any) -> subprocess.CompletedProcess[bytes]:
        return run_databases(self.url, *arguments, **options)

    def cli(self, *arguments: str | Path, **options: Any) -> str:
        result = self.run(*arguments, **options)
        assert result.returncode == 0, result.stderr
        return result.stdout.decode()

    def stored_folder(self, key: str = "k") -> Path:
        """Fetches what a new owner would find."""
        path = self.service.folder / f"fetched-{os.urandom(4).hex()}"
        self.cli("get", key, path, "--folder")
        return path

    def stored_notes(self, key: str = "k") -> list[str]:
        """Returns what a new owner would find, after checking the database's integrity."""
        path = self.service.folder / f"fetched-{os.urandom(4).hex()}.db"
        self.cli("get", key, path, "--sqlite", "data.db")
        with closing(sqlite3.connect(path)) as database:
            assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
            return [text for (text,) in database.execute("SELECT text FROM notes ORDER BY rowid")]

    def objects(self, pattern: str = "**/*") -> list[Path]:
        """Returns objects of a store that is a folder, by name. So the newest piece is the first."""
        # Unlike `Path.glob`, this does not fail if an agent deletes a folder meanwhile.
        names = glob.glob(pattern, root_dir=self.store_folder, recursive=True)
        return sorted(path for name in names if (path := self.store_folder / name).is_file())

    def wait_for_finding(self, name: str) -> None:
        def is_shown() -> bool:
            findings = self.service.admin.get_status().findings
            return any(one.name == name and self.service.name in one.summary for one in findings)

        wait_for(is_shown)


@pytest.fixture
def sites(service: Service, s3_port: int) -> Sites:
    return Sites(service, s3_port)


@pytest.fixture
def local_sites(service: Service) -> Sites:
    """Its store is a folder."""
    return Sites(service, None)


def try_write(agent: Agent, text: str, key: str = "k", query: str = "") -> Reply:
    return request(agent.port, f"/notes/{key}?{query}", text.encode())


def write(agent: Agent, text: str, key: str = "k", query: str = "") -> None:
    assert try_write(agent, text, key, query).json() == text


def is_acknowledged(agent: Agent, text: str, key: str = "k", query: str = "") -> bool:
    with suppress(OSError, HTTPException):
        return try_write(agent, text, key, query).status == 200
    return False


def notes(agent: Agent, key: str = "k", query: str = "") -> Any:
    return request(agent.port, f"/notes/{key}?{query}").json()


def wait_for_notes(agent: Agent, key: str = "k") -> Any:
    """Waits until a key that has failed is served again."""
    wait_for(lambda: request(agent.port, f"/notes/{key}").status == 200)
    return notes(agent, key)


def try_upload(agent: Agent, path: str, content: bytes, key: str = "k") -> Reply:
    return request(agent.port, f"/files/{key}?file={path}", content)


def upload(agent: Agent, path: str, content: bytes, key: str = "k") -> None:
    assert try_upload(agent, path, content, key).json() == len(content)


def process_of(agent: Agent, key: str = "k") -> Any:
    return request(agent.port, f"/about/{key}").json()


def folder_of(agent: Agent, key: str = "k") -> Path:
    """Wakes the key, and returns its `{dir}`."""
    return Path(process_of(agent, key)["folder"])


def wait_until_asleep(agent: Agent) -> None:
    wait_for(lambda: agent.metric("awake_keys") == 0)
