"""The README's example of --store, and the recipes of docs/services/recipes.md that use it. Only the addresses differ.

They need Gitea, Git, HAProxy and SeaweedFS. Each agent has a disk of its own, so `{dir}` differs after each move.
"""

import os
import re
import shlex
import shutil
import sqlite3
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from statistics import median

import pytest
from agents import HOST, Agent, Service, free_port
from devmesh import PROGRAMS, ROOT, DevMesh, run, wait_for
from folder_recipe_clients import PASSWORD, Browser, CallError, GiteaUser, User, WagtailUser, content_of, git
from folder_recipe_kills import cut_power, kill_git, kill_gitea, kill_gunicorn_worker
from recipe_fleet import Deployment, code_block
from recipe_history import Crash, Write, violations
from stores import BUCKET, CREDENTIALS, dir_in, run_databases
from users import UNPRIVILEGED

# The faults strike the first tenant's machine.
TENANTS = ("acme", "globex")
WRITERS_OF_A_TENANT = 2


@pytest.fixture
def mesh(tmp_path: Path) -> Iterator[DevMesh]:
    """A mesh in which no setting is changed."""
    with DevMesh(tmp_path) as running:
        yield running


class Trial:
    """A recipe's machines, and clients that write to each tenant."""

    def __init__(self, service: Service, name: str, store: str) -> None:
        service.name = name
        self._service, self._store = service, store
        self.fleet = Deployment(service, self._printed(f"--service {name} "))
        credentials = [f"{variable}={value}" for variable, value in CREDENTIALS.items()]
        # Gitea refuses to run as root.
        self._prefix = [*service.prefix, *credentials, *UNPRIVILEGED, "--no-new-privs", "env"]
        self._disks: dict[str, Path] = {}
        self.users: dict[str, User] = {}
        self._writes: list[Write] = []
        self._crashes: list[Crash] = []
        self._writers: list[threading.Thread] = []
        self._is_paused = threading.Event()
        service.stack.callback(self._pause)

    def _printed(self, text: str) -> str:
        return code_block("recipes.md", text).replace(f"s3://bucket/{self._service.name}", shlex.quote(self._store))

    def run_block(self, text: str) -> None:
        """Runs the code block that contains the text, and finds `mesh` among the built programs."""
        script = f"PATH={shlex.quote(str(PROGRAMS))}:$PATH\n{self._printed(text)}"
        run(*self._prefix, f"PASSWORD={PASSWORD}", "sh", "-ec", script)

    def begin(self, user: type[User]) -> None:
        """Starts two machines and the clients. The first tenant must be in the store."""
        for tenant in TENANTS[1:]:
            self._databases("put", tenant, self.fleet.folder / "new" / TENANTS[0])
        self._service.wait_for_owners(self.start_machine())
        self.start_machine()

        Browser(self.fleet.port, "unknown").call("/", expected=404)
        self.users = {tenant: user(self.fleet.port, tenant, self._service.folder) for tenant in TENANTS}
        with self.stage("steady writes"):
            self._resume()
            wait_for(lambda: len(self._writes) >= 20)

    def _databases(self, *arguments: str | Path) -> None:
        result = run_databases(self._store, *arguments)
        assert result.returncode == 0, result.stderr

    def start_machine(self) -> Agent:
        disk = self._service.folder / f"disk-{len(self._disks)}"
        self._service.prefix = [*self._prefix, f"MESH_RUN_DIR={disk}", f"STATE_DIRECTORY={disk}"]
        agent = self.fleet.start()
        self._disks[agent.name] = disk
        return agent

    def place_of(self, tenant: str) -> tuple[Agent, Path]:
        """Waits until the tenant's owner has its folder, and returns both."""

        def find() -> tuple[Agent, Path] | None:
            owner = self.fleet.locate(tenant).owner
            for agent in self.fleet.agents:
                folder = dir_in(self._disks[agent.name] / "folders" / self._service.name, tenant)
                if agent.name == owner and folder.exists():
                    return agent, folder
            return None

        return wait_for(find)

    def write(self, tenant: str, name: str, client: int = 0) -> str | None:
        """Records a write, and returns its error."""
        start, error = time.time(), None
        try:
            self.users[tenant].write(name)
        except CallError as failure:
            error = str(failure)
        self._writes.append(Write(tenant, name, start, time.time(), error, client))
        return error

    def _keep_writing(self, tenant: str, client: int) -> None:
        while not self._is_paused.is_set():
            error = self.write(tenant, f"w{os.urandom(6).hex()}", client)
            self._is_paused.wait(0.5 if error else 0.1)

    def _resume(self) -> None:
        self._is_paused.clear()
        clients = [(tenant, client) for tenant in TENANTS for client in range(WRITERS_OF_A_TENANT)]
        self._writers = [threading.Thread(target=self._keep_writing, args=client) for client in clients]
        for writer in self._writers:
            writer.start()

    def _pause(self) -> None:
        self._is_paused.set()
        for writer in self._writers:
            writer.join()

    def _wait_for_writes(self) -> None:
        """Waits until each client has had a new write acknowledged."""
        start = time.time()

        def served() -> set[tuple[str, int]]:
            return {(one.key, one.client) for one in self._writes if one.start > start and not one.error}

        wait_for(lambda: len(served()) == len(self._writers))

    @contextmanager
    def stage(self, name: str) -> Iterator[None]:
        start = time.time()
        try:
            yield
            self._wait_for_writes()
        finally:
            writes = [write for write in self._writes if write.end > start]
            times = [write.end - write.start for write in writes if not write.error] or [0]
            errors = [write.error for write in writes if write.error]
            print(f"{name}, {time.time() - start:.0f} s: {len(writes)} writes, {len(errors)} failed {errors[-1:]}")
            print(f"  a write took {median(times):.2f} s in the median, and at most {max(times):.2f} s")

    def sleep(self) -> None:
        with self.stage("sleep"):
            self._pause()
            wait_for(lambda: self.fleet.total("awake_keys") == 0)
            starts = self.fleet.total("key_starts_total")
            self._resume()
        assert self.fleet.total("key_starts_total") >= starts + len(TENANTS)

    def deploy(self) -> None:
        before = {self.place_of(tenant)[1] for tenant in TENANTS}
        with self.stage("deploy"):
            for _ in range(len(self.fleet.agents)):
                self.start_machine()
                self.fleet.stop_oldest()
                self._wait_for_writes()
        assert before.isdisjoint(self.place_of(tenant)[1] for tenant in TENANTS)

    def crash(self, name: str, kill: Callable[[Agent, Path], None]) -> None:
        """Strikes the first tenant, which must fail one of its writes. Other tenants fail only with their machine."""
        agent, folder = self.place_of(TENANTS[0])
        start = time.time()
        with self.stage(name):
            kill(agent, folder)
            killed = time.time()
        self._crashes.append(Crash(start, killed, time.time(), set(TENANTS)))

        failed = {write.key for write in self._writes if write.error and write.end > start}
        assert TENANTS[0] in failed, "the fault has hit no write"
        assert len(failed) == 1 or agent not in self.fleet.agents, "the fault has hit another tenant"

    def lose_machine(self, agent: Agent, _: Path) -> None:
        """Strikes right after an acknowledgement, when the store has had the least time."""
        assert self.write(TENANTS[0], "last-before-the-loss") is None
        cut_power(agent)
        shutil.rmtree(self._disks[agent.name])
        self.fleet.agents.remove(agent)

    def finish(self) -> list[str]:
        """Reads everything from a machine that has never had a folder, and returns the violations."""
        self._pause()
        while self.fleet.agents:
            self.fleet.stop_oldest()
        self._service.wait_for_owners(self.start_machine())

        stored, damaged = {}, []
        for tenant, user in self.users.items():
            contents = user.read_all()
            stored[tenant] = [name for name, _ in contents]
            damaged += [f"damaged: {tenant} {name}" for name, content in contents if content != content_of(name)]
        self.fleet.stop_oldest()
        print(f"in all: {len(self._writes)} writes, {sum(map(len, stored.values()))} stored")
        return damaged + violations(self._writes, stored, self._crashes, unsaved=0)

    def fetch(self, tenant: str, database: str) -> Path:
        """Returns a copy of the tenant's stored folder, after checking the integrity of its database."""
        folder = self._service.folder / f"fetched-{tenant}"
        self._databases("get", tenant, folder, "--folder")
        with closing(sqlite3.connect(folder / database)) as connection:
            assert connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return folder


def kill_gitea_with_a_lock(agent: Agent, folder: Path) -> None:
    """Also leaves the file of a Git that dies while it moves the branch `locked`. That moment is too short to hit."""
    (folder / "data/gitea-repositories/ann/work.git/refs/heads/locked.lock").touch()
    kill_gitea(agent, folder)


def test_gitea_keeps_acknowledged_pushes(service: Service, s3_port: int) -> None:
    trial = Trial(service, "forges", f"s3://{BUCKET}/forges?endpoint=http://127.0.0.1:{s3_port}")
    trial.run_block("./gitea.sh new/acme migrate")
    trial.begin(GiteaUser)

    trial.sleep()
    trial.deploy()
    trial.crash("kill -9 of Git", kill_git)
    trial.crash("kill -9 of Gitea", kill_gitea_with_a_lock)
    assert trial.write(TENANTS[0], "locked") is None
    trial.crash("loss of a machine", trial.lose_machine)
    trial.sleep()

    assert trial.finish() == []
    for tenant in TENANTS:
        git(trial.fetch(tenant, "gitea.db") / "data/gitea-repositories/ann/work.git", "fsck", "--strict")


def test_wagtail_keeps_acknowledged_uploads(service: Service) -> None:
    trial = Trial(service, "cms", f"file://{service.folder}/store")
    trial.run_block("wagtail start")
    trial.run_block("createsuperuser")
    trial.begin(WagtailUser)

    trial.sleep()
    trial.deploy()
    for _ in range(3):
        trial.crash("kill -9 of a worker", kill_gunicorn_worker)
    trial.crash("loss of a machine", trial.lose_machine)
    trial.sleep()

    assert trial.finish() == []
    for tenant in TENANTS:
        trial.fetch(tenant, "site.db")


# Stands for the README's `server`. A POST saves a file, and a GET returns it.
SERVER = """
import os, sys
from http.server import HTTPServer, SimpleHTTPRequestHandler

class Handler(SimpleHTTPRequestHandler):
    def do_POST(self):
        with open(self.translate_path(self.path), "wb") as file:
            file.write(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(200)
        self.end_headers()

flags = dict(zip(sys.argv[1::2], sys.argv[2::2]))
os.chdir(flags["--dir"])
HTTPServer(("127.0.0.1", int(flags["--port"])), Handler).serve_forever()
"""


def test_readme_example_keeps_a_file_when_its_machine_is_lost(service: Service, s3_port: int) -> None:
    (example,) = re.findall(r"```sh\n([^`]*--store [^`]*)```", (ROOT / "README.md").read_text())
    create, command = example.replace("\\\n", "").replace("s3://bucket/", f"s3://{BUCKET}/").splitlines()
    server = service.folder / "server"
    server.write_text(f"#!{sys.executable}{SERVER}")
    server.chmod(0o755)
    environment = CREDENTIALS | {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{s3_port}"}
    environment["PATH"] = f"{service.folder}:{os.environ['PATH']}"

    def start_machine(name: str) -> Agent:
        disk, port = str(service.folder / name), free_port()
        variables = environment | {"MESH_RUN_DIR": disk, "STATE_DIRECTORY": disk}
        service.prefix = ["env", *(f"{variable}={value}" for variable, value in variables.items())]
        agent = service.spawn(name, port, *shlex.split(command.replace(":8080", f"{HOST}:{port}"))[1:])
        wait_for(agent.is_ready)
        service.wait_for_owners(agent)
        return agent

    service.name = "sites"
    service.mesh.cli(*shlex.split(create)[1:])
    first = start_machine("a")
    Browser(first.port, "acme").call("/note", b"hello")
    cut_power(first)
    shutil.rmtree(service.folder / "a")

    second = start_machine("b")
    assert Browser(second.port, "acme").call("/note") == b"hello"
    Browser(second.port, "globex").call("/note", expected=404)
