"""Runs the callbacks of overlapping shards in order, and publishes each claim between `start` and `stop`.

A stop waits for held claims.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from meshkit import v1
from meshkit._errors import MeshError
from meshkit._member.actions import Prepare, Resize, Standby, Start
from meshkit._member.call_order import CallOrder
from meshkit._member.claims import ClaimTable, Releases
from meshkit._member.drainer import Drainer
from meshkit._member.failures import Failures
from meshkit._member.invoker import Invoker
from meshkit._member.model import StopReason
from meshkit._member.obstacles import Subject
from meshkit._member.options import Options
from meshkit._member.ranges import RangeMap, Span
from meshkit._member.tasks import Tasks

# The first and the longest delay before a failed start is repeated.
_RESTART_DELAY_MIN_S = 1
_RESTART_DELAY_MAX_S = 16
# A start may take this many timeouts, unless its shard has to stop.
_START_TIMEOUTS_MAX = 10


async def _all_of(released: Releases) -> None:
    if released:
        await asyncio.wait(released)


class Callbacks:
    """Outlives a rejoin. The core awaits the result of `prepare` and `stop`, which bounds each shard's queue."""

    def __init__(
        self, invoker: Invoker, claims: ClaimTable, options: Options, fail: Callable[[BaseException], None]
    ) -> None:
        self.tasks = Tasks(fail)
        self.failures = Failures(claims.clock)
        self.drainer: Drainer | None = None
        # A listener without these methods has no state to divide, so a resize only swaps the claims.
        self.swaps = not any(map(invoker.has, ("start", "stop", "resize")))
        self.resizes = self.swaps or invoker.has("resize")
        # The listener's state: started without a completed stop, prepared without a start or abandon, and followed.
        self.unstopped = RangeMap[Span]()
        self._prepared: set[Span] = set()
        self._followed: set[Span] = set()
        # The core's latest orders. A queued call is skipped if its order was withdrawn.
        self._orders: dict[Span, Prepare | Start] = {}
        self._standby_orders: dict[Span, Standby] = {}
        # For each shard that is meant to be served: a future that its stop resolves to false, or a resize to true.
        self._unwanted: dict[Span, asyncio.Future[bool]] = {}
        # The claims that a shard took over without waiting: those on its parents, or those from its time as a reader.
        self._inherited: dict[Span, Releases] = {}
        self._order = CallOrder(self.tasks)
        self._invoker = invoker
        self._claims = claims
        self._timeout = options.listener_timeout
        self._ends_on_failed_start = options.end_on_failed_start
        self._fail = fail
        self._closed = self._has_failed_resize = False

    def prepare(self, order: Prepare, done: Callable[[bool], None]) -> None:
        shard = order.shard

        def begin() -> bool:
            if wanted := self._orders.get(shard) is order:
                self._prepared.add(shard)
            return wanted

        async def job() -> None:
            error = await self._call("prepare", shard, order.source, begin=begin)
            if error:
                self.failures.add(shard, v1.ShardFailure.PREPARE, error)
            done(error is None and self._orders.get(shard) is order)

        self._orders[shard] = order
        self._order.enqueue([shard], job)

    def abandon(self, shard: Span) -> None:
        self._orders.pop(shard, None)
        self._order.enqueue([shard], lambda: self._abandon(shard))

    def follow(self, order: Standby) -> None:
        """Follows the shard's owner, or stops following if there is none. A reader can be claimed afterwards."""
        shard = order.shard
        ends_reading = not order.is_reader and shard.key in self._claims
        released = self._claims.remove(shard.key) | self._drain(shard, None) if ends_reading else set()

        async def job() -> None:
            if released:
                # A read that is held for too long endangers no other peer, so this peer goes on.
                await asyncio.wait(released, timeout=self._timeout)
            if order.owner:
                self._followed.add(shard)
                error = await self._call("follow", shard, order.owner, order.is_reader)
                is_wanted = order.is_reader and self._standby_orders.get(shard) is order
                if is_wanted and not error and shard.key not in self._claims:
                    self._claims.add(shard, None, order.affinity)
            else:
                await self._unfollow(shard)

        self._standby_orders.pop(shard, None)
        if order.owner:
            self._standby_orders[shard] = order
        self._order.enqueue([shard], job)

    def start(self, order: Start) -> None:
        shard = order.shard
        unwanted = self._want(order, self._claims.remove(shard.key))
        self._order.enqueue([shard], lambda: self._start(order, unwanted))

    def stop(self, shard: Span, reason: StopReason, done: Callable[[bool], None]) -> None:
        order, released = self._orders[shard], self._withdraw(shard) | self._drain(shard, reason)
        self._limit_holds("stop", shard, released)

        async def job() -> None:
            await _all_of(released)
            await (self._end(order, reason) if isinstance(order, Start) else self._abandon(shard))
            done(not self.unstopped.overlapping(shard.extent))

        self._order.enqueue([shard], job)

    def renew(self, order: Start) -> None:
        """Changes a served shard's token. No listener needs to know, so running work goes on."""
        assert self.swaps
        shard = order.shard

        async def publish() -> None:
            self._publish(order)

        self._orders[shard] = order
        if shard.key in self._claims:
            self._claims.renew(shard.key, order.token)
        else:
            # The shard's start is still queued, and no longer publishes its own order.
            self._order.enqueue([shard], publish)

    def resize(self, order: Resize) -> None:
        """Replaces served shards by others with the same keys."""
        is_swap = self.swaps and all(old.shard.key in self._claims for old in order.old)
        released = self._claims.swap(order.old, order.new) if is_swap else set()
        released.update(future for old in order.old for future in self._withdraw(old.shard, is_resized=True))
        unwanted = [self._want(new, released if is_swap else set()) for new in order.new]
        if is_swap:
            return self._mark_started(*order.new)
        released.update(future for old in order.old for future in self._drain(old.shard, StopReason.RESIZED))
        self._limit_holds("resize", order.old[0].shard, released)
        is_resized = False

        async def job() -> None:
            nonlocal is_resized
            await _all_of(released)
            if is_resized := all(self._is_started(old.shard) for old in order.old):
                return await self._resize(order)
            # The listener lacks a part of the state, so the new shards start from nothing.
            for old in order.old:
                await self._end(old, StopReason.RESIZED)

        async def start_unless_resized(new: Start, unwanted: asyncio.Future[bool]) -> None:
            if not is_resized:
                await self._start(new, unwanted)

        self._order.enqueue([one.shard for one in (*order.old, *order.new)], job)
        for new, future in zip(order.new, unwanted, strict=True):
            self._order.enqueue([new.shard], partial(start_unless_resized, new, future))

    def release_all(self, reason: StopReason) -> None:
        """Stops every started shard, abandons every prepared one, and ends all following."""
        for shard in list(self._orders):
            self.stop(shard, reason, lambda _: None)
        for shard in list(self._standby_orders):
            self.follow(Standby(shard))

    async def close(self) -> None:
        self._closed = True
        await self.tasks.cancel()

    def _want(self, order: Start, inherited: Releases) -> asyncio.Future[bool]:
        """Records the order to serve a shard. Returns a future that resolves once the order is withdrawn."""
        self._orders[order.shard] = order
        if order.shard.key not in self._claims:
            self._claims.obstacles.on_start(order.shard.key)
        self._inherited[order.shard] = {future for future in inherited if not future.done()}
        self._standby_orders.pop(order.shard, None)
        unwanted = self._unwanted[order.shard] = asyncio.Future[bool]()
        return unwanted

    def _withdraw(self, shard: Span, *, is_resized: bool = False) -> Releases:
        """Withdraws a shard's order, and refuses further claims."""
        del self._orders[shard]
        self._claims.obstacles.end(Subject(v1.Obstacle.STARTING, shard.key))
        self._claims.streaks.end(Subject(v1.Obstacle.FAILING, shard.key))
        self.failures.remove(shard)
        if unwanted := self._unwanted.pop(shard, None):
            unwanted.set_result(is_resized)
        return self._claims.remove(shard.key) | self._inherited.pop(shard, set())

    def _drain(self, shard: Span, reason: StopReason | None) -> Releases:
        drainer = self.drainer
        return {drainer.on_withdrawn(shard, reason)} if drainer and drainer.namespace == shard.key[0] else set()

    def _is_started(self, shard: Span) -> bool:
        return shard in self.unstopped.overlapping(shard.extent)

    def _mark_started(self, *orders: Start) -> None:
        for order in orders:
            self._prepared.discard(order.shard)
            self._followed.discard(order.shard)
            self.unstopped.put(order.shard.extent, order.shard)

    def _publish(self, order: Start) -> None:
        if self._orders.get(order.shard) is order:
            self.failures.remove(order.shard)
            self._claims.obstacles.end(Subject(v1.Obstacle.STARTING, order.shard.key))
            self._claims.add(order.shard, order.token, order.affinity)

    async def _start(self, order: Start, unwanted: asyncio.Future[bool]) -> None:
        shard, delay = order.shard, _RESTART_DELAY_MIN_S

        def begin() -> bool:
            # A shard that is resized before its first attempt still starts, or it would lose what was prepared.
            is_owed = not unwanted.done() or (unwanted.result() and delay == _RESTART_DELAY_MIN_S)
            if wanted := is_owed and not self._has_failed_resize:
                self._mark_started(order)
            return wanted

        async def bear_slow_start(call: asyncio.Future[Any], error: MeshError) -> None:
            # Ending at once would pass the shard on, and so end one peer after another.
            if not unwanted.done():
                self.failures.add(shard, v1.ShardFailure.START, error)
            patience = self._timeout * (_START_TIMEOUTS_MAX - 2)
            await asyncio.wait([call, unwanted], timeout=patience, return_when=asyncio.FIRST_COMPLETED)
            await asyncio.wait([call], timeout=self._timeout)

        grace = None if self._ends_on_failed_start else bear_slow_start
        while error := await self._invoker.call("start", [shard], shard.public, order.token, begin=begin, grace=grace):
            # Without a cause the callback hangs, so the shard could neither move nor restart.
            if self._ends_on_failed_start or error.__cause__ is None:
                return self._fail(error)
            if not unwanted.done():
                self.failures.add(shard, v1.ShardFailure.START, error)
            # The shard was never claimed, so a cleanup that raises leaves no owner behind.
            error = await self._call("stop", shard, order.token, StopReason.LOST)
            if error and error.__cause__ is None:
                return self._fail(error)
            self.unstopped.remove(shard.extent)
            await asyncio.wait([unwanted], timeout=delay)
            delay = min(delay * 2, _RESTART_DELAY_MAX_S)
        if not self._has_failed_resize:
            self._publish(order)

    async def _end(self, order: Start, reason: StopReason) -> None:
        if not self._is_started(order.shard):
            # A skipped start has ended neither the preparation nor the following.
            await self._abandon(order.shard)
            await self._unfollow(order.shard)
        elif (error := await self._call("stop", order.shard, order.token, reason)) is None:
            self.unstopped.remove(order.shard.extent)
        elif error.__cause__ is None:
            # The callback hangs, so the shard could neither move nor restart.
            self._fail(error)
        else:
            self.failures.add(order.shard, v1.ShardFailure.STOP, error)

    async def _resize(self, order: Resize) -> None:
        old, new = ({one.shard.public: one.token for one in side} for side in (order.old, order.new))
        if error := await self._invoker.call("resize", [one.shard for one in (*order.old, *order.new)], old, new):
            # The listener's state is unknown now. The old ones stay unstopped, so no move is acknowledged.
            self._has_failed_resize = True
            return self._fail(error)
        self._mark_started(*order.new)
        for one in order.new:
            self._publish(one)

    def _limit_holds(self, verb: str, shard: Span, released: Releases) -> None:
        """Ends the peer if a claim is held for too long from now, even behind a slow call. That cancels all waits."""

        async def limit() -> None:
            while (await asyncio.wait(released, timeout=self._timeout))[1]:
                # Nothing waits for such a shard, whereas the peer's end would interrupt all its other shards.
                if self.drainer and self.drainer.is_finishing(shard):
                    continue
                detail = f"cannot {verb} shard {shard}: a claim is still held after {self._timeout:g} s"
                self._fail(MeshError("deadline_exceeded", detail, "end requests sooner, or raise listener_timeout"))
                return

        if released:
            self.tasks.spawn(limit())

    async def _abandon(self, shard: Span) -> None:
        def retry(_: object) -> None:
            if shard not in self._orders and not self._closed:
                self.abandon(shard)

        if shard not in self._prepared:
            return
        if overdue := self._invoker.overdue_calls([shard]):
            overdue[0].add_done_callback(retry)
        else:
            self._prepared.discard(shard)
            await self._call("abandon", shard)

    async def _unfollow(self, shard: Span) -> None:
        if shard in self._followed:
            self._followed.discard(shard)
            await self._call("unfollow", shard)

    def _call(
        self, name: str, shard: Span, *arguments: object, begin: Callable[[], bool] = lambda: True
    ) -> Awaitable[MeshError | None]:
        return self._invoker.call(name, [shard], shard.public, *arguments, begin=begin)
