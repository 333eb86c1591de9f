"""Decides which shards to prepare, start, stop and acknowledge. It has no IO and no clock."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from meshkit._member.actions import Abandon, Acknowledge, Action, Prepare, Start, Stop
from meshkit._member.model import ShardKey, Source, StopReason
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

    @property
    def is_open(self) -> bool:
        """True if the peer may start shards, and serve exclusive ones."""
        return not self.leaving and self.lease_valid and self.view_in_epoch and self.view_caught_up


@dataclass
class _Preparation:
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
    """Looks only at the shards that changed, unless the gate changed."""

    def __init__(self) -> None:
        self.gate = Gate()
        self.serving: dict[ShardKey, Start] = {}
        self._view: dict[ShardKey, ShardView] = {}
        self._changed: set[ShardKey] = set()
        # The shards whose stop or prepare callback has not finished.
        self._stopping: set[ShardKey] = set()
        self._preparing: set[ShardKey] = set()
        self._stop_failed: set[ShardKey] = set()
        self._preparations: dict[ShardKey, _Preparation] = {}
        self._deliveries: dict[ShardKey, _Delivery] = {}
        self._following: dict[ShardKey, Source] = {}
        self._standby_changes: dict[ShardKey, Source | None] = {}

    def is_idle(self) -> bool:
        return not self.serving and not self._stopping

    def has_shards(self) -> bool:
        return any(view.owned or view.incoming for view in self._view.values())

    def has_pending_acks(self) -> bool:
        return not all(delivery.done for delivery in self._deliveries.values())

    def retry_times(self) -> list[float | None]:
        return [delivery.retry_at for delivery in self._deliveries.values()]

    def take_standby_changes(self) -> dict[ShardKey, Source | None]:
        """Returns the shards with a new owner to follow, or with none, since the last call."""
        changes, self._standby_changes = self._standby_changes, {}
        return changes

    def put(self, shard: ShardKey, view: ShardView) -> None:
        self._changed.add(shard)
        self._view[shard] = view

    def remove(self, shard: ShardKey) -> None:
        self._changed.add(shard)
        self._view.pop(shard, None)

    def clear(self) -> None:
        self._changed.update(self._view)
        self._view.clear()

    def on_prepared(self, shard: ShardKey, move: int, ready: bool) -> None:
        self._changed.add(shard)
        self._preparing.discard(shard)
        preparation = self._preparations.get(shard)
        if preparation and preparation.move == move:
            preparation.ready = ready

    def on_stopped(self, shard: ShardKey, completed: bool) -> None:
        self._changed.add(shard)
        if shard in self._stopping and not completed:
            self._stop_failed.add(shard)
        self._stopping.discard(shard)

    def on_ack_result(self, now: float, shard: ShardKey, move: int, step: int, done: bool) -> None:
        self._changed.add(shard)
        delivery = self._deliveries.get(shard)
        if delivery and (delivery.ack.move, delivery.ack.step) == (move, step):
            delivery.done = done
            delivery.retry_at = None if done else now + RETRY_MS

    def reconcile(self, now: float, gate: Gate) -> list[Action]:
        changed, self._changed = self._changed, set()
        changed.update(shard for shard, delivery in self._deliveries.items() if delivery.is_due(now))
        if gate != self.gate:
            changed.update(self._view)
        self.gate = gate
        shards = sorted(changed)
        actions = [
            action for phase in (self._stop, self._start, self._prepare) for shard in shards for action in phase(shard)
        ]
        for shard in shards:
            self._follow(shard)
        return actions + [action for shard in shards for action in self._acknowledge(now, shard)]

    def _is_busy(self, shard: ShardKey) -> bool:
        return shard in self._stopping or shard in self._preparing

    def _stop(self, shard: ShardKey) -> Iterator[Action]:
        start = self.serving.get(shard)
        if start and not self._keeps_serving(start):
            del self.serving[shard]
            self._stopping.add(shard)
            yield Stop(shard, start.token, self._stop_reason(start))

    def _keeps_serving(self, start: Start) -> bool:
        gate, view = self.gate, self._view.get(start.shard)
        # The policy differs only if the namespace was deleted and created again.
        if not view or not view.servable or view.affinity != start.affinity:
            return False
        if gate.is_open:
            return view.token_in(gate.epoch) == start.token
        # A new mesh epoch alone does not stop an affinity shard: it restarts once the gate opens.
        same_owner = view.token.shard_epoch == start.token.shard_epoch
        return view.affinity and same_owner and not gate.leaving and not gate.refused

    def _stop_reason(self, start: Start) -> StopReason:
        gate, view = self.gate, self._view.get(start.shard)
        if gate.leaving:
            return StopReason.LEAVING
        if not start.affinity or gate.refused:
            if gate.lease_epoch not in (None, gate.epoch) or not gate.view_in_epoch:
                return StopReason.EPOCH
            if not gate.lease_valid:
                return StopReason.LEASE
        if view and view.owned and view.move is not None:
            return StopReason.MOVING
        return StopReason.TOKEN if view and view.servable else StopReason.LOST

    def _start(self, shard: ShardKey) -> Iterator[Action]:
        view = self._view.get(shard)
        if self.gate.is_open and view and view.servable and shard not in self.serving and not self._is_busy(shard):
            self._preparations.pop(shard, None)
            self._stop_failed.discard(shard)
            self.serving[shard] = Start(shard, view.token_in(self.gate.epoch), view.affinity, view.shard_count)
            yield self.serving[shard]

    def _prepare(self, shard: ShardKey) -> Iterator[Action]:
        view = self._view.get(shard)
        if preparation := self._preparations.get(shard):
            # An owned shard keeps its preparation: it starts as soon as there is a lease.
            if view and (view.owned or (view.incoming and view.move == preparation.move)):
                return
            del self._preparations[shard]
            yield Abandon(shard)
        if self.gate.leaving or self._is_busy(shard):
            return
        if view and view.incoming and view.move is not None and view.step == PREPARING:
            self._preparations[shard] = _Preparation(view.move)
            self._preparing.add(shard)
            yield Prepare(shard, view.move, view.source)

    def _follow(self, shard: ShardKey) -> None:
        view = None if self.gate.leaving else self._view.get(shard)
        wanted = view.followed if view else None
        if shard in self.serving or shard in self._stopping:
            self._following.pop(shard, None)
        # A promoted standby keeps its data until it starts.
        elif wanted != self._following.get(shard) and not (view and view.owned):
            self._standby_changes[shard] = wanted
            if wanted:
                self._following[shard] = wanted
            else:
                del self._following[shard]

    def _owed_ack(self, shard: ShardKey, view: ShardView) -> Acknowledge | None:
        # The mesh refuses a token of an earlier epoch.
        if view.move is None or not self.gate.view_in_epoch:
            return None
        token = view.token_in(self.gate.epoch)
        if view.step == PREPARING and view.incoming:
            preparation = self._preparations.get(shard)
            if preparation and preparation.move == view.move and preparation.ready is not None:
                return Acknowledge(shard, view.move, PREPARING, token, failed=not preparation.ready)
        may_be_working = shard in self.serving or shard in self._stopping or shard in self._stop_failed
        if view.step == STOPPING and view.owned and not may_be_working:
            return Acknowledge(shard, view.move, STOPPING, token, failed=False)
        return None

    def _acknowledge(self, now: float, shard: ShardKey) -> Iterator[Action]:
        view = self._view.get(shard)
        ack = self._owed_ack(shard, view) if view else None
        if ack is None:
            self._deliveries.pop(shard, None)
            return
        last = self._deliveries.get(shard)
        if last and (last.ack.move, last.ack.step) == (ack.move, ack.step):
            # A takeover of the owner's name raises the token in mid-move, and the mesh refuses the older one.
            outdated = last.done and last.ack.token != ack.token
            if not outdated and not last.is_due(now):
                return
        self._deliveries[shard] = _Delivery(ack)
        yield ack
