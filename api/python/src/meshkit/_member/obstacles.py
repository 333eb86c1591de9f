"""The things that keep clients from keys or delay a move, as heartbeats report them. Only the event loop may use it.

An obstacle has a `Subject`, and passes through these states:

    begin --> open --end--> ended --a leader has had it for 10 s--> forgotten

Heartbeats report the open and the ended ones, so a leader also learns of those that it has missed.
The peer begins and ends most obstacles itself, as when it loses its lease. `streaks` infers the others from requests.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import NamedTuple

from meshkit import v1
from meshkit._clock import Clock, duration
from meshkit._member.model import ShardKey

_ENTRIES_MAX = 16
_SHARDS_PER_ENTRY_MAX = 1024
_DETAIL_CHARS_MAX = 200
_ENDED_MAX = 4096
# A shorter obstacle is not reported. Shards whose times differ by less share an entry.
RESOLUTION_S = 1
# An ended obstacle is repeated for this long after a leader has received it, so that it survives an election.
_REPEATED_FOR_S = 10
# A longer time between two answered heartbeats may have had no leader, so its rest does not count as repetition.
DELIVERY_GAP_MAX_S = 2


class Subject(NamedTuple):
    """The thing that an obstacle affects: one key, one shard, another peer, or all shards."""

    kind: v1.Obstacle.Kind
    shard: ShardKey | None = None
    peer: str = ""
    hash: int | None = None

    @property
    def namespace(self) -> str:
        return self.shard[0] if self.shard else ""

    @property
    def shard_numbers(self) -> list[int]:
        return [self.shard[1]] if self.shard else []

    @property
    def narrowness(self) -> int:
        """Is 0 for all shards, 1 for one shard or peer, and 2 for one key. At a limit, the narrowest gives way first."""
        if self.hash is not None:
            return 2
        return 1 if self.shard or self.peer else 0


LEASE = Subject(v1.Obstacle.NO_LEASE)
FIRST_START = Subject(v1.Obstacle.STARTING)
STALL = Subject(v1.Obstacle.STALLED)


@dataclass
class _Episode:
    """One occurrence of an obstacle."""

    subject: Subject
    since: float
    detail: str = ""
    until: float = math.inf
    delivered_at: float = math.inf
    """The time of the first answered heartbeat after its end."""


class _Entry:
    """An entry of a heartbeat, and the episode whose times it has."""

    def __init__(self, first: _Episode, now: float) -> None:
        self._first = first
        self.message = v1.Obstacle(
            kind=first.subject.kind,
            namespace=first.subject.namespace,
            shards=first.subject.shard_numbers,
            peer=first.subject.peer,
            age=duration(now - first.since),
            lasted=duration(first.until - first.since) if first.until <= now else None,
            detail=first.detail,
        )

    def can_take(self, episode: _Episode) -> bool:
        """Returns true if an obstacle differs from this entry only in its shard."""
        return (
            self.message.kind == episode.subject.kind
            and self.message.namespace == episode.subject.namespace
            and self.message.peer == episode.subject.peer
            and len(self.message.shards) < _SHARDS_PER_ENTRY_MAX
            and _are_close(self._first.since, episode.since)
            and _are_close(self._first.until, episode.until)
        )


def _are_close(one: float, other: float) -> bool:
    # Both may be infinite.
    return one == other or abs(one - other) < RESOLUTION_S


class Obstacles:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._open: dict[Subject, _Episode] = {}
        # In the order in which they ended.
        self._ended: list[_Episode] = []
        self._last_delivery = clock()
        self._waiting: set[ShardKey] = set()
        self.has_failed = False
        """True once the peer leaves because of a failure. `STALL` then lasts to its end."""

    def begin(self, subject: Subject, detail: str = "", since: float = math.inf) -> None:
        """Begins an obstacle, by default now. One that has begun only gets the new detail."""
        episode = self._open.setdefault(subject, _Episode(subject, min(since, self._clock())))
        episode.detail = detail[:_DETAIL_CHARS_MAX]

    def end(self, subject: Subject, at: float = math.inf) -> None:
        """Ends an obstacle, by default now."""
        if (episode := self._open.pop(subject, None)) is None:
            return
        episode.until = min(at, self._clock())
        if episode.until < episode.since + RESOLUTION_S:
            return

        # An obstacle of all shards is the last to give way.
        if len(self._ended) == _ENDED_MAX:
            narrow = (index for index, ended in enumerate(self._ended) if ended.subject.narrowness)
            del self._ended[next(narrow, 0)]
        self._ended.append(episode)

    def since(self, subject: Subject) -> float | None:
        """Returns the start of an obstacle, if it lasts."""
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
        self.begin(STALL, "its process was paused, or its event loop was blocked", since)
        self.end(STALL)

    def on_failure(self, reason: str) -> None:
        """Tells the leader why the peer leaves. The stop may take long."""
        self.has_failed = True
        self.begin(STALL, reason)

    def on_delivered(self, sent: float) -> None:
        """Records that a leader has answered the heartbeat of the time `sent`, and forgets what was repeated long enough."""
        leaderless = max(sent - self._last_delivery - DELIVERY_GAP_MAX_S, 0)
        self._last_delivery = sent

        for episode in self._ended:
            if episode.until <= sent:
                episode.delivered_at = min(episode.delivered_at + leaderless, sent)
        self._ended = [one for one in self._ended if sent < one.delivered_at + _REPEATED_FOR_S]

    def report(self) -> list[v1.Obstacle]:
        """Returns the entries of a heartbeat. Those for all shards come first, then those that last, then the oldest."""
        now = self._clock()
        episodes = [one for one in self._open.values() if self._is_due(one, now)] + self._ended
        episodes.sort(key=lambda one: (one.subject.narrowness, one.until <= now, one.since))

        entries: list[_Entry] = []
        for episode in episodes:
            if shared := next((entry for entry in entries if entry.can_take(episode)), None):
                shared.message.shards.extend(episode.subject.shard_numbers)
            elif len(entries) < _ENTRIES_MAX:
                entries.append(_Entry(episode, now))
        return [entry.message for entry in entries]

    def _is_due(self, episode: _Episode, now: float) -> bool:
        """Returns true if an open obstacle is reported."""
        if now >= episode.since + RESOLUTION_S:
            return True

        # A start that follows another obstacle is reported at once, or the outage would seem to have ended.
        follows_another = bool(self._ended) and episode.since < self._ended[-1].until + DELIVERY_GAP_MAX_S
        return episode.subject.kind == v1.Obstacle.STARTING and follows_another
