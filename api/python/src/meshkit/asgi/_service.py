"""Calls the application, limits the requests that wait for it, and reports the load that it carries."""

import asyncio
from collections.abc import Callable

from meshkit._member.work import Work as Load
from meshkit.asgi._framing import without_overridden_length
from meshkit.asgi._request import NOT_OWNER, App, Message, OverloadError, Receive, Request, Send, is_event_stream

# Watching for a client's departure needs a task, which a quick request should not pay for.
_WATCH_AFTER_S = 0.5


class RequestLimit:
    """Bounds the calls whose response has not begun."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self.unanswered: set[AppCall] = set()

    def check(self) -> None:
        if len(self.unanswered) >= self._limit:
            raise OverloadError


class AppCall:
    def __init__(
        self, request: Request, begin: Callable[[int], Load | None], limit: RequestLimit, receive: Receive, send: Send
    ) -> None:
        """`begin` counts a request with a cost. One without a key is no load."""
        self._request, self._begin, self._limit = request, begin, limit
        self._load = begin(0 if request.is_backlog else 1)
        self._receive_from_client, self._send_to_client = receive, send
        self._first_message: Message | None = None
        self._is_stream = self._has_client_left = False
        self._watcher: asyncio.Handle | asyncio.Task[None] | None = None

    async def run(self, app: App, is_named_stream: bool) -> None:
        request = self._request
        try:
            if is_named_stream:
                self._become_stream()
            else:
                self._limit.unanswered.add(self)
                if self._load:
                    self._watcher = self._watch_later()
            if request.is_forwarded and request.values(b"expect"):
                # The first read sends `100 Continue`. The server would omit that if the response began first.
                self._first_message = await self._receive()
            await app({**request.scope, "headers": request.headers}, self._receive, self._send)
            # The server returns 500 for an application that has not responded.
            self._note_answer(has_failed=True)
        except Exception:
            if self._load and self._is_stream:
                # The stream's start may be reported already, so its failure counts as a request of its own.
                self._load.end()
                self._load = self._begin(0)
            self._note_answer(has_failed=True)
            raise
        finally:
            if self._watcher:
                self._watcher.cancel()
            self._limit.unanswered.discard(self)
            if self._load:
                self._load.end()

    def _watch_later(self) -> asyncio.Handle:
        return asyncio.get_running_loop().call_later(_WATCH_AFTER_S, self._watch)

    def _watch(self) -> None:
        """Notices a client that gives up on a slow handler."""
        if self in self._limit.unanswered and not self._has_client_left:
            self._watcher = self._request.body.watch(self._note_disconnect) or self._watch_later()

    def _note_disconnect(self, has_whole_body: bool) -> None:
        self._has_client_left = True
        if self._load and has_whole_body:
            self._load.abandoned()
        elif self._load:
            self._load.excuse()

    async def _receive(self) -> Message:
        if first := self._first_message:
            self._first_message = None
            return first
        message = await self._receive_from_client()
        if message["type"] == "http.disconnect":
            self._note_disconnect(not self._request.body.is_open)
        self._count(message)
        return message

    async def _send(self, message: Message) -> None:
        if message["type"] == "http.response.start":
            # A peer would take the application's `Mesh-Refused` for the middleware's, and repeat the request.
            headers = [header for header in message.get("headers", ()) if header[0].lower() != NOT_OWNER[0]]
            message = {**message, "headers": without_overridden_length(headers)}
            self._note_answer(has_failed=message["status"] >= 500)
            if is_event_stream(headers):
                self._become_stream()
        self._limit.unanswered.discard(self)
        self._count(message)
        await self._send_to_client(message)

    def _note_answer(self, has_failed: bool) -> None:
        """Only the first call counts."""
        if self._load and not self._has_client_left:
            self._load.answered(has_failed)

    def _become_stream(self) -> None:
        self._is_stream = True
        if self._load:
            self._load.becomes_stream()

    def _count(self, message: Message) -> None:
        if self._load and self._is_stream and message.get("body"):
            self._load.message()
