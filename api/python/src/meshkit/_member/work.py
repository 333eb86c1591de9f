"""Measures requests, and the streams that they may become."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from meshkit import v1
from meshkit._clock import Clock
from meshkit._member.counts import Counts
from meshkit._member.model import TELEMETRY_MAX, ShardKey
from meshkit._member.obstacles import Obstacles
from meshkit._member.outcomes import Outcomes


class Account(NamedTuple):
    """The key that some work is charged to."""

    shard: ShardKey
    hash: int | None
    """Set in an elastic namespace. After a split or a merge, only the hash finds the right shard."""
    is_read: bool


class Ledger:
    """A peer's unanswered requests and open streams. Only the event loop may use it."""

    def __init__(
        self, clock: Clock, obstacles: Obstacles, record: Callable[[ShardKey, float, int | None, bool], None]
    ) -> None:
        self.clock = clock
        self.record = record
        self.obstacles = obstacles
        self.counts = Counts(clock())
        self.is_used = False
        # A program that records no response ends its successes without one too.
        self.has_answers = False
        # The key's hash and the start of each request.
        self.waiting: dict[Work, tuple[int, float]] = {}
        self.streams = Counter[Account]()
        self.outcomes = Outcomes()

    def fill(self, request: v1.HeartbeatRequest) -> None:
        """Adds the counts. Once the program has begun any work, it also adds the telemetry that it has not set."""
        if counts := self.counts.report(self.clock()):
            request.requests.CopyFrom(counts)
        if self.is_used:
            self.obstacles.review_backlog(self.waiting.values(), self.counts.slowest_success)
            figures = {**self.outcomes.sample(self.clock(), self.waiting.values()), "backlog": len(self.waiting)}
            for name, value in figures.items():
                if name not in request.telemetry and len(request.telemetry) < TELEMETRY_MAX:
                    request.telemetry[name] = value


class Work:
    """One request, from `begin` until `end`. Heartbeats report the errors, latency and backlog of all such requests."""

    __slots__ = ("_account", "_has_ended", "_hash", "_is_answered", "_is_stream", "_ledger")

    def __init__(self, ledger: Ledger, account: Account, hash: int, cost: float) -> None:
        self._ledger, self._account, self._hash = ledger, account, hash
        self._is_answered = self._is_stream = self._has_ended = False
        ledger.is_used = True
        ledger.record(account.shard, cost, account.hash, account.is_read)
        ledger.waiting[self] = (hash, ledger.clock())

    def answered(self, failed: bool) -> None:
        """Records that the response begins. `failed` means a fault of the service. Only the first outcome counts."""
        self._ledger.has_answers = True
        self._end_wait(failed)

    def abandoned(self) -> None:
        """Records that the client has given up before the response.

        That is a failure if it waited for over 0.5 s, unless it looks like a cancelled long poll. A stream's end is none.
        """
        self._end_wait(None, is_abandoned=True)

    def excuse(self) -> None:
        """Records that the client is the reason for the missing response, as after a broken upload."""
        self._end_wait(None)

    def becomes_stream(self) -> None:
        """Makes the request cost 1 per second while it is open. If it is still unanswered, its wait is no latency."""
        if not self._is_stream and not self._has_ended:
            self._is_stream = True
            self._ledger.waiting.pop(self, None)
            self._ledger.streams[self._account] += 1

    def message(self) -> None:
        """Records a cost of 1, for one message of a stream."""
        shard, hash, is_read = self._account
        self._ledger.record(shard, 1, hash, is_read)

    def end(self) -> None:
        """Ends the request or stream, once. In a program that calls `answered`, an unanswered one is `abandoned`."""
        self._end_wait(None, self._ledger.has_answers)
        if self._is_stream and not self._has_ended:
            streams = self._ledger.streams
            streams[self._account] -= 1
            if not streams[self._account]:
                del streams[self._account]
        self._has_ended = True

    def _end_wait(self, failed: bool | None, is_abandoned: bool = False) -> None:
        if self._is_answered:
            return
        self._is_answered, ledger = True, self._ledger
        now, waiting = ledger.clock(), ledger.waiting.pop(self, None)
        waited = now - waiting[1] if waiting else 0
        ledger.outcomes.add(self._hash, waited, failed)
        if is_abandoned and ledger.counts.is_timeout(waited):
            failed = True
        ledger.counts.add(waited if waiting and failed is not None else None, bool(failed))
        if failed:
            detail = (
                "clients give up before the service responds" if is_abandoned else "the service fails every request"
            )
            ledger.obstacles.on_request_failed(self._account.shard, self._hash, now - waited, detail)
        elif failed is not None:
            ledger.obstacles.on_request_served(self._account.shard, self._hash, now)
