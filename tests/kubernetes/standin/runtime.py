"""Runs a container's command as process 1 of new mount, PID and UTS namespaces, in the pod's network namespace."""

import os
import shlex
import signal
import subprocess
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from .api import TIMEOUT_S
from .volumes import HAS_USERS

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# Builds a root in the current folder from the layers of /usr ($1) and the pod's /etc ($2).
BUILD_ROOT = """
mount -t tmpfs -o mode=755 tmpfs root
cd root
mkdir usr dev proc run var
mkdir -m 1777 tmp
ln -s ../run var/run
cp -r "$2" etc
for name in bin sbin lib lib64; do ln -s "usr/$name" "$name"; done
mount -t overlay -o "lowerdir=$1" overlay usr
mount --rbind /dev dev
mount -t proc proc proc
"""
# Prints a line once it is inside, and then runs the command with all output in the log.
ENTER_ROOT = """
shift 2
exec chroot . sh -c 'echo; exec "$@" >&2' sh "$@"
"""


@dataclass
class Image:
    # The layers of its /usr, from the top. An overlay needs at least two.
    layers: list[Path]
    entrypoint: list[str]
    arguments: list[str]
    user: int
    workdir: str = "/"


@dataclass
class Mount:
    source: Path
    target: str
    is_read_only: bool


@dataclass
class Sandbox:
    """Everything that surrounds a container's command."""

    # Has the pod's `etc`, and an empty `root`.
    folder: Path
    address: str
    hostname: str
    image: Image
    mounts: list[Mount]
    env: dict[str, str]
    workdir: str
    user: int
    groups: list[int]
    is_read_only: bool

    def script(self) -> str:
        commands = [["hostname", self.hostname], ["mkdir", "-p", f".{self.workdir}"]]
        for mount in sorted(self.mounts, key=lambda mount: mount.target):
            target = f".{mount.target}"
            commands.append(["mkdir", "-p", target if mount.source.is_dir() else os.path.dirname(target)])
            commands += [] if mount.source.is_dir() else [["touch", target]]
            commands.append(["mount", "--bind", "-o", "ro" if mount.is_read_only else "rw", str(mount.source), target])
        if self.is_read_only:
            commands.append(["mount", "-o", "remount,bind,ro", "."])
        return BUILD_ROOT + "\n".join(map(shlex.join, commands)) + ENTER_ROOT

    def as_user(self, command: list[str]) -> list[str]:
        ids = [f"--reuid={self.user}", f"--regid={self.groups[0]}", f"--groups={','.join(map(str, self.groups))}"]
        return ["setpriv", "--no-new-privs", *(ids if HAS_USERS else []), "env", "-C", self.workdir, *command]


class Process:
    def __init__(self, sandbox: Sandbox, command: list[str], log: Path) -> None:
        self.sandbox, self.was_killed = sandbox, False
        launcher = ["nsenter", f"--net=/run/netns/{sandbox.address}", "unshare", "--mount", "--uts", "--pid", "--fork"]
        script = [
            "sh",
            "-ec",
            sandbox.script(),
            "sh",
            ":".join(map(str, sandbox.image.layers)),
            str(sandbox.folder / "etc"),
        ]
        with log.open("a") as output:
            self.launcher = subprocess.Popen(
                launcher + script + sandbox.as_user(command),
                cwd=sandbox.folder,
                env={"PATH": PATH} | sandbox.env,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=output,
            )
        assert self.launcher.stdout
        with self.launcher.stdout as entered:
            assert entered.readline(), f"cannot create the container: {log.read_text()}"

    def pid(self) -> str:
        """Returns the id of the container's first process, or nothing if that does not run."""
        found = subprocess.run(["pgrep", "-P", str(self.launcher.pid)], capture_output=True, text=True, check=False)
        return found.stdout.strip()

    def send(self, number: signal.Signals) -> None:
        if self.exit_code() is None and (pid := self.pid()):
            self.was_killed |= number == signal.SIGKILL
            with suppress(ProcessLookupError):
                os.kill(int(pid), number)

    def exit_code(self) -> int | None:
        code = self.launcher.poll()
        if code is None:
            return None
        return 137 if self.was_killed else code if code >= 0 else 128 - code

    def execute(
        self, command: list[str], stdin: bytes = b"", timeout_s: float = TIMEOUT_S
    ) -> subprocess.CompletedProcess[bytes]:
        """Runs another command in the container, as `kubectl exec` does."""
        enter = ["nsenter", f"--target={self.pid()}", "--net", "--mount", "--uts", "--pid", "--root", "--wd"]
        return subprocess.run(
            enter + self.sandbox.as_user(command),
            env={"PATH": PATH} | self.sandbox.env,
            input=stdin,
            capture_output=True,
            timeout=timeout_s,
            check=False,
        )
