"""Routers find the peer that serves a key, from a map in memory that a watch keeps current."""

from __future__ import annotations

import asyncio
import inspect
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from random import Random
from time import monotonic
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from meshkit import _loop
from meshkit._backoff import Backoff
from meshkit._clock import LEASE_CLOCK
from meshkit._context import ContextLike
from meshkit._errors import MeshError, NoOwner, NotOwner, check_timeout
from meshkit._keys import key_hash
from meshkit._router.follower import Follower
from meshkit._router.shard_map import ABSENT, DISABLED, ShardMap
from meshkit._tasks import cancel
from meshkit._token import Token

if TYPE_CHECKING:
    from typing_extensions import Self

T = TypeVar("T")
Target = TypeVar("Target", "Owner", "Reader")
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


class Reader(NamedTuple):
    """A peer that serves reads of a key: its owner, or one of its shard's readers. A read needs no token."""

    peer: str
    endpoints: tuple[str, ...]
    shard: int
    is_owner: bool
    believed: bool


class _Lookup:
    """The part of a router that never waits."""

    def __init__(self, follower: Follower) -> None:
        self._follower = follower
        self._random = Random()

    def owner(self, key: bytes | str) -> Owner:
        """Returns the owner of `key` from memory. Raises NoOwner if no peer serves its shard."""
        follower = self._follower
        # Read before the map, so that an old map is never reported as confirmed.
        believed = LEASE_CLOCK() > follower.confirmed_until
        shards = follower.map
        row, shard = shards.locate(key_hash(key))
        peer = shards.peers.get(shards.owners[row]) if shards.count else None
        if peer is None or follower.is_closed or _loop.forked:
            raise self._miss(shards, row, shard)
        token = _new_tuple(Token, (shards.epoch, shards.shard_epochs[row]))
        return _new_tuple(Owner, (peer[0], peer[1], shard, token, believed))

    def reader(self, key: bytes | str) -> Reader:
        """Returns the owner of `key` or one of its readers, at random. Raises NoOwner if there is neither."""
        return self._random.choice(self._readers(key))

    def _readers(self, key: bytes | str) -> list[Reader]:
        follower = self._follower
        believed = LEASE_CLOCK() > follower.confirmed_until
        shards = follower.map
        row, shard = shards.locate(key_hash(key))
        found = [
            _new_tuple(Reader, (*shards.peers[number], shard, number == shards.owners[row], believed))
            for number in shards.servers(row)
        ]
        if not found or follower.is_closed or _loop.forked:
            raise self._miss(shards, row, shard)
        return found

    def _owner_as_reader(self, key: bytes | str) -> Reader:
        owner = self.owner(key)
        return Reader(owner.peer, owner.endpoints, owner.shard, True, owner.believed)

    def _miss(self, shards: ShardMap, row: int, shard: int) -> MeshError:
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
        if shards.firsts and shards.owners[row] == ABSENT:
            detail = f"namespace {namespace} has no shard for the key"
            return NoOwner("unavailable", detail, "see `mesh namespaces list`", True)
        if shards.owners[row] == DISABLED:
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

    @property
    def stuck(self) -> str | None:
        """The reason why the map has been unconfirmed for 10 s although the mesh is there. Fail readiness meanwhile."""
        return self._follower.stuck()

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


def _check_blocking(send: object) -> None:
    if inspect.iscoroutinefunction(send):
        raise TypeError("cannot call an async function from a blocking router: use meshkit.aio.Router")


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
        return await self._repeat(lambda: self.owner(key), send, _Retry(self._follower, timeout, retry_on))

    async def call_read(
        self,
        key: bytes | str,
        send: Callable[[Reader], Awaitable[T]],
        timeout: float = 30,
        *,
        retry_on: ErrorTypes = (OSError,),
    ) -> T:
        """Works like `call`, but the first attempt goes to `reader(key)`. All further attempts go to the owner."""
        retry = _Retry(self._follower, timeout, retry_on)
        try:
            if not (reader := self.reader(key)).is_owner:
                return await self._attempt(reader, send, lambda: self._readers(key), retry)
        except retry.errors as error:
            retry.check_deadline(error)
        return await self._repeat(lambda: self._owner_as_reader(key), send, retry)

    async def _repeat(self, find: Callable[[], Target], send: Callable[[Target], Awaitable[T]], retry: _Retry) -> T:
        while True:
            known = self._follower.map
            try:
                return await self._attempt(find(), send, lambda: [find()], retry)
            except retry.errors as error:
                await retry.pause(known, error)

    async def _attempt(
        self, tried: Target, send: Callable[[Target], Awaitable[T]], current: Callable[[], list[Target]], retry: _Retry
    ) -> T:
        """Cancels `send` at the deadline, or soon after its peer is no longer one of `current`."""
        request = asyncio.ensure_future(send(tried))
        is_replaced = False
        try:
            while not (await asyncio.wait([request], timeout=min(_REPLACED_GRACE, retry.remaining())))[0]:
                retry.check_deadline(TimeoutError("timed out"))
                if is_replaced:
                    raise NotOwner(f"peer {tried.peer} lost the key before it responded")
                with suppress(MeshError):
                    is_replaced = all(one[:2] != tried[:2] for one in current())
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
        _check_blocking(send)
        return self._repeat(lambda: send(self.owner(key)), _Retry(self._follower, timeout, retry_on))

    def call_read(
        self, key: bytes | str, send: Callable[[Reader], T], timeout: float = 30, *, retry_on: ErrorTypes = (OSError,)
    ) -> T:
        """Works like `call`, but the first attempt goes to `reader(key)`. All further attempts go to the owner."""
        _check_blocking(send)
        retry = _Retry(self._follower, timeout, retry_on)
        try:
            if not (reader := self.reader(key)).is_owner:
                return send(reader)
        except retry.errors as error:
            retry.check_deadline(error)
        return self._repeat(lambda: send(self._owner_as_reader(key)), retry)

    def _repeat(self, attempt: Callable[[], T], retry: _Retry) -> T:
        while True:
            known = self._follower.map
            try:
                return attempt()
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
