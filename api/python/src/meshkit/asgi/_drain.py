"""Keeps a stalled client or an endless response from blocking a move."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TypeVar

T = TypeVar("T")
_CHECK_S = 1


class DrainLimit:
    """Fails a request's reads and writes once its shard has been stopping for `seconds`.

    It does not cancel the application: its threads would work on after the claim was released.
    """

    def __init__(self, is_served: Callable[[], object], seconds: float) -> None:
        self._waits: set[asyncio.Timeout] = set()
        self._watcher = asyncio.create_task(self._watch(is_served, seconds))

    async def _watch(self, is_served: Callable[[], object], seconds: float) -> None:
        while is_served():
            await asyncio.sleep(_CHECK_S)
        await asyncio.sleep(seconds)
        for wait in self._waits:
            wait.reschedule(0)

    async def run(self, transfer: Callable[[], Awaitable[T]]) -> T:
        if not self._watcher.done():
            with suppress(TimeoutError):
                async with asyncio.timeout(None) as wait:
                    self._waits.add(wait)
                    try:
                        return await transfer()
                    finally:
                        self._waits.remove(wait)
        raise ConnectionAbortedError("cannot continue the request: its shard has stopped, and the drain time is over")

    def close(self) -> None:
        self._watcher.cancel()
