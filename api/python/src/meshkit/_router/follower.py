"""The background work of a router: following the shard watch and writing the cache file."""

import asyncio
import logging
import math
import os
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from pathlib import Path
from time import monotonic

from meshkit import v1
from meshkit._client import AsyncClient
from meshkit._clock import LEASE_CLOCK
from meshkit._context import ContextLike
from meshkit._errors import MeshError, check_timeout, invalid
from meshkit._feed import Broken, Feed, Update, shard_feed
from meshkit._router import cache
from meshkit._router.shard_map import ShardMap
from meshkit._tasks import Signal, cancel, in_thread, within
from meshkit._transport.companions import Streak
from meshkit._transport.watch import is_transient

# A node confirms the map every second. All times are in seconds.
_CONFIRMED_FOR = 3.0
_RETRY_AFTER = 1.0
_WRITE_EVERY = 1.0
_WRITE_IDLE_EVERY = 60.0
_LAST_WRITE_MAX = 10.0
_STUCK_AFTER = 10.0
# The longest time between two refusals of a watch, in a small mesh.
_REFUSAL_GAP_MAX = 5.0
_REFUSALS = ("unauthenticated", "credential_expired", "scope_missing")
_log = logging.getLogger("meshkit")


class Follower:
    def __init__(self, namespace: str, context: ContextLike, cache_file: str | os.PathLike[str] | None) -> None:
        if not isinstance(namespace, str) or not namespace:
            raise invalid(f"cannot route for namespace {namespace!r}", "give its name; see `mesh namespaces list`")
        self.namespace = namespace
        self.client = AsyncClient(context)._for_router(namespace)
        self._path = None if cache_file is None else Path(os.path.expanduser(cache_file)).absolute()
        self.map = ShardMap()
        self.confirmed_until = -math.inf
        self._confirmed_at = LEASE_CLOCK()
        self._refusals = Streak()
        self.error: MeshError | None = None
        self.is_closed = False
        self.changed = Signal()
        self._closing = Signal()
        self._watcher: asyncio.Task[None] | None = None
        self._writer: asyncio.Task[None] | None = None

    async def start(self, timeout: float) -> None:
        """Returns once the file or the mesh has supplied a map. After a failure nothing keeps running."""
        deadline = monotonic() + check_timeout(timeout)
        try:
            if self._path:
                self.map = await within(timeout, in_thread(partial(cache.load, self._path, self.namespace)))
                self._writer = asyncio.create_task(self._keep_file(self._path, self.map))
            self._watcher = asyncio.create_task(self._follow())
            self.client._session.companions.routers.add(self.stuck)
            while not self.map.is_complete():
                if self.error and not is_transient(self.error) and self.error.code != "diverged" and not self.map.mesh:
                    raise self.error
                if monotonic() >= deadline:
                    cause = self.error or MeshError("deadline_exceeded", "the mesh has not sent all shards")
                    detail = f"cannot load the map of {self.namespace} within {timeout:g} s: {cause.detail}"
                    raise MeshError(cause.code, detail, cause.hint, retryable=True)
                await self.changed.wait(deadline - monotonic())
        except BaseException:
            await self.close()
            raise

    async def wait_for_change(self, known: ShardMap, seconds: float) -> None:
        if self.map is known:
            await self.changed.wait(seconds)

    def stuck(self) -> str | None:
        """Counts only the time in which the mesh was there. Otherwise all routers would be stuck after an outage."""
        if self.is_closed:
            return None

        session = self.client._session
        limit = _STUCK_AFTER + session.reopen_delay_max()
        streaks = session.companions.heartbeats, self._refusals
        if all(streak.length_after(self._confirmed_at) < limit for streak in streaks):
            return None
        error = self.error
        return f"cannot watch the shards of {self.namespace}: {error.detail if error else 'no node confirms them'}"

    async def close(self) -> None:
        self.client._session.companions.routers.discard(self.stuck)
        self.is_closed = True
        self.confirmed_until = -math.inf
        self.changed.notify()
        self._closing.notify()
        if self._watcher:
            await cancel(self._watcher)
            # Its traceback would keep gRPC objects, and with them a gRPC thread, alive.
            self._watcher = None
        await self.client.close()
        if self._writer:
            await asyncio.wait([self._writer], timeout=_LAST_WRITE_MAX)
            await cancel(self._writer)

    async def _follow(self) -> None:
        request = v1.WatchShardsRequest(
            namespace=self.namespace, follow_endpoints=True, allow_missing=False, accepts_ranges=True
        )
        while not self.is_closed:
            feed = Feed(self.map.mesh, self.map.epoch, self.map.revision, self.map.resume_token)
            try:
                async with aclosing(shard_feed(self.client, request, feed)) as events:
                    async for event in events:
                        if isinstance(event, Update):
                            await self._apply(event, feed)
                        elif isinstance(event, Broken):
                            if event.is_diverged:
                                self._drop_map(f"the mesh does not continue its history: {event.error}")
                            self._report(event.error)
                        elif self.map.mesh not in ("", event.mesh):
                            self._drop_map(f"the node serves mesh {event.mesh}, not {self.map.mesh}")
            except MeshError as error:
                self._report(error)
                await asyncio.sleep(_RETRY_AFTER)

    async def _apply(self, update: Update, feed: Feed) -> None:
        received = LEASE_CLOCK()
        build = partial(self.map.updated, update, feed.mesh, feed.epoch, feed.resume_token)
        try:
            # A large snapshot would stall the loop, which may also carry a peer's heartbeats.
            self.map = await in_thread(build) if update.is_snapshot else build()
        except MeshError:
            # The changes of a deleted namespace have no shard count. Only a snapshot gets past them.
            self.map = replace(self.map, resume_token="")
            raise
        # A resumed watch first replays old changes, which confirm nothing.
        if update.is_snapshot or update.is_progress or self.confirmed_until > -math.inf:
            self.confirmed_until = received + _CONFIRMED_FOR
            self._confirmed_at = received
        if self.error:
            _log.info("router of %s follows the mesh again", self.namespace)
        self.error = None
        self.changed.notify()

    def _drop_map(self, reason: str) -> None:
        _log.warning("router of %s has dropped its map: %s", self.namespace, reason)
        self.map = ShardMap()

    def _report(self, error: MeshError) -> None:
        if error.code in _REFUSALS:
            self._refusals.extend(_REFUSAL_GAP_MAX + self.client._session.reopen_delay_max())
        else:
            self._refusals.end()

        is_new = self.error is None or self.error.code != error.code
        if error.code == "not_found":
            # The namespace was deleted while the router was disconnected.
            self.map = replace(self.map, count=0, resume_token="")
        if is_new and self.map.count:
            _log.warning("router of %s answers from its last map: %s", self.namespace, error)
        elif is_new and is_transient(error):
            _log.warning("router of %s waits for the mesh: %s", self.namespace, error)
        self.error = error
        self.confirmed_until = -math.inf
        self.changed.notify()

    async def _keep_file(self, path: Path, written: ShardMap) -> None:
        written_at = monotonic()
        is_last = has_failed = False
        while not is_last:
            if not self.is_closed:
                await self._closing.wait(_WRITE_EVERY)
            current, is_last = self.map, self.is_closed
            has_changed = current.owners is not written.owners or current.epoch != written.epoch
            is_due = has_changed or is_last or monotonic() - written_at >= _WRITE_IDLE_EVERY
            if current is written or not is_due:
                continue
            try:
                store = partial(cache.store, path, self.namespace, current)
                await in_thread(store if current.mesh else partial(path.unlink, missing_ok=True))
                written, written_at, has_failed = current, monotonic(), False
            except OSError as error:
                if not has_failed:
                    _log.warning("cannot write the cache file %s: %s", path, error)
                has_failed = True
