"""Turns a shard watch into whole updates that never go back. Routers and peers both follow it."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing, closing
from dataclasses import dataclass, field

from meshkit import v1
from meshkit._backoff import jitter
from meshkit._client import AsyncClient
from meshkit._clock import PauseDetector
from meshkit._errors import MeshError
from meshkit._generated.methods import WATCH_SHARDS
from meshkit._transport.rpc import Options, copy_of
from meshkit._transport.watch import Watch

_PAUSE = 0.5
# After a longer pause of the process, the messages that wait in the connection may be too old to confirm anything.
_STALL_MAX = 4.0


@dataclass(frozen=True)
class Begun:
    """A node began to serve the watch, or the epoch rose while it ran."""

    mesh: str
    epoch: int


@dataclass(frozen=True)
class Update:
    """One step to `revision`. Without changes it only confirms that nothing was missed."""

    revision: int
    is_snapshot: bool = False
    """If true, `shards` replaces everything known before."""
    shards: list[v1.Shard] = field(default_factory=list)
    """New and changed shards. Their tokens carry the current mesh epoch."""
    removed: list[v1.Shard] = field(default_factory=list)
    endpoints: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """New endpoints by peer."""
    is_progress: bool = False


@dataclass(frozen=True)
class Broken:
    """The watch failed, or a node was behind. The feed tries again."""

    error: MeshError

    @property
    def is_diverged(self) -> bool:
        """True if the mesh does not continue the client's history. The state so far is void, and a snapshot follows."""
        return self.error.code == "diverged"


@dataclass
class Feed:
    """The position in a shard watch. It assembles snapshots and refuses older state. No IO."""

    mesh: str = ""
    epoch: int = 0
    revision: int = 0
    resume_token: str = ""
    _pieces: list[v1.Shard] = field(default_factory=list)
    _has_begun: bool = False

    def take(self, message: v1.WatchMessage) -> list[Begun | Update]:
        """Returns the events of one message. Raises MeshError if the watch has to be opened again."""
        if message.HasField("begun"):
            self._begin(message.begun)
            return [Begun(self.mesh, self.epoch)]
        update = self._assemble(message)
        if update is None:
            return []
        before = self.epoch
        self.epoch = max(before, message.progress.epoch, *(shard.token.mesh_epoch for shard in update.shards))
        for shard in update.shards:
            shard.token.mesh_epoch = self.epoch
        self.revision = max(self.revision, message.revision)
        self.resume_token = message.token or self.resume_token
        return [Begun(self.mesh, self.epoch), update] if self.epoch > before else [update]

    def fail(self, code: str) -> None:
        """Drops a partial snapshot, and the resume token if the mesh cannot resume from it."""
        self._pieces = []
        if code in ("compacted", "diverged", "token_mismatch"):
            self.resume_token = ""
        if code == "diverged":
            # The epoch stays, so that no token falls, unless only a cache file has named it.
            self.epoch, self.revision = self.epoch if self._has_begun else 0, 0

    def _begin(self, begun: v1.WatchMessage.Begun) -> None:
        if self.mesh and begun.mesh != self.mesh:
            self.mesh, self.epoch, self.revision = begun.mesh, begun.epoch, 0
            if self.resume_token:
                raise MeshError("token_mismatch", f"cannot resume the watch: the node serves mesh {begun.mesh}")
        if begun.epoch < self.epoch:
            raise _behind(f"node {begun.node} is at epoch {begun.epoch}, but epoch {self.epoch} is known")
        if begun.epoch > self.epoch:
            # A failover may have lost revisions, so lower ones are not older.
            self.epoch, self.revision = begun.epoch, 0
        self.mesh, self._has_begun = begun.mesh, True

    def _assemble(self, message: v1.WatchMessage) -> Update | None:
        if message.HasField("snapshot"):
            if message.revision < self.revision:
                raise _behind(f"the snapshot is of revision {message.revision}, but {self.revision} is known")
            self._pieces += [item.shard for item in message.snapshot.items if item.HasField("shard")]
            if not message.snapshot.last:
                return None
            shards, self._pieces = self._pieces, []
            return Update(message.revision, is_snapshot=True, shards=shards)
        endpoints = {change.peer: tuple(change.endpoints) for change in message.unit.endpoint_changes}
        update = Update(message.revision, endpoints=endpoints, is_progress=message.HasField("progress"))
        for change in message.unit.changes:
            is_removed = change.type == v1.WatchMessage.Change.REMOVED
            record = change.before if is_removed else change.after
            if record.HasField("shard"):
                (update.removed if is_removed else update.shards).append(record.shard)
        return update


def _behind(detail: str) -> MeshError:
    hint = "if the mesh was restored or founded anew at a lower epoch, restart this process"
    return MeshError("future", detail, hint, True)


async def shard_feed(
    client: AsyncClient, request: v1.WatchShardsRequest, feed: Feed | None = None
) -> AsyncGenerator[Begun | Update | Broken, None]:
    """Follows the selected shards from the position `feed`. It retries every failure until the client is closed."""
    feed = feed or Feed()
    request = copy_of(request)
    request.snapshot = True
    while True:
        request.token = feed.resume_token
        watch = Watch(client._session, WATCH_SHARDS, request, Options())
        try:
            with closing(PauseDetector()) as process:
                async with aclosing(watch.events()) as messages:
                    async for message in messages:
                        if isinstance(message, MeshError):
                            feed.fail(message.code)
                            yield Broken(message)
                        elif process.longest_pause() > _STALL_MAX:
                            raise MeshError(
                                "unavailable", "this process was paused, so its watch is opened again", retryable=True
                            )
                        else:
                            for event in feed.take(message):
                                yield event
        except MeshError as error:
            if error.code == "closed":
                raise
            watch.avoid_node()
            feed.fail(error.code)
            yield (broken := Broken(error))
            # The client has no view until the snapshot arrives. A watch without a token cannot diverge again.
            if not broken.is_diverged:
                await asyncio.sleep(jitter(_PAUSE) + client._session.reopen_delay())
