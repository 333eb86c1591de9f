"""Properties of the middleware's work table, over seeded orders of events."""

import math
import os
from collections import Counter
from dataclasses import dataclass
from random import Random

import pytest

from meshkit import Claim, Shard, Token
from meshkit.asgi._work import Cause, Drain, Kind, Limits, Measure, Phase, Work, WorkTable

SEEDS = int(os.environ.get("MESHKIT_SEEDS", "300"))
TICK = 0.25
HASHES = 4


@dataclass
class Handler:
    """The facts about one call, kept apart from the table's view of them."""

    work: Work
    kind: Kind
    began: float
    returns: float
    busy_until: float = math.inf
    has_returned: bool = False


class World:
    def __init__(self, seed: int, seen: Counter[str]) -> None:
        self.random, self.seen = Random(seed), seen
        self.limits = Limits(self.random.choice([2, 10]), self.random.choice([0, 0, 3]), 25, 60)
        self.table = WorkTable(self.limits)
        self.durations = [0, 0.5, 1.5, 6, 24, 90][: self.random.randint(2, 6)]
        self.now, self.stopped, self.epoch = 0.0, math.inf, 1
        self.handlers: list[Handler] = []
        self.drains: dict[Drain, float] = {}
        self.reopened: set[Drain] = set()

    def unsettled(self, first: int, last: int) -> list[Handler]:
        self.handlers = [one for one in self.handlers if self.now < one.busy_until + self.limits.settle]
        return [one for one in self.handlers if first <= one.work.hash <= last]

    def is_request(self, one: Handler) -> bool:
        is_stopping = self.stopped < math.inf and not one.work.measure
        is_young = self.now < one.began + (self.limits.stop_within if is_stopping else self.limits.drain)
        return self.now < one.busy_until and (one.kind is Kind.REQUEST or (one.kind is Kind.DOUBTFUL and is_young))

    def covering(self, hash: int) -> list[Drain]:
        return [drain for drain in self.drains if drain.first <= hash <= drain.last]

    def request(self) -> None:
        hash, kind = self.random.randrange(HASHES), self.random.choice([Kind.REQUEST, *Kind])
        if any(drain.cause is Cause.LOSS for drain in self.covering(hash)):
            return
        claim, others = Claim(Shard("orders", 0), Token(1, self.epoch), False), self.unsettled(hash, hash)
        if work := self.table.admit(self.now, hash, claim, kind):
            assert all(one.work.claim == work.claim for one in others), "two tokens at once"
            assert others or work.claim == claim, "an idle key kept its old token"
            assert all(drain.phase is not Phase.DONE for drain in self.covering(hash)), "work on a released key"
            work.is_transfer = self.random.random() < 0.3
            self.seen["old token"] += work.claim != claim
            self.handlers.append(Handler(work, kind, self.now, self.now + self.random.choice(self.durations)))
        elif others and all(one.work.claim != claim and self.now < one.began + 1 for one in others):
            self.seen["token wait"] += 1
        else:
            assert any(map(self.may_hold, self.covering(hash))), "a request stalled without need"

    def may_hold(self, drain: Drain) -> bool:
        if drain.cause is Cause.RESTART or self.now >= self.stopped + self.limits.stop_within:
            return True
        if drain.phase is Phase.FAILED:
            return drain.cause is Cause.STOP
        running = [one for one in self.unsettled(drain.first, drain.last) if not one.has_returned]
        return not any(self.is_request(one) and one.began < min(self.drains[drain], self.stopped) for one in running)

    def split(self) -> None:
        self.epoch += 1

    def begin_drain(self) -> None:
        first, last = sorted(self.random.choices(range(HASHES), k=2))
        cause = self.random.choice([Cause.MOVE] * 6 + [Cause.LOSS, Cause.RESTART])
        abort_after = math.inf if cause is Cause.MOVE else self.limits.drain
        self.drains[self.table.begin_drain(self.now, first, last, cause, abort_after)] = self.now

    def remove_drain(self) -> None:
        for drain in list(self.drains):
            is_cancelled = drain.cause is Cause.MOVE and self.random.random() < 0.1
            if is_cancelled or (drain.has_ended() and drain.cause is not Cause.STOP):
                self.table.remove_drain(drain)
                del self.drains[drain]

    def stop(self) -> None:
        self.stopped = min(self.stopped, self.now)
        self.table.begin_stop(self.now)

    def end_handlers(self) -> None:
        for one in self.handlers:
            if not one.has_returned and one.returns <= self.now:
                is_certain = one.work.measure is not Measure.CANCEL and self.random.random() < 0.99
                self.table.end(self.now, one.work, is_certain)
                one.has_returned = True
                if is_certain or self.stopped == math.inf:
                    one.busy_until = self.now + (0 if is_certain else self.limits.drain)

    def tick(self) -> None:
        self.now += TICK
        for changed in self.table.advance(self.now):
            if isinstance(changed, Drain) and changed.phase is Phase.REOPENED:
                assert changed not in self.reopened, "a drain reopened twice"
                self.reopened.add(changed)
                self.seen["reopened"] += 1
            elif isinstance(changed, Drain):
                self.check_end(changed)
            else:
                self.check_measure(next(one for one in self.handlers if one.work is changed))
        for drain, began in self.drains.items():
            if not drain.has_ended():
                assert self.unsettled(drain.first, drain.last), "an idle range was not released"
                if drain.cause is Cause.MOVE and self.stopped == math.inf:
                    # A doubtful response may keep the first phase for three times `drain`.
                    assert self.now < began + 5 * self.limits.drain + self.limits.settle + 4, "a move hangs"

    def check_end(self, drain: Drain) -> None:
        self.seen[f"{drain.cause.name} {drain.phase.name}"] += 1
        unsettled = self.unsettled(drain.first, drain.last)
        assert bool(unsettled) == (drain.phase is Phase.FAILED), "a busy key was released"
        if unsettled and drain.cause is Cause.MOVE:
            assert self.stopped == math.inf and self.now >= self.drains[drain] + self.limits.drain
            assert any(one.began + self.limits.drain <= self.now < one.busy_until for one in unsettled)
        elif unsettled:
            assert all(one.has_returned or one.work.measure is Measure.CANCEL for one in unsettled)

    def check_measure(self, one: Handler) -> None:
        self.seen[one.work.measure.name] += 1
        drains, is_late = self.covering(one.work.hash), self.now >= self.stopped + self.limits.stop_within
        forced = [self.drains[drain] for drain in drains if drain.cause in (Cause.LOSS, Cause.RESTART)]
        if not forced and self.stopped < math.inf and one.kind in (Kind.REQUEST, Kind.DOUBTFUL):
            assert self.now >= one.began + self.limits.stop_within, "a stop cut an admitted request"
        if one.work.measure is Measure.CUT:
            assert not self.is_request(one) and self.now >= one.began + 1, "a request was cut"
            rests = [[rest for rest in self.unsettled(at.first, at.last) if not rest.has_returned] for at in drains]
            assert forced or is_late or any(not any(map(self.is_request, rest)) for rest in rests), "an early cut"
        else:
            assert self.now >= one.began + self.limits.drain
            assert is_late or self.now >= min(forced, default=math.inf) + self.limits.drain, "an early abort"
        if self.random.random() < 0.8:
            one.returns = min(one.returns, self.now + self.random.choice([0, 1]))

    def play(self, seconds: float) -> None:
        events = [self.tick, self.end_handlers, self.request, self.split, self.begin_drain, self.remove_drain]
        until = self.now + seconds
        while self.now < until:
            self.random.choices(events, [20, 20, 8, 2, 0.5, 2])[0]()


@pytest.mark.long
def test_keys_are_released_only_when_idle_and_never_run_under_two_tokens() -> None:
    seen = Counter[str]()
    for seed in range(SEEDS):
        world = World(seed, seen)
        try:
            world.play(40)
            world.stop()
            world.play(hand_over := world.random.choice([0, 5, 22.5]))
            world.drains[last := world.table.begin_drain(world.now, 0, HASHES, Cause.STOP)] = world.now
            world.play(2 * world.limits.stop_within - hand_over + world.limits.settle + 4)
            assert last.has_ended(), "a stop hangs"
        except AssertionError as error:
            raise AssertionError(f"seed {seed}, at {world.now} s") from error
    ends = {"MOVE DONE", "MOVE FAILED", "STOP DONE", "STOP FAILED", "LOSS DONE", "RESTART DONE"}
    assert set(+seen) == {*ends, "CUT", "ABORT", "CANCEL", "old token", "token wait", "reopened"}


def test_response_from_before_the_move_is_spared_for_the_time_of_its_kind() -> None:
    for kind, seconds in (Kind.STREAM, 1), (Kind.EVENTS, 10), (Kind.DOUBTFUL, 30):
        table = WorkTable(Limits(10, 0, 25, 60))
        work = table.admit(0, 0, None, kind)
        table.begin_drain(0, 0, 1, Cause.MOVE)
        assert (table.advance(seconds - TICK), table.is_held(1)) == ([], kind is Kind.STREAM)
        assert table.advance(seconds) == [work]


def test_nested_request_passes_only_while_a_move_waits_for_requests() -> None:
    table = WorkTable(Limits(10, 0, 25, 60))
    drain = table.begin_drain(0, 0, 1, Cause.MOVE)
    outer = table.admit(1, 0, None, Kind.REQUEST)
    table.advance(1)
    inner = table.admit(1, 1, None, Kind.REQUEST, is_nested=True)
    assert outer and inner and not table.admit(1, 1, None, Kind.REQUEST)
    for work in (inner, outer):
        table.end(2, work, True)
    assert table.advance(2) == [drain]
    assert not table.admit(2, 1, None, Kind.REQUEST, is_nested=True)


def test_nested_request_passes_only_for_an_earlier_request_and_gets_the_whole_drain_time() -> None:
    table = WorkTable(Limits(10, 0, 25, 60))
    drain = table.begin_drain(0, 0, 1, Cause.MOVE)
    outer = table.admit(1, 0, None, Kind.REQUEST)
    table.advance(1)
    inner = table.admit(8, 1, None, Kind.REQUEST, is_nested=True)
    assert outer and inner

    table.end(9, outer, True)
    assert not table.admit(9, 1, None, Kind.REQUEST, is_nested=True)
    assert table.advance(18 - TICK) == []
    assert table.advance(18) == [drain] and drain.phase is Phase.FAILED
