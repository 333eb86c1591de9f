"""A client's knowledge of the clusters: the routing table, its file, and the results of probes."""

import logging
import math
import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from meshkit import _checked_file, v1
from meshkit._context import Context
from meshkit._generated.private_pb2 import SavedRouting
from meshkit._tasks import Signal
from meshkit._transport.routing import RoutingTable, recency
from meshkit._transport.silences import Silences

_FORMAT = b"meshkit routing 1"
_FILE_BYTES_MAX = 256 * 1024
_log = logging.getLogger("meshkit")


@dataclass
class Probe:
    started: float = -math.inf
    is_running: bool = False
    reached: bool | None = None


class Directory:
    """Keeps the table in `<context>.routing`, so that a new process finds other clusters while its own is down."""

    def __init__(self, context: Context, ca: bytes) -> None:
        self.table = RoutingTable(context.endpoints)
        self.changed = Signal()
        self.probes: dict[str, Probe] = {}
        self.silences = Silences()
        self._salt = _FORMAT + ca
        self._path: Path | None = None
        if context.file and os.path.isfile(context.file):
            self._path = Path(os.path.realpath(context.file) + ".routing")
        saved = self._load()
        is_related = saved is not None and self.table.restore(*saved)
        # Endpoints from the environment may be another mesh's, which must not evict the context's table.
        if not is_related and os.environ.get("MESH_ENDPOINTS") and self._path and os.path.exists(self._path):
            self._path = None

    @contextmanager
    def update(self) -> Iterator[RoutingTable]:
        """Yields the table. If it is changed, wakes waiting calls and rewrites the file."""
        routing, placed = self.table.routing, dict(self.table.placed)
        yield self.table
        if routing is not self.table.routing or placed != self.table.placed:
            self.changed.notify()
            try:
                self._store()
            except OSError as error:
                _log.info("cannot store the routing table in %s: %s", self._path, error)

    def set_ca(self, ca: bytes) -> None:
        """Keeps the file valid for the next process, which starts with this CA bundle."""
        old, self._salt = self._salt, _FORMAT + ca
        if old != self._salt and self._path and (payload := _checked_file.load(self._path, old, _FILE_BYTES_MAX)):
            try:
                _checked_file.store(self._path, self._salt, payload, sync=False)
            except OSError as error:
                _log.info("cannot store the routing table in %s: %s", self._path, error)

    def may_reach_other(self, active: str) -> bool:
        return any(probe.is_running or probe.reached for cluster, probe in self.probes.items() if cluster != active)

    def _load(self) -> tuple[v1.Routing, dict[str, str]] | None:
        payload = _checked_file.load(self._path, self._salt, _FILE_BYTES_MAX) if self._path else None
        if payload is None:
            return None
        saved = SavedRouting.FromString(payload)
        return v1.Routing.FromString(saved.routing), dict(saved.placed)

    def _store(self) -> None:
        if self._path is None:
            return
        new, saved = self.table.routing, self._load()
        if new is None:
            if saved:
                self._path.unlink()
        elif not saved or saved[0].root != new.root or recency(saved[0]) <= recency(new):
            payload = SavedRouting(routing=new.SerializeToString(), placed=self.table.placed).SerializeToString()
            _checked_file.store(self._path, self._salt, payload, sync=False)
