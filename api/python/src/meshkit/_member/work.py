"""Measures requests, and the streams that they may become."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from meshkit import v1
from meshkit._clock import Clock
from meshkit._member.counts import Counts, RequestEnd
from meshkit._member.model import TELEMETRY_MAX, ShardKey
from meshkit._member.outcomes import Outcomes
from meshkit._member.streaks import Streaks

# A client that leaves sooner is counted, but does not prove that its key is unserved. Otherwise any client could make
# the mesh record an outage.
_HANGING_MIN_S = 0.5


class Account(NamedTuple):
    """The key that some work is charged to."""

    shard: ShardKey
    hash: int | None
    """Set in an elastic namespace. After a split or a merge, only the hash finds the right shard."""
    is_read: bool


class Ledger:
    """A peer's unanswered requests and open streams. Only the event loop may use it."""

    def __init__(
        self, clock: Clock, streaks: Streaks, record: Callable[[ShardKey, float, int | None, bool], None]
    ) -> None:
        self.clock = clock
        self.record = record
        self.streaks = streaks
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
            self.streaks.review_backlog(self.waiting.values(), self.counts.slowest_success)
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
        self._end_wait(RequestEnd.SERVER_ERROR if failed else RequestEnd.ANSWERED)

    def abandoned(self) -> None:
        """Records that the client has given up before the response.

        That counts as a failure, unless the request has become a stream, as a long poll should.
        """
        self._end_wait(RequestEnd.ABANDONED)

    def excuse(self) -> None:
        """Records that the client is the reason for the missing response, as after a broken upload. It is not counted."""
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
        if self._ledger.has_answers:
            self._end_wait(RequestEnd.ABANDONED)
        elif not self._is_answered:
            self._end_wait(None)
            self._ledger.counts.add(RequestEnd.ANSWERED)

        if self._is_stream and not self._has_ended:
            streams = self._ledger.streams
            streams[self._account] -= 1
            if not streams[self._account]:
                del streams[self._account]
        self._has_ended = True

    def _end_wait(self, end: RequestEnd | None) -> None:
        if self._is_answered:
            return
        self._is_answered = True

        ledger = self._ledger
        now = ledger.clock()
        # A stream does not wait, so it has no latency.
        waiting = ledger.waiting.pop(self, None)
        waited = now - waiting[1] if waiting else 0
        has_response = end in (RequestEnd.ANSWERED, RequestEnd.SERVER_ERROR)
        ledger.outcomes.add(self._hash, waited, end is RequestEnd.SERVER_ERROR if has_response else None)

        # A cancelled stream and a broken upload are neither successes nor failures.
        if end is None or not (has_response or waiting):
            return
        ledger.counts.add(end, waited if waiting else None)

        shard = self._account.shard
        if end is RequestEnd.ANSWERED:
            ledger.streaks.on_request_served(shard, self._hash, now)
        elif end is RequestEnd.SERVER_ERROR:
            ledger.streaks.on_request_failed(shard, self._hash, now - waited, "the service fails every request")
        elif waited > _HANGING_MIN_S:
            detail = "clients give up before the service responds"
            ledger.streaks.on_request_failed(shard, self._hash, now - waited, detail)
