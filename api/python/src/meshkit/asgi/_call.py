"""Runs one handler, tells a stream from a request by its response, and carries out the measures of a drain."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import TypeVar

from meshkit.asgi._log import warn_throttled
from meshkit.asgi._request import RETRY_AFTER, Message, Receive, Request, Send, is_event_stream, respond
from meshkit.asgi._work import Kind, Measure, Work

T = TypeVar("T")
Handler = Callable[[Receive, Send], Awaitable[T]]

# The handler of a cut stream is cancelled if it has neither read the disconnect nor ended its response in this time.
_NOTICE_S = 1
_FAREWELL_S = 1


class Call:
    def __init__(self, work: Work, request: Request, send: Send) -> None:
        self.task = asyncio.current_task()
        self._work, self._request, self._send_to_client = work, request, send
        self._transfers: set[asyncio.Timeout] = set()
        self._cancellation = asyncio.timeout(None)
        self._has_begun = self._is_complete = self._is_event_stream = self._has_noticed = False
        work.is_transfer = request.body.is_open

    async def run(self, handler: Handler[T], on_end: Callable[[bool], None]) -> T | None:
        """Returns None if a measure cancelled the handler. `on_end` gets false if the handler's threads may work on."""
        is_certain = True
        try:
            async with self._cancellation:
                if self._request.scope["type"] != "http":
                    return await handler(self._request.body.receive, self._send_to_client)
                return await handler(self._receive, self._send)
        except asyncio.CancelledError:
            is_certain = False
            raise
        except TimeoutError:
            if not self._cancellation.expired():
                raise
            return None
        finally:
            on_end(is_certain and self._work.measure is not Measure.CANCEL)
            if self._work.measure is Measure.CUT and not self._is_complete:
                await self._end_cut_response()

    def apply_measure(self) -> None:
        for transfer in self._transfers:
            _reschedule(transfer, 0)
        if self._work.measure is Measure.CANCEL:
            _reschedule(self._cancellation, 0)
        elif self._work.measure is Measure.CUT and not self._has_noticed:
            _reschedule(self._cancellation, asyncio.get_running_loop().time() + _NOTICE_S)

    async def _receive(self) -> Message:
        body = self._request.body
        message = await self._transfer(body.receive, body.is_open) or {"type": "http.disconnect"}
        if not self._has_begun:
            self._work.is_transfer = body.is_open
        if message["type"] == "http.disconnect":
            self._let_finish()
        return message

    async def _send(self, message: Message) -> None:
        is_last = message["type"] == "http.response.body" and not message.get("more_body")
        if is_last:
            self._let_finish()
        await self._transfer(partial(self._deliver, message, is_last), True)
        if self._work.measure:
            # A handler that only sends would otherwise never yield.
            await asyncio.sleep(0)

    async def _deliver(self, message: Message, is_last: bool) -> None:
        if message["type"] == "http.response.start":
            self._has_begun = self._work.is_transfer = True
            self._is_event_stream = is_event_stream(message["headers"])
            if self._request.scope["method"] == "GET" and self._work.kind is Kind.REQUEST:
                if self._is_event_stream:
                    self._work.kind = Kind.EVENTS
                elif all(name.lower() != b"content-length" for name, _ in message["headers"]):
                    self._work.kind = Kind.DOUBTFUL
        await self._send_to_client(message)
        if is_last:
            # Only background tasks remain, and those are never cut.
            self._is_complete, self._work.kind, self._work.is_transfer = True, Kind.REQUEST, False

    def _let_finish(self) -> None:
        """Keeps a cut from cancelling a handler that cleans up, and may be saving."""
        self._has_noticed = True
        if self._work.measure is Measure.CUT:
            _reschedule(self._cancellation, None)

    async def _transfer(self, transfer: Callable[[], Awaitable[T]], needs_client: bool) -> T | None:
        """Returns None once the stream is cut."""
        if not self._work.measure:
            self._transfers.add(wait := asyncio.timeout(None))
            if needs_client:
                self._work.blocked_since = asyncio.get_running_loop().time()
            try:
                async with wait:
                    return await transfer()
            except TimeoutError:
                if not wait.expired():
                    raise
            finally:
                self._transfers.remove(wait)
                if needs_client:
                    self._work.blocked_since = math.inf
        if self._work.measure is not Measure.CUT:
            raise ConnectionAbortedError("cannot continue the request: its shard stops, and the drain time is over")
        return None

    async def _end_cut_response(self) -> None:
        """Leaves any body but an event stream incomplete, so that no client takes a part for the whole."""
        with suppress(OSError):
            async with asyncio.timeout(_FAREWELL_S):
                if not self._has_begun:
                    text = "cannot continue the stream: its shard or this peer stops"
                    warn_throttled("responded to a stream with 503: %s", text)
                    await respond(self._send_to_client, 503, text, RETRY_AFTER)
                elif self._is_event_stream:
                    await self._send_to_client({"type": "http.response.body"})


def _reschedule(timeout: asyncio.Timeout, when: float | None) -> None:
    with suppress(RuntimeError):  # It has expired, or its block has ended.
        timeout.reschedule(when)
