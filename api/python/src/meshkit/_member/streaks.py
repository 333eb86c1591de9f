"""Infers obstacles from requests: from waits without a success, and from streaks, which are failures without one.

The counts of a heartbeat say how many requests fail. A streak says which keys are unserved, and since when.
A failed request extends the streaks of all requests, of its shard and of its key. The widest one that is long enough
becomes an obstacle, which the next success ends.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass, field

from meshkit import v1
from meshkit._clock import Clock
from meshkit._member.model import ShardKey
from meshkit._member.obstacles import RESOLUTION_S, STALL, Obstacles, Subject

# The most streaks. Those of single keys may take half of that.
_STREAKS_MAX = 4096
# A streak ends if it has no further failure in this time.
_GAP_MAX_S = 10
# The shortest time from the first failure of an obstacle to its last.
_SPAN_MIN_S = 2
# Fewer keys may be bad ones, while the others are served.
_KEYS_MIN = 3
# Failures in a row before one shard, or only two keys, are an obstacle. Fewer can happen by chance.
_LONG_STREAK = 10
# One key is an obstacle after this many failures, and this time without a success.
_KEY_FAILURES_MIN = 3
_KEY_UNSERVED_MIN_S = 5
# A request is overdue once it has waited this much longer than recent successes took.
_OVERDUE_AFTER_S = 5

_ALL_REQUESTS = Subject(v1.Obstacle.FAILING)


@dataclass
class _Streak:
    since: float
    """The start of the attempt that failed first."""
    first_failure: float
    last_failure: float = 0
    failures: int = 0
    # The first few keys and shards.
    keys: set[int] = field(default_factory=set)
    shards: set[ShardKey] = field(default_factory=set)

    def note_key(self, shard: ShardKey, key: int) -> None:
        if len(self.keys) < _KEYS_MIN:
            self.keys.add(key)
        if len(self.shards) < 2:
            self.shards.add(shard)

    def proves_obstacle_of(self, subject: Subject) -> bool:
        """Returns true if the failures are too many, and too varied, to be chance or a bad key."""
        if self.last_failure < self.first_failure + _SPAN_MIN_S:
            return False
        if subject.kind == v1.Obstacle.KEY_FAILING:
            return self.failures >= _KEY_FAILURES_MIN and self.last_failure >= self.since + _KEY_UNSERVED_MIN_S

        is_long = self.failures >= _LONG_STREAK
        has_several_keys = len(self.keys) >= (2 if is_long else _KEYS_MIN)
        if subject == _ALL_REQUESTS:
            return has_several_keys and len(self.shards) > 1
        return has_several_keys and is_long


class Streaks:
    def __init__(self, clock: Clock, obstacles: Obstacles) -> None:
        self._clock = clock
        self._obstacles = obstacles
        self._streaks: dict[Subject, _Streak] = {}
        self._last_success = -math.inf

    def end(self, subject: Subject, at: float = math.inf) -> None:
        """Ends a streak and its obstacle, by default now."""
        self._streaks.pop(subject, None)
        self._obstacles.end(subject, at)

    def end_quiet(self) -> None:
        """Ends the streaks that have had no failure for a while, at the time of their last one."""
        now = self._clock()
        for subject, streak in list(self._streaks.items()):
            if now > streak.last_failure + _GAP_MAX_S:
                self.end(subject, streak.last_failure)

    def on_request_served(self, shard: ShardKey, key: int, now: float) -> None:
        self._last_success = now
        if self._streaks:
            self.end(_ALL_REQUESTS)
            self.end(Subject(v1.Obstacle.FAILING, shard))
            self.end(Subject(v1.Obstacle.KEY_FAILING, shard, hash=key))

    def on_request_failed(self, shard: ShardKey, key: int, began: float, detail: str) -> None:
        # Other keys were served until the last success, even if this request was already waiting then.
        unserved_since = max(began, self._last_success)
        for subject in (_ALL_REQUESTS, Subject(v1.Obstacle.FAILING, shard)):
            streak = self._extend(subject, unserved_since)
            streak.note_key(shard, key)
            if streak.proves_obstacle_of(subject):
                # A wide obstacle needs no narrower ones.
                return self._begin(subject, detail, streak)

        subject = Subject(v1.Obstacle.KEY_FAILING, shard, hash=key)
        streak = self._extend(subject, began)
        if streak.proves_obstacle_of(subject):
            self._begin(subject, f"no request succeeds for the key with the hash {key:016x}", streak)

    def on_peer_reached(self, peer: str) -> None:
        if self._streaks:
            self.end(Subject(v1.Obstacle.UNREACHABLE, peer=peer))

    def on_peer_unreachable(self, peer: str, detail: str) -> None:
        subject = Subject(v1.Obstacle.UNREACHABLE, peer=peer)
        streak = self._extend(subject, self._clock())
        if streak.last_failure >= streak.since + RESOLUTION_S:
            self._begin(subject, detail, streak)

    def review_backlog(self, waiting: Iterable[tuple[int, float]], slowest: float) -> None:
        """Notices a service that answers nothing, although its clients do not give up.

        `waiting` has the key and the start of each request, oldest first. Successes have lately taken up to `slowest`.
        """
        since = self._stalled_since(waiting, _OVERDUE_AFTER_S + slowest)
        is_failing = self._obstacles.since(_ALL_REQUESTS) is not None
        if since is not None and not is_failing:
            self._obstacles.begin(STALL, "requests wait, and none succeeds", since)
        elif not self._obstacles.has_failed:
            self._obstacles.end(STALL)

    def _stalled_since(self, waiting: Iterable[tuple[int, float]], patience: float) -> float | None:
        """Returns the start of the first overdue request, if those of several keys are overdue."""
        success = self._last_success
        limit = self._clock() - patience
        if success > limit:
            return None

        # A request that a later one has overtaken says nothing about the whole service.
        overdue = [(key, began) for key, began in waiting if success - RESOLUTION_S <= began <= limit]
        if len({key for key, _ in overdue}) < _KEYS_MIN:
            return None

        # The first requests of a process may be long polls, but those reconnect all at once.
        starts = [began for _, began in overdue]
        if success == -math.inf and starts[-1] < starts[0] + _SPAN_MIN_S:
            return None
        return max(starts[0], success)

    def _begin(self, subject: Subject, detail: str, streak: _Streak) -> None:
        """An obstacle keeps the detail with which it began."""
        if self._obstacles.since(subject) is None:
            self._obstacles.begin(subject, detail, streak.since)

    def _extend(self, subject: Subject, since: float) -> _Streak:
        """Adds a failure to a streak. A new one is not kept if there is no room."""
        now = self._clock()
        streak = self._streaks.get(subject) or _Streak(since, now)
        streak.last_failure = now
        streak.failures += 1
        if len(self._streaks) * subject.narrowness < _STREAKS_MAX:
            self._streaks[subject] = streak
        return streak
