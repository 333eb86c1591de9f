"""Counts requests as their clients saw them."""

from __future__ import annotations

from collections import Counter
from enum import Enum, auto

from meshkit import v1

_LATENCY_PERIOD_S = 4
_SLOWEST_PERIOD_S = 60
_LATENCY_MAX_US = 1 << 31


class RequestEnd(Enum):
    """The way in which a request has ended for its client. `RequestCounts` in the contract explains each."""

    ANSWERED = auto()
    SERVER_ERROR = auto()
    ABANDONED = auto()
    UNDELIVERED = auto()
    OVERLOADED = auto()
    KEYLESS = auto()


class Counts:
    def __init__(self, now: float) -> None:
        self._totals = Counter[RequestEnd]()
        # The number of requests by latency in microseconds, rounded up to four significant bits.
        self._latencies = Counter[int]()
        self._earlier_latencies = Counter[int]()
        # The longest latency of a success.
        self._slowest = self._earlier_slowest = 0.0
        self._latencies_since = self._slowest_since = now

    def add(self, end: RequestEnd, latency: float | None = None) -> None:
        self._totals[end] += 1
        if latency is None:
            return

        micros = max(int(latency * 1e6), 8)
        self._latencies[micros + -micros % (1 << micros.bit_length() - 4)] += 1
        if end is RequestEnd.ANSWERED:
            self._slowest = max(self._slowest, latency)

    @property
    def slowest_success(self) -> float:
        """The longest latency of a success in the last minute or two."""
        return max(self._slowest, self._earlier_slowest)

    def report(self, now: float) -> v1.RequestCounts | None:
        if now >= self._latencies_since + _LATENCY_PERIOD_S:
            self._earlier_latencies, self._latencies, self._latencies_since = self._latencies, Counter(), now
        if now >= self._slowest_since + _SLOWEST_PERIOD_S:
            self._earlier_slowest, self._slowest, self._slowest_since = self._slowest, 0, now
        if not (totals := self._totals):
            return None

        # Anyone can send requests without a key, so they must neither raise nor dilute the share of failures.
        ended = totals.total() - totals[RequestEnd.KEYLESS]
        return v1.RequestCounts(
            ended=ended,
            failed=ended - totals[RequestEnd.ANSWERED],
            server_errors=totals[RequestEnd.SERVER_ERROR],
            abandoned=totals[RequestEnd.ABANDONED],
            undelivered=totals[RequestEnd.UNDELIVERED],
            overloaded=totals[RequestEnd.OVERLOADED],
            keyless=totals[RequestEnd.KEYLESS],
            latency_p99_us=self._latency_p99_us(),
        )

    def _latency_p99_us(self) -> int:
        latencies = self._latencies + self._earlier_latencies
        slower = latencies.total() // 100
        for micros, count in sorted(latencies.items(), reverse=True):
            if (slower := slower - count) < 0:
                return min(micros, _LATENCY_MAX_US)
        return 0
