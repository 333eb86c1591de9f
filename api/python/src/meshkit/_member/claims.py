"""The shards that requests may use now, as their owner or as a reader.

Only the event loop changes the table. Requests take no lock, so signal handlers and listeners can use it too.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Generic, TypeVar

from meshkit import v1
from meshkit._clock import Clock
from meshkit._keys import key_hash
from meshkit._member.actions import Start
from meshkit._member.lease import LeaseMonitor
from meshkit._member.meter import Counter, Meter
from meshkit._member.model import Claim, ReadClaim, Shard, ShardKey
from meshkit._member.obstacles import Obstacles
from meshkit._member.ranges import RangeMap, Span
from meshkit._member.streaks import Streaks
from meshkit._member.work import Ledger
from meshkit._token import Token

ClaimT = TypeVar("ClaimT")
Releases = set[asyncio.Future[None]]
"""One future for each removed shard with held claims. It resolves once all of them are released."""


class Entry:
    """A shard that is served or read, and its held claims."""

    __slots__ = ("affinity", "claim", "counter", "holds", "on_release", "shard")

    def __init__(self, shard: Span, token: Token | None, affinity: bool, now: float) -> None:
        self.shard = shard
        self.claim = token and Claim(shard.public, token, False)
        self.affinity = affinity
        self.counter = Counter(shard, token is None, now)
        self.holds: set[Hold[Any]] = set()
        # Set once the entry has left the table. A request adds its hold before it loads this, and the loop sets this
        # before it looks for holds. So the request looks again, or the loop sees the hold.
        self.on_release: Callable[[], object] | None = None


class Hold(Generic[ClaimT]):
    """A claim that delays its shard's stop until a `with` or `async with` block ends. Entering returns the claim or None."""

    __slots__ = ("_caller", "_entry", "_find", "_key", "_namespace", "holder")

    def __init__(
        self,
        find: Callable[[str, bytes | str], tuple[Entry, ClaimT] | None],
        caller: Callable[[], object],
        namespace: str,
        key: bytes | str,
    ) -> None:
        self._find = find
        self._caller = caller
        self._namespace = namespace
        self._key = key
        self._entry: Entry | None = None
        self.holder: object = None

    def __enter__(self) -> ClaimT | None:
        if self._entry:
            raise RuntimeError("cannot enter a hold twice: call `hold` for each request")
        while found := self._find(self._namespace, self._key):
            entry, claim = found
            self._entry, self.holder = entry, self._caller()
            entry.holds.add(self)
            if not entry.on_release:
                return claim
            self.__exit__()
        return None

    def __exit__(self, *exception: object) -> None:
        if entry := self._entry:
            self._entry = None
            entry.holds.discard(self)
            if entry.on_release and not entry.holds:
                with contextlib.suppress(RuntimeError):  # The loop has been closed.
                    entry.on_release()

    def __bool__(self) -> bool:
        raise TypeError("cannot test a hold: write `with member.hold(key) as claim`, and test the claim")

    async def __aenter__(self) -> ClaimT | None:
        return self.__enter__()

    async def __aexit__(self, *exception: object) -> None:
        self.__exit__()


class ClaimTable:
    """Checks the clock on every read: after a stall, a request may run before the event loop does."""

    def __init__(self, clock: Clock, caller: Callable[[], object]) -> None:
        """`caller` identifies the current thread or task."""
        self.clock = clock
        self.caller = caller
        # Requests load this before the entries, and the loop removes entries before it extends this.
        # A new lease therefore never covers a shard that was lost with the old one.
        self.confirmed_until = -math.inf
        self._entries: dict[ShardKey, Entry] = {}
        self._by_hash = RangeMap[Entry]()
        self._removed_while_held: set[Entry] = set()
        self._meter = Meter(clock)
        self.obstacles = Obstacles(clock)
        self.lease = LeaseMonitor(clock, self.obstacles)
        self.streaks = Streaks(clock, self.obstacles)
        self.ledger = Ledger(clock, self.streaks, self.record)

    def __contains__(self, key: ShardKey) -> bool:
        return key in self._entries

    def add(self, shard: Span, token: Token | None, affinity: bool) -> None:
        """Grants claims on a shard. Without a token, it grants only those for reading."""
        entry = self._entries[shard.key] = Entry(shard, token, affinity, self.clock())
        self._by_hash.put(shard.hashes, entry)

    def remove(self, key: ShardKey) -> Releases:
        """Refuses further claims."""
        if (entry := self._entries.get(key)) is None:
            return set()
        loop = asyncio.get_running_loop()
        released: asyncio.Future[None] = loop.create_future()

        def check() -> None:
            if not entry.holds and not released.done():
                self._removed_while_held.remove(entry)
                released.set_result(None)

        self._removed_while_held.add(entry)
        self._by_hash.discard(entry.shard.hashes, entry)
        del self._entries[key]
        entry.on_release = partial(loop.call_soon_threadsafe, check)
        check()
        return set() if released.done() else {released}

    def renew(self, key: ShardKey, token: Token) -> None:
        """Gives further claims on a served shard another token. The held ones stay."""
        entry = self._entries[key]
        assert entry.claim, "a reader has no token"
        entry.claim = Claim(entry.shard.public, token, False)

    def swap(self, old: Iterable[Start], new: Iterable[Start]) -> Releases:
        """Replaces shards by others with the same keys. No claim is refused meanwhile."""
        for order in new:
            self.add(order.shard, order.token, order.affinity)
        return {released for order in old for released in self.remove(order.shard.key)}

    def is_held_by_caller(self) -> bool:
        caller, entries = self.caller(), [*self._entries.copy().values(), *self._removed_while_held.copy()]
        return any(hold.holder == caller for entry in entries for hold in entry.holds.copy())

    def find(self, namespace: str, key: bytes | str) -> tuple[Entry, Claim] | None:
        until, hash = self.confirmed_until, key_hash(key)
        entry = self._by_hash.get(namespace, hash)
        if entry is None or (claim := entry.claim) is None:
            return None
        believed = self.clock() >= until
        if believed and not entry.affinity:
            return None
        if believed or entry.shard.is_elastic:
            claim = Claim(claim.shard, claim.token, believed)
            claim._hash = hash if entry.shard.is_elastic else None
        return entry, claim

    def find_read(self, namespace: str, key: bytes | str) -> tuple[Entry, ReadClaim] | None:
        until, hash = self.confirmed_until, key_hash(key)
        entry = self._by_hash.get(namespace, hash)
        believed = self.clock() >= until
        if entry is None or (believed and not entry.affinity):
            return None
        return entry, ReadClaim(entry.shard.public, entry.claim is None, believed, hash)

    def tokens(self) -> dict[Shard, Token]:
        until = self.confirmed_until
        entries = [entry for _, entry in sorted(self._entries.copy().items())]
        confirmed = self.clock() < until
        return {one.claim.shard: one.claim.token for one in entries if one.claim and (confirmed or one.affinity)}

    def record(self, key: ShardKey, cost: float, hash: int | None, is_read: bool) -> None:
        """With a hash, the cost goes to the shard that has it now, even if the claimed one was split meanwhile."""
        entry = self._entry_of(key, hash)
        self._meter.record(entry.counter if entry else None, cost, hash, is_read)

    def _entry_of(self, key: ShardKey, hash: int | None) -> Entry | None:
        return self._entries.get(key) if hash is None else self._by_hash.get(key[0], hash)

    def fill_load(self, request: v1.HeartbeatRequest, epoch_of: Callable[[ShardKey], int]) -> None:
        for (key, hash, is_read), streams in self.ledger.streams.items():
            if entry := self._entry_of(key, hash):
                self._meter.count_streams(entry.counter, streams, hash, is_read)
        self.ledger.fill(request)
        self._meter.fill(request, (entry.counter for entry in self._entries.values()), epoch_of)
