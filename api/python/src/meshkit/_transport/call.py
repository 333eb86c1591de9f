"""One call: attempts, redirects and retries within one deadline, under one idempotency key."""

import asyncio
import logging
import os
from dataclasses import replace
from itertools import count
from time import monotonic, time_ns
from typing import Any, Generic

from google.protobuf.message import Message

from meshkit import v1
from meshkit._errors import MeshError, check_timeout, invalid
from meshkit._tasks import within
from meshkit._transport import probe
from meshkit._transport.attempt import Attempt
from meshkit._transport.failure import Failure, Outcome
from meshkit._transport.renewal import Renewal
from meshkit._transport.rpc import M, Options, Rpc, copy_of
from meshkit._transport.session import Session
from meshkit._transport.target import Scope, Step, Target
from meshkit._transport.token import bearer

ATTEMPT_TIMEOUT = 4.0
# Shorter than the 60 s for which a node remembers a ULID key.
_MUTATION_TIMEOUT_MAX = 50.0
# An emergency promotion waits for the old lease to end.
_TAKEOVER_TIMEOUT = 15.0
_DOUBLINGS_MAX = 8
_ATTEMPTS_MAX = 1_000
_log = logging.getLogger("meshkit")


def _ulid() -> str:
    value = time_ns() // 1_000_000 << 80 | int.from_bytes(os.urandom(10), "big")
    return "".join("0123456789ABCDEFGHJKMNPQRSTVWXYZ"[value >> shift & 31] for shift in range(125, -1, -5))


def _named_cluster(request: Message) -> str | None:
    """Returns the cluster that has to serve the request itself, if any."""
    if isinstance(request, v1.ReseedRequest) or (isinstance(request, v1.PromoteClusterRequest) and request.emergency):
        return request.id
    return None


class Call(Generic[M]):
    def __init__(self, session: Session, rpc: Rpc[M], request: Message, options: Options) -> None:
        self._session = session if options.token is None else replace(session, token=bearer(options.token))
        self._rpc = rpc
        self._request: Any = copy_of(request)
        self._options = options
        self._timeout = session.context.timeout if options.timeout is None else check_timeout(options.timeout)
        if options.attempt_timeout is not None:
            check_timeout(options.attempt_timeout, "attempt_timeout")
        if not (options.idempotency_key.isascii() and options.idempotency_key.isprintable()):
            raise invalid("cannot send the idempotency key", "use printable ASCII")
        self._key: str = getattr(request, "idempotency_key", "") or options.idempotency_key
        self._is_key_given = bool(self._key)
        if rpc.mutation:
            self._timeout = min(self._timeout, _MUTATION_TIMEOUT_MAX)
            if hasattr(request, "idempotency_key"):
                self._set_key(self._key or _ulid())
        self._changes = rpc.mutation and not (options.dry_run or getattr(request, "dry_run", False))
        # Without a key, a second attempt could apply the change twice.
        self._is_unrepeatable = self._changes and not self._key
        self._may_replace_key = bool(self._key) and not self._is_key_given
        self._renewal = Renewal(self._session)
        self._is_outcome_unknown = False
        self._doublings = 0
        self._deadline = monotonic() + self._timeout

    def _set_key(self, key: str) -> None:
        self._key = self._request.idempotency_key = key

    async def unary(self) -> M:
        attempt = await self._run(is_stream=False)
        await attempt.close()
        return attempt.response

    async def stream(self) -> Attempt[M]:
        """Returns an open stream, which the caller has to close."""
        return await self._run(is_stream=True)

    async def stream_at(self, endpoint: str) -> Attempt[M]:
        """Like `stream`, with one attempt at `endpoint`. Raises Failure."""
        return await self._attempt(Target(self._session, self._rpc, Scope.ACTIVE, once=True), endpoint, is_stream=True)

    async def _run(self, is_stream: bool) -> Attempt[M]:
        target = Target(self._session, self._rpc, await self._scope(), self._options.once)
        endpoint = target.start()
        for attempts in count(1):
            if is_stream:
                self._session.recent.stream = endpoint
            try:
                return await self._attempt(target, endpoint, is_stream)
            except Failure as failure:
                if is_stream and failure.error.retryable:
                    self._session.directory.table.nodes.mark_down(endpoint)
                    # A voter that refuses a router has named the read-only nodes.
                    probe.start_for_nodes(self._session)
                    if attempts >= len(target.endpoints()):
                        probe.start_for_voters(self._session)
                step = self._after_failure(target, endpoint, failure)
                error = target.connect_error() if failure.outcome is Outcome.UNSENT else failure.error
            if step is None:
                break
            if monotonic() + step.delay >= self._deadline or attempts >= _ATTEMPTS_MAX:
                error.detail += f" (gave up at attempt {attempts}; the timeout is {self._timeout:.3g} s)"
                break
            _log.debug("retrying %s at %s after %s from %s", self._rpc.name, step.endpoint, error.code, endpoint)
            await asyncio.sleep(step.delay)
            endpoint = step.endpoint
        raise self._explain(error)

    async def _scope(self) -> Scope | str:
        cluster = self._session.pinned or _named_cluster(self._request)
        if not cluster:
            return Scope.of(self._rpc, self._options)
        try:
            await within(self._timeout, probe.locate(self._session, cluster))
        except TimeoutError:
            detail = f"cannot find an endpoint of cluster {cluster}: no node responded in time"
            raise MeshError("deadline_exceeded", detail, retryable=True) from None
        except MeshError:
            if self._session.pinned:
                raise
            return Scope.ANY
        return cluster

    async def _attempt(self, target: Target, endpoint: str, is_stream: bool) -> Attempt[M]:
        # The DNS lookup counts against the call's deadline, but not against the attempt's.
        await self._session.prepare(endpoint, target.endpoints(), self._deadline)
        if self._is_unrepeatable or self._rpc.name == "SaveBackup":
            limit = self._timeout
        elif _named_cluster(self._request):
            limit = _TAKEOVER_TIMEOUT
        else:
            limit = ATTEMPT_TIMEOUT * (1 << min(self._doublings, _DOUBLINGS_MAX))
        deadline = min(self._deadline, monotonic() + (self._options.attempt_timeout or limit))
        attempt = Attempt(self._session, endpoint, self._rpc, self._options, is_forwarded=endpoint == target.detour)
        begin = attempt.open if is_stream else attempt.send
        try:
            await target.guard(endpoint, deadline, lambda: begin(self._request, deadline))
            target.accept(attempt.meta)
            if self._options.on_meta:
                self._options.on_meta(attempt.meta)
        except BaseException:
            await attempt.close()
            raise
        return attempt

    def _after_failure(self, target: Target, endpoint: str, failure: Failure) -> Step | None:
        if self._session.recent.leader == endpoint:
            self._session.recent.leader = None
        if failure.outcome is Outcome.UNSENT:
            return target.not_connected(endpoint, failure.error)
        code = failure.error.code
        self._doublings += code == "deadline_exceeded"
        if failure.outcome is not Outcome.REFUSED:
            self._is_outcome_unknown = self._changes and failure.outcome is Outcome.UNKNOWN
        if self._is_outcome_unknown and self._is_unrepeatable:
            return None
        if self._renewal.should_retry(endpoint, failure):
            return Step(endpoint)
        if code == "idempotency_key_expired" and self._may_replace_key and not self._is_outcome_unknown:
            # A fresh ULID looks expired only if the local clock is slow. With a prefix, a key carries no time.
            self._may_replace_key = False
            self._set_key(f"sdk-{_ulid()}")
            _log.warning("this machine's clock is behind the mesh's by a minute or more")
            return Step(endpoint)
        return None if code == "unauthenticated" else target.refused(endpoint, failure)

    def _explain(self, error: MeshError) -> MeshError:
        if error.code == "unavailable" and error.problem is None:
            error.detail = "; ".join([error.detail, *self._session.credentials.expired_certificates()])
        error.idempotency_key = self._key
        error.outcome_unknown = self._is_outcome_unknown
        if error.outcome_unknown:
            # Repeating the call would generate another key.
            error.retryable &= self._is_key_given
            check = f"repeat it with idempotency_key={self._key!r} within 60 s" if self._key else "see `mesh status`"
            error.hint = "; ".join(filter(None, [error.hint, f"the change may have been applied: {check}"]))
        elif not error.hint and error.code in ("not_leader", "unavailable", "deadline_exceeded"):
            error.hint = "see `mesh status`"
        return error
