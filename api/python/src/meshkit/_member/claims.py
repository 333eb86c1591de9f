"""The shards that requests may use now, and their load.

Only the event loop changes the table. Readers take no lock, so signal handlers and listeners can be readers.
"""

from __future__ import annotations

import asyncio
import contextlib
import heapq
import math
from collections.abc import Callable
from functools import partial

from meshkit import v1
from meshkit._clock import Clock
from meshkit._keys import shard_of
from meshkit._member.model import FIGURE_MAX, Claim, Shard, ShardKey
from meshkit._token import Token

_CAPACITY_DEFAULT = 1_000_000
_HOTTEST_MAX = 16
_PERIOD_S = 3.0
# Keeps a shard's first request from looking like a spike.
_SPAN_MIN_S = 0.25


class _Entry:
    """A served shard, its held claims and its cost counter."""

    __slots__ = ("affinity", "claim", "cost", "current", "holds", "on_release", "previous")

    def __init__(self, claim: Claim, affinity: bool, now: float) -> None:
        self.claim = claim
        self.affinity = affinity
        self.holds: set[Hold] = set()
        # Set once the shard stops. A reader adds its hold before it loads this, and the writer sets this before it
        # looks for holds. So the reader gives up, or the writer sees the hold.
        self.on_release: Callable[[], object] | None = None
        self.cost = 0.0
        # The time and the counter's value at the start of the last two periods.
        self.previous = self.current = (now, 0.0)

    def sample(self, now: float) -> float:
        """Returns the cost per second over the current period and the one before."""
        cost = self.cost
        if now - self.current[0] >= _PERIOD_S:
            self.previous, self.current = self.current, (now, cost)
        since, before = self.previous
        return max(cost - before, 0) / max(now - since, _SPAN_MIN_S)


class Hold:
    """A claim that delays its shard's stop until a `with` or `async with` block ends. Entering returns the claim or None."""

    __slots__ = ("_entry", "_key", "_namespace", "_table", "holder")

    def __init__(self, table: ClaimTable, namespace: str, key: bytes | str) -> None:
        self._table = table
        self._namespace = namespace
        self._key = key
        self._entry: _Entry | None = None
        self.holder: object = None

    def __enter__(self) -> Claim | None:
        if self._entry:
            raise RuntimeError("cannot enter a hold twice: call `hold` for each request")
        entry, claim = self._table.find(self._namespace, self._key)
        if entry is None or claim is None:
            return None
        self._entry, self.holder = entry, self._table.caller()
        entry.holds.add(self)
        if entry.on_release:
            self.__exit__()
            return None
        return claim

    def __exit__(self, *exception: object) -> None:
        if entry := self._entry:
            self._entry = None
            entry.holds.discard(self)
            if entry.on_release and not entry.holds:
                with contextlib.suppress(RuntimeError):  # The loop has been closed.
                    entry.on_release()

    def __bool__(self) -> bool:
        raise TypeError("cannot test a hold: write `with member.hold(key) as claim`, and test the claim")

    async def __aenter__(self) -> Claim | None:
        return self.__enter__()

    async def __aexit__(self, *exception: object) -> None:
        self.__exit__()


class ClaimTable:
    """Checks the clock on every read: after a stall, a request may run before the event loop does."""

    def __init__(self, clock: Clock, caller: Callable[[], object]) -> None:
        """`caller` identifies the current thread or task."""
        self.clock = clock
        self.caller = caller
        # Readers load this before the entries, and the writer removes entries before it extends this.
        # A new lease therefore never covers a shard that was lost with the old one.
        self.confirmed_until = -math.inf
        self._entries: dict[ShardKey, _Entry] = {}
        self._stopping: dict[ShardKey, _Entry] = {}
        self._shard_counts: dict[str, int] = {}
        self._has_costs = False

    def add(self, key: ShardKey, token: Token, affinity: bool, shard_count: int) -> None:
        self._shard_counts[key[0]] = shard_count
        self._entries[key] = _Entry(Claim(Shard(*key), token, False), affinity, self.clock())

    def remove(self, key: ShardKey) -> asyncio.Future[None] | None:
        """Refuses further claims. If some are held, returns a future that resolves once all are released."""
        if (entry := self._entries.get(key)) is None:
            return None
        loop = asyncio.get_running_loop()
        released: asyncio.Future[None] = loop.create_future()

        def check() -> None:
            if not entry.holds and not released.done():
                del self._stopping[key]
                released.set_result(None)

        entry.on_release = partial(loop.call_soon_threadsafe, check)
        self._stopping[key] = entry
        del self._entries[key]
        check()
        return None if released.done() else released

    def is_held_by_caller(self) -> bool:
        caller, entries = self.caller(), [*self._entries.copy().values(), *self._stopping.copy().values()]
        return any(hold.holder == caller for entry in entries for hold in entry.holds.copy())

    def find(self, namespace: str, key: bytes | str) -> tuple[_Entry | None, Claim | None]:
        until = self.confirmed_until
        count = self._shard_counts.get(namespace)
        entry = self._entries.get((namespace, shard_of(key, count or 1)))
        if entry is None or not count:
            return None, None
        if self.clock() < until:
            return entry, entry.claim
        return entry, entry.claim._replace(believed=True) if entry.affinity else None

    def tokens(self) -> dict[Shard, Token]:
        until = self.confirmed_until
        entries = sorted(self._entries.copy().items())
        confirmed = self.clock() < until
        return {entry.claim.shard: entry.claim.token for _, entry in entries if confirmed or entry.affinity}

    def record(self, key: ShardKey, cost: float) -> None:
        if not 0 <= cost <= FIGURE_MAX:
            raise ValueError(f"cannot record a cost of {cost!r}: expected a number from 0 to 2**53 - 1")
        self._has_costs = True
        if entry := self._entries.get(key):
            entry.cost += cost

    def fill_load(self, request: v1.HeartbeatRequest) -> None:
        """Sets `hottest`, and `load` and `capacity` if they are 0. Changes nothing until a cost has been recorded."""
        now = self.clock()
        rates = [(rate, key) for key, entry in self._entries.items() if (rate := entry.sample(now))]
        if not self._has_costs:
            return
        total = sum(rate for rate, _ in rates)
        request.capacity = request.capacity or _CAPACITY_DEFAULT
        request.load = request.load or min(math.ceil(total), FIGURE_MAX)
        for rate, (namespace, shard) in heapq.nlargest(_HOTTEST_MAX, rates):
            if load := min(int(rate * request.load / total), request.load):
                request.hottest.add(namespace=namespace, shard=shard, load=load)
