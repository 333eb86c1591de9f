"""An incoming request, and the responses that the middleware gives itself."""

from collections.abc import Awaitable, Callable, MutableMapping
from typing import Any

Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
App = Callable[[Scope, Receive, Send], Awaitable[None]]
Header = tuple[bytes, bytes]

NOT_OWNER = (b"mesh-refused", b"not_owner")
RETRY_AFTER = (b"retry-after", b"1")
# WSGI adapters do not distinguish these two.
RESERVED_PREFIXES = (b"mesh-", b"mesh_")


class HttpError(Exception):
    """Ends a request whose response has not begun."""

    def __init__(self, status: int, detail: str, *headers: Header) -> None:
        super().__init__(detail)
        self.status = status
        self.headers = headers


async def respond(send: Send, status: int, text: str, *headers: Header) -> None:
    body = f"{text}\n".encode()
    content = [(b"content-type", b"text/plain; charset=utf-8"), (b"content-length", b"%d" % len(body))]
    await send({"type": "http.response.start", "status": status, "headers": [*content, *headers]})
    await send({"type": "http.response.body", "body": body})


class Request:
    """Separates the `Mesh-*` headers from the others, and keeps the messages that were read ahead."""

    def __init__(self, scope: Scope, receive: Receive) -> None:
        self.scope = scope
        self.headers: list[Header] = [one for one in scope["headers"] if not one[0].startswith(RESERVED_PREFIXES)]
        self.mesh = {name: value.decode("latin-1") for name, value in scope["headers"] if name.startswith(b"mesh-")}
        self.is_forwarded = b"mesh-hop" in self.mesh
        self.is_nested = b"mesh-nested" in self.mesh
        # The path as the client sent it: uvicorn prepends its --root-path.
        self.path: bytes = scope["raw_path"].removeprefix(scope.get("root_path", "").encode())
        self.read_ahead: Message | None = None
        self._receive = receive

    def values(self, name: bytes) -> list[bytes]:
        return [value for found, value in self.headers if found == name]

    async def receive(self) -> Message:
        message, self.read_ahead = self.read_ahead, None
        return message or await self._receive()

    async def wait_for_disconnect(self) -> None:
        """Call it only after the body was read. It leaves `read_ahead` for another attempt."""
        while (await self._receive())["type"] != "http.disconnect":
            pass
