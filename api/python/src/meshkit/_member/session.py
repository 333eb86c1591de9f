"""Executes the core's actions, from one successful join until the peer is refused by the mesh or stops."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from google.protobuf.duration_pb2 import Duration

from meshkit import v1
from meshkit._errors import MeshError
from meshkit._feed import Begun, Broken, Update
from meshkit._member.actions import (
    Abandon,
    Acknowledge,
    Action,
    Heartbeat,
    Prepare,
    Renew,
    Resize,
    RestartWatch,
    Standby,
    Start,
    Stop,
)
from meshkit._member.callbacks import Callbacks
from meshkit._member.claims import ClaimTable
from meshkit._member.core import Core, Phase
from meshkit._member.model import Report, StopReason
from meshkit._member.obstacles import FIRST_START, LEASE, Subject
from meshkit._member.ranges import Span
from meshkit._member.tasks import Tasks
from meshkit._member.view import STOPPING, Position
from meshkit._member.wire import Wire, is_transient

_log = logging.getLogger("meshkit")

_ACKS_MAX = 16
# The session runs at least this often, so a gap of _PAUSE_MIN_S shows that its event loop did not.
_SETTLE_GAP_MAX_S = 2
_PAUSE_MIN_S = 4
_NOT_CONFIRMED = "it waits for a lease or a current view"
_PERIOD_MAX_MS = 86_400_000
_REFUSALS = frozenset({"not_found", "unauthenticated", "credential_expired", "scope_missing"})


@dataclass
class SharedState:
    """The parts of a `Member` that outlive a session."""

    wire: Wire
    claims: ClaimTable
    callbacks: Callbacks
    fail: Callable[[BaseException], None]
    changed: asyncio.Event = field(default_factory=asyncio.Event)
    report: Report = field(default_factory=Report)
    last_error: MeshError | None = None
    history_mark: bytes = b""


class Session:
    def __init__(self, peer: str, shared: SharedState) -> None:
        self._drainer = shared.callbacks.drainer
        deferring = self._drainer.namespace if self._drainer else None
        self.core = Core(peer, shared.callbacks.resizes, deferring, renews=shared.callbacks.swaps)
        self.has_hand_over_ended = False
        # The deferred moves that heartbeats report as failed stops.
        self._refused_moves: dict[Span, int] = {}
        self._obstacles, self._lease = shared.claims.obstacles, shared.claims.lease
        # The obstacles that the drainer named for the last heartbeat.
        self._blocked: set[Subject] = set()
        self._peer = peer
        self._shared = shared
        self._began = self._settled = shared.claims.clock()
        self._tasks = Tasks(shared.fail)
        self._ack_permits = asyncio.Semaphore(_ACKS_MAX)
        self._refusal: asyncio.Future[MeshError] = asyncio.Future()
        self._timer: asyncio.TimerHandle | None = None
        self._watch_task: asyncio.Task[None] | None = None
        self._has_response = False
        self._failing: set[str] = set()

    def is_ready(self) -> bool:
        return self._has_response and self.core.view_position is not None and not self._refusal.done()

    async def run(self) -> MeshError:
        """Returns the mesh's refusal. No shard is claimed after the return, or after cancellation."""
        try:
            self._execute(RestartWatch("", 0))
            self._settle()
            return await self._refusal
        finally:
            self._shared.callbacks.release_all(StopReason.LEAVING)
            self._announce_deferred({})
            if self._drainer:
                self._drainer.review_lost(lambda _: False)
            self._update_blockers(())
            if self._timer:
                self._timer.cancel()
            await self._tasks.cancel()

    def hand_over(self) -> None:
        self.core.hand_over(self._now())
        self._settle()

    def leave(self) -> None:
        if self.core.phase is not Phase.LEAVING:
            self.core.leave(self._now())
            self._settle()

    def crash(self) -> None:
        self.core.crash(self._now())
        self._settle()

    def _now(self) -> float:
        return (self._shared.claims.clock() - self._began) * 1000

    def _settle(self) -> None:
        if self._refusal.done():
            return
        before, self._settled = self._settled, self._shared.claims.clock()
        if self._settled >= before + _PAUSE_MIN_S:
            self._obstacles.on_pause(before)
        core = self.core
        # A preparation may take long, so a change of following does not queue behind it.
        for action in sorted(core.settle(self._now()), key=lambda action: isinstance(action, Prepare)):
            self._execute(action)
        self._announce_deferred(core.shards.deferred)
        if self._drainer:
            self._drainer.review_lost(self._may_finish)
        gate = core.shards.gate
        until = core.lease_until() if gate.is_confirmed else None
        self._shared.claims.confirmed_until = -math.inf if until is None else self._began + until / 1000
        self._lease.update(self._peer, gate, self._shared.claims.confirmed_until)
        is_waiting = self._obstacles.since(FIRST_START) is not None
        if is_waiting and (gate.is_open or (core.view_position is not None and not core.shards.unstarted())):
            self._obstacles.end(FIRST_START)
        if self._timer:
            self._timer.cancel()
        wake_at = core.wake_at()
        delay = math.inf if wake_at is None else max(wake_at - self._now(), 1) / 1000
        self._timer = asyncio.get_running_loop().call_later(min(delay, _SETTLE_GAP_MAX_S), self._settle)
        self._shared.changed.set()

    def _may_finish(self, lost: Span) -> bool:
        """Requests on a lost shard may finish while the lease lasts, unless they delay the shard's return."""
        return self.core.shards.gate.is_confirmed and not self.core.shards.is_wanted(lost)

    def _announce_deferred(self, moves: dict[Span, int]) -> None:
        if self._drainer:
            for shard, _ in self._refused_moves.items() - moves.items():
                del self._refused_moves[shard]
                self._shared.callbacks.failures.remove(shard)
            self._drainer.on_deferred(moves, self._end_deferral)

    def _update_blockers(self, served: Iterable[Span]) -> None:
        before, self._blocked = self._blocked, set()
        for blocker in self._drainer.blockers(served) if self._drainer else ():
            kind = v1.Obstacle.HOLDING if blocker.holds_requests else v1.Obstacle.DRAINING
            self._blocked.add(subject := Subject(kind, blocker.shard.key))
            self._obstacles.begin(subject, blocker.detail, self._shared.claims.clock() - blocker.age)
        for subject in before - self._blocked:
            self._obstacles.end(subject)

    def _report_obstacles(self) -> list[v1.Obstacle]:
        """They cover every shard that the peer should serve and does not."""
        is_lease_lost, shards = self._obstacles.since(LEASE) is not None, self.core.shards
        waiting = {view.shard.key for view in shards.unstarted() if view.affinity or not is_lease_lost}
        if shards.gate.is_open:
            self._obstacles.set_waiting(waiting, "an earlier request, stop or preparation is still running")
        elif is_lease_lost or shards.gate.is_confirmed:
            self._obstacles.set_waiting(waiting, _NOT_CONFIRMED)
        elif waiting or self.core.view_position is None:
            # It has never served. One obstacle of all shards also outlasts their splits.
            self._obstacles.begin(FIRST_START, _NOT_CONFIRMED)
        self._shared.claims.streaks.end_quiet()
        return self._obstacles.report()

    def _end_deferral(self, shard: Span, is_drained: bool) -> None:
        if is_drained:
            self.core.shards.release(shard)
            self._settle()
        else:
            error = MeshError("deadline_exceeded", "a request outlasted the drain time")
            _log.warning("cannot move shard %s: %s; raise `drain`, or name it in `streams`", shard, error.detail)
            self._refused_moves[shard] = self.core.shards.deferred[shard]
            self._shared.callbacks.failures.add(shard, v1.ShardFailure.STOP, error)

    def _execute(self, action: Action) -> None:
        callbacks = self._shared.callbacks
        match action:
            case Heartbeat():
                # The view may change before the task runs, and the epoch must be that of the action's revision.
                self._tasks.spawn(self._heartbeat(action, self.core.seen_epoch()))
            case RestartWatch():
                if self._watch_task:
                    self._watch_task.cancel()
                self._watch_task = self._tasks.spawn(self._watch(action))
            case Prepare():
                callbacks.prepare(action, lambda ready: self._prepared(action, ready))
            case Abandon():
                callbacks.abandon(action.shard)
            case Start():
                callbacks.start(action)
            case Stop():
                self._stop(action)
            case Renew():
                callbacks.renew(action.start)
            case Resize():
                callbacks.resize(action)
            case Standby():
                callbacks.follow(action)
            case Acknowledge():
                self._tasks.spawn(self._acknowledge(action))

    def _prepared(self, action: Prepare, ready: bool) -> None:
        self.core.shards.on_prepared(action.shard.key, action.move, ready)
        self._settle()

    def _stop(self, action: Stop) -> None:
        """The stop for a move is an obstacle of the shards that have its keys now."""
        is_leaving = action.reason in (StopReason.MOVING, StopReason.LEAVING)
        successors = self.core.shards.successors(action.shard) if is_leaving else []
        delayed = [Subject(v1.Obstacle.HOLDING, shard.key) for shard in successors]

        def stopped(completed: bool) -> None:
            for subject in delayed:
                self._obstacles.end(subject)
            self.core.shards.on_stopped(action.shard.key, completed)
            self._settle()

        self._shared.callbacks.stop(action.shard, action.reason, stopped)
        for subject in delayed:
            self._blocked.discard(subject)
            self._obstacles.begin(subject, "a request or the shard's stop is still running")

    async def _watch(self, action: RestartWatch) -> None:
        async with contextlib.aclosing(self._shared.wire.watch(self._peer, action.mesh, action.epoch)) as feed:
            async for item in feed:
                self._apply(item)
                self._settle()
                if self._watch_task is not asyncio.current_task():
                    return

    def _apply(self, item: Begun | Update | Broken) -> None:
        if isinstance(item, Broken) and item.is_diverged:
            _log.warning("peer %s drops its view: the mesh does not continue its history: %s", self._peer, item.error)
            self.core.forget_history(self._now())
            # A refusal of the next node's epoch is worth a warning too.
            self._failing.clear()
        elif isinstance(item, Broken):
            self._log_failure("shard watch", item.error)
        elif isinstance(item, Begun):
            self.core.on_watch_opened(self._now(), item.mesh, item.epoch)
        else:
            self._log_success("shard watch")
            if item.is_snapshot:
                self.core.on_snapshot(self._now(), item.revision, item.shards)
            else:
                removed = [(shard.namespace, shard.shard) for shard in item.removed]
                self.core.on_changes(self._now(), item.revision, item.shards, removed)

    async def _heartbeat(self, action: Heartbeat, seen_epoch: int) -> None:
        core, report = self.core, self._shared.report
        self._update_blockers(start.shard for start in core.shards.serving.values())
        request = v1.HeartbeatRequest(
            id=self._peer,
            condition=core.condition() or (v1.Presence.BUSY if report.busy else v1.Presence.READY),
            capacity=report.capacity,
            load=report.load,
            telemetry=report.telemetry,
            seen_revision=action.seen_revision,
            seen_epoch=seen_epoch,
            lease_epoch=core.lease_epoch(),
            history_mark=self._shared.history_mark,
            failures=self._shared.callbacks.failures.report(core.shards.successors),
            obstacles=self._report_obstacles(),
        )
        self._shared.claims.fill_load(request, core.shards.shard_epoch)
        handing_over = request.condition == v1.Presence.HANDING_OVER
        sent = self._now()
        try:
            response = await self._shared.wire.heartbeat(request)
        except MeshError as error:
            self._heartbeat_failed(error)
            return
        self._has_response = True
        self._obstacles.on_delivered(self._began + sent / 1000)
        self._shared.callbacks.failures.on_delivered(self._began + sent / 1000)
        self._lease.renewal_failure = "" if _milliseconds(response.lease) > 0 else "the leader grants no lease"
        self._shared.history_mark = response.history_mark or self._shared.history_mark
        self._log_success("heartbeat")
        if response.unchanged_until:
            after = Position(response.epoch, action.seen_revision)
            core.on_unchanged(self._now(), sent, after, response.unchanged_until)
            self._settle()
        now = self._now()
        self.has_hand_over_ended = handing_over and response.hand_over_ended
        # With a drainer, the runner leaves after the drain.
        if self.has_hand_over_ended and not self._drainer:
            core.leave(now)
        else:
            position = Position(response.epoch, response.view_revision)
            core.on_heartbeat_response(now, sent, _milliseconds(response.lease), _milliseconds(response.next), position)
            if response.HasField("keeping_lease"):
                core.on_keeping_lease(sent, _milliseconds(response.keeping_lease), position)
        self._settle()

    def _heartbeat_failed(self, error: MeshError) -> None:
        self._lease.renewal_failure = f"heartbeats to the control plane fail ({error.code})"
        if error.code in _REFUSALS:
            self._lease.renewal_failure = f"the control plane refuses the peer ({error.code})"
            self.core.on_heartbeat_refused(self._now())
        else:
            self._log_failure("heartbeat", error)
            self.core.on_heartbeat_failed(self._now())
        self._settle()
        if error.code in _REFUSALS and not self._refusal.done():
            self._refusal.set_result(error)

    async def _acknowledge(self, ack: Acknowledge) -> None:
        request = v1.AcknowledgeMoveRequest(
            namespace=ack.shard.key[0],
            shard=ack.shard.key[1],
            begun=ack.move,
            step=ack.step,
            token=v1.FencingToken(mesh_epoch=ack.token.mesh_epoch, shard_epoch=ack.token.shard_epoch),
            failed=ack.failed,
        )
        # After a rejoin, the new core does not know of a stop callback that still runs or has failed.
        done = not (ack.step == STOPPING and self._shared.callbacks.unstopped.overlapping(ack.shard.extent))
        if done:
            try:
                async with self._ack_permits:
                    await self._shared.wire.acknowledge(request)
            except MeshError as error:
                _log.info("cannot acknowledge the move of shard %s: %s", ack.shard, error)
                done = not is_transient(error)
        self.core.shards.on_ack_result(self._now(), ack.shard.key, ack.move, ack.step, done)
        self._settle()

    def _log_failure(self, call: str, error: MeshError) -> None:
        """Warns once per outage."""
        level = logging.DEBUG if self._failing else logging.WARNING
        _log.log(level, "%s of peer %s failed, retrying: %s", call, self._peer, error)
        self._failing.add(call)
        self._shared.last_error = error

    def _log_success(self, call: str) -> None:
        if call in self._failing:
            self._failing.remove(call)
            _log.info("%s of peer %s recovered", call, self._peer)


def _milliseconds(duration: Duration) -> int:
    return min(duration.ToMilliseconds(), _PERIOD_MAX_MS)
