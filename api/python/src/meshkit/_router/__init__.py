"""Routers find the peer that serves a key, from a map in memory that a watch keeps current."""

from __future__ import annotations

import asyncio
import inspect
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from time import monotonic
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from meshkit import _loop
from meshkit._backoff import Backoff
from meshkit._clock import LEASE_CLOCK
from meshkit._context import ContextLike
from meshkit._errors import MeshError, NoOwner, NotOwner, check_timeout
from meshkit._keys import shard_of
from meshkit._router.follower import Follower
from meshkit._router.shard_map import DISABLED, ShardMap
from meshkit._tasks import cancel, within
from meshkit._token import Token

if TYPE_CHECKING:
    from typing_extensions import Self

T = TypeVar("T")
ErrorTypes = tuple[type[Exception], ...]

# Twice as fast as the constructor of a named tuple.
_new_tuple = tuple.__new__
# The seconds for which a request goes on after its key has got another owner. In a planned move, its response is on its way.
_REPLACED_GRACE = 0.1


class Owner(NamedTuple):
    """The peer that serves a key."""

    peer: str
    endpoints: tuple[str, ...]
    """The peer's `host:port` addresses, in order of preference."""
    shard: int
    token: Token
    believed: bool
    """True if the map is not confirmed to be current, because the control plane is away."""


class _Lookup:
    """The part of a router that never waits."""

    def __init__(self, follower: Follower) -> None:
        self._follower = follower

    def owner(self, key: bytes | str) -> Owner:
        """Returns the owner of `key` from memory. Raises NoOwner if no peer serves its shard."""
        follower = self._follower
        # Read before the map, so that an old map is never reported as confirmed.
        believed = LEASE_CLOCK() > follower.confirmed_until
        shards = follower.map
        shard = shard_of(key, shards.count)
        peer = shards.peers.get(shards.owners[shard]) if shards.count else None
        if peer is None or follower.is_closed or _loop.forked:
            raise self._miss(shards, shard)
        token = _new_tuple(Token, (shards.epoch, shards.shard_epochs[shard]))
        return _new_tuple(Owner, (peer[0], peer[1], shard, token, believed))

    def _miss(self, shards: ShardMap, shard: int) -> MeshError:
        _loop.check_fork()
        namespace = self._follower.namespace
        if self._follower.is_closed:
            return MeshError("closed", f"cannot look up a key: the router of {namespace} is closed")
        if not shards.mesh and (error := self._follower.error):
            return NoOwner(
                "unavailable", f"the router of {namespace} has dropped its map: {error.detail}", error.hint, True
            )
        if not shards.count:
            return NoOwner("unavailable", f"namespace {namespace} has no shards", "see `mesh namespaces list`", True)
        if shards.owners[shard] == DISABLED:
            return NoOwner("unavailable", f"shard {namespace}/{shard} is disabled", "see `mesh shards enable`", True)
        return NoOwner("unavailable", f"shard {namespace}/{shard} has no owner", "start a member of the service", True)

    @property
    def revision(self) -> int:
        """The revision up to which the map has every change."""
        return self._follower.map.revision

    @property
    def error(self) -> MeshError | None:
        """The reason why the router cannot follow the mesh at present, if any."""
        return self._follower.error

    def __repr__(self) -> str:
        return f"<meshkit router of {self._follower.namespace} at revision {self.revision}>"


class _Retry:
    """The deadline and backoff of one `call`."""

    def __init__(self, follower: Follower, timeout: float, retry_on: ErrorTypes) -> None:
        self.errors: ErrorTypes = (NoOwner, NotOwner, *retry_on)
        self._follower = follower
        self._timeout = check_timeout(timeout)
        self._deadline = monotonic() + timeout
        self._backoff = Backoff(0.02, 0.5)

    def remaining(self) -> float:
        return self._deadline - monotonic()

    async def pause(self, known: ShardMap, error: Exception) -> None:
        """Waits for the backoff or a newer map than `known`."""
        await self._follower.wait_for_change(known, min(self._backoff.next(), self.remaining()))
        self.check_deadline(error)

    def check_deadline(self, error: Exception) -> None:
        if self.remaining() <= 0:
            cause = f"{type(error).__name__}: {error}"
            detail = f"no peer of {self._follower.namespace} served the key within {self._timeout:g} s: {cause}"
            raise MeshError("deadline_exceeded", detail, retryable=True) from error


class AsyncRouter(_Lookup):
    """A router for asyncio. Create it with `await Router.connect(namespace)`."""

    @classmethod
    async def connect(
        cls,
        namespace: str,
        *,
        context: ContextLike = None,
        cache: str | os.PathLike[str] | None = None,
        timeout: float = 30,
    ) -> Self:
        """Waits up to `timeout` seconds for the namespace's map. With a valid `cache` file it returns at once."""
        follower = Follower(namespace, context, cache)
        await follower.start(timeout)
        return cls(follower)

    async def call(
        self,
        key: bytes | str,
        send: Callable[[Owner], Awaitable[T]],
        timeout: float = 30,
        *,
        retry_on: ErrorTypes = (OSError,),
    ) -> T:
        """Returns `await send(owner)`, and looks the owner up again after NoOwner, NotOwner or one of `retry_on`.

        `send` must be safe to repeat. It is cancelled and repeated if the key gets another owner.
        After `timeout` seconds it is cancelled, and `deadline_exceeded` is raised.
        """
        retry = _Retry(self._follower, timeout, retry_on)
        while True:
            known = self._follower.map
            try:
                return await within(retry.remaining(), self._send_to_owner(key, send))
            except retry.errors as error:
                await retry.pause(known, error)
            except TimeoutError as error:
                retry.check_deadline(error)
                raise

    async def _send_to_owner(self, key: bytes | str, send: Callable[[Owner], Awaitable[T]]) -> T:
        tried = self.owner(key)
        request = asyncio.ensure_future(send(tried))
        is_replaced = False
        try:
            while not (await asyncio.wait([request], timeout=_REPLACED_GRACE))[0]:
                if is_replaced:
                    raise NotOwner(f"peer {tried.peer} lost the key before it responded")
                with suppress(MeshError):
                    is_replaced = self.owner(key)[:2] != tried[:2]
            return request.result()
        finally:
            await cancel(request)

    async def close(self) -> None:
        """Ends the watch and writes the cache file a last time."""
        if not _loop.forked:
            await self._follower.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class Router(_Lookup):
    """A router that any number of threads can share. Create it with `Router.connect(namespace)`."""

    def __init__(self, follower: Follower) -> None:
        super().__init__(follower)
        self._unregister = _loop.at_exit(follower.close)

    @classmethod
    def connect(
        cls,
        namespace: str,
        *,
        context: ContextLike = None,
        cache: str | os.PathLike[str] | None = None,
        timeout: float = 30,
    ) -> Self:
        """Waits up to `timeout` seconds for the namespace's map. With a valid `cache` file it returns at once."""
        follower = Follower(namespace, context, cache)
        _loop.run(follower.start(timeout))
        return cls(follower)

    def call(
        self, key: bytes | str, send: Callable[[Owner], T], timeout: float = 30, *, retry_on: ErrorTypes = (OSError,)
    ) -> T:
        """Returns `send(owner)`, and looks the owner up again after NoOwner, NotOwner or one of `retry_on`.

        `send` runs in the calling thread, must be safe to repeat, and needs its own time limit.
        After `timeout` seconds no new attempt starts, and `deadline_exceeded` is raised.
        """
        if inspect.iscoroutinefunction(send):
            raise TypeError("cannot call an async function from a blocking router: use meshkit.aio.Router")
        retry = _Retry(self._follower, timeout, retry_on)
        while True:
            known = self._follower.map
            try:
                return send(self.owner(key))
            except retry.errors as error:
                _loop.run(retry.pause(known, error))

    def close(self) -> None:
        """Ends the watch and writes the cache file a last time. It also runs at interpreter exit."""
        self._unregister()
        if not _loop.forked and not self._follower.is_closed:
            _loop.run(self._follower.close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
