"""Deadlines, cancellation and blocking work in asyncio."""

import asyncio
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, TypeVar

T = TypeVar("T")


async def cancel(*tasks: "asyncio.Future[Any]") -> None:
    """Cancels tasks, waits for their cleanup, and discards their results."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


async def within(seconds: float, work: Awaitable[T]) -> T:
    """Awaits `work`, or cancels it and raises TimeoutError. Before 3.12, `asyncio.wait_for` can lose a cancellation."""
    task = asyncio.ensure_future(work)
    try:
        if (await asyncio.wait([task], timeout=seconds))[0]:
            return task.result()
        raise TimeoutError("timed out")
    finally:
        await cancel(task)


async def in_thread(work: Callable[[], T]) -> T:
    """Runs `work` in a daemon thread. Unlike `asyncio.to_thread`, this works at exit and cannot delay it."""
    result: Future[T] = Future()
    result.set_running_or_notify_cancel()

    def run() -> None:
        try:
            result.set_result(work())
        except Exception as error:  # noqa: BLE001 - raised again in the awaiting task
            result.set_exception(error)

    try:
        threading.Thread(target=run, name="meshkit-worker", daemon=True).start()
    except RuntimeError:
        # Python 3.12 starts no thread at exit.
        run()
    return await asyncio.wrap_future(result)


class Signal:
    """Wakes the tasks that are waiting at the moment of `notify`."""

    def __init__(self) -> None:
        self._event = asyncio.Event()

    def notify(self) -> None:
        self._event.set()
        self._event = asyncio.Event()

    async def wait(self, seconds: float) -> None:
        """Returns at the next `notify`, or after `seconds`."""
        with suppress(TimeoutError):
            await within(seconds, self._event.wait())
