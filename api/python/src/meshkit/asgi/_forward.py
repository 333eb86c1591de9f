"""Sends a request to another peer, and streams the response back."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import aiohttp
from yarl import URL

from meshkit._member.streaks import Streaks
from meshkit._router import Owner, Reader
from meshkit.asgi._endpoints import Endpoints, OpenHop
from meshkit.asgi._framing import FramingError, body_length, with_length
from meshkit.asgi._hop import WRONG_PROCESS, HopEnd, end_to_end
from meshkit.asgi._log import warn_throttled
from meshkit.asgi._request import NOT_OWNER, OVERLOADED, RETRY_AFTER, Header, HttpError, OverloadError, Request, Send

# A request has this long to reach its handler, even if its client does not wait for the response.
_DELIVERY_S = 1
# A pause of this length shows that the buffers hold no more of a lost peer's response.
_BUFFERS_EMPTY_S = 0.25
_DETAIL_CHARS_MAX = 200


class Forwarder:
    """Makes one attempt. A small body is read first; any other stays unread until the peer sends `100 Continue`."""

    def __init__(
        self, endpoints: Endpoints, streaks: Streaks, sender: HopEnd, request: Request, idle_timeout: float
    ) -> None:
        self._endpoints, self._sender, self._request, self._idle_timeout = endpoints, sender, request, idle_timeout
        self._streaks = streaks
        self._refusal = self._connection_failure = ""
        self._timer: asyncio.Timeout | None = None
        self._peer_pause_max: float | None = idle_timeout
        self._response_began = self._has_client_left = self._is_peer_lost = self._waits_for_client = False

    async def forward(self, to: Owner | Reader, has_key_left: Callable[[], bool], send: Send) -> str | None:
        """Returns the obstacle if the request can be sent again: it provably never reached the application, or a reader failed."""
        body = await self._small_body()
        try:
            for endpoint in to.endpoints:
                if failure := await self._endpoints.explain_missing_peer(endpoint):
                    self._connection_failure = failure
                    continue
                headers = self._sender.headers(self._request, to)
                async with self._supervising(endpoint, has_key_left):
                    if await self._exchange(to.peer, endpoint, headers, body, send):
                        return None
        except (aiohttp.ClientError, OSError, ValueError) as error:
            if self._has_client_left:
                return None
            cause = self._describe(error, to.peer)
            # The text of aiohttp's errors can have the request's URL or the response's headers, and so a secret key.
            warn_throttled("cannot forward a request to peer %s: %s: %s", to.peer, type(error).__name__, cause)
            if self._response_began:
                # The server closes the connection, which tells the client that the response is incomplete.
                return None
            if isinstance(to, Reader) and self._request.body.kept is not None:
                return cause
            raise HttpError(
                502, f"cannot get a response from the key's owner: the outcome is unknown: {cause}"
            ) from None
        if self._refusal:
            return f"peer {to.peer} refuses it: {self._refusal}"
        self._streaks.on_peer_unreachable(to.peer, why := self._connection_failure or "it has no endpoint")
        return f"peer {to.peer} is unreachable: {why}"

    def _describe(self, error: Exception, peer: str) -> str:
        if self._is_peer_lost:
            return f"peer {peer} is silent, and has lost the key"
        if isinstance(error, FramingError):
            return f"the response of peer {peer} is malformed: {error}"
        if not isinstance(error, TimeoutError):
            return f"the connection to peer {peer} broke"
        stalled = "the upload to" if self._request.body.is_open else "the request at"
        return f"{stalled} peer {peer} made no progress for {self._idle_timeout:g} s (idle_timeout)"

    @asynccontextmanager
    async def _supervising(self, endpoint: str, has_key_left: Callable[[], bool]) -> AsyncIterator[None]:
        """Raises TimeoutError if the block makes no progress, its client leaves, or its peer is frozen."""
        watcher = asyncio.create_task(self._pass_disconnect_on())
        try:
            with self._endpoints.watching(endpoint, OpenHop(has_key_left, self._note_peer_lost)):
                async with asyncio.timeout(self._idle_timeout) as self._timer:
                    yield
        finally:
            watcher.cancel()
            self._timer = None

    async def _small_body(self) -> bytes | None:
        """Returns the body, or None if it must be streamed."""
        if not self._request.body.is_small:
            return None
        try:
            async with asyncio.timeout(self._idle_timeout):
                return await self._request.body.read_ahead()
        except OSError:
            raise HttpError(408, "cannot read the request's body: the client has stalled") from None

    async def _upload(self) -> AsyncIterator[bytes]:
        async for chunk in self._request.body.chunks():
            if not self._is_peer_lost:
                self._restart_timer()
            yield chunk

    def _restart_timer(self) -> None:
        pause: float | None
        if self._has_client_left:
            pause = 0
        elif self._waits_for_client:
            pause = self._idle_timeout
        else:
            pause = _BUFFERS_EMPTY_S if self._is_peer_lost else self._peer_pause_max
        if self._timer and not self._timer.expired():
            self._timer.reschedule(None if pause is None else asyncio.get_running_loop().time() + pause)

    def _note_peer_lost(self) -> None:
        """A slow client still gets all that the peer has sent."""
        if not self._is_peer_lost:
            self._is_peer_lost = True
            self._restart_timer()

    async def _exchange(
        self, peer: str, endpoint: str, headers: list[tuple[str, str]], body: bytes | None, send: Send
    ) -> bool:
        scope = self._request.scope
        path, query = self._request.path.decode(), scope["query_string"].decode()
        try:
            response = await self._endpoints.session.request(
                scope["method"],
                URL.build(scheme="http", authority=endpoint, path=path, query_string=query, encoded=True),
                headers=headers,
                data=self._upload() if body is None else body or None,
                expect100=body is None,
                allow_redirects=False,
            )
        except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError):
            self._endpoints.forget(endpoint)
            self._connection_failure = f"cannot connect to {endpoint}"
            return False
        except aiohttp.ClientError:
            self._endpoints.forget(endpoint)
            raise
        async with response:
            relayed = _relayed_headers(response)
            is_refusal = response.status == 421 and NOT_OWNER in relayed
            if is_refusal and response.headers.get("Mesh-Cause") == WRONG_PROCESS:
                self._connection_failure = f"another process responds at {endpoint}"
            else:
                self._streaks.on_peer_reached(peer)
                if is_refusal:
                    detail = response.headers.get("Mesh-Detail", "it does not serve the key")
                    self._refusal = detail[:_DETAIL_CHARS_MAX].encode("ascii", "replace").decode()
            if response.status == 503 and OVERLOADED in relayed:
                raise OverloadError(is_of_other_peer=True)
            if not is_refusal:
                await self._relay(response, relayed, send)
                return True
        if self._request.body.kept is None:
            raise HttpError(503, "cannot repeat the request: a peer refused it after reading its body", RETRY_AFTER)
        return False

    async def _relay(self, response: aiohttp.ClientResponse, headers: list[Header], send: Send) -> None:
        """A response without a length may be quiet for any time, but its client must not stop reading."""
        self._response_began = True
        await send({"type": "http.response.start", "status": response.status, "headers": headers})
        if response.content_length is None:
            self._peer_pause_max = None
        has_more = True
        while has_more:
            self._waits_for_client = False
            self._restart_timer()
            chunk = await response.content.readany()
            self._waits_for_client, has_more = True, not response.content.at_eof()
            self._restart_timer()
            await send({"type": "http.response.body", "body": chunk, "more_body": has_more})

    async def _pass_disconnect_on(self) -> None:
        """Closes the connection to the owner once the client has gone, which ends a long poll or an endless response."""
        await self._request.body.wait_for_disconnect()
        if not self._response_began:
            await asyncio.sleep(_DELIVERY_S)
        self._has_client_left = True
        self._restart_timer()


def _relayed_headers(response: aiohttp.ClientResponse) -> list[Header]:
    try:
        length = body_length(list(response.raw_headers))
    except FramingError:
        # The start of the connection's next response is in doubt too.
        response.close()
        raise

    # These have no body, but some servers would wait for one of that length.
    if response.status in (204, 304):
        length = None
    # This peer's server adds its own Date and Server.
    return with_length(end_to_end(response.raw_headers, b"date", b"server"), length)
