"""The shards that requests may use now, and their load.

Only the event loop changes the table. Readers take no lock, so signal handlers and listeners can be readers.
"""

from __future__ import annotations

import heapq
import math
import time
from collections.abc import Callable
from functools import partial

from meshkit import v1
from meshkit._keys import shard_of
from meshkit._member.model import FIGURE_MAX, Claim, Shard, ShardKey
from meshkit._token import Token

Clock = Callable[[], float]

# Unlike time.monotonic, Linux's boot clock keeps counting while the machine is suspended.
LEASE_CLOCK: Clock = (
    partial(time.clock_gettime, time.CLOCK_BOOTTIME) if hasattr(time, "CLOCK_BOOTTIME") else time.monotonic
)

_CAPACITY_DEFAULT = 1_000_000
_HOTTEST_MAX = 16
_PERIOD_S = 3.0
# Keeps a shard's first request from looking like a spike.
_SPAN_MIN_S = 0.25


class _Entry:
    """A served shard and its cost counter."""

    __slots__ = ("affinity", "claim", "cost", "current", "previous")

    def __init__(self, claim: Claim, affinity: bool, now: float) -> None:
        self.claim = claim
        self.affinity = affinity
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


class ClaimTable:
    """Checks the clock on every read: after a stall, a request may run before the event loop does."""

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        # Readers load this before the entries, and the writer removes entries before it extends this.
        # A new lease therefore never covers a shard that was lost with the old one.
        self.confirmed_until = -math.inf
        self._entries: dict[ShardKey, _Entry] = {}
        self._shard_counts: dict[str, int] = {}
        self._has_costs = False

    def add(self, key: ShardKey, token: Token, affinity: bool, shard_count: int) -> None:
        self._shard_counts[key[0]] = shard_count
        self._entries[key] = _Entry(Claim(Shard(*key), token, False), affinity, self.clock())

    def remove(self, key: ShardKey) -> None:
        self._entries.pop(key, None)

    def claim(self, namespace: str, key: bytes | str) -> Claim | None:
        until = self.confirmed_until
        count = self._shard_counts.get(namespace)
        entry = self._entries.get((namespace, shard_of(key, count or 1)))
        if entry is None or not count:
            return None
        if self.clock() < until:
            return entry.claim
        return entry.claim._replace(believed=True) if entry.affinity else None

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
