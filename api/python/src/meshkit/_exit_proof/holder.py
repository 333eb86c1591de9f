"""The peer's side: it reports its predecessor, locks its own file, and keeps a sentinel running."""

from __future__ import annotations

import asyncio
import hashlib
import logging
import os
import subprocess
import sys
import threading
from contextlib import ExitStack
from pathlib import Path

from meshkit import v1
from meshkit._client import AsyncClient
from meshkit._errors import MeshError
from meshkit._exit_proof import files
from meshkit._tasks import cancel

# The time that a successor has between its report and its join.
_SUCCESSOR_KEEP_FOR_S = 2
_SENTINEL_CHECK_S = 1
# The interval between checks that the file names the nodes that the peer knows.
_ENDPOINTS_CHECK_S = 1
# The pause after a sentinel could not run.
_SENTINEL_RETRY_S = 60
_log = logging.getLogger("meshkit")


class Holder:
    """The exit proof of one process. Without a usable folder it warns, and the lease decides."""

    def __init__(self, client: AsyncClient, restart_wait: float) -> None:
        self._client = client
        self._context = client._session.context
        self._table = client._session.directory.table
        self._restart_wait = restart_wait
        # The start of the file names of this process and its predecessors.
        self._prefix = ""
        self._held: files.Held | None = None
        self._tasks: list[asyncio.Task[None]] = []
        self._sentinel: subprocess.Popen[bytes] | None = None
        self._folder: Path | None = None
        try:
            self._folder = files.create_folder()
        except OSError as error:
            _warn(error)

    async def report_predecessors(self, request: v1.JoinPeerRequest) -> None:
        """Reports the exit of earlier processes under this name, so that this one takes their shards over at once."""
        name = f"{request.service}\n{request.id or request.endpoints[0]}"
        self._prefix = self._prefix or hashlib.sha256(name.encode()).hexdigest()[:16]
        for path in self._folder.glob(f"{self._prefix}-*.proof") if self._folder else ():
            try:
                await self._report(path)
            except OSError:
                continue
            except MeshError as error:
                _log.info("cannot report the exit of the previous process: %s", error)
                return

    async def _report(self, path: Path) -> None:
        descriptor = files.open_own(path)
        try:
            identity = files.read_exited(path, descriptor) if files.lock(descriptor) else None
            if identity and any(endpoint in identity.endpoints for endpoint in self._context.endpoints):
                await files.report(self._client, identity, _SUCCESSOR_KEEP_FOR_S, _SUCCESSOR_KEEP_FOR_S)
                path.unlink(missing_ok=True)
        finally:
            os.close(descriptor)

    def hold(self, peer: str, secret: str) -> None:
        """Locks this process's file, unless an earlier join has. A process keeps its secret when it joins again."""
        if self._held or not self._folder:
            return
        ca = os.path.abspath(self._context.ca) if self._context.ca else None
        identity = files.Identity(peer, secret, self._table.known_endpoints(), ca, round(self._restart_wait * 1000))
        try:
            self._held = files.Held(self._folder / f"{self._prefix}-{os.urandom(8).hex()}.proof", identity)
        except OSError as error:
            _warn(error)
        else:
            self._tasks.append(asyncio.Task(self._keep_sentinel(self._folder)))
            self._tasks.append(asyncio.Task(self._keep_endpoints_current()))

    def release(self) -> None:
        """Removes the file. Call it only after all work on the peer's shards has ended."""
        if self._held:
            self._held.release()
        self._held = None

    async def close(self) -> None:
        """Ends the background checks. A file that was not released stays locked."""
        await cancel(*self._tasks)

    async def _keep_endpoints_current(self) -> None:
        """Writes the nodes that the peer learns of into its file, until that is released.

        The sentinel knows no others, and the configured ones may be gone after a failover or a replacement of nodes.
        """
        while self._held:
            try:
                self._held.set_endpoints(self._table.known_endpoints())
            except OSError as error:
                _log.debug("cannot update the endpoints in the exit proof: %s", error)
            await asyncio.sleep(_ENDPOINTS_CHECK_S)

    async def _keep_sentinel(self, folder: Path) -> None:
        level = logging.WARNING
        while True:
            try:
                self._check_sentinel(folder)
            except (OSError, RuntimeError) as error:
                _log.log(level, "cannot run a sentinel: after a crash, shards wait for the lease: %s", error)
                level = logging.DEBUG
                await asyncio.sleep(_SENTINEL_RETRY_S)
            await asyncio.sleep(_SENTINEL_CHECK_S)

    def _check_sentinel(self, folder: Path) -> None:
        """Starts a sentinel if none has the folder's lock. It inherits the lock, so no second one starts meanwhile."""
        ended = self._sentinel and self._sentinel.returncode
        if ended and ended > 0:
            self._sentinel = None
            raise OSError(f"it ended with code {ended}; see {folder / 'sentinel.log'}")
        with ExitStack() as stack:
            stack.callback(os.close, lock := files.open_own(folder / files.SENTINEL_LOCK, os.O_CREAT))
            if not files.lock(lock):
                return
            stack.callback(os.close, log := files.open_own(folder / "sentinel.log", os.O_CREAT | os.O_TRUNC))
            env = {name: value for name, value in os.environ.items() if not name.startswith("MESH")}
            env["PYTHONPATH"] = os.pathsep.join(map(os.path.abspath, sys.path))
            # A signal to this process's group must not end its witness too.
            self._sentinel = subprocess.Popen(
                [*_sentinel_command(), folder],
                stdin=lock,
                stdout=log,
                stderr=log,
                cwd="/",
                env=env,
                start_new_session=True,
            )
        threading.Thread(target=self._sentinel.wait, name="meshkit-sentinel", daemon=True).start()


def _sentinel_command() -> list[str]:
    # In a frozen program, or under a server that embeds Python, sys.executable is another program.
    if getattr(sys, "frozen", False) or not os.path.basename(sys.executable or "").startswith(("python", "pypy")):
        return ["mesh", "sentinel", "--until-idle"]
    return [sys.executable, "-m", "meshkit.sentinel", "--until-idle"]


def _warn(error: OSError) -> None:
    _log.warning("cannot keep an exit proof: after a crash, shards wait for the lease: %s", error)
