"""Decides when a request may begin, and when this process has finished with a range of keys. It has no IO and no clock.

Report events, and call `advance` regularly while there are drains. Times are in seconds.
"""

import enum
import heapq
import math
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import count
from typing import NamedTuple

from meshkit._member.model import Claim

# These stand for the hash of work that has no key here, so that the range of a drain can include it.
KEYLESS = -1
FORWARDED = -2

STREAM_AGE_MIN_S = 1
DOUBTFUL_MAX_S = 30
TOKEN_WAIT_S = 1
TRANSFER_WAIT_S = 1
"""The time for which new requests wait for an upload or a download."""
CUT_GRACE_S = 2
"""The time in which the handler of a cut stream should end."""
ESCALATION_S = 0.5
"""The time between the measures against a request that outlasts the worker's stop."""


class Kind(enum.Enum):
    REQUEST = enum.auto()
    STREAM = enum.auto()
    EVENTS = enum.auto()
    """A stream that no rule names, so its handler may still have to save."""
    DOUBTFUL = enum.auto()
    """A request until it is `drain` old, and then a stream. During a stop, it is a request for `stop_within`."""


class Measure(enum.IntEnum):
    NONE = 0
    CUT = 1
    """The handler learns that its client has left."""
    ABORT = 2
    """Its reads and writes fail."""
    CANCEL = 3
    """Its task is cancelled."""


class Cause(enum.Enum):
    MOVE = enum.auto()
    STOP = enum.auto()
    RESTART = enum.auto()
    """The claims are withdrawn, but the keys start again on this peer."""
    LOSS = enum.auto()
    """The claims are withdrawn, and new requests go elsewhere."""
    EXIT = enum.auto()
    """The server waits for its connections. This drain only cuts streams, and never ends."""


class Phase(enum.Enum):
    WAITING = enum.auto()
    """New requests are admitted until the earlier ones have ended."""
    CLOSING = enum.auto()
    """New requests wait until the others have ended."""
    REOPENED = enum.auto()
    """New requests are admitted again until the transfers that prolonged CLOSING have ended. This happens once."""
    CUTTING = enum.auto()
    """Streams are cut, and the settle time passes."""
    DONE = enum.auto()
    FAILED = enum.auto()


@dataclass(eq=False, slots=True)
class Work:
    """One call of the application or of another peer. The caller updates `kind`, `is_transfer` and `blocked_since`."""

    hash: int
    claim: Claim | None
    kind: Kind
    began: float
    ends: float = math.inf
    measure: Measure = Measure.NONE
    cut_at: float = -math.inf
    is_abandoned: bool = False
    """True if only the exit of the process proves its end."""
    is_transfer: bool = False
    """True during its upload and its download, whose pace the client may set."""
    blocked_since: float = math.inf
    """The start of its current wait for the client."""


@dataclass(eq=False)
class Drain:
    first: int
    last: int
    cause: Cause
    phase: Phase
    since: float
    """The start of the phase. REOPENED keeps that of CLOSING, and so its deadline."""
    abort_at: float
    transfers: frozenset[Work] = frozenset()
    """The work for which it has reopened."""
    callers: list[Work] = field(default_factory=list)
    """The requests that have run since before CLOSING began. Only for their sake do nested requests pass."""
    spares_streams: bool = False
    """If true, a drain that begins with CUTTING gives a stream as much time as a move would."""

    def holds(self, hash: int) -> bool:
        """Returns true if new work on this hash must not begin."""
        if not self.first <= hash <= self.last or self.cause in (Cause.LOSS, Cause.EXIT):
            return False
        if hash == KEYLESS:
            return self.has_ended()
        is_open = self.phase in (Phase.WAITING, Phase.REOPENED)
        return not is_open and (self.cause, self.phase) != (Cause.MOVE, Phase.FAILED)

    def close(self, now: float, requests: list[Work]) -> None:
        """Makes new requests wait for these."""
        self.phase = Phase.CLOSING
        self.since = now
        self.callers = requests

    def passes_nested(self, now: float) -> bool:
        """A running request may wait for a nested one. Those that have passed do not count, or they would never end."""
        return self.phase is Phase.CLOSING and any(now < work.ends for work in self.callers)

    def has_ended(self) -> bool:
        return self.phase in (Phase.DONE, Phase.FAILED)


class Limits(NamedTuple):
    drain: float
    settle: float
    stop_within: float
    idle_timeout: float


class WorkTable:
    def __init__(self, limits: Limits) -> None:
        self.drains: dict[Drain, None] = {}
        self.stop_deadline = math.inf
        """The time after which a stopping worker's drains keep no key open."""
        self._limits = limits
        # The running and the settling work on each hash, oldest first.
        self._work: dict[int, dict[Work, None]] = {}
        self._settling: list[tuple[float, int, Work]] = []
        self._order = count()

    def admit(self, now: float, hash: int, claim: Claim | None, kind: Kind, is_nested: bool = False) -> Work | None:
        """Returns None if the request must wait. The work has an older claim if its key still needs that token."""
        self._forget_settled(now)
        if any(drain.holds(hash) and not (is_nested and drain.passes_nested(now)) for drain in self.drains):
            return None
        others = self._work.setdefault(hash, {})
        oldest = next((work for work in others if work.claim), None) if claim else None
        if claim and oldest and oldest.claim and oldest.claim.token != claim.token:
            if now < oldest.began + TOKEN_WAIT_S and all(now < work.ends for work in others):
                return None
            claim = oldest.claim
        others[work := Work(hash, claim, kind, now)] = None
        return work

    def end(self, now: float, work: Work, is_certain: bool) -> None:
        """The end of a cancelled handler is not certain, because its threads work on."""
        is_certain = is_certain or not work.claim
        if not is_certain and self.stop_deadline < math.inf:
            work.is_abandoned = True
            return
        work.kind, work.ends = Kind.REQUEST, now if is_certain else now + self._limits.drain
        settled = work.ends + (self._limits.settle if work.claim else 0)
        heapq.heappush(self._settling, (settled, next(self._order), work))
        self._forget_settled(now)

    def is_held(self, hash: int, cause: Cause | None = None) -> bool:
        return any(drain.holds(hash) and cause in (None, drain.cause) for drain in self.drains)

    def begin_stop(self, now: float) -> None:
        """From now on no move fails, and each piece of work has until `awaited_until`."""
        self.stop_deadline = min(self.stop_deadline, now + self._limits.stop_within)

    def awaited_until(self, work: Work) -> float:
        """A request that a stopping worker has admitted gets as long as those that were running at the signal."""
        return max(self.stop_deadline, work.began + self._limits.stop_within)

    def begin_drain(self, now: float, first: int, last: int, cause: Cause, abort_after: float = math.inf) -> Drain:
        phase = Phase.WAITING if cause in (Cause.MOVE, Cause.STOP) else Phase.CUTTING
        drain = Drain(first, last, cause, phase, now, now + abort_after)
        if phase is Phase.WAITING and now + self._limits.drain > self.stop_deadline:
            # No time is left for two rounds of requests, so only those from before the stop keep the keys open.
            drain.since = self.stop_deadline - self._limits.stop_within
        self.drains[drain] = None
        return drain

    def hurry(self, drain: Drain) -> None:
        """Cuts the streams of a lost shard at once, and gives its requests only `drain` from the loss."""
        assert drain.cause is Cause.LOSS
        drain.spares_streams = False
        drain.abort_at = min(drain.abort_at, drain.since + self._limits.drain)

    def remove_drain(self, drain: Drain) -> None:
        """A drain that is done holds requests until it is removed."""
        del self.drains[drain]

    def advance(self, now: float) -> list[Work | Drain]:
        """Returns the work that has a new measure, and the drains that have just ended or reopened."""
        self._forget_settled(now)
        hashes = sorted(self._work)
        changed: list[Work | Drain] = []
        for drain in self.drains:
            if not drain.has_ended():
                covered = hashes[bisect_left(hashes, drain.first) : bisect_right(hashes, drain.last)]
                changed += self._advance(now, drain, [work for hash in covered for work in self._work[hash]])
        return changed

    def _advance(self, now: float, drain: Drain, unsettled: list[Work]) -> Iterator[Work | Drain]:
        running = [work for work in unsettled if now < work.ends and not work.is_abandoned]
        # A request that has outlasted the stop no longer keeps streams from being cut.
        requests = [work for work in running if not self._is_stream(now, work) and now < self.awaited_until(work)]
        if drain.callers:
            drain.callers = list(set(drain.callers).intersection(requests))
        for work in requests:
            # A paused client would otherwise prevent every move of its shard.
            if not work.measure and now >= work.blocked_since + self._limits.idle_timeout:
                work.measure = Measure.ABORT
                yield work

        # Each admitted request may prolong the stop, so admissions must end.
        may_be_open = now < self.stop_deadline
        if drain.phase in (Phase.WAITING, Phase.REOPENED) and not may_be_open:
            drain.close(now, requests)
        if drain.phase is Phase.WAITING and all(work.began > drain.since for work in requests):
            if any(work.began <= drain.since and self._is_spared(now, work) for work in running):
                return
            drain.close(now, requests)
        if (
            drain.phase is Phase.CLOSING
            and may_be_open
            and not drain.transfers
            and now >= drain.since + TRANSFER_WAIT_S
        ):
            drain.transfers = frozenset(work for work in requests if work.is_transfer)
            if drain.transfers:
                drain.phase = Phase.REOPENED
                yield drain
        if drain.phase is Phase.REOPENED and drain.transfers.isdisjoint(requests):
            drain.close(now, requests)
        if drain.phase is Phase.CLOSING and not requests:
            drain.phase, drain.since = Phase.CUTTING, now
        if drain.phase is Phase.CUTTING:
            yield from (work for work in running if self._escalate(now, drain, work))
        if not unsettled and drain.cause is not Cause.EXIT:
            drain.phase = Phase.DONE
        elif drain.cause is Cause.STOP and all(work.is_abandoned for work in unsettled):
            drain.phase = Phase.FAILED
        elif drain.cause is Cause.MOVE and self.stop_deadline == math.inf:
            awaited = running if drain.phase is Phase.CUTTING else requests
            if any(self._is_overdue(now, drain, work) for work in awaited):
                drain.phase = Phase.FAILED
        if drain.has_ended():
            yield drain

    def _is_overdue(self, now: float, drain: Drain, work: Work) -> bool:
        """Returns true if the work cancels a move. A nested request that began during the phase gets its full time."""
        allowance = STREAM_AGE_MIN_S + CUT_GRACE_S if drain.phase is Phase.CUTTING else 0
        return now >= max(drain.since, work.began) + self._limits.drain + allowance

    def _escalate(self, now: float, drain: Drain, work: Work) -> bool:
        """Returns true if the work gets a stronger measure."""
        before = work.measure
        abort_at = drain.abort_at
        if drain.cause is Cause.LOSS and drain.spares_streams and self.stop_deadline < math.inf:
            # Under the hand-off `overlap`, a stop loses its shards. Nothing waits for them unless `hurry` says so.
            abort_at = max(abort_at, self.awaited_until(work))

        is_spared = drain.spares_streams and self._is_spared(now, work) and now < abort_at - CUT_GRACE_S
        if not work.measure and not is_spared and self._is_stream(now, work) and now >= work.began + STREAM_AGE_MIN_S:
            work.measure, work.cut_at = Measure.CUT, now
        if drain.cause is Cause.STOP:
            abort_at = max(self.awaited_until(work), work.began + self._limits.drain, work.cut_at + CUT_GRACE_S)
            if now >= abort_at + ESCALATION_S:
                work.measure = Measure.CANCEL
            work.is_abandoned = now >= abort_at + 2 * ESCALATION_S
        if now >= abort_at:
            work.measure = max(work.measure, Measure.ABORT)
        return work.measure > before

    def _is_stream(self, now: float, work: Work) -> bool:
        if work.kind is not Kind.DOUBTFUL:
            return work.kind is not Kind.REQUEST
        if self.stop_deadline < math.inf and not work.measure and now < work.began + self._limits.stop_within:
            return False
        return now >= work.began + self._limits.drain

    def _is_spared(self, now: float, work: Work) -> bool:
        """Returns true if a stream is so young that it may be a slow response, which ends by itself."""
        drain = self._limits.drain
        ages = {Kind.EVENTS: drain, Kind.DOUBTFUL: max(drain, min(3 * drain, DOUBTFUL_MAX_S))}
        return now < min(work.began + ages.get(work.kind, 0), self.awaited_until(work))

    def _forget_settled(self, now: float) -> None:
        while self._settling and self._settling[0][0] <= now:
            work = heapq.heappop(self._settling)[2]
            del self._work[work.hash][work]
            if not self._work[work.hash]:
                del self._work[work.hash]
