"""Runs the peer between the application's startup and its shutdown."""

import logging
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from traceback import format_exception_only

from meshkit.asgi._request import App, Message, Receive, Scope, Send

_log = logging.getLogger("meshkit")


async def run_lifespan(
    app: App, peer: AbstractAsyncContextManager[None], scope: Scope, receive: Receive, send: Send
) -> None:
    has_responded = False

    async def join_then_send(message: Message) -> None:
        nonlocal has_responded
        has_responded = True
        if message["type"] == "lifespan.startup.complete":
            try:
                await stack.enter_async_context(peer)
            except Exception as error:  # noqa: BLE001 - a server would take it for a lack of lifespan support, and start
                message = {"type": "lifespan.startup.failed", "message": "".join(format_exception_only(error))}
        await send(message)

    async def receive_then_leave() -> Message:
        message = await receive()
        if message["type"] == "lifespan.shutdown":
            await stack.aclose()
        return message

    async with AsyncExitStack() as stack:
        try:
            await app(scope, receive_then_leave, join_then_send)
        except Exception as error:
            if has_responded:
                raise
            _log.info("the application does not support the lifespan protocol: %r", error)
        if not has_responded:
            await join_then_send({"type": "lifespan.startup.complete"})
            while (await receive_then_leave())["type"] != "lifespan.shutdown":
                pass
            await send({"type": "lifespan.shutdown.complete"})
