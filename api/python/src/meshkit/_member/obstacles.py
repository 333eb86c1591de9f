"""The things that keep clients from keys or delay a move, as heartbeats report them. Only the event loop may use it."""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from meshkit import v1
from meshkit._clock import Clock, duration
from meshkit._member.model import ShardKey

_REPORTED_MAX = 16
_SHARDS_MAX = 1024
_DETAIL_CHARS_MAX = 200
# The most streaks, and the most ended obstacles.
_KEPT_MAX = 4096
# A shorter obstacle is not reported. Shards whose times differ by less share an entry.
_RESOLUTION_S = 1
# An ended obstacle is repeated for this long after a leader has received it, so that it survives an election.
_REPEATED_FOR_S = 10
# The rest of a longer time between two answered heartbeats does not count for that. It may have had no leader.
DELIVERY_GAP_MAX_S = 2
# A streak ends if it has no further failure in this time.
_STREAK_GAP_MAX_S = 10
# Failed requests are an obstacle only if they span this time and this many keys.
_FAILING_SPAN_MIN_S = 2
_FAILING_KEYS_MIN = 3
# One shard of many, or two keys, have a shorter streak by chance.
_LONG_STREAK = 10
# One key's failures, or waits without any failure, are an obstacle only after this time.
_DOUBT_AFTER_S = 5
_KEY_STREAK = 3


class Subject(NamedTuple):
    """The thing that an obstacle affects: one key, one shard, another peer, or all shards."""

    kind: v1.Obstacle.Kind
    shard: ShardKey | None = None
    peer: str = ""
    hash: int | None = None

    @property
    def rank(self) -> int:
        """Is 0 if it affects all shards, and 2 for one key. At a limit, the highest rank gives way first."""
        return bool(self.shard or self.peer) + (self.hash is not None)


LEASE = Subject(v1.Obstacle.NO_LEASE)
FIRST_START = Subject(v1.Obstacle.STARTING)
_REQUESTS = Subject(v1.Obstacle.FAILING)
_STALL = Subject(v1.Obstacle.STALLED)


@dataclass
class _Episode:
    subject: Subject
    since: float
    seen_revision: int
    detail: str = ""
    until: float = math.inf
    delivered_at: float = math.inf
    """The time of the first answered heartbeat after its end."""

    def coincides_with(self, other: _Episode) -> bool:
        pairs = ((self.since, other.since), (self.until, other.until))
        return all(mine == theirs or abs(mine - theirs) < _RESOLUTION_S for mine, theirs in pairs)


@dataclass
class _Streak:
    """Failures without a success between them."""

    since: float
    """The start of the attempt that failed first."""
    first: float
    last: float = 0
    failures: int = 0
    # The first few keys and shards.
    keys: set[int] = field(default_factory=set)
    shards: set[ShardKey] = field(default_factory=set)


class Obstacles:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._open: dict[Subject, _Episode] = {}
        self._ended: list[_Episode] = []
        self._streaks: dict[Subject, _Streak] = {}
        self._has_failed = False
        self._last_success = -math.inf
        self._last_delivery = clock()
        self._waiting: set[ShardKey] = set()
        self.seen_revision = 0
        """That of the last heartbeat, answered or not."""

    def begin(self, subject: Subject, detail: str = "", since: float = math.inf) -> None:
        """Begins an obstacle, by default now. One that has begun only gets the new detail."""
        episode = self._open.setdefault(subject, _Episode(subject, min(since, self._clock()), self.seen_revision))
        episode.detail = detail[:_DETAIL_CHARS_MAX]

    def end(self, subject: Subject, at: float = math.inf) -> None:
        self._streaks.pop(subject, None)
        if episode := self._open.pop(subject, None):
            episode.until = min(at, self._clock())
            if episode.until >= episode.since + _RESOLUTION_S:
                if len(self._ended) == _KEPT_MAX:
                    del self._ended[next((i for i, one in enumerate(self._ended) if one.subject.rank), 0)]
                self._ended.append(episode)

    def since(self, subject: Subject) -> float | None:
        return self._open[subject].since if subject in self._open else None

    def set_waiting(self, shards: set[ShardKey], detail: str) -> None:
        """Replaces the shards that wait for their start."""
        for shard in self._waiting - shards:
            self.end(Subject(v1.Obstacle.STARTING, shard))
        for shard in sorted(shards):
            self.begin(Subject(v1.Obstacle.STARTING, shard), detail)
        self._waiting = shards

    def on_start(self, shard: ShardKey) -> None:
        self._waiting.discard(shard)
        self.begin(Subject(v1.Obstacle.STARTING, shard))

    def on_pause(self, since: float) -> None:
        """Records that the event loop has not run until now. A leader notices that only if there was one."""
        self.begin(_STALL, "its process was paused, or its event loop was blocked", since)
        self.end(_STALL)

    def on_failure(self, reason: str) -> None:
        """Tells the leader why the peer leaves. The stop may take long."""
        self._has_failed = True
        self.begin(_STALL, reason)

    def on_request_served(self, shard: ShardKey, key: int, now: float) -> None:
        self._last_success = now
        if self._streaks:
            self.end(_REQUESTS)
            self.end(Subject(v1.Obstacle.FAILING, shard))
            self.end(Subject(v1.Obstacle.KEY_FAILING, shard, hash=key))

    def review_backlog(self, waiting: Iterable[tuple[int, float]], slowest: float) -> None:
        """Notices a service that answers nothing, although its clients do not give up.

        `waiting` has the key and the start of each request, oldest first. Successes have lately taken up to `slowest`.
        """
        success, limit = self._last_success, self._clock() - _DOUBT_AFTER_S - slowest
        # A request that has outlasted a success is a long poll.
        overdue = [one for one in waiting if success - _RESOLUTION_S <= one[1] <= limit] if success <= limit else []
        if (
            len({key for key, _ in overdue}) >= _FAILING_KEYS_MIN
            # The first requests of a process may be long polls too, but those reconnect all at once.
            and (success > -math.inf or overdue[-1][1] >= overdue[0][1] + _FAILING_SPAN_MIN_S)
            and _REQUESTS not in self._open
        ):
            self.begin(_STALL, "requests wait, and none succeeds", max(overdue[0][1], success))
        elif not self._has_failed:
            self.end(_STALL)

    def on_request_failed(self, shard: ShardKey, key: int, began: float, detail: str) -> None:
        for subject in (_REQUESTS, Subject(v1.Obstacle.FAILING, shard)):
            streak = self._extend_streak(subject, max(began, self._last_success))
            if len(streak.keys) < _FAILING_KEYS_MIN:
                streak.keys.add(key)
            if len(streak.shards) < 2:
                streak.shards.add(shard)
            is_long = streak.failures >= _LONG_STREAK
            is_broad = len(streak.shards) > 1 or (subject.rank and is_long)
            keys_min = _FAILING_KEYS_MIN - is_long
            if is_broad and len(streak.keys) >= keys_min and streak.last >= streak.first + _FAILING_SPAN_MIN_S:
                if subject not in self._open:
                    self.begin(subject, detail, streak.since)
                # An obstacle of all shards needs none for each.
                return
        streak = self._extend_streak(subject := Subject(v1.Obstacle.KEY_FAILING, shard, hash=key), began)
        due = max(streak.since + _DOUBT_AFTER_S, streak.first + _FAILING_SPAN_MIN_S)
        if streak.failures >= _KEY_STREAK and streak.last >= due:
            self.begin(subject, f"no request succeeds for the key with the hash {key:016x}", streak.since)

    def on_peer_reached(self, peer: str) -> None:
        if self._streaks:
            self.end(Subject(v1.Obstacle.UNREACHABLE, peer=peer))

    def on_peer_unreachable(self, peer: str, detail: str) -> None:
        streak = self._extend_streak(subject := Subject(v1.Obstacle.UNREACHABLE, peer=peer), self._clock())
        if streak.last >= streak.since + _RESOLUTION_S and subject not in self._open:
            self.begin(subject, detail, streak.since)

    def on_delivered(self, sent: float) -> None:
        """Records that a leader has answered the heartbeat of the time `sent`."""
        excess, self._last_delivery = max(sent - self._last_delivery - DELIVERY_GAP_MAX_S, 0), sent
        for episode in self._ended:
            if episode.until <= sent:
                episode.delivered_at = min(episode.delivered_at + excess, sent)
        self._ended = [one for one in self._ended if sent < one.delivered_at + _REPEATED_FOR_S]

    def report(self) -> list[v1.Obstacle]:
        """Returns the entries of a heartbeat. Those for all shards come first, then those that last, then the oldest."""
        now = self._clock()
        for subject, streak in list(self._streaks.items()):
            if now > streak.last + _STREAK_GAP_MAX_S:
                self.end(subject, streak.last)
        episodes = [one for one in self._open.values() if self._is_due(one, now)] + self._ended
        entries: list[tuple[_Episode, v1.Obstacle]] = []
        for episode in sorted(episodes, key=lambda one: (one.subject.rank, one.until <= now, one.since)):
            kind, shard, peer, _ = episode.subject
            namespace, numbers = (shard[0], [shard[1]]) if shard else ("", [])
            for first, entry in entries:
                is_alike = (entry.kind, entry.namespace, entry.peer) == (kind, namespace, peer)
                if is_alike and len(entry.shards) < _SHARDS_MAX and first.coincides_with(episode):
                    entry.shards.extend(numbers)
                    break
            else:
                if len(entries) < _REPORTED_MAX:
                    entry = v1.Obstacle(
                        kind=kind,
                        namespace=namespace,
                        shards=numbers,
                        peer=peer,
                        age=duration(now - episode.since),
                        lasted=duration(episode.until - episode.since) if episode.until <= now else None,
                        detail=episode.detail,
                        seen_revision=episode.seen_revision,
                    )
                    entries.append((episode, entry))
        return [entry for _, entry in entries]

    def _is_due(self, episode: _Episode, now: float) -> bool:
        """A start that follows another obstacle is reported at once, or the outage would seem to have ended."""
        follows = bool(self._ended) and episode.since < self._ended[-1].until + DELIVERY_GAP_MAX_S
        return now >= episode.since + _RESOLUTION_S or (follows and episode.subject.kind == v1.Obstacle.STARTING)

    def _extend_streak(self, subject: Subject, since: float) -> _Streak:
        now = self._clock()
        streak = self._streaks.get(subject) or _Streak(since, now)
        streak.last = now
        streak.failures += 1
        if len(self._streaks) * subject.rank < _KEPT_MAX:
            self._streaks[subject] = streak
        return streak
