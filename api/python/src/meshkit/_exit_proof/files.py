"""Proof files and their folder. Only one process writes a file, and its name is never used again.

The list of endpoints comes first, and spaces pad it to a fixed size. So the process can replace the list with one
write, which does not touch the lock. A reader waits for the lock, and therefore never sees that write in progress.
"""

from __future__ import annotations

import json
import mmap
import os
import stat
import sys
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from meshkit import v1
from meshkit._client import AsyncClient
from meshkit._clock import duration
from meshkit._errors import MeshError

SENTINEL_LOCK = "sentinel.lock"
_VERSION = 1
_BYTES_MAX = 64 * 1024
# The size of the file's head, which has the endpoints. It is one page, so a kill cannot cut its write short.
_HEAD_BYTES = 4096


class Identity(NamedTuple):
    """The data that a crash report needs."""

    peer: str
    secret: str
    endpoints: list[str]
    ca: str | None
    restart_wait_ms: int

    def __repr__(self) -> str:
        return f"<proof of {self.peer}>"


def create_folder() -> Path:
    """Creates the folder that MESH_RUN_DIR names, or else the user's own one."""
    if sys.platform != "linux":
        raise OSError("it needs Linux")
    named = os.environ.get("MESH_RUN_DIR")
    folder = Path(named or f"/tmp/meshkit-{os.geteuid()}").absolute()
    folder.mkdir(0o700, parents=True, exist_ok=True)
    found = folder.lstat()
    # Any user may create a folder in /tmp first.
    if not named and (not stat.S_ISDIR(found.st_mode) or found.st_uid != os.geteuid() or found.st_mode & 0o022):
        raise OSError(f"{folder} is not this user's own folder; set MESH_RUN_DIR")
    return folder


def open_own(path: Path, flags: int = 0) -> int:
    """Opens a file of this user, without following a link. A new one is private."""
    descriptor = os.open(path, os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK | flags, 0o600)
    found = os.fstat(descriptor)
    if not stat.S_ISREG(found.st_mode) or found.st_uid != os.geteuid():
        os.close(descriptor)
        raise OSError(f"{path} is not a file of this user")
    return descriptor


def lock(descriptor: int, *, wait: bool = False, shared: bool = False) -> bool:
    """Returns false if another process has the lock."""
    import fcntl  # Windows lacks it.

    try:
        fcntl.flock(descriptor, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | (0 if wait else fcntl.LOCK_NB))
    except BlockingIOError:
        return False
    return True


def _lock_id(descriptor: int) -> dict[str, object]:
    """Identifies a file's lock. A copy of the file, or the file after a reboot, has another."""
    found, boot_id = os.fstat(descriptor), Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    return {"version": _VERSION, "boot_id": boot_id, "device": found.st_dev, "inode": found.st_ino}


def _head(endpoints: list[str]) -> bytes:
    """Returns the first bytes of a file: the opening brace, and as many of the endpoints as fit."""
    while len(head := f'{{"endpoints":{json.dumps(endpoints)},'.encode()) > _HEAD_BYTES:
        endpoints = endpoints[:-1]
    return head.ljust(_HEAD_BYTES)


class Held:
    """A proof file that this process has locked. Only `release` or the end of the process frees the lock."""

    def __init__(self, path: Path, identity: Identity) -> None:
        """Writes a new file. It gets its name only once it is locked and whole."""
        self._path, draft = path, path.with_suffix(".draft")
        self._endpoints = identity.endpoints
        self._descriptor = open_own(draft, os.O_CREAT | os.O_EXCL)
        try:
            lock(self._descriptor, wait=True)
            content = _lock_id(self._descriptor) | identity._asdict()
            # The head has the endpoints and the opening brace already.
            del content["endpoints"]
            os.write(self._descriptor, _head(identity.endpoints) + json.dumps(content).encode()[1:])
            # The mapping keeps the lock even if the program closes all its descriptors.
            self._mapping = mmap.mmap(self._descriptor, 0, access=mmap.ACCESS_READ)
            draft.rename(path)
        except OSError:
            os.close(self._descriptor)
            draft.unlink(missing_ok=True)
            raise
        _held.add(self)

    def set_endpoints(self, endpoints: list[str]) -> None:
        """Replaces the endpoints in the file, if they have changed."""
        if endpoints == self._endpoints:
            return

        # The program may have closed the first descriptor, whose number may belong to another file by now.
        descriptor = open_own(self._path)
        try:
            os.pwrite(descriptor, _head(endpoints), 0)
        finally:
            os.close(descriptor)
        self._endpoints = endpoints

    def release(self) -> None:
        with suppress(OSError):
            self._path.unlink(missing_ok=True)
            self._mapping.close()
            os.close(self._descriptor)
        _held.discard(self)


# Keeps the mappings from being collected.
_held: set[Held] = set()


def read_exited(path: Path, descriptor: int) -> Identity | None:
    """Reads a file whose lock the caller has taken. Removes a damaged or copied file, which proves nothing."""
    if not os.fstat(descriptor).st_nlink:
        # Its process has left, or another one has reported it.
        return None
    with suppress(ValueError, LookupError, TypeError):
        content = json.loads(os.pread(descriptor, _BYTES_MAX, 0))
        if all(content[name] == value for name, value in _lock_id(descriptor).items()):
            return Identity(*(content[name] for name in Identity._fields))
    path.unlink(missing_ok=True)
    return None


async def report(client: AsyncClient, identity: Identity, keep_for_min: float, timeout: float) -> None:
    """Reports a crash through a client of the peer's mesh."""
    keep_for = duration(max(identity.restart_wait_ms / 1000, keep_for_min))
    request = v1.LeavePeerRequest(id=identity.peer, crashed=True, keep_for=keep_for, reason="its process has exited")
    try:
        await client.with_token(identity.secret).leave_peer(request, timeout=timeout, attempt_timeout=1)
    except MeshError as error:
        # An invalid secret means that the peer has ended already.
        if error.code not in ("unauthenticated", "not_found"):
            raise
