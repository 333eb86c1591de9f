"""Chooses the endpoint of each attempt, while leaders and the active cluster change."""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from enum import Enum, auto
from time import monotonic
from typing import Any, NamedTuple

from meshkit._backoff import Backoff, jitter
from meshkit._context.endpoint import is_tls, trusted_endpoint
from meshkit._errors import MeshError
from meshkit._tasks import cancel, within
from meshkit._transport import probe
from meshkit._transport.failure import THROTTLED, Failure, unconfirmed, unsent
from meshkit._transport.nodes import Role
from meshkit._transport.rpc import Meta, Options, Rpc
from meshkit._transport.session import Session, rotated

# Other clusters are probed once a request has been unanswered for this many seconds.
_PROBE_AFTER = 0.4
# Rounds over all endpoints before a call reports that none can be reached.
_ROUNDS_MAX = 3
# Later redirects wait first, because an election is probably running.
_REDIRECTS_AT_ONCE = 2

# Methods about the responding cluster or node. In another cluster they would mean other machines.
CLUSTER_LOCAL = (
    "ListMembers",
    "InviteMember",
    "AddMember",
    "PromoteMember",
    "RemoveMember",
    "TransferLeadership",
    "ListAlarms",
    "DisarmAlarm",
    "GetNodeReport",
    "SetLogLevel",
    "ListClusterTrail",
    "GetHandOver",
    "DeliverHandOver",
)
# Methods that a cluster of any role serves.
ANY_ROLE = ("GetStatus", "GetReplication", "ListTail", "CanI", "ListActions", "SaveBackup")


class Scope(Enum):
    """The clusters that may serve a call. The home cluster is that of the first configured endpoint."""

    ACTIVE = auto()
    ANY = auto()
    HOME_READ = auto()
    HOME_CHANGE = auto()

    @classmethod
    def of(cls, rpc: Rpc[Any], options: Options) -> "Scope":
        if rpc.name in CLUSTER_LOCAL:
            return cls.HOME_CHANGE if rpc.mutation or rpc.name == "SetLogLevel" else cls.HOME_READ
        is_local_read = not rpc.leader and options.consistency == "local"
        return cls.ANY if is_local_read or rpc.name in ANY_ROLE else cls.ACTIVE


class Step(NamedTuple):
    endpoint: str
    delay: float = 0.0


class Target:
    """The destination of one call. `scope` may also be the id of one cluster."""

    def __init__(self, session: Session, rpc: Rpc[Any], scope: Scope | str, once: bool) -> None:
        self._session = session
        self._table = session.directory.table
        self._silences = session.directory.silences
        self._rpc = rpc
        self._scope = scope
        self._once = once
        self._active = self._table.active if scope is Scope.ACTIVE else None
        # A live endpoint that a probe found while the last request hung.
        self._live: str | None = None
        self._is_redirected = self._has_changed_mesh = False
        self._rounds = self._redirects = 0
        self._tried: set[str] = set()
        self.detour: str | None = None
        """The follower that shall forward the next attempt."""
        self._unreachable: dict[str, MeshError] = {}
        self._backoff = Backoff(0.05, 0.25)
        self._throttle = Backoff(0.05, 1.0)

    def endpoints(self) -> list[str]:
        """Returns the endpoints that may serve the call, beginning with those that the client's role prefers."""
        endpoints = self._candidates()
        if self._session.role and self._scope is Scope.ACTIVE:
            return self._silences.put_last(endpoints)
        return endpoints

    def _candidates(self) -> list[str]:
        preferred, is_enough = self._preferred()
        if is_enough:
            return preferred

        # A call to the leader follows redirects, and a heartbeat has no time for a leader that has gone.
        has_spares = self._scope is Scope.ACTIVE and not self._rpc.leader
        spares = self._session.spare_nodes() if has_spares else []
        return list(dict.fromkeys(preferred + self._scope_endpoints() + spares))

    def _preferred(self) -> tuple[list[str], bool]:
        return self._session.preferred_nodes() if self._scope is Scope.ACTIVE else ([], False)

    def _scope_endpoints(self) -> list[str]:
        if isinstance(self._scope, str):
            return self._table.endpoints_of(self._scope)
        if self._scope is Scope.ACTIVE:
            return self._table.active_endpoints()
        if self._scope is Scope.ANY:
            return self._table.all_endpoints()
        return self._table.home_endpoints(self._scope is Scope.HOME_CHANGE)

    def start(self) -> str:
        """Returns the endpoint of the first attempt."""
        endpoints, recent = self.endpoints(), self._session.recent
        # Without a table the leader may be a node that is not configured.
        is_open = self._table.routing is None and not isinstance(self._scope, str)
        if self._rpc.leader and recent.leader and (is_open or recent.leader in endpoints + self._scope_endpoints()):
            return recent.leader
        if not endpoints:
            raise MeshError("unavailable", "no known endpoint serves this mesh", "see `mesh replication status`")
        reader = recent.active if self._active else recent.other
        return reader if reader and reader in endpoints and not self._preferred()[0] else endpoints[0]

    async def guard(self, endpoint: str, deadline: float, send: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Runs one request, and abandons it if a better endpoint is found while it hangs."""
        if self._scope is Scope.HOME_CHANGE and not self._is_redirected and endpoint in self._table.configured[1:]:
            await self._check_home(endpoint, deadline)
        spans_clusters = self._table.routing is not None or self._rpc.name == "GetReplication"
        is_free_read = self._scope is Scope.ANY and not self._rpc.mutation and not self._once
        if not self._active and not (is_free_read and spans_clusters):
            return await send()
        request, search = asyncio.create_task(send()), asyncio.create_task(self._find_better(endpoint))
        try:
            await asyncio.wait([request, search], return_when=asyncio.FIRST_COMPLETED)
            if not request.done() and search.result():
                raise unconfirmed(f"{endpoint} did not respond")
            await request
        finally:
            await cancel(request, search)

    async def _check_home(self, endpoint: str, deadline: float) -> None:
        """Checks that a fallback endpoint is in the home cluster: node ids repeat in every cluster."""
        with suppress(TimeoutError):
            is_live = await within(deadline - monotonic(), probe.first_live(self._session, [endpoint]))
            if is_live and endpoint in self.endpoints():
                return
        raise unsent(endpoint, "not known to be in the cluster of the first endpoint")

    async def _find_better(self, endpoint: str) -> bool:
        await asyncio.sleep(_PROBE_AFTER)
        if self._active:
            while self._table.active == self._active:
                probe.start(self._session, skip=self._active)
                await self._session.directory.changed.wait(_PROBE_AFTER)
            return True
        # The endpoint itself goes first, so a node that is only slow keeps the request.
        live = await probe.first_live(self._session, sorted(self.endpoints(), key=lambda other: other != endpoint))
        self._live = None if live == endpoint else live
        return self._live is not None

    def accept(self, meta: Meta) -> None:
        """Records a response. Raises Failure if a superseded cluster or another mesh gave it."""
        endpoint = meta.endpoint
        self._silences.end(endpoint)
        if self._scope is Scope.ACTIVE:
            with self._session.directory.update() as table:
                table.forget_if_replaced(endpoint)
            if table.is_excluded(endpoint):
                raise unconfirmed(f"{endpoint} serves another mesh than the other configured endpoints")
            is_behind = meta.epoch is not None and meta.epoch < (table.epoch or 0)
            if is_behind and table.cluster_of(endpoint) != table.active:
                raise unconfirmed(f"{endpoint} responded at epoch {meta.epoch}, but the mesh is at epoch {table.epoch}")
        if self._rpc.leader:
            self._session.recent.leader = endpoint
            if self._session.role is Role.PEER:
                self._session.companions.leader = endpoint
        elif self._active:
            self._session.recent.active = endpoint
        else:
            self._session.recent.other = endpoint

    def not_connected(self, endpoint: str, error: MeshError) -> Step | None:
        """Returns the step after a failure to connect, or None to give up."""
        self._is_redirected = False
        self._tried.add(endpoint)
        self._record_failure(endpoint, has_responded=False)
        self._unreachable[endpoint] = error
        if failover := self._follow_failover(endpoint):
            return failover
        self._search(endpoint)
        others = rotated(self.endpoints(), endpoint)
        if untried := [other for other in others if other not in self._tried]:
            return Step(untried[0])
        self._tried.clear()
        # Another cluster may take over before the deadline.
        has_standby = self._active and self._session.directory.may_reach_other(self._active)
        self._rounds = 0 if has_standby else self._rounds + 1
        if self._once or self._rounds >= _ROUNDS_MAX or not self.connect_error().retryable:
            return None
        return self._spread(Step(others[0], self._backoff.next()))

    def _record_failure(self, endpoint: str, has_responded: bool) -> None:
        """Ends the detour of a failed attempt, and records if the node has responded."""
        # A follower that forwards waits for the leader, so a missing response says nothing about the follower.
        if has_responded:
            self._silences.end(endpoint)
        elif self.detour is None:
            self._silences.begin(endpoint)
        self.detour = None

    def _spread(self, step: Step, must_wait: bool = False) -> Step:
        """Delays a retry that waits anyway, so that the retries of a large mesh do not delay its election."""
        if must_wait or step.delay > 0:
            return Step(step.endpoint, step.delay + jitter(self._session.spread()))
        return step

    def _follow_redirect(self, follower: str, leader: str, delay: float) -> Step:
        """Returns the step to the leader. A peer or router goes back to the follower if the leader is silent.

        The follower then forwards that one attempt. The next call gets a new redirect, so the client is back on the
        direct path as soon as a probe has reached the leader, or another node has been elected.
        """
        silent_for = self._silences.duration(leader)
        if silent_for is None or self._session.role is None:
            return self._spread(Step(leader, delay))

        # Followers name a dead leader until they have elected another. A large mesh waits for that, because thousands
        # of forwarded calls would burden the new leader.
        if silent_for < self._session.spread():
            # Without a connection the leader may be restarting, and a handshake with it would take seconds.
            following = leader if self._session.pool.is_connected(leader) else follower
            return self._spread(Step(following, delay), must_wait=True)

        probe.start_for_silent_leader(self._session, leader)
        self.detour = follower
        return self._spread(Step(follower, delay))

    def connect_error(self) -> MeshError:
        """Returns one error for all failures to connect since the last response."""
        errors = list(self._unreachable.values())
        detail = "; ".join(error.detail for error in errors)
        return MeshError("unavailable", detail, errors[0].hint, any(error.retryable for error in errors))

    def refused(self, endpoint: str, failure: Failure) -> Step | None:
        """Returns the step after a refusal or a broken connection, or None to give up."""
        self._record_failure(endpoint, has_responded=not failure.broke)
        if failure.is_from_other_mesh and self._follow_replacement(endpoint):
            return Step(endpoint)
        self._rounds = 0
        self._tried.clear()
        self._unreachable.clear()
        error = failure.error
        failover = self._follow_failover(endpoint)
        leader = error.problem.leader.api if error.problem and error.code == "not_leader" else ""
        leader = trusted_endpoint(leader, allows_plain=not is_tls(endpoint)) or endpoint
        self._is_redirected = leader != endpoint
        if self._is_redirected:
            self._redirects += 1
            delay = 0 if self._redirects <= _REDIRECTS_AT_ONCE else self._backoff.next()
            return failover or self._follow_redirect(endpoint, leader, delay)
        if not (error.retryable or error.code == "not_leader") or self._is_final_not_active(endpoint, error):
            return None
        if failure.broke or error.code in ("not_active", "unavailable", "not_leader"):
            self._search(endpoint)
        if self._once:
            return failover if error.code == "not_active" else None
        live, self._live = self._live, None
        if failure.broke:
            return failover or (Step(live) if live else self._retry(endpoint, error))
        return failover or self._spread(self._retry(endpoint, error))

    def _retry(self, endpoint: str, error: MeshError) -> Step:
        # The delay of `not_active` is meant for clients that cannot look for the active cluster.
        asked = 0.0 if error.code in ("not_active", "not_leader") else error.retry_after or 0.0
        if error.code in THROTTLED:
            # The limits on watches and snapshots apply to each node.
            following = rotated(self.endpoints(), endpoint)[0] if self._session.role is Role.ROUTER else endpoint
            return Step(following, max(asked, self._throttle.next()))
        # The leader that hands over is the first to know the result.
        following = endpoint if error.code == "handing_over" else rotated(self.endpoints(), endpoint)[0]
        return Step(following, max(asked, self._backoff.next()))

    def _is_final_not_active(self, endpoint: str, error: MeshError) -> bool:
        """Returns True if the call may not leave the refusing cluster, which is not merely waiting for its lease."""
        if error.code != "not_active" or error.problem is None or self._scope in (Scope.ACTIVE, Scope.ANY):
            return False
        return self._table.cluster_of(endpoint) != error.problem.active_cluster

    def _follow_replacement(self, endpoint: str) -> bool:
        """Returns True, once per call, if the mesh at `endpoint` has replaced the known one."""
        with self._session.directory.update() as table:
            table.forget_if_replaced(endpoint)
        if self._has_changed_mesh or table.is_excluded(endpoint):
            return False
        self._has_changed_mesh = True
        self._active = table.active if self._scope is Scope.ACTIVE else None
        return True

    def _follow_failover(self, endpoint: str) -> Step | None:
        """Returns the step to the new active cluster, if there is one and `endpoint` is not in it."""
        if self._scope is not Scope.ACTIVE or self._table.active == self._active:
            return None
        self._active = self._table.active
        return None if self._table.cluster_of(endpoint) == self._active else Step(self.start())

    def _search(self, failed: str) -> None:
        """Makes the next call start at another node, and probes the other clusters."""
        self._session.avoid(failed)
        if self._active:
            probe.start(self._session, skip=self._active)
