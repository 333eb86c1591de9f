"""Counts requests as their clients saw them."""

from __future__ import annotations

from collections import Counter

from meshkit import v1

_LATENCY_PERIOD_S = 4
_SLOWEST_PERIOD_S = 60
_LATENCY_MAX_US = 1 << 31
TIMEOUT_MIN_S = 0.5
"""A client that leaves sooner has not timed out."""
_EXCUSES_PER_SUCCESS = 5
"""A slow success excuses only a few clients that leave, so that one slow route hides no outage."""
_EXCUSES_MAX = 100


class Counts:
    def __init__(self, now: float) -> None:
        self._ended = self._failed = self._excuses = 0
        # The number of requests by latency in microseconds, rounded up to four significant bits.
        self._latencies, self._earlier_latencies = Counter[int](), Counter[int]()
        # The longest latency of a success.
        self._slowest = self._earlier_slowest = 0.0
        self._latencies_since = self._slowest_since = now

    def add(self, latency: float | None, failed: bool) -> None:
        self._ended += 1
        if failed:
            self._failed += 1
        if latency is not None:
            micros = max(int(latency * 1e6), 8)
            self._latencies[micros + -micros % (1 << micros.bit_length() - 4)] += 1
            if latency > TIMEOUT_MIN_S and not failed:
                self._slowest = max(self._slowest, latency)
                self._excuses = min(self._excuses + _EXCUSES_PER_SUCCESS, _EXCUSES_MAX)

    @property
    def slowest_success(self) -> float:
        return max(self._slowest, self._earlier_slowest)

    def is_timeout(self, waited: float) -> bool:
        """Returns true if a client that left after this wait has timed out. If successes take as long, it has left a long poll."""
        if self._excuses and TIMEOUT_MIN_S < waited <= self.slowest_success:
            self._excuses -= 1
            return False
        return waited > TIMEOUT_MIN_S

    def report(self, now: float) -> v1.RequestCounts | None:
        if now >= self._latencies_since + _LATENCY_PERIOD_S:
            self._earlier_latencies, self._latencies, self._latencies_since = self._latencies, Counter(), now
        if now >= self._slowest_since + _SLOWEST_PERIOD_S:
            self._earlier_slowest, self._slowest, self._slowest_since = self._slowest, 0, now
        if not self._ended:
            return None
        return v1.RequestCounts(ended=self._ended, failed=self._failed, latency_p99_us=self._latency_p99_us())

    def _latency_p99_us(self) -> int:
        latencies = self._latencies + self._earlier_latencies
        slower = latencies.total() // 100
        for micros, count in sorted(latencies.items(), reverse=True):
            if (slower := slower - count) < 0:
                return min(micros, _LATENCY_MAX_US)
        return 0
