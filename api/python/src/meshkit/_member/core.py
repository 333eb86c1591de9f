"""A peer's lease, epoch and hand-over, without IO or a clock. The shared vectors specify the behaviour.

Report an event, then call `settle` for the actions that follow. Times are milliseconds since the peer began.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable
from typing import NamedTuple

from meshkit import v1
from meshkit._member.actions import Action, Heartbeat, RestartWatch
from meshkit._member.model import ShardKey
from meshkit._member.reconciler import RETRY_MS, Gate, Reconciler
from meshkit._member.view import Position, ShardView

_INTERVAL_MIN_MS = 50
_INTERVAL_REFUSED_MS = 1_000
# The delay before an unanswered heartbeat is retried, if little of the lease is left.
_RETRY_URGENT_MS = 100
_LEASE_SHORT_MS = 3_000
# A new leader must learn of a hand-over quickly.
_INTERVAL_HAND_OVER_MS = 250
# A watch is replaced if the view still lacks a revision this long after the leader named it.
_WATCH_LAG_MAX_MS = 3_000


class Phase(enum.Enum):
    RUNNING = enum.auto()
    HAND_OVER_REQUESTED = enum.auto()
    HAND_OVER_ACCEPTED = enum.auto()
    LEAVING = enum.auto()
    CRASHING = enum.auto()


_HANDING_OVER = (Phase.HAND_OVER_REQUESTED, Phase.HAND_OVER_ACCEPTED)
_CONDITIONS = {
    Phase.HAND_OVER_REQUESTED: v1.Presence.HANDING_OVER,
    Phase.HAND_OVER_ACCEPTED: v1.Presence.HANDING_OVER,
    Phase.LEAVING: v1.Presence.LEAVING,
    Phase.CRASHING: v1.Presence.BUSY,
}


class _Lease(NamedTuple):
    until: float
    epoch: int


class Core:
    def __init__(self, peer: str, resizes: bool = False, deferring: str | None = None, renews: bool = False) -> None:
        """With `resizes`, a split or merge replaces served shards in one action. Otherwise they stop and start."""
        self.shards = Reconciler(deferring, renews)
        self._resizes = resizes
        self._may_resize = False
        self.phase = Phase.RUNNING
        self.view_position: Position | None = None
        self._peer = peer
        self._mesh = ""
        self._mesh_since = 0.0
        self._epoch = 0
        self._watch_epoch: int | None = None
        self._required_position = Position()
        # The first position from a heartbeat response that the view has not reached, and the time of that response.
        self._awaited: tuple[Position, float] | None = None
        self._watch_lags = False
        self._lease: _Lease | None = None
        # The right to continue the served shards in a new epoch. Once it has lapsed, only a full lease renews it.
        self._kept: _Lease | None = None
        # The end of a keeping lease, with the position that the view must reach first.
        self._offer: tuple[Position, float] | None = None
        self._refused = False
        self._heartbeat_at: float | None = 0
        self._phase_since = 0.0
        self._hand_over_position = Position()
        self._leave_announced = False

    def lease_until(self) -> float | None:
        """Returns the end of the lease that covers the served shards, or else of one for the current epoch."""
        return self._kept.until if self._kept and self.shards.gate.kept else self._full_lease_until()

    def lease_epoch(self) -> int:
        """Returns the epoch of the lease under which the peer serves; 0 without one."""
        return self._kept.epoch if self._kept and self.shards.gate.is_confirmed else 0

    def seen_epoch(self) -> int:
        """Returns the epoch of the view; 0 without one."""
        return (self.view_position or Position()).epoch

    def condition(self) -> v1.Presence.Condition | None:
        """Returns the condition that heartbeats must carry while the peer stops."""
        return _CONDITIONS.get(self.phase)

    def has_pending_messages(self) -> bool:
        return (self.phase is Phase.LEAVING and not self._leave_announced) or self.shards.has_pending_acks()

    def wake_at(self) -> float | None:
        """Returns the time at which `settle` must be called if no event arrives."""
        gate = self.shards.gate
        expiry = self.lease_until() if (gate.lease_valid or gate.kept) and self.shards.serving else None
        times = (self._heartbeat_at, expiry, *self.shards.retry_times())
        return min((time for time in times if time is not None), default=None)

    def on_heartbeat_response(self, now: float, sent: float, lease: float, interval: float, position: Position) -> None:
        if sent >= self._mesh_since:
            self._heartbeat_at = max(sent + max(interval, _INTERVAL_MIN_MS), now)
            if position.epoch >= self._epoch:
                self._renew(now, sent, lease, position)
        if sent >= self._phase_since:
            if self.phase is Phase.LEAVING:
                self._leave_announced = True
            elif self.phase is Phase.HAND_OVER_REQUESTED:
                self.phase, self._hand_over_position = Phase.HAND_OVER_ACCEPTED, position
        if self.phase not in (Phase.RUNNING, Phase.LEAVING) and self._heartbeat_at is not None:
            self._heartbeat_at = min(self._heartbeat_at, now + _INTERVAL_HAND_OVER_MS)

    def on_keeping_lease(self, sent: float, lease: float, position: Position) -> None:
        """An earlier offer stays, so that a view that always lags a little still reaches one."""
        is_first = self._offer is None or self._offer[0].epoch < position.epoch
        if is_first and sent >= self._mesh_since and position.epoch == self._epoch:
            self._offer = (position, sent + lease)

    def on_unchanged(self, now: float, sent: float, after: Position, until: int) -> None:
        """Advances a view that has reached `after` in its epoch, because nothing changed between there and `until`."""
        if sent < self._mesh_since:
            return
        seen = self.view_position
        if seen is not None and seen.epoch == after.epoch and seen >= after:
            self.view_position = max(seen, Position(seen.epoch, until))
        self._check_watch_lag(now)

    def on_heartbeat_failed(self, now: float) -> None:
        left = (self.lease_until() or 0) - now
        self._heartbeat_at = now + (_RETRY_URGENT_MS if 0 < left <= _LEASE_SHORT_MS else RETRY_MS)
        # A stopping peer waits for a leader only while it can still serve a shard.
        if self.phase in _HANDING_OVER and not (left > 0 and self.shards.has_work()):
            self.leave(now)

    def on_heartbeat_refused(self, now: float) -> None:
        self._lease, self._kept, self._refused = None, None, True
        self.on_heartbeat_failed(now)
        self._heartbeat_at = now + _INTERVAL_REFUSED_MS
        self._leave_announced = self.phase is Phase.LEAVING

    def forget_history(self, now: float) -> None:
        """Voids the view, because the mesh does not continue its history. The lease then covers only served shards."""
        self.view_position, self._required_position, self._lease, self._offer = None, Position(), None, None
        self._mesh_since = self._heartbeat_at = now

    def on_watch_opened(self, now: float, mesh: str, epoch: int) -> None:
        if self._mesh and self._mesh != mesh:
            # Epochs, revisions and leases of one mesh mean nothing in another.
            self._epoch, self._kept = 0, None
            self.shards.clear()
            self.forget_history(now)
        if self._kept and self.view_position is None and epoch <= self._kept.epoch:
            # Another history in the same epoch has no pause that waits for the lease.
            self._kept = None
        self._mesh, self._watch_epoch, self._awaited = mesh, epoch, None
        self._observe_epoch(now, epoch)

    def on_snapshot(self, now: float, revision: int, shards: Iterable[v1.Shard]) -> None:
        self.shards.clear()
        self.view_position, self._awaited = Position(), None
        self.on_changes(now, revision, shards, ())
        # Only a unit proves that no other peer owned the keys between the old shards and the new ones.
        self._may_resize = False

    def on_changes(self, now: float, revision: int, shards: Iterable[v1.Shard], removed: Iterable[ShardKey]) -> None:
        self._may_resize = self._resizes
        for key in removed:
            self.shards.remove(key)
        for shard in shards:
            self.shards.remove((shard.namespace, shard.shard))
            if view := ShardView.of(shard, self._peer):
                self._watch_epoch = max(self._watch_epoch or 0, shard.token.mesh_epoch)
                self.shards.add(view)
        epoch = self._watch_epoch or 0
        if self.view_position is not None:
            self.view_position = max(self.view_position, Position(epoch, revision))
        self._check_watch_lag(now)
        self._observe_epoch(now, epoch)

    def hand_over(self, now: float) -> None:
        """Asks the leader to move the shards away. The peer leaves once it has none."""
        if self.phase is Phase.RUNNING:
            self._enter(now, Phase.HAND_OVER_REQUESTED)

    def leave(self, now: float) -> None:
        """Stops all shards at once."""
        if self.phase is not Phase.LEAVING:
            self._enter(now, Phase.LEAVING)
        self._heartbeat_at = now

    def crash(self, now: float) -> None:
        """Stops all shards, but keeps the lease and asks for no move."""
        self._enter(now, Phase.CRASHING)

    def settle(self, now: float) -> list[Action]:
        accepted = self.phase is Phase.HAND_OVER_ACCEPTED and self._view_reached(self._hand_over_position)
        if accepted and not self.shards.has_work():
            self.leave(now)
        actions: list[Action] = []
        if self._heartbeat_at is not None and self._heartbeat_at <= now:
            self._heartbeat_at = None
            actions.append(Heartbeat((self.view_position or Position()).revision))
        if self._watch_lags or (self._watch_epoch is not None and self._watch_epoch < self._epoch):
            # A node that was left behind may never report the new epoch or revision.
            self._watch_epoch, self._watch_lags = None, False
            actions.append(RestartWatch(self._mesh, self._epoch))
        gate = Gate(
            epoch=self._epoch,
            leaving=self.phase in (Phase.LEAVING, Phase.CRASHING),
            refused=self._refused,
            lease_epoch=self._lease.epoch if self._lease else None,
            lease_valid=self._has_lease(now),
            view_in_epoch=self._view_reached(Position(self._epoch, 0)),
            view_caught_up=self._view_reached(self._required_position),
        )
        gate = gate._replace(kept=self._update_kept(now, gate))
        may_resize, self._may_resize = self._may_resize, False
        actions += self.shards.reconcile(now, gate, may_resize)
        self._extend_kept()
        return actions

    def _update_kept(self, now: float, gate: Gate) -> bool:
        """Returns true if the served shards may continue, although none may start."""
        if gate.has_full_lease:
            self._kept, self._offer = self._lease, None
            return False
        if self._kept and now >= self._kept.until:
            self._kept = None
        return self._kept is not None

    def _extend_kept(self) -> None:
        """Accepts a keeping lease, unless a stop is running or has failed. The next owner waits only for the old one."""
        if self._offer and self._view_reached(self._offer[0]) and not self.shards.has_unfinished_stop():
            (position, until), self._offer = self._offer, None
            self._kept = self._kept and _Lease(max(self._kept.until, until), position.epoch)

    def _full_lease_until(self) -> float | None:
        return self._lease.until if self._lease and self._lease.epoch == self._epoch else None

    def _enter(self, now: float, phase: Phase) -> None:
        self.phase = phase
        self._phase_since = self._heartbeat_at = now

    def _renew(self, now: float, sent: float, lease: float, position: Position) -> None:
        self._epoch = position.epoch
        if self._awaited is None and self.view_position is not None and self.view_position < position:
            self._awaited = (position, now)
        if lease <= 0:
            # Such a response can be lost, so the mesh never counts on it to end a lease.
            return
        if not self._has_lease(now):
            # During the gap, the mesh may have reassigned shards that the view still shows as owned.
            self._required_position = max(self._required_position, position)
        self._refused = False
        self._lease = _Lease(max(sent + lease, self._full_lease_until() or 0), position.epoch)

    def _check_watch_lag(self, now: float) -> None:
        """Checks the view after the watch or the leader has said how far it is complete."""
        if self._awaited is None:
            return
        position, since = self._awaited
        if self._view_reached(position):
            self._awaited = None
        elif now >= since + _WATCH_LAG_MAX_MS:
            self._awaited, self._watch_lags = None, True

    def _has_lease(self, now: float) -> bool:
        return now < (self._full_lease_until() or 0)

    def _view_reached(self, position: Position) -> bool:
        return self.view_position is not None and self.view_position >= position

    def _observe_epoch(self, now: float, epoch: int) -> None:
        if epoch > self._epoch:
            self._epoch = epoch
            if self._lease:
                self._heartbeat_at = now
