"""A real S3 server on loopback, a front for it that injects faults, and agents whose databases follow their keys."""

import json
import os
import shutil
import sqlite3
import ssl
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from agents import HERE, HOST, Agent, Reply, Service, free_port, request
from devmesh import PATIENCE, PROGRAMS, wait_for
from meshkit import v1

BUCKET = "sites"
CREDENTIALS = {
    "AWS_ACCESS_KEY_ID": "AKIDOFTHETESTS",
    "AWS_SECRET_ACCESS_KEY": "secret-of-the-tests",
    "AWS_EC2_METADATA_DISABLED": "true",
}


def _bucket_exists(port: int) -> bool:
    """Creates the bucket through the filer, which needs no signature."""
    with suppress(OSError), closing(HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as filer:
        filer.request("PUT", f"/buckets/{BUCKET}/.started", b"x" * 4096)
        return filer.getresponse().status < 300
    return False


@pytest.fixture(scope="session")
def s3_port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    folder = tmp_path_factory.mktemp("s3")
    keys = {"accessKey": CREDENTIALS["AWS_ACCESS_KEY_ID"], "secretKey": CREDENTIALS["AWS_SECRET_ACCESS_KEY"]}
    identities = [{"name": "tests", "credentials": [keys], "actions": ["Admin", "Read", "Write", "List"]}]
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
        subprocess.Popen(command, cwd=folder, env=environment, stdout=log, stderr=log) as server,
    ):
        try:
            wait_for(lambda: _bucket_exists(ports["filer.port"]))
            wait_for(lambda: _takes_uploads(ports["s3.port"], make_database(folder / f"{os.urandom(4).hex()}.db")))
            yield ports["s3.port"]
        finally:
            server.kill()


def _takes_uploads(port: int, database: Path) -> bool:
    """A new server listens for some seconds before it does."""
    url = f"s3://{BUCKET}/.probe?endpoint=http://127.0.0.1:{port}"
    return run_databases(url, "put", "k", database, "--sqlite", "data.db", "--yes").returncode == 0


def run_databases(url: str, *arguments: str | Path, **options: Any) -> subprocess.CompletedProcess[bytes]:
    command = [PROGRAMS / "mesh", "databases", *arguments, "--store", url]
    environment = os.environ | CREDENTIALS
    return subprocess.run(command, env=environment, capture_output=True, timeout=PATIENCE, check=False, **options)


def make_database(path: Path, *texts: str) -> Path:
    with closing(sqlite3.connect(path, isolation_level=None)) as database:
        database.execute("CREATE TABLE notes (text TEXT PRIMARY KEY, padding BLOB)")
        database.executemany("INSERT INTO notes VALUES (?, NULL)", [(text,) for text in texts])
    return path


@dataclass
class Trap:
    """Holds the first call whose "METHOD TARGET" matches, before or after it has reached the store."""

    matches: Callable[[str], bool]
    is_after_effect: bool
    caught: threading.Event = field(default_factory=threading.Event)
    released: threading.Event = field(default_factory=threading.Event)

    def hold(self, call: str, is_after_effect: bool) -> None:
        if is_after_effect == self.is_after_effect and not self.caught.is_set() and self.matches(call):
            self.caught.set()
            self.released.wait(2 * PATIENCE)

    def wait(self) -> None:
        assert self.caught.wait(PATIENCE), "the fault has not fired"


class Front(ThreadingHTTPServer):
    """Passes calls on to the S3 server. `fault` is "", "away", "slow", or a status with S3's code."""

    request_queue_size = 128

    def __init__(self, s3_port: int, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(("127.0.0.1", 0), _Relay)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        self.s3_port = s3_port
        self.fault = ""
        self.faults_fired = 0
        self.traps: list[Trap] = []
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def trap(self, matches: Callable[[str], bool], *, is_after_effect: bool = False) -> Trap:
        self.traps.append(Trap(matches, is_after_effect))
        return self.traps[-1]

    def handle_error(self, *_: object) -> None:
        """Clients are killed in the middle of their calls."""

    def close(self) -> None:
        self.fault = ""
        for trap in self.traps:
            trap.released.set()
        self.shutdown()
        self.server_close()


class _Relay(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Front

    def log_message(self, *_: object) -> None:
        pass

    def relay(self) -> None:
        front, call = self.server, f"{self.command} {self.path}"
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if front.fault:
            front.faults_fired += 1
            self.fail(front.fault)
            return

        for trap in front.traps:
            trap.hold(call, is_after_effect=False)
        with closing(HTTPConnection("127.0.0.1", front.s3_port, timeout=PATIENCE)) as store:
            store.request(self.command, self.path, body, dict(self.headers))
            response = store.getresponse()
            content = response.read()
        for trap in front.traps:
            trap.hold(call, is_after_effect=True)

        headers = [(name, value) for name, value in response.getheaders() if name.lower() != "transfer-encoding"]
        self.respond(response.status, dict(headers), content)

    def fail(self, fault: str) -> None:
        if fault == "slow":
            self.connection.recv(1)
        if fault in ("slow", "away"):
            self.close_connection = True
            return
        status, code = fault.split()
        credential = self.headers["Authorization"]
        self.respond(int(status), {}, f"<Error><Code>{code}</Code><Sent>{credential}</Sent></Error>".encode())

    def respond(self, status: int, headers: dict[str, str], content: bytes) -> None:
        self.send_response_only(status)
        for name, value in ({"Content-Length": str(len(content))} | headers).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_PUT = do_POST = do_DELETE = relay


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

    def disk(self, name: str) -> Path:
        return self.service.folder / f"disk-{name}"

    def launch(self, name: str, *flags: str, habit: str = "", url: str = "") -> Agent:
        if self.s3_port and not url:
            front = self.fronts[name] = Front(self.s3_port)
            self.service.stack.callback(front.close)
            url = self.url_at(front.server_address[1])

        port = free_port()
        arguments = ["agent", "--service", self.service.name, "--per-key", "--key", "path:2", "--linger", "200ms"]
        arguments += ["--listen", f"{HOST}:{port}", "--state-dir", str(self.disk(name))]
        arguments += ["--sqlite", "data.db", "--store", url or self.url, *flags]
        command = [sys.executable, "-S", str(HERE / "sqlite_service.py"), "{port}", "{dir}", habit]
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

    def lose_machine(self, name: str, agent: Agent) -> None:
        agent.process.kill()
        agent.process.wait()
        # The proof of the agent's exit stays, which only saves the wait for its lease.
        for home in self.disk(name).glob("meshkit-databases-*"):
            shutil.rmtree(home, ignore_errors=True)

    def run(self, *arguments: str | Path, **options: Any) -> subprocess.CompletedProcess[bytes]:
        return run_databases(self.url, *arguments, **options)

    def cli(self, *arguments: str | Path, **options: Any) -> str:
        result = self.run(*arguments, **options)
        assert result.returncode == 0, result.stderr
        return result.stdout.decode()

    def stored_notes(self, key: str = "k") -> list[str]:
        """Returns what a new owner would find, after checking the database's integrity."""
        path = self.service.folder / f"fetched-{os.urandom(4).hex()}.db"
        self.cli("get", key, path, "--sqlite", "data.db")
        with closing(sqlite3.connect(path)) as database:
            assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
            return [text for (text,) in database.execute("SELECT text FROM notes ORDER BY rowid")]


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


def notes(agent: Agent, key: str = "k", query: str = "") -> Any:
    return request(agent.port, f"/notes/{key}?{query}").json()


def process_of(agent: Agent, key: str = "k") -> Any:
    return request(agent.port, f"/about/{key}").json()


def wait_until_asleep(agent: Agent) -> None:
    wait_for(lambda: agent.metric("awake_keys") == 0)


def litestream_of(sites: Sites, name: str) -> int:
    """Returns the process that uploads the databases of an agent's only awake key."""

    def find() -> int | None:
        for path in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if (path / "comm").read_text() == "litestream\n" and (path / "cwd").resolve().is_relative_to(
                    sites.disk(name).resolve()
                ):
                    return int(path.name)
        return None

    return wait_for(find)
