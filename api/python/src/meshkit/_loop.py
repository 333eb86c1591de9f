"""The background event loop behind the blocking API, and its behaviour at Ctrl-C, fork and exit."""

import asyncio
import atexit
import gc
import logging
import os
import threading
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Generator
from typing import Any, TypeVar

from meshkit._errors import MeshError
from meshkit._tasks import cancel, within

T = TypeVar("T")

# Time limits in seconds: for the cleanup of an interrupted call, and for the exit handlers.
_CLEANUP_MAX = 5.0
_EXIT_MAX = 15.0

forked = False
"""True in a process that was forked after its parent had used gRPC through this package."""

_log = logging.getLogger("meshkit")
_lock = threading.Lock()
_running: tuple[asyncio.AbstractEventLoop, threading.Thread] | None = None
_has_used_grpc = False
_exit_handlers: dict[object, Callable[[], Awaitable[object]]] = {}


def check_fork() -> None:
    if forked:
        raise MeshError(
            "forked",
            "cannot use MeshKit: this process was forked after its parent connected, which gRPC does not support",
            "connect only after the fork, or use the multiprocessing start method 'spawn'",
        )


def mark_grpc_used() -> None:
    global _has_used_grpc
    check_fork()
    _has_used_grpc = True


def _background_loop() -> asyncio.AbstractEventLoop:
    global _running
    mark_grpc_used()
    with _lock:
        if _running is None:
            loop = asyncio.new_event_loop()
            thread = threading.Thread(target=loop.run_forever, name="meshkit", daemon=True)
            thread.start()
            _running = loop, thread
        loop, thread = _running
    if thread is threading.current_thread():
        raise RuntimeError("cannot make a blocking MeshKit call on MeshKit's own thread: use meshkit.aio")
    if not thread.is_alive():
        raise MeshError("closed", "cannot call the mesh: the interpreter is exiting")
    return loop


def run(work: Coroutine[Any, Any, T]) -> T:
    """Runs `work` on the background loop and blocks. Ctrl-C cancels it and waits for its cleanup."""
    try:
        loop = _background_loop()
    except BaseException:
        work.close()
        raise
    finished = threading.Event()
    tasks: list[asyncio.Task[T]] = []

    def start() -> None:
        tasks.append(loop.create_task(work))
        tasks[0].add_done_callback(lambda _: finished.set())

    loop.call_soon_threadsafe(start)
    try:
        # A signal that the kernel delivers to another thread does not interrupt this wait.
        while not finished.wait(0.5):
            pass
    except BaseException:
        loop.call_soon_threadsafe(lambda: tasks[0].cancel())
        finished.wait(_CLEANUP_MAX)
        raise
    if tasks[0].cancelled():
        # Only `_shut_down` cancels it, so the caller is a daemon thread. SystemExit ends that without a traceback.
        raise SystemExit
    return tasks[0].result()


def iterate(source: AsyncGenerator[T, None]) -> Generator[T, None, None]:
    """Yields the items of `source`. If the caller stops early, the loop's finalizer hook closes `source`."""

    async def take() -> list[T]:
        async for item in source:
            return [item]
        return []

    while items := run(take()):
        yield items[0]


def at_exit(handler: Callable[[], Awaitable[object]]) -> Callable[[], None]:
    """Runs `handler` on the background loop at interpreter exit. Returns a function that unregisters it."""
    key = object()
    _exit_handlers[key] = handler

    def unregister() -> None:
        _exit_handlers.pop(key, None)

    return unregister


async def _finish() -> None:
    handlers = [within(_EXIT_MAX, handler()) for handler in list(_exit_handlers.values())]
    _exit_handlers.clear()
    for result in await asyncio.gather(*handlers, return_exceptions=True):
        if isinstance(result, Exception):
            _log.warning("cleanup at exit failed: %s", result)
    await cancel(*(asyncio.all_tasks() - {asyncio.current_task()}))
    await asyncio.get_running_loop().shutdown_asyncgens()


@atexit.register
def _shut_down() -> None:
    if _running is None or forked:
        return
    loop, thread = _running
    finishing = asyncio.run_coroutine_threadsafe(_finish(), loop)
    finishing.add_done_callback(lambda _: loop.call_soon_threadsafe(loop.stop))
    thread.join(_EXIT_MAX + _CLEANUP_MAX)
    if not thread.is_alive():
        # grpcio 1.51 prints an error if its last objects are freed during interpreter finalization.
        gc.collect()
        loop.close()


def _after_fork() -> None:
    global forked
    forked = _has_used_grpc


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
