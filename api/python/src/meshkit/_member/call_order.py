"""Runs jobs in order if their shards share a number or a hash."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from meshkit._member.model import ShardKey
from meshkit._member.ranges import RangeMap, Span
from meshkit._member.tasks import Tasks


class CallOrder:
    """Remembers only the last job of each number and hash, because that one waits for the earlier ones."""

    def __init__(self, tasks: Tasks) -> None:
        self._tasks = tasks
        self._by_key: dict[ShardKey, asyncio.Task[None]] = {}
        self._by_extent = RangeMap[asyncio.Task[None]]()

    def enqueue(self, shards: Sequence[Span], job: Callable[[], Awaitable[None]]) -> None:
        previous = {self._by_key[shard.key] for shard in shards if shard.key in self._by_key}
        previous.update(earlier for shard in shards for earlier in self._by_extent.overlapping(shard.extent))

        async def run() -> None:
            if previous:
                await asyncio.wait(previous)
            await job()
            for shard in shards:
                self._by_extent.discard(shard.extent, task)
                if self._by_key.get(shard.key) is task:
                    del self._by_key[shard.key]

        task = self._tasks.spawn(run())
        for shard in shards:
            self._by_key[shard.key] = task
            self._by_extent.put(shard.extent, task)
