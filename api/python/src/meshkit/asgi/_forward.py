"""Sends a request to its owner, and streams the response back."""

import asyncio
import logging
from collections.abc import AsyncIterator, Iterable

import aiohttp
from yarl import URL

from meshkit._router import Owner, Reader
from meshkit.asgi._request import NOT_OWNER, Header, HttpError, Request, Send

_BUFFER_BYTES_MAX = 64 << 10
_HEADER_BYTES_MAX = 64 << 10
CONNECT_S = 1
# A request has this long to reach its handler, even if its client does not wait for the response.
_DELIVERY_S = 1
# Shorter than the owner's limit, so that the owner never closes a connection under a new request.
_KEEP_ALIVE_S = 2
_HOP_BY_HOP = frozenset(b"connection keep-alive proxy-connection te trailer transfer-encoding upgrade expect".split())
_log = logging.getLogger("meshkit")


def open_session() -> aiohttp.ClientSession:
    """Returns a client that adds nothing to a request, and never repeats one."""
    return aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(limit=0, keepalive_timeout=_KEEP_ALIVE_S),
        timeout=aiohttp.ClientTimeout(connect=CONNECT_S),
        cookie_jar=aiohttp.DummyCookieJar(),
        skip_auto_headers=("Accept", "Accept-Encoding", "Content-Type", "User-Agent"),
        auto_decompress=False,
        max_field_size=_HEADER_BYTES_MAX,
        middlewares=[_send_once],
    )


async def _send_once(request: aiohttp.ClientRequest, handler: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
    """Hides the errors after which aiohttp would repeat a GET, PUT or DELETE."""
    try:
        return await handler(request)
    except aiohttp.ClientConnectorError:
        raise
    except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as error:
        raise aiohttp.ClientError(error) from error


def _end_to_end(headers: Iterable[Header], *dropped: bytes) -> list[Header]:
    lower = [(name.lower(), value) for name, value in headers]
    named = [one.strip() for name, value in lower if name == b"connection" for one in value.lower().split(b",")]
    excluded = _HOP_BY_HOP.union(named, dropped)
    return [header for header in lower if header[0] not in excluded]


class Forwarder:
    """Forwards one request. A small body is kept; any other stays unread until the owner sends `100 Continue`."""

    def __init__(self, session: aiohttp.ClientSession, namespace: str, request: Request, idle_timeout: float) -> None:
        self._session = session
        self._namespace = namespace
        self._request = request
        self._idle_timeout = idle_timeout
        self._timer: asyncio.Timeout | None = None
        self._upload_began = self._response_began = self._has_client_left = False
        self._body_read = asyncio.Event()

    async def forward(self, owner: Owner | Reader, send: Send) -> bool:
        """Returns false if the request can be sent again: it provably never reached the application, or a reader failed."""
        try:
            headers = [(name.decode(), value.decode()) for name, value in _end_to_end(self._request.headers)]
        except UnicodeDecodeError:
            raise HttpError(400, "cannot forward the request: a header is not UTF-8") from None
        headers += [("Mesh-Hop", "1"), ("Mesh-Namespace", self._namespace), ("Mesh-Peer", owner.peer)]
        if self._request.is_nested:
            headers.append(("Mesh-Nested", "1"))
        if client := self._request.scope.get("client"):
            headers.append(("X-Forwarded-For", client[0]))
        body = await self._small_body()
        watcher = asyncio.create_task(self._pass_disconnect_on())
        try:
            async with asyncio.timeout(self._idle_timeout) as self._timer:
                for endpoint in owner.endpoints:
                    if await self._exchange(endpoint, headers, body, send):
                        return True
            return False
        except (aiohttp.ClientError, OSError, ValueError) as error:
            if self._has_client_left:
                return True
            _log.warning("cannot forward a request to peer %s: %s: %s", owner.peer, type(error).__name__, error)
            if self._response_began:
                # The server closes the connection, which tells the client that the response is incomplete.
                return True
            if isinstance(owner, Reader) and not self._upload_began:
                return False
            raise HttpError(502, "cannot get a response from the key's owner: the outcome is unknown") from None
        finally:
            watcher.cancel()
            self._timer = None

    async def _small_body(self) -> bytes | None:
        """Returns the body, or None if it must be streamed."""
        request = self._request
        lengths = request.values(b"content-length")
        if int(lengths[0]) > _BUFFER_BYTES_MAX if lengths else self._has_unknown_length():
            return None
        body, has_more = bytearray(), True
        try:
            async with asyncio.timeout(self._idle_timeout):
                while has_more:
                    chunk, has_more = await self._read()
                    body += chunk
        except OSError:
            raise HttpError(408, "cannot read the request's body: the client has stalled") from None
        # The next attempt reads it again, as does the application if this peer becomes the owner.
        request.read_ahead = {"type": "http.request", "body": bytes(body)}
        return bytes(body)

    def _has_unknown_length(self) -> bool:
        return bool(self._request.values(b"transfer-encoding")) or self._request.scope["http_version"] >= "2"

    async def _read(self) -> tuple[bytes, bool]:
        message = await self._request.receive()
        if message["type"] != "http.request":
            raise ConnectionAbortedError("the client has disconnected")
        if not (has_more := message.get("more_body", False)):
            self._body_read.set()
        return message.get("body", b""), has_more

    async def _upload(self) -> AsyncIterator[bytes]:
        self._upload_began = has_more = True
        while has_more:
            chunk, has_more = await self._read()
            self._extend_deadline()
            yield chunk

    def _extend_deadline(self) -> None:
        if self._timer and not self._timer.expired() and not self._has_client_left:
            self._timer.reschedule(asyncio.get_running_loop().time() + self._idle_timeout)

    async def _exchange(self, endpoint: str, headers: list[tuple[str, str]], body: bytes | None, send: Send) -> bool:
        scope = self._request.scope
        path, query = self._request.path.decode(), scope["query_string"].decode()
        try:
            response = await self._session.request(
                scope["method"],
                URL.build(scheme="http", authority=endpoint, path=path, query_string=query, encoded=True),
                headers=headers,
                data=self._upload() if body is None else body or None,
                expect100=body is None,
                allow_redirects=False,
            )
        except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError):
            return False
        async with response:
            # This peer's server adds its own Date and Server.
            relayed = _end_to_end(response.raw_headers, b"date", b"server")
            if response.status != 421 or NOT_OWNER not in relayed:
                await self._relay(response, relayed, send)
                return True
        if self._upload_began:
            raise aiohttp.ClientError("the peer refused the request after asking for its body")
        return False

    async def _relay(self, response: aiohttp.ClientResponse, headers: list[Header], send: Send) -> None:
        self._response_began = True
        await send({"type": "http.response.start", "status": response.status, "headers": headers})
        async for chunk in response.content.iter_any():
            self._extend_deadline()
            await send({"type": "http.response.body", "body": chunk, "more_body": True})
        await send({"type": "http.response.body"})

    async def _pass_disconnect_on(self) -> None:
        """Closes the connection to the owner once the client has gone, which ends a long poll or an endless response."""
        await self._body_read.wait()
        await self._request.wait_for_disconnect()
        if not self._response_began:
            await asyncio.sleep(_DELIVERY_S)
        self._has_client_left = True
        if self._timer and not self._timer.expired():
            self._timer.reschedule(0)
