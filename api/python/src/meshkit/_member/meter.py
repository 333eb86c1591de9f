"""Converts the costs that a program records into the load figures of a heartbeat."""

from __future__ import annotations

import heapq
import math
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from itertools import accumulate
from random import Random
from struct import Struct
from typing import NamedTuple

from meshkit import v1
from meshkit._clock import Clock
from meshkit._member.model import FIGURE_MAX, ShardKey
from meshkit._member.ranges import Span

_CAPACITY_DEFAULT = 1_000_000
_HOTTEST_MAX = 16
_PERIOD_S = 3.0
# Keeps a shard's first request from looking like a spike.
_SPAN_MIN_S = 0.25
_RANGES_MAX = 64
_RANGES_WITH_OCTILES_MAX = 16
_RANGES_BYTES_MAX = 4096
_RANGES_INTERVAL_S = 5.0
SAMPLES_MAX = 4096
_SAMPLE_AGE_MAX_S = 10.0
# Fewer samples would show hot keys by chance.
_SAMPLES_MIN = 32
_pack_octiles = Struct(">7Q").pack


class Sample(NamedTuple):
    namespace: str
    hash: int
    cost: float
    """The cost that the sample stands for."""
    at: float


def octiles(samples: Sequence[Sample]) -> list[int]:
    """Returns the seven hashes that divide the cost of sorted samples into eight equal parts."""
    sums = list(accumulate(sample.cost for sample in samples))
    return [samples[bisect_right(sums, sums[-1] * part / 8)].hash for part in range(1, 8) if samples]


class Counter:
    """The cost of one shard."""

    __slots__ = ("_current", "_previous", "cost", "is_reader", "read_cost", "read_streams", "shard", "streams")

    def __init__(self, shard: Span, is_reader: bool, now: float) -> None:
        self.shard = shard
        self.is_reader = is_reader
        self.cost = self.read_cost = 0.0
        # The open streams that were counted for the next heartbeat.
        self.streams = self.read_streams = 0
        # The time and both costs at the start of the last two periods.
        self._previous = self._current = (now, 0.0, 0.0)

    def rates(self, now: float) -> tuple[float, float]:
        """Returns the cost per second and its part from reads, over the current period and the one before."""
        cost, read_cost = self.cost, self.read_cost
        if now - self._current[0] >= _PERIOD_S:
            self._previous, self._current = self._current, (now, cost, read_cost)
        since, before, read_before = self._previous
        span = max(now - since, _SPAN_MIN_S)
        streams, read_streams = self.streams, self.read_streams
        self.streams = self.read_streams = 0
        return max(cost - before, 0) / span + streams, max(read_cost - read_before, 0) / span + read_streams


class _Rate(NamedTuple):
    total: float
    reads: float
    counter: Counter


class Meter:
    """Counts costs exactly, and samples key hashes by cost into one ring. Any thread may record."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._has_costs = False
        self._samples = deque[Sample](maxlen=SAMPLES_MAX)
        # A smaller cost is sampled with the probability cost / threshold. That makes the ring last for about one report.
        self._threshold = 0.0
        self._random = Random().random
        self._ranges_due = -math.inf
        self._filled_at = clock()

    def record(self, counter: Counter | None, cost: float, hash: int | None, is_read: bool) -> None:
        if not 0 <= cost <= FIGURE_MAX:
            raise ValueError(f"cannot record a cost of {cost!r}: expected a number from 0 to 2**53 - 1")
        self._has_costs = True
        if counter is None:
            return
        counter.cost += cost
        if is_read or counter.is_reader:
            counter.read_cost += cost
        if hash is not None:
            self._sample(counter, cost, hash)

    def count_streams(self, counter: Counter, streams: int, hash: int | None, is_read: bool) -> None:
        """Adds a key's open streams to the next heartbeat, each as a load of 1."""
        counter.streams += streams
        if is_read or counter.is_reader:
            counter.read_streams += streams
        if hash is not None:
            samples, seconds = min(streams, _SAMPLES_MIN), self._clock() - self._filled_at
            for _ in range(samples):
                self._sample(counter, seconds * streams / samples, hash)

    def _sample(self, counter: Counter, cost: float, hash: int) -> None:
        threshold = self._threshold
        if self._random() * threshold < cost:
            self._samples.append(Sample(counter.shard.key[0], hash, max(cost, threshold), self._clock()))

    def fill(
        self, request: v1.HeartbeatRequest, counters: Iterable[Counter], epoch_of: Callable[[ShardKey], int]
    ) -> None:
        """Sets the loads by shard, and `load` and `capacity` if they are 0.

        Before the first cost, only the server of an elastic shard reports: while an owner does not, no key gets readers.
        """
        now = self._filled_at = self._clock()
        rates = [_Rate(*counter.rates(now), counter) for counter in counters]
        elastic = [rate for rate in rates if rate.counter.shard.is_elastic]
        if not self._has_costs and (not elastic or request.load):
            return
        total = sum(rate.total for rate in rates)
        request.capacity = request.capacity or _CAPACITY_DEFAULT
        request.load = request.load or min(max(int(total + 0.5), int(total > 0)), FIGURE_MAX)

        def load_of(rate: float) -> int:
            return min(int(rate * request.load / total), request.load) if rate and total else 0

        for rate in _heaviest(_HOTTEST_MAX, (rate for rate in rates if not rate.counter.is_reader)):
            if load := load_of(rate.total):
                request.hottest.add(namespace=rate.counter.shard.key[0], shard=rate.counter.shard.key[1], load=load)
        self._threshold = sum(rate.total for rate in elastic) * _RANGES_INTERVAL_S / SAMPLES_MAX
        if not elastic or now < self._ranges_due:
            return
        self._ranges_due = now + _RANGES_INTERVAL_S
        samples = sorted(sample for sample in self._samples.copy() if now - sample.at <= _SAMPLE_AGE_MAX_S)
        size = 0
        # Idle shards are listed too. The leader takes an unlisted one for as heavy as the lightest listed one.
        for rank, rate in enumerate(_heaviest(_RANGES_MAX, elastic)):
            shard, load = rate.counter.shard, load_of(rate.total)
            entry = v1.RangeLoad(
                namespace=shard.key[0],
                shard=shard.key[1],
                epoch=epoch_of(shard.key),
                load=load,
                read_load=min(load_of(rate.reads), load),
                octiles=_octiles_of(shard, samples) if load and rank < _RANGES_WITH_OCTILES_MAX else b"",
            )
            # A field's tag and length take at most three bytes.
            if (size := size + entry.ByteSize() + 3) > _RANGES_BYTES_MAX:
                return
            request.range_loads.append(entry)


def _heaviest(count: int, rates: Iterable[_Rate]) -> list[_Rate]:
    return heapq.nlargest(count, rates, key=lambda rate: (rate.total, rate.counter.shard.key))


def _octiles_of(shard: Span, samples: list[Sample]) -> bytes:
    namespace, first, last = shard.hashes
    own = samples[bisect_left(samples, (namespace, first)) : bisect_left(samples, (namespace, last + 1))]
    return _pack_octiles(*octiles(own)) if len(own) >= _SAMPLES_MIN else b""
