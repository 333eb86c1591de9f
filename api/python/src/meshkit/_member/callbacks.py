"""Runs each shard's callbacks in order, and publishes its claim between `start` and `stop`. A stop waits for held claims."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from meshkit import v1
from meshkit._errors import MeshError
from meshkit._member.actions import Prepare, Start
from meshkit._member.claims import ClaimTable
from meshkit._member.failures import Failures
from meshkit._member.invoker import Invoker
from meshkit._member.model import ShardKey, Source, StopReason
from meshkit._member.options import Options
from meshkit._member.tasks import Tasks

# The first and the longest delay before a failed start is repeated.
_RESTART_DELAY_MIN_S = 1
_RESTART_DELAY_MAX_S = 16


class Callbacks:
    """Outlives a rejoin. The core awaits the result of `prepare` and `stop`, which bounds each shard's queue."""

    def __init__(
        self, invoker: Invoker, claims: ClaimTable, options: Options, fail: Callable[[BaseException], None]
    ) -> None:
        self.tasks = Tasks(fail)
        self.failures = Failures(claims.clock)
        # The listener's state: started without a completed stop, and prepared without a start or abandon.
        self.unstopped: set[ShardKey] = set()
        self._prepared: set[ShardKey] = set()
        # The core's latest order. A queued call is skipped if its order was withdrawn.
        self._orders: dict[ShardKey, Prepare | Start] = {}
        self._followed: set[ShardKey] = set()
        # For each shard that is meant to be served: a future that its stop resolves.
        self._unwanted: dict[ShardKey, asyncio.Future[None]] = {}
        self._queue_tails: dict[ShardKey, asyncio.Task[None]] = {}
        self._invoker = invoker
        self._claims = claims
        self._hold_timeout = options.listener_timeout
        self._ends_on_failed_start = options.end_on_failed_start
        self._fail = fail
        self._closed = False

    def prepare(self, order: Prepare, done: Callable[[bool], None]) -> None:
        shard = order.shard

        def begin() -> bool:
            if wanted := self._orders.get(shard) is order:
                self._prepared.add(shard)
            return wanted

        async def job() -> None:
            error = await self._invoker.call("prepare", shard, order.source, begin=begin)
            if error:
                self.failures.add(shard, v1.ShardFailure.PREPARE, error)
            done(error is None and self._orders.get(shard) is order)

        self._orders[shard] = order
        self._enqueue(shard, job)

    def abandon(self, shard: ShardKey) -> None:
        self._orders.pop(shard, None)
        self._enqueue(shard, lambda: self._abandon(shard))

    def follow(self, shard: ShardKey, owner: Source | None) -> None:
        """Follows the shard's owner, or stops following if there is none."""

        async def job() -> None:
            if owner:
                self._followed.add(shard)
                await self._invoker.call("follow", shard, owner)
            elif shard in self._followed:
                self._followed.discard(shard)
                await self._invoker.call("unfollow", shard)

        self._enqueue(shard, job)

    def start(self, order: Start) -> None:
        shard = order.shard
        unwanted = self._unwanted[shard] = asyncio.Future[None]()

        def begin() -> bool:
            if wanted := self._orders.get(shard) is order:
                self._prepared.discard(shard)
                self._followed.discard(shard)
                self.unstopped.add(shard)
            return wanted

        async def job() -> None:
            delay = _RESTART_DELAY_MIN_S
            while error := await self._invoker.call("start", shard, order.token, begin=begin):
                # Without a cause the callback hangs, so the shard could neither move nor restart.
                if self._ends_on_failed_start or error.__cause__ is None:
                    return self._fail(error)
                if not unwanted.done():
                    self.failures.add(shard, v1.ShardFailure.START, error)
                # The shard was never claimed, so a cleanup that raises leaves no owner behind.
                error = await self._invoker.call("stop", shard, order.token, StopReason.LOST)
                if error and error.__cause__ is None:
                    return self._fail(error)
                self.unstopped.discard(shard)
                await asyncio.wait([unwanted], timeout=delay)
                delay = min(delay * 2, _RESTART_DELAY_MAX_S)
            if self._orders.get(shard) is order:
                self.failures.remove(shard)
                self._claims.add(shard, order.token, order.affinity, order.shard_count)

        self._orders[shard] = order
        self._enqueue(shard, job)

    def stop(self, shard: ShardKey, reason: StopReason, done: Callable[[bool], None]) -> None:
        order = self._orders.pop(shard)
        released = self._claims.remove(shard)
        self.failures.remove(shard)
        if unwanted := self._unwanted.pop(shard, None):
            unwanted.set_result(None)

        async def job() -> None:
            if released:
                await self._wait_for_holds(shard, released)
            if isinstance(order, Prepare) or shard not in self.unstopped:
                await self._abandon(shard)
            elif (error := await self._invoker.call("stop", shard, order.token, reason)) is None:
                self.unstopped.discard(shard)
            elif error.__cause__ is None:
                # The callback hangs, so the shard could neither move nor restart.
                self._fail(error)
            else:
                self.failures.add(shard, v1.ShardFailure.STOP, error)
            done(shard not in self.unstopped)

        self._enqueue(shard, job)

    def release_all(self, reason: StopReason) -> None:
        """Stops every started shard, abandons every prepared one, and ends all following."""
        for shard in list(self._orders):
            self.stop(shard, reason, lambda _: None)
        for shard in self._followed | self._queue_tails.keys():
            self.follow(shard, None)

    async def close(self) -> None:
        self._closed = True
        await self.tasks.cancel()

    async def _wait_for_holds(self, shard: ShardKey, released: asyncio.Future[None]) -> None:
        """Never returns while a claim is held. At the time limit the peer ends, which cancels this wait."""
        if not (await asyncio.wait([released], timeout=self._hold_timeout))[0]:
            detail = f"cannot stop shard {shard[0]}/{shard[1]}: a claim is still held after {self._hold_timeout:g} s"
            self._fail(MeshError("deadline_exceeded", detail, "end requests sooner, or raise listener_timeout"))
            await released

    async def _abandon(self, shard: ShardKey) -> None:
        def retry(_: object) -> None:
            if shard not in self._orders and not self._closed:
                self.abandon(shard)

        if shard not in self._prepared:
            return
        if overdue := self._invoker.overdue_call(shard):
            overdue.add_done_callback(retry)
        else:
            self._prepared.discard(shard)
            await self._invoker.call("abandon", shard)

    def _enqueue(self, shard: ShardKey, job: Callable[[], Awaitable[None]]) -> None:
        previous = self._queue_tails.get(shard)

        async def run() -> None:
            if previous:
                await asyncio.wait([previous])
            await job()
            if self._queue_tails[shard] is asyncio.current_task():
                del self._queue_tails[shard]

        self._queue_tails[shard] = self.tasks.spawn(run())
