"""The three kinds of call behind the generated client methods: unary, paged and streaming."""

from collections.abc import AsyncGenerator, Generator
from typing import Any

from google.protobuf.message import Message

from meshkit import _loop
from meshkit._errors import MeshError
from meshkit._transport.call import Call
from meshkit._transport.failure import Failure
from meshkit._transport.rpc import CallOptions, M, Options, Rpc, copy_of
from meshkit._transport.session import Session
from meshkit._transport.watch import Watch

# Longer than a node waits for its disk.
_DOWNLOAD_SILENCE_MAX = 45.0


def _checked(rpc: Rpc[M], request: Message | None) -> Message:
    if request is None:
        return rpc.request()
    if not isinstance(request, rpc.request):
        raise TypeError(f"{rpc.name} takes a meshkit.v1.{rpc.request.__name__}, not {type(request).__name__}")
    return request


class AsyncDispatch:
    _session: Session

    async def _unary(self, rpc: Rpc[M], request: Message | None, options: CallOptions) -> M:
        return await Call(self._session, rpc, _checked(rpc, request), Options(**options)).unary()

    async def _pages(self, rpc: Rpc[Any], request: Message | None, options: CallOptions) -> AsyncGenerator[Any, None]:
        following: Any = copy_of(_checked(rpc, request))
        while True:
            page = await self._unary(rpc, following, options)
            yield page
            if not page.next_cursor:
                return
            if page.next_cursor == following.cursor:
                raise MeshError("internal", f"{rpc.name} returned the same cursor twice")
            following.cursor = page.next_cursor

    async def _items(self, rpc: Rpc[Any], request: Message | None, options: CallOptions) -> AsyncGenerator[Any, None]:
        async for page in self._pages(rpc, request, options):
            for item in page.items:
                yield item

    def _stream(self, rpc: Rpc[M], request: Message | None, options: CallOptions) -> AsyncGenerator[M, None]:
        if rpc.name.startswith("Watch"):
            return Watch(self._session, rpc, _checked(rpc, request), Options(**options)).messages()
        return self._download(rpc, _checked(rpc, request), Options(**options))

    async def _download(self, rpc: Rpc[M], request: Message, options: Options) -> AsyncGenerator[M, None]:
        stream = await Call(self._session, rpc, request, options).stream()
        try:
            while (message := await stream.read(_DOWNLOAD_SILENCE_MAX)) is not None:
                yield message
        except Failure as failure:
            raise failure.error from None
        finally:
            await stream.close()


class BlockingDispatch:
    _inner: AsyncDispatch

    def _unary(self, rpc: Rpc[M], request: Message | None, options: CallOptions) -> M:
        return _loop.run(self._inner._unary(rpc, request, options))

    def _items(self, rpc: Rpc[Any], request: Message | None, options: CallOptions) -> Generator[Any, None, None]:
        for page in _loop.iterate(self._inner._pages(rpc, request, options)):
            yield from page.items

    def _stream(self, rpc: Rpc[M], request: Message | None, options: CallOptions) -> Generator[M, None, None]:
        return _loop.iterate(self._inner._stream(rpc, request, options))
