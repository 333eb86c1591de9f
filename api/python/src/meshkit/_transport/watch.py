"""Watches: streams that resume on any node, so that every revision arrives once and in order."""

import asyncio
import logging
from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import replace
from typing import Any, Generic

from google.protobuf.duration_pb2 import Duration
from google.protobuf.message import Message

from meshkit import v1
from meshkit._backoff import Backoff
from meshkit._errors import MeshError
from meshkit._transport import probe
from meshkit._transport.attempt import Attempt
from meshkit._transport.call import Call
from meshkit._transport.failure import THROTTLED, Failure
from meshkit._transport.nodes import Role
from meshkit._transport.rpc import M, Options, Rpc, copy_of
from meshkit._transport.session import Session

# A node counts as gone after three progress intervals of silence, but no sooner than this many seconds.
SILENCE_MIN = 5.0
_PROGRESS_INTERVAL_MAX = 10.0
# A watch stays at its node if a better one has not resumed it in this time.
_MOVE_TIMEOUT = 1.0
_RETRY_AFTER_MAX = 60.0
_log = logging.getLogger("meshkit")


def is_transient(error: MeshError) -> bool:
    """Returns True if the same watch may succeed later or on another node."""
    return error.retryable or error.code in ("future", "not_leader", "resource_exhausted")


def _is_incomplete(message: Any) -> bool:
    """Returns True for a message that does not advance the watch: its first one, or an early piece of a snapshot."""
    kind = message.WhichOneof("message")
    return bool(kind == "begun" or (kind == "snapshot" and not message.snapshot.last))


def _announced_interval(message: Any) -> Duration | None:
    """Returns the progress interval that the first message of a stream names."""
    return message.begun.progress_interval if message.begun.HasField("progress_interval") else None


def _silence_max(interval: Duration) -> float:
    return max(SILENCE_MIN, 3 * min(interval.ToMilliseconds() / 1000, _PROGRESS_INTERVAL_MAX))


class Watch(Generic[M]):
    def __init__(self, session: Session, rpc: Rpc[M], request: Message, options: Options) -> None:
        self._session = session
        self._rpc = rpc
        self._request: Any = copy_of(request)
        self._options = options
        self._revision = 0
        self._has_run = False
        self._endpoint: str | None = None
        self._backoff = Backoff(0.2, 1.0)

    def avoid_node(self) -> None:
        """Makes the next stream start at another node than the last one."""
        if self._endpoint:
            self._session.avoid(self._endpoint)
            self._session.directory.table.nodes.mark_down(self._endpoint)
        self._endpoint = None

    async def messages(self) -> AsyncGenerator[M, None]:
        """Yields messages and hides interruptions. Raises MeshError if the watch cannot begin or cannot resume."""
        has_begun = is_interrupted = False
        # An interrupted snapshot starts again, so its pieces are held back until it is whole.
        pending: list[M] = []
        async with aclosing(self.events()) as events:
            async for event in events:
                if isinstance(event, MeshError):
                    if not has_begun or self._options.once:
                        raise event
                    if not is_interrupted:
                        _log.warning("%s was interrupted and will resume: %s", self._rpc.name, event)
                    pending, is_interrupted = [], True
                    continue
                has_begun, is_interrupted = True, False
                pending.append(event)
                if not (isinstance(event, v1.WatchMessage) and event.HasField("snapshot") and not event.snapshot.last):
                    for message in pending:
                        yield message
                    pending = []

    async def events(self) -> AsyncGenerator[M | MeshError, None]:
        """Yields messages, and the cause of each interruption. Raises MeshError if resuming is of no use."""
        while True:
            asked = 0.0
            try:
                async with aclosing(self._read_stream()) as messages:
                    async for message in messages:
                        self._advance(message)
                        yield message
            except MeshError as error:
                # A node ends a watch when its credential expires. Opening the next one reads the files again.
                has_expired = self._endpoint is not None and error.code == "credential_expired"
                # A watch that has run also waits for certificates that no longer match to be replaced.
                is_cut_off = self._has_run and error.code == "unavailable"
                self.avoid_node()
                if not (is_transient(error) or has_expired or is_cut_off):
                    raise
                if error.code in THROTTLED:
                    asked = min(error.retry_after or 0.0, _RETRY_AFTER_MAX)
                yield error
            await asyncio.sleep(asked + self._backoff.next() + self._session.reopen_delay())

    async def _read_stream(self) -> AsyncGenerator[M, None]:
        silence_max = _silence_max(self._request.progress_interval)
        stream = await Call(self._session, self._rpc, self._request, self._options).stream()
        self._endpoint, self._has_run = stream.meta.endpoint, True
        table = self._session.directory.table
        epoch = table.epoch
        try:
            while (message := await stream.read(silence_max)) is not None:
                if epoch is not None and (table.epoch or 0) > epoch:
                    # The serving cluster may be cut off, and unaware that another has taken over.
                    raise MeshError("not_active", "the mesh has a new epoch", retryable=True)
                if (interval := _announced_interval(message)) is not None:
                    silence_max = _silence_max(interval)
                yield message
                if self._request.token and not _is_incomplete(message) and (moved := await self._move(stream)):
                    stream, old = moved, stream
                    await old.close()
            raise MeshError("unavailable", f"{self._endpoint} ended the watch without a reason", retryable=True)
        except Failure as failure:
            failure.error.retryable |= failure.error.problem is None
            raise failure.error from None
        finally:
            await stream.close()

    async def _move(self, stream: Attempt[M]) -> Attempt[M] | None:
        """Starts the probes that are due. Returns a stream at a better node, if there is one and it resumes the watch."""
        session, current = self._session, stream.meta.endpoint
        role, nodes = session.choosing_role(), session.directory.table.nodes
        better = nodes.better(role, current) if role else None
        probe.start_for_nodes(session, current)
        if better is None:
            return None
        options = replace(self._options, timeout=_MOVE_TIMEOUT)
        try:
            moved = await Call(session, self._rpc, self._request, options).stream_at(better)
        except Failure as failure:
            _log.debug("%s cannot move to %s: %s", self._rpc.name, better, failure.error)
            nodes.mark_down(better)
            return None
        if role is Role.ROUTER:
            session.pool.forget(current)
        self._endpoint = better
        return moved

    def _advance(self, message: Any) -> None:
        kind = message.WhichOneof("message")
        if kind is None:
            raise MeshError("internal", "the watch sent an unknown kind of message", "upgrade the meshkit package")
        if kind in ("unit", "record") and message.revision <= self._revision:
            raise MeshError("internal", f"the watch sent revision {message.revision} after {self._revision}")
        if not _is_incomplete(message):
            if 0 < self._revision < message.revision:
                self._session.directory.table.nodes.recheck()
            self._revision = max(self._revision, message.revision)
            self._backoff.reset()
        self._request.token = message.token or self._request.token
