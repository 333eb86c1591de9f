"""Decides which shards to prepare, start, resize, stop, follow and acknowledge. It has no IO and no clock."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from typing import NamedTuple

from meshkit._member.actions import Abandon, Acknowledge, Action, Prepare, Renew, Resize, Standby, Start, Stop
from meshkit._member.model import ShardKey, StopReason
from meshkit._member.ranges import RangeMap, Span, SpanSet
from meshkit._member.view import PREPARING, STOPPING, ShardView

RETRY_MS = 500


class Gate(NamedTuple):
    """The conditions that apply to all shards alike."""

    epoch: int = 0
    leaving: bool = False
    refused: bool = False
    """True from a refused heartbeat until the next lease. An expired or zero lease is no refusal."""
    lease_epoch: int | None = None
    lease_valid: bool = False
    view_in_epoch: bool = False
    view_caught_up: bool = False
    kept: bool = False
    """True if the served shards may continue, although none may start."""

    @property
    def has_full_lease(self) -> bool:
        return self.lease_valid and self.view_in_epoch and self.view_caught_up

    @property
    def is_open(self) -> bool:
        """True if the peer may start shards."""
        return not self.leaving and self.has_full_lease

    @property
    def is_confirmed(self) -> bool:
        """True if the peer may continue to serve exclusive shards."""
        return not self.leaving and (self.has_full_lease or self.kept)


@dataclass
class _Preparation:
    shard: Span
    move: int
    ready: bool | None = None


@dataclass
class _Delivery:
    ack: Acknowledge
    done: bool = False
    retry_at: float | None = None

    def is_due(self, now: float) -> bool:
        return self.retry_at is not None and self.retry_at <= now


class Reconciler:
    """Looks only at the shards that changed, unless the gate changed. It compares work on shards by range."""

    def __init__(self, deferring: str | None = None, renews: bool = False) -> None:
        """In the namespace `deferring`, a move stops a served shard only after `release`.

        With `renews`, a new mesh epoch does not restart the shards of that namespace.
        """
        self._deferring = deferring
        self._renews = renews
        self.deferred: dict[Span, int] = {}
        self._released: set[Span] = set()
        self.gate = Gate()
        self.serving: dict[ShardKey, Start] = {}
        self._view: dict[ShardKey, ShardView] = {}
        self._view_spans = RangeMap[Span]()
        self._changed: set[ShardKey] = set()
        # The shards that are served, or whose stop callback has not finished.
        self._working = SpanSet()
        # The shards whose prepare callback has not finished.
        self._preparing = SpanSet()
        # The hashes whose stop has failed, until they start again.
        self._stop_failed = RangeMap[None]()
        self._preparations: dict[ShardKey, _Preparation] = {}
        self._deliveries: dict[ShardKey, _Delivery] = {}
        self._following: dict[ShardKey, Standby] = {}

    def is_idle(self) -> bool:
        return not self._working

    def has_unfinished_stop(self) -> bool:
        return len(self._working) > len(self.serving) or bool(self._stop_failed)

    def has_shards(self) -> bool:
        return any(view.owned or view.incoming for view in self._view.values())

    def has_work(self) -> bool:
        """Returns true if the peer still needs its lease. A deferred stop lets requests finish, also without a move."""
        return self.has_shards() or (self._deferring is not None and not self.is_idle())

    def is_wanted(self, shard: Span) -> bool:
        """Returns true if this peer should serve, or prepare for, any of the shard's keys."""
        views = (self._view[successor.key] for successor in self.successors(shard))
        return any(view.servable or view.incoming for view in views)

    def unstarted(self) -> list[ShardView]:
        """Returns the shards that this peer should serve, but has not begun to start."""
        views = () if self.gate.leaving else self._view.values()
        return [view for view in views if view.servable and view.shard.key not in self.serving]

    def has_pending_acks(self) -> bool:
        return not all(delivery.done for delivery in self._deliveries.values())

    def retry_times(self) -> list[float | None]:
        return [delivery.retry_at for delivery in self._deliveries.values()]

    def successors(self, shard: Span) -> list[Span]:
        """Returns the shards of the view that have keys of this one, in order of their ranges."""
        return self._view_spans.overlapping(shard.extent)

    def shard_epoch(self, key: ShardKey) -> int:
        return self._view[key].token.shard_epoch if key in self._view else 0

    def add(self, view: ShardView) -> None:
        self._changed.add(view.shard.key)
        self._view[view.shard.key] = view
        self._view_spans.put(view.shard.extent, view.shard)

    def remove(self, key: ShardKey) -> None:
        self._changed.add(key)
        if view := self._view.pop(key, None):
            self._view_spans.discard(view.shard.extent, view.shard)

    def clear(self) -> None:
        self._changed.update(self._view)
        self._view.clear()
        self._view_spans = RangeMap()

    def release(self, shard: Span) -> None:
        """Lets the next `reconcile` stop a deferred shard."""
        self._changed.add(shard.key)
        self._released.add(shard)

    def on_prepared(self, key: ShardKey, move: int, ready: bool) -> None:
        self._changed.add(key)
        if shard := self._preparing.pop(key):
            self._wake_waiters_of(shard)
        preparation = self._preparations.get(key)
        if preparation and preparation.move == move:
            preparation.ready = ready

    def on_stopped(self, key: ShardKey, completed: bool) -> None:
        self._changed.add(key)
        if key not in self.serving and (shard := self._working.pop(key)):
            if not completed:
                self._stop_failed.put(shard.extent, None)
            self._wake_waiters_of(shard)

    def on_ack_result(self, now: float, key: ShardKey, move: int, step: int, done: bool) -> None:
        self._changed.add(key)
        delivery = self._deliveries.get(key)
        if delivery and (delivery.ack.move, delivery.ack.step) == (move, step):
            delivery.done = done
            delivery.retry_at = None if done else now + RETRY_MS

    def reconcile(self, now: float, gate: Gate, may_resize: bool) -> list[Action]:
        changed, self._changed = self._changed, set()
        changed.update(key for key, delivery in self._deliveries.items() if delivery.is_due(now))
        if gate != self.gate:
            changed.update(self._view)
        self.gate = gate
        keys = sorted(changed)
        actions = [action for key in keys for action in self._release_replaced(key)]
        if may_resize:
            actions += self._resize(keys)
        acknowledge = partial(self._acknowledge, now)
        for phase in (self._renew, self._stop, self._start, self._prepare, acknowledge, self._follow):
            actions += [action for key in keys for action in phase(key)]
        self._released.clear()
        return actions

    def _wake_waiters_of(self, shard: Span) -> None:
        self._changed.update(waiter.key for waiter in self.successors(shard))

    def _is_free(self, shard: Span) -> bool:
        """Returns true if no stop or preparation uses the shard's number or keys, and no other shard serves its keys."""
        is_stopping = shard.key in self._working and shard.key not in self.serving
        if is_stopping or shard.key in self._preparing:
            return False
        return not self._preparing.has_other_in(shard) and not self._working.has_other_in(shard)

    def _has_stopped(self, shard: Span) -> bool:
        """Returns true if all work on the shard's keys has definitely ended."""
        return not self._working.overlapping(shard) and not self._stop_failed.overlapping(shard.extent)

    def _is_replaced(self, shard: Span) -> bool:
        """Returns true if the view has another shard under this one's number, or if an elastic shard has left it."""
        view = self._view.get(shard.key)
        return view.shard != shard if view else shard.is_elastic

    def _release_replaced(self, key: ShardKey) -> Iterator[Action]:
        """Ends the following and the preparation of a replaced shard, before any call for its number or keys."""
        if key in self._following and self._is_replaced(self._following[key].shard):
            yield Standby(self._following.pop(key).shard)
        if key in self._preparations and self._is_replaced(self._preparations[key].shard):
            yield Abandon(self._preparations.pop(key).shard)

    def _resize(self, keys: list[ShardKey]) -> Iterator[Action]:
        """Replaces each run of adjacent served shards whose keys the last unit gave to new shards on this peer."""
        served = (self.serving[key] for key in keys if key in self.serving)
        replaced = (start for start in served if start.shard.is_elastic and self._is_replaced(start.shard))
        runs: list[list[Start]] = []
        for start in sorted(replaced, key=lambda start: start.shard.extent):
            if not runs or not runs[-1][-1].shard.precedes(start.shard):
                runs.append([])
            runs[-1].append(start)
        for old in runs:
            namespace, first, last = *old[0].shard.extent[:2], old[-1].shard.extent[2]
            new = self._view_spans.overlapping((namespace, first, last))
            has_same_ends = new and (new[0].extent[1], new[-1].extent[2]) == (first, last)
            has_no_gap = all(one.precedes(other) for one, other in pairwise(new))
            if has_same_ends and has_no_gap and all(map(self._may_succeed, new)):
                for start in old:
                    del self.serving[start.shard.key]
                    self.deferred.pop(start.shard, None)
                    self._working.pop(start.shard.key)
                yield Resize(tuple(old), tuple(self._serve(self._view[shard.key]) for shard in new))

    def _may_succeed(self, shard: Span) -> bool:
        is_used = shard.key in self._working or shard.key in self._preparations or shard.key in self._preparing
        return shard.is_elastic and not is_used and self.gate.is_open and self._view[shard.key].servable

    def _renew(self, key: ShardKey) -> Iterator[Action]:
        """The same shard epoch proves that no other peer has owned the shard meanwhile."""
        start = self.serving.get(key)
        view = self._view.get(key)
        if not (self._renews and key[0] == self._deferring and self.gate.is_open and start and view and view.owned):
            return

        renewed = Start(view.shard, view.token_in(self.gate.epoch), view.affinity)
        is_same_shard = (renewed.shard, renewed.affinity) == (start.shard, start.affinity)
        if is_same_shard and renewed.token.shard_epoch == start.token.shard_epoch and renewed.token > start.token:
            self.serving[key] = renewed
            yield Renew(renewed)

    def _stop(self, key: ShardKey) -> Iterator[Action]:
        if not (start := self.serving.get(key)):
            return
        self.deferred.pop(start.shard, None)
        if (move := self._move_to_defer(start)) is not None:
            self.deferred[start.shard] = move
        elif not self._keeps_serving(start):
            del self.serving[key]
            yield Stop(start.shard, start.token, self._stop_reason(start))

    def _move_to_defer(self, start: Start) -> int | None:
        shard, view = start.shard, self._view.get(start.shard.key)
        if not view or shard.key[0] != self._deferring or shard in self._released or not self.gate.is_confirmed:
            return None
        return view.move if self._is_unchanged(start, view) and view.owned and view.step == STOPPING else None

    def _keeps_serving(self, start: Start) -> bool:
        gate, view = self.gate, self._view.get(start.shard.key)
        if not view or not view.servable or not self._is_unchanged(start, view):
            return False
        return gate.is_confirmed or (view.affinity and not gate.leaving and not gate.refused)

    def _is_unchanged(self, start: Start, view: ShardView) -> bool:
        """A new mesh epoch alone restarts a shard only once the gate opens."""
        token = view.token_in(self.gate.epoch)
        is_same = token == start.token if self.gate.is_open else token.shard_epoch == start.token.shard_epoch
        # The policy differs only if the namespace was deleted and created again.
        return is_same and view.shard == start.shard and view.affinity == start.affinity

    def _stop_reason(self, start: Start) -> StopReason:
        gate, view = self.gate, self._view.get(start.shard.key)
        if gate.leaving:
            return StopReason.LEAVING
        if not gate.kept and (not start.affinity or gate.refused):
            if gate.lease_epoch not in (None, gate.epoch) or not gate.view_in_epoch:
                return StopReason.EPOCH
            if not gate.lease_valid:
                return StopReason.LEASE
        if self._is_replaced(start.shard):
            is_kept = any(self._view[shard.key].owned for shard in self.successors(start.shard))
            return StopReason.RESIZED if start.shard.is_elastic and is_kept else StopReason.LOST
        if view and view.owned and view.move is not None:
            return StopReason.MOVING
        if view and view.servable:
            return StopReason.EPOCH if gate.kept else StopReason.TOKEN
        return StopReason.LOST

    def _start(self, key: ShardKey) -> Iterator[Action]:
        view = self._view.get(key)
        if self.gate.is_open and view and view.servable and key not in self.serving and self._is_free(view.shard):
            yield self._serve(view)

    def _serve(self, view: ShardView) -> Start:
        shard = view.shard
        self._preparations.pop(shard.key, None)
        self._stop_failed.remove(shard.extent)
        self._working.add(shard)
        self.serving[shard.key] = Start(shard, view.token_in(self.gate.epoch), view.affinity)
        return self.serving[shard.key]

    def _prepare(self, key: ShardKey) -> Iterator[Action]:
        view = self._view.get(key)
        if preparation := self._preparations.get(key):
            # An owned shard keeps its preparation: it starts as soon as there is a lease.
            if view and (view.owned or (view.incoming and view.move == preparation.move)):
                return
            del self._preparations[key]
            yield Abandon(preparation.shard)
        if self.gate.leaving or not view or not view.incoming or view.move is None or view.step != PREPARING:
            return
        if self._is_free(view.shard):
            self._preparations[key] = _Preparation(view.shard, view.move)
            self._preparing.add(view.shard)
            yield Prepare(view.shard, view.move, view.source)

    def _follow(self, key: ShardKey) -> Iterator[Action]:
        view, current = None if self.gate.leaving else self._view.get(key), self._following.get(key)
        if key in self._working:
            self._following.pop(key, None)
        # A promoted standby keeps its data until it starts.
        elif view and (view.owned or self._working.has_other_in(view.shard)):
            return
        elif view and view.followed:
            if not current or (current.owner, current.is_reader) != (view.followed, view.is_reader):
                self._following[key] = Standby(view.shard, view.followed, view.is_reader, view.affinity)
                yield self._following[key]
        elif current:
            yield Standby(self._following.pop(key).shard)

    def _owed_ack(self, view: ShardView) -> Acknowledge | None:
        # The mesh refuses a token of an earlier epoch.
        if view.move is None or not self.gate.view_in_epoch:
            return None
        shard, token = view.shard, view.token_in(self.gate.epoch)
        if view.step == PREPARING and view.incoming:
            preparation = self._preparations.get(shard.key)
            if preparation and preparation.move == view.move and preparation.ready is not None:
                return Acknowledge(shard, view.move, PREPARING, token, failed=not preparation.ready)
        if view.step == STOPPING and view.owned and self._has_stopped(shard):
            return Acknowledge(shard, view.move, STOPPING, token, failed=False)
        return None

    def _acknowledge(self, now: float, key: ShardKey) -> Iterator[Action]:
        view = self._view.get(key)
        ack = self._owed_ack(view) if view else None
        if ack is None:
            self._deliveries.pop(key, None)
            return
        last = self._deliveries.get(key)
        if last and (last.ack.move, last.ack.step) == (ack.move, ack.step):
            # A takeover of the owner's name raises the token in mid-move, and the mesh refuses the older one.
            outdated = last.done and last.ack.token != ack.token
            if not outdated and not last.is_due(now):
                return
        self._deliveries[key] = _Delivery(ack)
        yield ack
