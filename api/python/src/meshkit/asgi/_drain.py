"""Connects the work table to the clock, the handlers and the peer."""

import asyncio
import logging
import math
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from operator import attrgetter
from typing import TypeVar

from meshkit._keys import HASHES
from meshkit._member.drainer import Blocker, EndDeferral
from meshkit._member.model import Claim, StopReason
from meshkit._member.ranges import Span
from meshkit._tasks import Signal
from meshkit.asgi._call import Call, Handler
from meshkit.asgi._request import Request, Send
from meshkit.asgi._work import FORWARDED, KEYLESS, Cause, Drain, Kind, Limits, Phase, Work, WorkTable

T = TypeVar("T")
_TICK_S = 0.02
_log = logging.getLogger("meshkit")


class RequestDrainer:
    """Implements the peer's `Drainer`."""

    def __init__(self, namespace: str, limits: Limits, listener_timeout: float) -> None:
        self.namespace = namespace
        self._limits = limits
        # The peer ends if a stop that must hurry waits for `listener_timeout`.
        self._abort_after_max = max(limits.drain, listener_timeout * 0.9 - limits.settle)
        self._table = WorkTable(limits)
        self._loop = asyncio.get_running_loop()
        self._calls: dict[Work, Call] = {}
        self._moves: dict[tuple[Span, int], Drain] = {}
        # The drains of lost shards whose work may take its time.
        self._finishing: dict[Drain, Span] = {}
        self._on_end: dict[Drain, Callable[[bool], None]] = {}
        self._all_drained: asyncio.Future[bool] | None = None
        self._keeps_shards = False
        self._reopened = Signal()
        self._timer: asyncio.Handle | None = None

    def admit(self, hash: int, claim: Claim | None, kind: Kind, is_nested: bool = False) -> Work | None:
        """Returns None if the request must wait. Otherwise the caller must `run` the work at once."""
        return self._table.admit(self._loop.time(), hash, claim, kind, is_nested)

    async def run(self, work: Work, request: Request, send: Send, handler: Handler[T]) -> T | None:
        def end(is_certain: bool) -> None:
            del self._calls[work]
            self._table.end(self._loop.time(), work, is_certain)
            if any(work in drain.transfers for drain in self._table.drains):
                # The drain closes before that client begins its next transfer.
                self._schedule(0)

        self._calls[work] = Call(work, request, send)
        return await self._calls[work].run(handler, end)

    def is_restarting(self, hash: int) -> bool:
        return self._table.is_held(hash, Cause.RESTART)

    async def wait_for_turn(self, hash: int, seconds: float) -> None:
        """Returns once another attempt to admit a request may succeed."""
        await self._reopened.wait(seconds if self._table.is_held(hash) else _TICK_S)

    def on_deferred(self, moves: Mapping[Span, int], end: EndDeferral) -> None:
        moves = {} if self._keeps_shards else moves
        for over in self._moves.keys() - moves.items():
            self._remove(self._moves.pop(over))
        for shard, move in moves.items() - self._moves.keys():
            drain = self._moves[shard, move] = self._begin(*shard.public.range, Cause.MOVE)
            self._on_end[drain] = partial(end, shard)

    @contextmanager
    def keeping_shards(self) -> Iterator[None]:
        """Lets no move proceed until the peer's first event after the block."""
        self._keeps_shards = True
        while self._moves:
            self._remove(self._moves.popitem()[1])
        try:
            yield
        finally:
            self._keeps_shards = False

    def on_withdrawn(self, shard: Span, reason: StopReason | None) -> asyncio.Future[None]:
        def end(_: bool) -> None:
            self._remove(drain)
            ended.set_result(None)

        ended = asyncio.Future[None]()
        restarts = reason in (StopReason.RESIZED, StopReason.TOKEN)
        drain = self._begin(*shard.public.range, Cause.RESTART if restarts else Cause.LOSS, self._abort_after_max)
        # A split is routine, and so must not stall its shard for the sake of a stream. Nor must a reader's promotion.
        drain.spares_streams = reason not in (StopReason.RESIZED, None)
        if reason and not restarts:
            self._finishing[drain] = shard

        self._on_end[drain] = end
        self._reopened.notify()
        return ended

    def review_lost(self, may_finish: Callable[[Span], bool]) -> None:
        for drain, shard in list(self._finishing.items()):
            if not may_finish(shard):
                del self._finishing[drain]
                self._table.hurry(drain)

    def is_finishing(self, shard: Span) -> bool:
        return shard in self._finishing.values()

    def blockers(self, served: Iterable[Span]) -> Iterator[Blocker]:
        drains = self._table.drains
        if not drains:
            return
        stop = next((drain for drain in drains if drain.cause is Cause.STOP), None)
        moves = {shard: drain for (shard, _), drain in self._moves.items() if not drain.has_ended()}
        running = sorted(self._calls, key=attrgetter("hash"))
        hashes = [work.hash for work in running]
        for shard in served:
            if shard.key[0] == self.namespace and (drain := stop or moves.get(shard)):
                first, last = shard.public.range
                own = running[bisect_left(hashes, first) : bisect_right(hashes, last)]
                detail = "the worker is stopping" if stop else "ended work is settling"
                if oldest := min(own, key=lambda work: (work.kind is not Kind.REQUEST, work.began), default=None):
                    noun = "request" if oldest.kind is Kind.REQUEST else "stream"
                    detail = f"a {noun} for the key with hash {oldest.hash:016x} is still running"
                yield Blocker(shard, drain.holds(first), self._loop.time() - drain.since, detail)

    def on_stopping(self) -> None:
        self._table.begin_stop(self._loop.time())

    async def drain_all(self, with_keyless: bool = False) -> bool:
        if self._all_drained is None:
            self.on_stopping()
            self._all_drained = asyncio.Future()
            drain = self._begin(KEYLESS if with_keyless else 0, HASHES, Cause.STOP)
            self._on_end[drain] = self._all_drained.set_result
        return await asyncio.shield(self._all_drained)

    def is_serving_caller(self) -> bool:
        task = asyncio.current_task(self._loop)
        return any(call.task is task and work.hash >= 0 for work, call in self._calls.copy().items())

    def cut_other_streams(self) -> None:
        """Cuts forwarded streams and those without a key from now on. The server would wait for them forever."""
        self._begin(FORWARDED, KEYLESS, Cause.EXIT).spares_streams = True

    async def finish_forwarded(self) -> None:
        """Gives the forwarded requests their time. The server knows only those of its own socket."""
        # Later requests do not count, or a client of the peer's port could prolong the stop without end.
        for work in [work for work in self._calls if work.hash == FORWARDED]:
            while work in self._calls and self._loop.time() < self._table.awaited_until(work):
                await asyncio.sleep(_TICK_S)

    def close(self) -> None:
        if self._timer:
            self._timer.cancel()

    def _begin(self, first: int, last: int, cause: Cause, abort_after: float = math.inf) -> Drain:
        self._schedule(0)
        return self._table.begin_drain(self._loop.time(), first, last, cause, abort_after)

    def _remove(self, drain: Drain) -> None:
        self._table.remove_drain(drain)
        self._on_end.pop(drain, None)
        self._finishing.pop(drain, None)
        self._reopened.notify()

    def _schedule(self, delay: float) -> None:
        self.close()
        self._timer = self._loop.call_later(delay, self._advance)

    def _advance(self) -> None:
        if not all(drain.has_ended() for drain in self._table.drains):
            self._schedule(_TICK_S)
        for changed in self._table.advance(self._loop.time()):
            if isinstance(changed, Work):
                if call := self._calls.get(changed):
                    call.apply_measure()
            elif changed.phase is Phase.REOPENED:
                self._reopened.notify()
            elif on_end := self._on_end.pop(changed, None):
                if (changed.cause, changed.phase) == (Cause.STOP, Phase.FAILED):
                    _log.warning("a request outlasted the stop: the remaining shards move once the process has exited")
                on_end(changed.phase is Phase.DONE)
                self._reopened.notify()
