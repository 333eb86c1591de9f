"""The calls that a peer makes to the mesh."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import AsyncGenerator, Iterable
from time import monotonic
from typing import Protocol

from meshkit import v1
from meshkit._client import AsyncClient
from meshkit._clock import duration
from meshkit._context import ContextLike
from meshkit._errors import MeshError
from meshkit._exit_proof.holder import Holder
from meshkit._feed import Begun, Broken, Feed, Update, shard_feed
from meshkit._keys import HashRange, covering_ranges
from meshkit._member.options import Options
from meshkit._transport.nodes import Role
from meshkit._transport.token import bearer

# A later response has lost much of its lease.
_HEARTBEAT_TIMEOUT_S = 2.0
_HEARTBEAT_ATTEMPT_S = 1.0
# The longest timeout per node after slow heartbeats, in a small mesh and in a large one.
_SLOW_ATTEMPT_MAX_S = 4.0
_CROWDED_ATTEMPT_MAX_S = 10.0
_ACK_TIMEOUT_S = 10.0
# A silent node must leave time for another.
_LEAVE_ATTEMPT_S = 1.0
_CLUSTERS_MAX = 8
_DETAIL_CHARS_MAX = 200
_UNSAVED_RANGES_MAX = 256
_UNSAVED_TIMEOUT_S = 3.0
# The mesh counts as away once a heartbeat is this late.
_HEARTBEAT_GAP_S = 4.0
# The interval between two calls with the service's unchanged credential, and between checks for a new token.
_PRESENT_INTERVAL_S = 3600.0
_TOKEN_CHECK_INTERVAL_S = 5.0


class Wire(Protocol):
    async def join(self, request: v1.JoinPeerRequest, timeout: float) -> str:
        """Returns the peer's id. The other calls then use the peer's secret."""

    async def heartbeat(self, request: v1.HeartbeatRequest) -> v1.HeartbeatResponse: ...

    def watch(self, peer: str, mesh: str, epoch: int) -> AsyncGenerator[Begun | Update | Broken, None]:
        """Starts with a snapshot of at least `epoch`, and never ends."""

    async def acknowledge(self, request: v1.AcknowledgeMoveRequest) -> None: ...

    async def leave(self, peer: str, timeout: float, has_failed: bool) -> None:
        """Call it only after all work on the peer's shards has ended. With `has_failed`, the mesh records a crash."""

    async def report_crash(self, peer: str, timeout: float) -> None:
        """Replaces `leave` after an uncaught exception, so that the crash brake and the restart wait apply."""

    async def report_unsaved(self, peer: str, namespace: str, ranges: Iterable[HashRange], detail: str) -> None:
        """Makes the status and the timeline of these keys say that changes may be lost."""

    async def close(self) -> None: ...


class ClientWire:
    def __init__(self, context: ContextLike, options: Options) -> None:
        self._as_service = self._as_peer = AsyncClient(context)._with_role(Role.PEER)
        self._companions = self._as_service._session.companions
        self._proof = Holder(self._as_service, options.restart_wait) if options.exit_proof else None
        self._restart_wait = options.restart_wait
        # A peer with a short lease tries several nodes before it expires.
        self._heartbeat_attempt = min(_HEARTBEAT_ATTEMPT_S, (options.lease or math.inf) / 4)
        # The time that the last heartbeat took, whether it succeeded or not.
        self._last_heartbeat = 0.0
        self._was_answered = False
        self._presenting: asyncio.Task[None] | None = None

    async def join(self, request: v1.JoinPeerRequest, timeout: float) -> str:
        self._as_service.reload_token()
        if self._proof:
            await self._proof.report_predecessors(request)
        response = await self._as_service.join_peer(request, timeout=timeout)
        if self._proof:
            self._proof.hold(response.peer.id, response.secret)
        self._as_peer = self._as_service.with_token(response.secret)
        self._companions.peers[self] = request.service, bearer(response.secret)
        self._presenting = self._presenting or asyncio.create_task(self._keep_presenting())
        return response.peer.id

    async def _keep_presenting(self) -> None:
        """Shows the service's credential now and then, so that `mesh status` can warn before it expires.

        All other calls use the peer's own secret. They also read the token's file.
        """
        token = self._as_service._session.credentials.token
        while True:
            presented = token.header
            due = monotonic() + _PRESENT_INTERVAL_S
            while monotonic() < due and token.header == presented:
                await asyncio.sleep(_TOKEN_CHECK_INTERVAL_S)

            with contextlib.suppress(MeshError):
                await self._as_service.can_i(v1.CanIRequest(what="mesh.read"))

    async def heartbeat(self, request: v1.HeartbeatRequest) -> v1.HeartbeatResponse:
        reachable, unreachable = self._as_peer.reachability()
        request.reachable_clusters.extend(reachable[:_CLUSTERS_MAX])
        request.unreachable_clusters.extend(unreachable[:_CLUSTERS_MAX])
        request.stuck_map = (self._companions.stuck_router() or "")[:_DETAIL_CHARS_MAX]
        session, sent = self._as_peer._session, monotonic()
        # An abandoned heartbeat costs as much as an answered one, so fixed timeouts would turn a delay into an outage.
        affordable = (session.lease.end - sent) / 2 if session.lease.end > sent else math.inf
        spread = session.spread()
        longest = _CROWDED_ATTEMPT_MAX_S if spread else _SLOW_ATTEMPT_MAX_S
        # If the leader of a large mesh lives, a retry would only wait behind all other peers again.
        longest = longest if spread and self._was_answered else min(longest, affordable)
        attempt = max(self._heartbeat_attempt, spread, min(2 * self._last_heartbeat, longest))
        timeout = max(_HEARTBEAT_TIMEOUT_S + spread, attempt + _HEARTBEAT_ATTEMPT_S)
        self._was_answered = False
        try:
            response = await self._as_peer.heartbeat(request, timeout=timeout, attempt_timeout=attempt)
            self._was_answered = True
        finally:
            self._last_heartbeat = monotonic() - sent
        self._companions.heartbeats.extend(response.next.ToMilliseconds() / 1000 + spread + _HEARTBEAT_GAP_S)
        lease_ms = response.lease.ToMilliseconds() or response.keeping_lease.ToMilliseconds()
        session.lease.end = max(session.lease.end, sent + lease_ms / 1000)
        return response

    def watch(self, peer: str, mesh: str, epoch: int) -> AsyncGenerator[Begun | Update | Broken, None]:
        request = v1.WatchShardsRequest(peer=peer, sparse_progress=True, accepts_ranges=True)
        # A peer replaces its watch only if that node is behind or gone.
        self._as_peer._session.avoid_last_stream()
        return shard_feed(self._as_peer, request, Feed(mesh, epoch))

    async def acknowledge(self, request: v1.AcknowledgeMoveRequest) -> None:
        await self._as_peer.acknowledge_move(request, timeout=_ACK_TIMEOUT_S)

    async def leave(self, peer: str, timeout: float, has_failed: bool) -> None:
        request = v1.LeavePeerRequest(id=peer, crashed=has_failed)
        try:
            await self._as_peer.leave_peer(request, timeout=timeout, attempt_timeout=_LEAVE_ATTEMPT_S)
        finally:
            if self._proof:
                self._proof.release()

    async def report_crash(self, peer: str, timeout: float) -> None:
        keep_for, reason = duration(self._restart_wait), "its program raised an exception"
        request = v1.LeavePeerRequest(id=peer, crashed=True, keep_for=keep_for, reason=reason)
        await self._as_peer.leave_peer(request, timeout=timeout, attempt_timeout=_LEAVE_ATTEMPT_S)
        # After a failed report the file stays, so that the sentinel tries again.
        if self._proof:
            self._proof.release()

    async def report_unsaved(self, peer: str, namespace: str, ranges: Iterable[HashRange], detail: str) -> None:
        request = v1.ReportUnsavedRequest(id=peer, namespace=namespace, detail=detail[:_DETAIL_CHARS_MAX])
        for first, last in covering_ranges(ranges, _UNSAVED_RANGES_MAX):
            request.ranges.add(first=f"{first:016x}", last=f"{last:016x}")
        await self._as_peer.report_unsaved(request, timeout=_UNSAVED_TIMEOUT_S)

    async def close(self) -> None:
        self._companions.peers.pop(self, None)
        if self._presenting:
            self._presenting.cancel()
            await asyncio.wait([self._presenting], timeout=1)
        if self._proof:
            await self._proof.close()
        await self._as_service.close()


def is_transient(error: MeshError) -> bool:
    return error.retryable or error.outcome_unknown or error.code in ("unavailable", "deadline_exceeded")
