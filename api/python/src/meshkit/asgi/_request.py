"""An incoming request, and the responses that the middleware gives itself."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, MutableMapping
from typing import Any

from meshkit.asgi._framing import FramingError, body_length, with_length

Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
App = Callable[[Scope, Receive, Send], Awaitable[None]]
Header = tuple[bytes, bytes]

NOT_OWNER = (b"mesh-refused", b"not_owner")
OVERLOADED = (b"mesh-refused", b"overloaded")
RETRY_AFTER = (b"retry-after", b"1")
CLOSE = (b"connection", b"close")
# WSGI adapters do not distinguish these two.
RESERVED_PREFIXES = (b"mesh-", b"mesh_")
# All peers agree on it: a receiver refuses a body up to this size, because its sender can repeat it.
_KEPT_BYTES_MAX = 64 << 10


class HttpError(Exception):
    """Ends a request whose response has not begun."""

    def __init__(self, status: int, detail: str, *headers: Header) -> None:
        super().__init__(detail)
        self.status = status
        self.headers = headers


class OverloadError(HttpError):
    def __init__(self, is_of_other_peer: bool = False) -> None:
        self.is_of_other_peer = is_of_other_peer
        detail = "cannot serve the request: too many others wait for the service (max_requests)"
        super().__init__(503, detail, RETRY_AFTER, OVERLOADED)


async def respond(send: Send, status: int, text: str, *headers: Header) -> None:
    body = f"{text}\n".encode()
    content = [(b"content-type", b"text/plain; charset=utf-8"), (b"content-length", b"%d" % len(body))]
    await send({"type": "http.response.start", "status": status, "headers": [*content, *headers]})
    await send({"type": "http.response.body", "body": body})


def is_event_stream(headers: list[Header]) -> bool:
    kinds = (value for name, value in headers if name.lower() == b"content-type")
    return next(kinds, b"").lower().startswith(b"text/event-stream")


class Body:
    """A request's body, which can be sent again while little of it has been read."""

    def __init__(self, receive: Receive, length: int | None) -> None:
        self.length = length
        self.is_small = length is not None and length <= _KEPT_BYTES_MAX
        self.kept: bytearray | None = bytearray()
        """The data read so far, or None once some of it is gone."""
        self._receive = receive
        self._ended = asyncio.Event()
        self._readers = 0

    @property
    def is_open(self) -> bool:
        """True if the client may send more."""
        return self.length != 0 and not self._ended.is_set()

    async def read_ahead(self) -> bytes | None:
        """Returns the whole body, or None if it is too large to keep. A cancellation loses nothing."""
        while self.kept is not None and max(len(self.kept), self.length or 0) <= _KEPT_BYTES_MAX:
            if self._ended.is_set():
                return bytes(self.kept)
            self.kept += await self._read()
        return None

    async def chunks(self) -> AsyncIterator[bytes]:
        """Yields the body from its start, for one attempt to forward it."""
        assert self.kept is not None, "the start of the body is gone"
        yield bytes(self.kept)
        while not self._ended.is_set():
            chunk = await self._read()
            if self.kept is not None and len(self.kept) + len(chunk) <= _KEPT_BYTES_MAX:
                self.kept += chunk
            else:
                self.kept = None
            yield chunk

    async def receive(self) -> Message:
        """Gives the body to the application, from its start."""
        kept, self.kept = self.kept, None
        if kept is not None and (kept or self._ended.is_set()):
            return {"type": "http.request", "body": bytes(kept), "more_body": not self._ended.is_set()}
        return await self._next_message()

    async def wait_for_disconnect(self) -> None:
        """Reads nothing before the body has ended."""
        await self._ended.wait()
        while (await self._receive())["type"] != "http.disconnect":
            pass

    def watch(self, on_disconnect: Callable[[bool], None]) -> asyncio.Task[None] | None:
        """Reads on the application's behalf, because only a read shows that the client has left.

        `on_disconnect` gets true if the body was complete. Returns None during a read or a large upload.
        """
        if self._readers or (self.is_open and not self.is_small):
            return None
        source, messages, is_complete = self._receive, asyncio.Queue[Message](), self._ended.is_set()

        async def read(is_complete: bool) -> None:
            try:
                while (message := await source())["type"] == "http.request":
                    if not is_complete:
                        is_complete = not message.get("more_body")
                        messages.put_nowait(message)
                    await asyncio.sleep(0)
                on_disconnect(is_complete or self.length == 0)
            finally:
                messages.put_nowait({"type": "http.disconnect"})

        async def replay() -> Message:
            if (message := await messages.get())["type"] == "http.disconnect":
                messages.put_nowait(message)
            return message

        self._receive = replay
        return asyncio.create_task(read(is_complete))

    async def _read(self) -> bytes:
        message = await self._next_message()
        if message["type"] != "http.request":
            raise ConnectionAbortedError("the client has disconnected")
        return bytes(message.get("body", b""))

    async def _next_message(self) -> Message:
        self._readers += 1
        try:
            message = await self._receive()
        finally:
            self._readers -= 1
        if message["type"] == "http.request" and not message.get("more_body"):
            self._ended.set()
        return message


class Request:
    """Separates the `Mesh-*` headers from the others. Raises HttpError if the end of the body is in doubt."""

    def __init__(self, scope: Scope, receive: Receive) -> None:
        self.scope = scope
        self.headers: list[Header] = [one for one in scope["headers"] if not one[0].startswith(RESERVED_PREFIXES)]
        self.mesh = {name: value.decode("latin-1") for name, value in scope["headers"] if name.startswith(b"mesh-")}
        self.is_forwarded = b"mesh-hop" in self.mesh
        self.is_nested = b"mesh-nested" in self.mesh
        self.is_backlog = False
        """True if it was held for long. Such requests arrive together, and would make their shard look hot."""
        self.sender_fence = ""
        """The fence of the route by which a peer has sent it here, if this peer may pass it on."""
        # The path as the client sent it: uvicorn prepends its --root-path.
        self.path: bytes = scope["raw_path"].removeprefix(scope.get("root_path", "").encode())
        self.body = Body(receive, self._length())
        self.headers = with_length(self.headers, self.body.length)

    def values(self, name: bytes) -> list[bytes]:
        return [value for found, value in self.headers if found == name]

    def is_preflight(self) -> bool:
        names = (b"origin", b"access-control-request-method")
        return self.scope.get("method") == "OPTIONS" and all(map(self.values, names))

    def _length(self) -> int | None:
        version = self.scope.get("http_version", "1.1")
        is_chunked = bool(self.values(b"transfer-encoding"))
        try:
            if is_chunked and version == "1.0":
                raise FramingError("HTTP/1.0 has no Transfer-Encoding")
            length = body_length(self.headers)
        except FramingError as error:
            # The start of the connection's next request is in doubt too.
            raise HttpError(error.status, f"cannot read the request: {error}", CLOSE) from None

        if length is None and not is_chunked and version < "2":
            return 0
        return length
