"""A peer's life on its event loop: join, rejoin, hand over and leave."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from collections.abc import Callable

from meshkit import v1
from meshkit._backoff import Backoff
from meshkit._errors import MeshError
from meshkit._member.callbacks import Callbacks
from meshkit._member.claims import ClaimTable
from meshkit._member.core import Phase
from meshkit._member.invoker import Invoker
from meshkit._member.options import Options
from meshkit._member.session import Session, SharedState
from meshkit._member.tasks import Tasks
from meshkit._member.wire import Wire, is_transient
from meshkit._tasks import within

_log = logging.getLogger("meshkit")

_JOIN_ATTEMPT_S = 5
_PLACEABLE_WAIT_MAX_S = 10
# The time that stop callbacks get after a hand-over of any length, and when the process or the loop exits.
_STOP_GRACE_S = 10
_EXIT_GRACE_S = 2
_FAREWELL_S = 2
STOP_OVERRUN_MAX_S = _STOP_GRACE_S + 4 * _FAREWELL_S


class Runner:
    """Call its methods on the event loop. Other threads may read `peer`, `error` and the claims."""

    def __init__(self, options: Options, invoker: Invoker, wire: Wire, claims: ClaimTable) -> None:
        self._request = options.join_request()
        self.peer = ""
        self.error: MeshError | None = None
        self.has_failed = False
        """True if the peer leaves because of a failure, even after a hand-over."""
        self.task: asyncio.Task[None] | None = None
        callbacks = Callbacks(invoker, claims, options, self._fail)
        self.shared = SharedState(wire, claims, callbacks, self._fail)
        self._options = options
        self._invoker = invoker
        self._clock = claims.clock
        self._tasks = Tasks(self._fail)
        self._session: Session | None = None
        self._has_joined = False
        self._join_ended = asyncio.Event()
        self._stop_deadline: float | None = None
        self._exiting = self._has_crashed = False

    def set_request_rules(self, namespace: str, rules: v1.RequestRules) -> None:
        """Makes each further join report how this process reads requests."""
        self._request.requests_namespace = namespace
        self._request.requests.CopyFrom(rules)

    def start(self) -> asyncio.Task[None]:
        self._invoker.open()
        self.task = asyncio.Task(self._run(), name="meshkit-member")
        self.task.add_done_callback(lambda _: self._join_ended.set())
        return self.task

    async def wait_joined(self) -> None:
        """Returns once the peer has a heartbeat response and a view. Nothing keeps running after an exception."""
        try:
            await self._join_ended.wait()
        except asyncio.CancelledError:
            await self.exit()
            raise
        if self.error and not self._has_joined:
            raise self.error

    async def wait_placeable(self) -> None:
        """Waits for a lease, which the mesh grants only to a peer that is alive."""
        await self._until(
            lambda: self._stop_deadline or (self._session and self._session.core.lease_until()),
            self._clock() + _PLACEABLE_WAIT_MAX_S,
        )

    def stop(self, has_crashed: bool = False) -> None:
        """The first call decides between a hand-over and a crash."""
        if self._stop_deadline is None:
            self._has_crashed = has_crashed
            self._stop_deadline = self._clock() + self._options.stop_within
        self.shared.changed.set()

    async def exit(self, has_crashed: bool = False) -> None:
        """Leaves without a hand-over, because the program no longer serves requests."""
        self._exiting = True
        self.stop(has_crashed)
        await self.wait()

    async def wait(self, timeout: float | None = None) -> bool:
        if self.task and not self.task.done():
            await asyncio.wait([self.task], timeout=timeout)
        return self.task is None or self.task.done()

    def _fail(self, error: BaseException) -> None:
        if not isinstance(error, MeshError):
            _log.error("internal error in the member", exc_info=error)
            error = MeshError("internal", f"internal error in the member: {error!r}")
        self.error = self.error or error
        self.has_failed = True
        self.shared.claims.obstacles.on_failure(str(self.error))
        self.stop()

    async def _until(self, condition: Callable[[], object], deadline: float = math.inf) -> bool:
        changed = self.shared.changed
        while not condition() and (left := deadline - self._clock()) > 0:
            changed.clear()
            timer = asyncio.get_running_loop().call_later(min(left + 0.001, 3600), changed.set)
            try:
                await changed.wait()
            finally:
                timer.cancel()
        return bool(condition())

    async def _run(self) -> None:
        self._tasks.spawn(self._stay_joined())
        try:
            # The margin lets the last attempt report its own error.
            deadline = self._clock() + self._options.timeout + 0.25
            if not await self._until(
                lambda: self._stop_deadline or (self._session and self._session.is_ready()), deadline
            ):
                self._fail(self._timeout_error())
            if self._stop_deadline is None:
                self._has_joined = True
                self._join_ended.set()
                await self._until(lambda: self._stop_deadline)
            await self._drain()
        except asyncio.CancelledError:
            self._exiting = True
            raise
        finally:
            try:
                await self._leave()
            finally:
                self._invoker.close()
                await self.shared.wire.close()

    async def _stay_joined(self) -> None:
        backoff = Backoff(0.2, 5)
        while self._stop_deadline is None:
            self._request.history_mark = self.shared.history_mark
            self.peer = self._request.id = await self._register()
            _log.info("joined service %s as peer %s", self._options.service, self.peer)
            self.shared.last_error, since = None, self._clock()
            self._session = Session(self.peer, self.shared)
            try:
                self.shared.last_error = await self._session.run()
            finally:
                self._session = None
                self.shared.changed.set()
            _log.warning(
                "the mesh refused peer %s, which stops its shards and joins again: %s",
                self.peer,
                self.shared.last_error,
            )
            if self._clock() - since > self._options.timeout:
                backoff.reset()
            await asyncio.sleep(backoff.next())

    async def _register(self) -> str:
        """Returns the peer's id. A peer that has joined before waits out an outage of any length."""
        backoff, warned = Backoff(0.2, 2), False
        deadline = self._clock() + self._options.timeout
        while True:
            left = math.inf if self._has_joined else max(deadline - self._clock(), 0.1)
            try:
                return await self.shared.wire.join(self._request, min(left, _JOIN_ATTEMPT_S))
            except MeshError as error:
                if error.code == "join_limit" or not (is_transient(error) or error.code == "name_in_use"):
                    raise
                # An attempt that the deadline cut short must not hide the real obstacle.
                if not warned or error.problem or left >= _JOIN_ATTEMPT_S:
                    self.shared.last_error = error
                if self._has_joined and error.code != "name_in_use":
                    deadline = self._clock() + self._options.timeout
                if self._clock() >= deadline:
                    raise self._timeout_error() from None
                if not warned:
                    warned = True
                    _log.warning("waiting to join service %s: %s", self._options.service, error)
                await asyncio.sleep(max(backoff.next(), min(error.retry_after or 0, 60)))

    def _timeout_error(self) -> MeshError:
        last = self.shared.last_error or MeshError(
            "deadline_exceeded", "the control plane did not respond", retryable=True
        )
        detail = f"cannot join service {self._options.service} within {self._options.timeout:g} s: {last.detail}"
        return MeshError(last.code, detail, last.hint, last.retryable)

    async def _drain(self) -> None:
        """Hands the shards over, stops those that remain, and sends the last acknowledgements."""
        session, deadline, limit = self._session, self._stop_deadline, self._options.stop_within
        if session is None or deadline is None or not self._has_joined or self._exiting:
            return
        core, drainer = session.core, self.shared.callbacks.drainer

        def interrupted() -> bool:
            return self._exiting or self._session is not session

        if self._has_crashed:
            _log.error("peer %s stops its shards and reports a crash: its program raised an exception", self.peer)
            # Heartbeats go on, so that no shard moves while another thread holds a claim.
            session.crash()
            await self._until(lambda: interrupted() or core.shards.is_idle(), deadline)
            return
        if drainer:
            drainer.on_stopping()
        if not self.error:
            session.hand_over()
        if not await self._until(
            lambda: interrupted() or self.error or session.has_hand_over_ended or core.phase is Phase.LEAVING,
            deadline - limit / 10,
        ):
            _log.warning("hand-over of peer %s timed out: stopping %d shards", self.peer, len(core.shards.serving))
        if drainer and not self.error and not interrupted() and not await drainer.drain_all():
            return
        session.leave()
        grace_end = self._clock() + min(limit, _STOP_GRACE_S)
        if await self._until(
            lambda: interrupted() or core.shards.is_idle(), grace_end if self.error else max(deadline, grace_end)
        ):
            await self._until(lambda: interrupted() or not core.has_pending_messages(), self._clock() + _FAREWELL_S)

    async def _leave(self) -> None:
        callbacks = self.shared.callbacks
        # A session that is still there has had its grace period in `_drain`.
        brief = self._exiting or self._session is not None
        await self._tasks.cancel()
        await callbacks.tasks.wait(min(self._options.stop_within, _EXIT_GRACE_S if brief else _STOP_GRACE_S))
        await callbacks.close()
        if callbacks.unstopped:
            _log.warning(
                "peer %s could not stop %d shards, which move after its lease: a claim is held or listener.stop failed",
                self.peer,
                len(callbacks.unstopped),
            )
        elif self.peer:
            try:
                if self._has_crashed:
                    await self.shared.wire.report_crash(self.peer, _FAREWELL_S)
                else:
                    await self.shared.wire.leave(self.peer, _FAREWELL_S, self.has_failed)
            except MeshError as error:
                # The secret ends with the first attempt that arrives, or has ended before.
                if error.code not in ("unauthenticated", "not_found"):
                    _log.warning("peer %s cannot leave; its name is free after its lease: %s", self.peer, error)
        if self.error and self._has_joined:
            _log.error("peer %s has ended and serves no shards: %s", self.peer, self.error)
            with contextlib.suppress(TimeoutError):
                await within(_FAREWELL_S, self._invoker.call("failed", (), self.error))
