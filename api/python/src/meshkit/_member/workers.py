"""Daemon threads for listener callbacks. With ThreadPoolExecutor, a hung callback would block the process's exit."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import queue
import threading
from collections.abc import Callable

_Outcome = tuple[object, BaseException | None]


class Workers:
    """Starts a thread if none is idle. The caller limits the concurrent jobs, and with them the threads."""

    def __init__(self) -> None:
        self._jobs: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._threads = 0
        self._running = 0

    async def run(self, function: Callable[[], object]) -> _Outcome:
        """Returns the function's result and its exception."""
        loop = asyncio.get_running_loop()
        future: asyncio.Future[_Outcome] = loop.create_future()
        context = contextvars.copy_context()

        def finish(outcome: _Outcome) -> None:
            self._running -= 1
            if not future.done():
                future.set_result(outcome)

        def job() -> None:
            try:
                outcome: _Outcome = context.run(function), None
            except BaseException as error:  # noqa: BLE001 - sys.exit() in a listener is a failure too
                outcome = None, error
            with contextlib.suppress(RuntimeError):  # The loop has been closed.
                loop.call_soon_threadsafe(finish, outcome)

        if self._running >= self._threads:
            self.add_thread()
        self._running += 1
        self._jobs.put(job)
        return await future

    def add_thread(self) -> None:
        try:
            threading.Thread(target=self._work, name="meshkit-listener", daemon=True).start()
            self._threads += 1
        except RuntimeError:
            # The interpreter is exiting, or the process has reached its thread limit. Jobs share the existing threads.
            if not self._threads:
                raise

    def close(self) -> None:
        for _ in range(self._threads):
            self._jobs.put(None)
        self._threads = 0

    def _work(self) -> None:
        while job := self._jobs.get():
            job()
