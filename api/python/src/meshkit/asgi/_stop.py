"""Orders the steps of a worker's stop: the drain, the application's shutdown, the hand-over and the server's end."""

import asyncio
import logging
import signal
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from time import monotonic

from meshkit._errors import MeshError
from meshkit._member.member import AsyncMember
from meshkit._tasks import cancel, within
from meshkit.asgi._drain import RequestDrainer
from meshkit.asgi._lifespan import AppLifespan
from meshkit.asgi._listener import stop_accepting

# The time that other peers get to see the new map.
_LINGER_MIN_S = 1
_log = logging.getLogger("meshkit")


class WorkerStop:
    def __init__(
        self, member: AsyncMember, drainer: RequestDrainer, app: AppLifespan, linger: float, serves_keyless: bool
    ) -> None:
        self._member, self._runner, self._drainer, self._app = member, member._runner, drainer, app
        self._linger, self._serves_keyless = linger, serves_keyless
        self.requested = asyncio.Event()
        self._server_closed = asyncio.Event()
        # Test clients run the application in another thread.
        is_main = threading.current_thread() is threading.main_thread()
        self._server_handler = signal.getsignal(signal.SIGTERM) if is_main else None

    @asynccontextmanager
    async def delay_sigterm(self) -> AsyncIterator[None]:
        """Stops at SIGTERM, at a failure of the peer or of the application's lifespan, or at the end of the block."""
        loop = asyncio.get_running_loop()
        if self._server_handler is not None:
            signal.signal(signal.SIGTERM, lambda *_: loop.call_soon_threadsafe(self.requested.set))
        for ending in (self._runner.task, self._app.failure):
            if ending:
                ending.add_done_callback(lambda _: self.requested.set())
        stopping = asyncio.create_task(self._stop())
        try:
            yield
            # The server may stop for its own reason, such as Ctrl-C. The peer's port is still open.
            self._note_server_closed()
            self.requested.set()
            await stopping
            await self._drainer.finish_forwarded()
        finally:
            if self._server_handler is not None:
                signal.signal(signal.SIGTERM, self._server_handler)
            await cancel(stopping)

    async def _stop(self) -> None:
        await self.requested.wait()
        self._runner.has_failed |= self._app.failure.done()
        limit = monotonic() + max(self._member._options.stop_within, self._linger)
        self._drainer.on_stopping()
        # A listener's `stop` saves each shard, and needs the application's resources. Without one, the shutdown saves.
        if not (self._member._invoker.has("stop") or self._app.task.done() or await self._runner.wait(0)):
            with self._drainer.keeping_shards():
                await self._shut_app_down()
        await self._member.stop()
        await asyncio.sleep(shortest := min(self._linger, _LINGER_MIN_S))
        await self._close_server(min(self._linger - shortest, limit - monotonic()))

    async def _shut_app_down(self) -> None:
        self._runner.shared.report = replace(self._runner.shared.report, busy=True)
        if self._serves_keyless:
            # No other peer takes these requests, so the application must outlast the server's socket.
            await self._close_server(self._linger)
        is_drained = await self._drainer.drain_all(with_keyless=True)
        if failure := await self._await_shutdown():
            await self._report_unsaved(failure)
        if not is_drained:
            await self._runner.exit()

    async def _await_shutdown(self) -> str | None:
        """Returns the reason why the application's shutdown has not run to its end."""
        limit = self._member._options.listener_timeout
        try:
            reply = await within(limit, self._app.signal("shutdown"))
        except TimeoutError:
            failure = f"the application's shutdown was cancelled after {limit:g} s (listener_timeout)"
            self._app.abort_shutdown(failure)
            return failure
        return "the application's shutdown failed" if reply["type"] == "lifespan.shutdown.failed" else None

    async def _report_unsaved(self, failure: str) -> None:
        """The hand-over that follows would otherwise look like an orderly one."""
        _log.error("changes may be lost: %s", failure)
        namespace = self._drainer.namespace
        ranges = [shard.range for shard in self._member.shards if shard.namespace == namespace]
        if not ranges:
            return

        try:
            await self._runner.shared.wire.report_unsaved(self._member.id, namespace, ranges, failure)
        except MeshError as error:
            _log.warning("cannot tell the mesh that changes may be lost: %s", error)

    def _note_server_closed(self) -> None:
        if not self._server_closed.is_set():
            self._server_closed.set()
            self._drainer.cut_other_streams()

    async def _close_server(self, delay: float) -> None:
        with suppress(TimeoutError):
            await within(delay, self._server_closed.wait())
        if not self._server_closed.is_set():
            self._note_server_closed()
            await stop_accepting(self._server_handler)
            if self._server_handler is not None:
                signal.signal(signal.SIGTERM, self._server_handler)
                signal.raise_signal(signal.SIGTERM)
