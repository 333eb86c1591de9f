"""Runs the peer after the application's startup, and lets it choose the moment of the application's shutdown."""

import asyncio
import contextvars
import logging
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from traceback import format_exception_only
from typing import Any

from meshkit._tasks import cancel
from meshkit.asgi._request import App, Message, Receive, Scope, Send

_log = logging.getLogger("meshkit")


class AppLifespan:
    """Plays the server's part of the lifespan protocol."""

    def __init__(self, app: App, scope: Scope) -> None:
        self.failure = asyncio.Future[BaseException]()
        self.context = contextvars.copy_context()
        self._events = asyncio.Queue[Message]()
        self._replies: dict[str, asyncio.Future[Message]] = {}
        self.task = asyncio.Task(self._run(app, scope), context=self.context)

    async def signal(self, step: str) -> Message:
        """Sends "startup" or "shutdown" once, and returns the application's reply."""
        if step not in self._replies:
            self._replies[step] = asyncio.Future()
            self._events.put_nowait({"type": f"lifespan.{step}"})
        reply = self._replies[step]
        ends: list[asyncio.Future[Any]] = [reply, self.task]
        await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
        return reply.result() if reply.done() else {"type": f"lifespan.{step}.complete"}

    def abort_shutdown(self, reason: str) -> None:
        """Cancels a shutdown that has begun, and makes that its reply."""
        self.task.cancel()
        if not self._replies["shutdown"].done():
            self._replies["shutdown"].set_result({"type": "lifespan.shutdown.failed", "message": reason})

    async def _send(self, message: Message) -> None:
        reply = self._replies.setdefault(message["type"].split(".")[1], asyncio.Future())
        # An application may still reply to a shutdown that was aborted.
        if not reply.done():
            reply.set_result(message)

    async def _run(self, app: App, scope: Scope) -> None:
        try:
            await app(scope, self._events.get, self._send)
        except (Exception, SystemExit) as error:  # noqa: BLE001 - raised again in the server's task
            if self._replies["startup"].done():
                self.failure.set_result(error)
            else:
                _log.info("the application does not support the lifespan protocol: %r", error)


async def run_lifespan(
    app: App,
    peer: Callable[[AppLifespan], AbstractAsyncContextManager[None]],
    scope: Scope,
    receive: Receive,
    send: Send,
) -> None:
    await receive()
    lifespan = AppLifespan(app, scope)
    try:
        reply = await lifespan.signal("startup")
        if reply["type"] == "lifespan.startup.complete":
            # The listener sees the variables that the startup has set.
            for variable, value in lifespan.context.items():
                variable.set(value)
            async with AsyncExitStack() as stack:
                try:
                    await stack.enter_async_context(peer(lifespan))
                except Exception as error:  # noqa: BLE001 - a server would take it for a lack of lifespan support
                    text = "".join(format_exception_only(error))
                    return await send({"type": "lifespan.startup.failed", "message": text})
                await send(reply)
                await receive()
            reply = await lifespan.signal("shutdown")
        await send(reply)
    finally:
        await cancel(lifespan.task)
    if lifespan.failure.done():
        raise lifespan.failure.result()
