"""Calls listener methods with a deadline and limited concurrency."""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextvars import ContextVar
from typing import Any

from meshkit._errors import MeshError
from meshkit._member.listener import Method
from meshkit._member.ranges import Span
from meshkit._member.workers import Workers

_log = logging.getLogger("meshkit")

CALLS_MAX = 16
"""The limit on concurrent calls of each method. If as many are overdue, further calls fail at once."""

Grace = Callable[[asyncio.Future[Any], MeshError], Awaitable[None]]
"""Gets a call that is overdue, and the error that describes it."""

_current_call: ContextVar[asyncio.Task[object] | None] = ContextVar("meshkit_callback", default=None)


class Invoker:
    def __init__(self, methods: dict[str, Method], timeout: float, *, allow_async: bool) -> None:
        self._methods = methods
        self._timeout = timeout
        self._allow_async = allow_async
        self._workers = Workers()
        self._permits = {name: asyncio.Semaphore(CALLS_MAX) for name in methods}
        self._calls: set[asyncio.Task[BaseException | None]] = set()
        self._overdue: dict[asyncio.Future[BaseException | None], Sequence[Span]] = {}
        self._overdue_counts = Counter[str]()

    def open(self) -> None:
        # Python 3.12 cannot start a thread at exit, when the stop callbacks may need one.
        if not all(method.is_async for method in self._methods.values()):
            self._workers.add_thread()

    def close(self) -> None:
        self._workers.close()
        for call in self._calls:
            call.cancel()

    def in_callback(self) -> bool:
        """Returns true if the caller runs inside one of this listener's methods."""
        return _current_call.get() in self._calls

    def has(self, name: str) -> bool:
        return name in self._methods

    def overdue_calls(self, shards: Sequence[Span]) -> list[asyncio.Future[BaseException | None]]:
        """Returns the overdue calls that use a number or a hash of these shards."""
        overdue = self._overdue.items()
        return [call for call, used in overdue if any(one.conflicts_with(other) for one in used for other in shards)]

    async def call(
        self,
        name: str,
        shards: Sequence[Span],
        *arguments: object,
        begin: Callable[[], bool] = lambda: True,
        grace: Grace | None = None,
    ) -> MeshError | None:
        """Logs and returns the call's failure, if any. The failure has a cause only if the method raised.

        `begin` runs after all waiting, and can skip the call. `grace` runs at the deadline, and can wait longer.
        """
        subject = f"listener.{name} for shard {shards[0]}" if shards else f"listener.{name}"
        if (earlier := self.overdue_calls(shards)) and (await asyncio.wait(earlier, timeout=self._timeout))[1]:
            return _failure(f"cannot call {subject}: the previous callback has not returned")
        method = self._methods.get(name)
        if method is None:
            begin()
            return None
        async with self._permits[name]:
            if self._overdue_counts[name] >= CALLS_MAX:
                return _failure(f"cannot call {subject}: {CALLS_MAX} earlier calls have not returned")
            if not begin():
                return None
            call = asyncio.Task(self._invoke(method, arguments))
            self._calls.add(call)
            call.add_done_callback(self._calls.discard)
            overdue = f"{subject} did not return within {self._timeout:g} s (listener_timeout)"
            try:
                await asyncio.wait([call], timeout=self._timeout)
                if grace and not call.done():
                    await grace(call, _failure(overdue))
            except asyncio.CancelledError:
                # The loop is shutting down, and the thread may still run. No later call may overlap with it.
                self._overdue[asyncio.Future()] = shards
                raise
            if not call.done():
                self._track_overdue(name, shards, call)
                return _failure(overdue)
        error = call.result()
        return None if error is None else _failure(f"{subject} raised {error!r}", error)

    def _track_overdue(self, name: str, shards: Sequence[Span], call: asyncio.Task[BaseException | None]) -> None:
        def returned(_: object) -> None:
            self._overdue_counts[name] -= 1
            del self._overdue[call]

        self._overdue[call] = shards
        self._overdue_counts[name] += 1
        call.add_done_callback(returned)
        if self._methods[name].is_async:
            call.cancel()

    async def _invoke(self, method: Method, arguments: tuple[object, ...]) -> BaseException | None:
        _current_call.set(asyncio.current_task())
        try:
            if method.is_async:
                result, error = method(*arguments), None
            else:
                result, error = await self._workers.run(lambda: method(*arguments))
            if inspect.isawaitable(result):
                if not self._allow_async:
                    return TypeError("the method returned an awaitable: use meshkit.aio.Member")
                await result
        except (Exception, SystemExit, asyncio.CancelledError) as raised:  # noqa: BLE001 - logged by the caller
            return raised
        return error


def _failure(detail: str, cause: BaseException | None = None) -> MeshError:
    _log.error("%s", detail, exc_info=cause)
    error = MeshError("listener_failed", detail)
    error.__cause__ = cause
    return error
