"""The interface to a server that tracks the work on its keys itself, instead of holding claims."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import NamedTuple, Protocol

from meshkit._member.model import StopReason
from meshkit._member.ranges import Span

EndDeferral = Callable[[Span, bool], None]
"""With true, stops a deferred shard at once. With false, asks the leader to cancel its move."""


class Blocker(NamedTuple):
    """The work for which a shard's move waits."""

    shard: Span
    holds_requests: bool
    age: float
    detail: str
    """It reaches the mesh, so it contains no key and no path."""


class Drainer(Protocol):
    """With a drainer, a move's stop is deferred: the shard stays served, under its token and its lease."""

    namespace: str

    def on_deferred(self, moves: Mapping[Span, int], end: EndDeferral) -> None:
        """Receives all deferred moves after each event. It must not call `end` before it returns."""

    def on_withdrawn(self, shard: Span, reason: StopReason | None) -> asyncio.Future[None]:
        """Returns a future that resolves once the work on the shard's keys has ended. A reader has no `reason`."""

    def review_lost(self, may_finish: Callable[[Span], bool]) -> None:
        """Runs after each event. The work on a lost shard may take its time until `may_finish` returns false for it."""

    def is_finishing(self, shard: Span) -> bool:
        """Returns true while the work on a lost shard may take its time."""

    def blockers(self, served: Iterable[Span]) -> Iterator[Blocker]:
        """Yields one for each of these shards that is being drained."""

    def on_stopping(self) -> None:
        """Starts the time limit of the peer's stop."""

    async def drain_all(self) -> bool:
        """Ends all work, and admits no more. Returns false if some may go on until the process exits."""

    def is_serving_caller(self) -> bool:
        """Returns true if the current task works on a key."""
