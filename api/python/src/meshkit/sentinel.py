"""Watches the peers of this machine, and reports each crash at once. It does the same as `mesh sentinel`."""

import argparse
import asyncio
import logging
import os
import signal
import sys
from functools import partial
from pathlib import Path
from time import monotonic

from meshkit._client import AsyncClient
from meshkit._context import Context
from meshkit._errors import MeshError
from meshkit._exit_proof import files
from meshkit._tasks import in_thread
from meshkit._transport.nodes import Role

_SCAN_EVERY_S = 0.2
_IDLE_AFTER_S = 3
# The longest lease has expired after this time.
_REPORT_WITHIN_S = 90
_ATTEMPT_WITHIN_S = 5
# Each watched file takes a thread. Further files wait.
_FILES_MAX = 1000
_log = logging.getLogger("meshkit")


async def _run(folder: Path, until_idle: bool) -> None:
    presence = files.open_own(folder / files.SENTINEL_LOCK, os.O_CREAT)
    watches: dict[str, asyncio.Task[None]] = {}
    busy_at = monotonic()
    while not until_idle or monotonic() - busy_at < _IDLE_AFTER_S:
        # Peers start no sentinel while this is locked.
        files.lock(presence, shared=True)
        found = {name for name in os.listdir(folder) if name.endswith(".proof")}
        watches = {name: watch for name, watch in watches.items() if name in found or not watch.done()}
        for name in sorted(found - watches.keys())[: _FILES_MAX - len(watches)]:
            watches[name] = asyncio.create_task(_watch(folder / name))
        if not all(watch.done() for watch in watches.values()):
            busy_at = monotonic()
        await asyncio.sleep(_SCAN_EVERY_S)


async def _watch(path: Path) -> None:
    """Waits for the end of a file's process, and reports it unless it has left."""
    try:
        descriptor = files.open_own(path)
    except OSError:
        return
    try:
        await in_thread(partial(files.lock, descriptor, wait=True))
        if identity := files.read_exited(path, descriptor):
            try:
                await _report(identity)
                _log.warning("peer %s has exited without leaving, and the mesh knows", identity.peer)
            except MeshError as error:
                _log.warning("cannot report the exit of peer %s, so its lease decides: %s", identity.peer, error)
            path.unlink(missing_ok=True)
    finally:
        os.close(descriptor)


async def _report(identity: files.Identity) -> None:
    context = Context(tuple(identity.endpoints), Path(identity.ca) if identity.ca else None)
    deadline = monotonic() + _REPORT_WITHIN_S
    # One client makes all attempts, so that it remembers the nodes that do not respond.
    async with AsyncClient(context)._with_role(Role.PEER) as client:
        while True:
            try:
                return await files.report(client, identity, 0, _ATTEMPT_WITHIN_S)
            except MeshError:
                if monotonic() >= deadline:
                    raise
            await asyncio.sleep(_SCAN_EVERY_S)


def _main() -> None:
    parser = argparse.ArgumentParser("python -m meshkit.sentinel", description=__doc__)
    parser.add_argument("folder", nargs="?", type=Path, help="default: $MESH_RUN_DIR, or /tmp/meshkit-UID")
    parser.add_argument("--until-idle", action="store_true", help="exit once no peer has run for 3 seconds")
    args = parser.parse_args()
    logging.basicConfig(format="%(message)s")
    # As the first process of a container, it would otherwise ignore SIGTERM.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: sys.exit())
    try:
        asyncio.run(_run(args.folder or files.create_folder(), args.until_idle))
    except OSError as error:
        sys.exit(f"cannot watch the peers: {error}")


if __name__ == "__main__":
    _main()
