"""Derives a peer's error rate and latency from its requests.

The leader withholds shards from a peer whose figures are a few times its pool's. So they show only trouble that
is large, lasts, and affects most keys. A bad key would be as bad on any other peer.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable

# Keys are judged in this many groups, which bounds the memory.
_GROUPS = 64
# A figure holds for more than half of the groups with requests, and for at least this many.
_GROUPS_MIN = 3
_PERIOD_MIN_S = 2.0
# After this time with too few keys there are no figures, so that an idle peer gets another chance.
_PERIOD_MAX_S = 60.0
# A shorter latency is rounded up to this.
_LATENCY_MIN_US = 50_000
# A lower error rate is rounded down to 0.
_ERRORS_MIN_PERMILLE = 100


class _Group:
    """The requests for one group of keys in one period."""

    def __init__(self) -> None:
        self.requests = self.failures = 0
        # The number of slow requests by latency in microseconds, rounded up to four significant bits.
        self.slow = Counter[int]()

    def errors_permille(self) -> int:
        permille = self.failures * 1000 // self.requests
        return 0 if permille < _ERRORS_MIN_PERMILLE else permille

    def latency_p99_us(self) -> int:
        slower = 0
        for micros, count in sorted(self.slow.items(), reverse=True):
            if (slower := slower + count) > self.requests // 100:
                return micros
        return _LATENCY_MIN_US


class Outcomes:
    """The outcomes of recent requests."""

    def __init__(self) -> None:
        self._groups = defaultdict[int, _Group](_Group)
        self._since: float | None = None
        self._earlier: dict[str, int] = {}
        self._later: dict[str, int] = {}

    def add(self, hash: int, latency: float, failed: bool | None) -> None:
        """Adds a request. `failed` is None if it has had no response."""
        micros = int(latency * 1e6)
        if micros > _LATENCY_MIN_US or failed is not None:
            group = self._groups[hash % _GROUPS]
            group.requests += 1
            group.failures += bool(failed)
            if micros > _LATENCY_MIN_US:
                group.slow[micros + -micros % (1 << micros.bit_length() - 4)] += 1

    def sample(self, now: float, waiting: Iterable[tuple[int, float]]) -> dict[str, int]:
        """Returns telemetry: of each figure, the lower in the last two periods.

        `waiting` has the key's hash and the start of each unanswered request.
        """
        if self._since is None:
            self._since = now
        if now - self._since >= _PERIOD_MIN_S:
            for hash, began in waiting:
                self.add(hash, now - began, None)
            groups = self._groups.values()
            if len(groups) >= _GROUPS_MIN or now - self._since >= _PERIOD_MAX_S:
                self._since, self._earlier, self._later = now, self._later, {}
                if (rank := max(len(groups) // 2 + 1, _GROUPS_MIN)) <= len(groups):
                    self._later["errors_permille"] = sorted(map(_Group.errors_permille, groups))[-rank]
                    self._later["latency_p99_us"] = sorted(map(_Group.latency_p99_us, groups))[-rank]
                self._groups.clear()
        return {name: min(value, self._later[name]) for name, value in self._earlier.items() if self._later}
