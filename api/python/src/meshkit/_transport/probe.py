"""Probes: small requests that find a live node and fetch its routing table."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from time import monotonic

from google.protobuf.message import Message

from meshkit import v1
from meshkit._errors import MeshError
from meshkit._tasks import cancel
from meshkit._transport.attempt import Attempt
from meshkit._transport.directory import Probe
from meshkit._transport.failure import Failure
from meshkit._transport.nodes import Role
from meshkit._transport.pool import CONNECT_TIMEOUT
from meshkit._transport.renewal import Renewal
from meshkit._transport.rpc import M, Options, Rpc
from meshkit._transport.session import Session

# The head start of each endpoint over the next one, in seconds.
_STAGGER = 0.15
_INTERVAL = 1.0
# The interval between probes of a leader that this client reaches only through a follower, without the spread.
_SILENT_LEADER_INTERVAL = 2.0
# The wait for DNS outlasts one silent name server, and ends before a call's default timeout.
_LOOKUP_TIMEOUT = 8.0
_CAN_I = Rpc("/meshkit.v1.AuthService/CanI", v1.CanIRequest, v1.CanIResponse, is_probe=True)
_GET_STATUS = Rpc("/meshkit.v1.ClusterService/GetStatus", v1.GetStatusRequest, v1.Status, is_probe=True)


def start(session: Session, *, skip: str | None = None, after_success: float = _INTERVAL) -> None:
    """Probes the clusters that are due. It runs in the background, so a short call finds the way for the next one."""
    directory = session.directory
    directory.probes = {cluster: directory.probes.get(cluster, Probe()) for cluster in directory.table.cluster_ids()}
    for cluster, probe in directory.probes.items():
        is_due = monotonic() - probe.started >= (after_success if probe.reached else _INTERVAL)
        if cluster != skip and is_due and not probe.is_running:
            probe.started, probe.is_running = monotonic(), True
            session.pool.spawn(_probe_cluster(session, cluster, probe))


def start_for_nodes(session: Session, current: str | None = None) -> None:
    """Probes the nodes that are due, in the background. A probe also opens and authenticates the connection."""
    if role := session.choosing_role():
        for endpoint in session.directory.table.nodes.begin_probes(role, current, session.pool.is_connected):
            session.pool.spawn(_probe_node(session, endpoint))


def start_for_voters(session: Session) -> None:
    """Looks for a voter that a router can reach, after all its other nodes have failed. A peer always knows those."""
    if session.choosing_role() is Role.ROUTER:
        for endpoint in session.directory.table.nodes.begin_voter_probes(session.pool.is_connected):
            session.pool.spawn(_probe_node(session, endpoint))


def start_for_silent_leader(session: Session, leader: str) -> None:
    """Probes a silent leader in the background, if that is due. Its response ends the detour through a follower."""
    interval = _SILENT_LEADER_INTERVAL + session.directory.table.nodes.spread
    if session.directory.silences.begin_probe(leader, interval):
        session.pool.spawn(_probe_node(session, leader))


async def _probe_node(session: Session, endpoint: str) -> None:
    with suppress(MeshError):
        if await first_live(session, [endpoint]):
            session.directory.silences.end(endpoint)


async def _probe_cluster(session: Session, cluster: str, probe: Probe) -> None:
    endpoints = session.directory.table.endpoints_of(cluster)
    # Spreads the load, and gets past a node that is cut off from its cluster.
    random.SystemRandom().shuffle(endpoints)
    with suppress(MeshError):
        probe.reached = await first_live(session, endpoints) is not None
    probe.is_running = False
    session.directory.changed.notify()


async def first_live(session: Session, endpoints: list[str]) -> str | None:
    """Returns the first endpoint that responds and accepts a credential of the client.

    A node sends its routing table only to a caller that it accepts. A failover or a restore may have lost a peer's
    secret, so the probe falls back to the context's credential.
    """

    async def is_live(endpoint: str, caller: Session = session) -> bool:
        try:
            await _send(caller, endpoint, _CAN_I, v1.CanIRequest(what="mesh.read"))
        except Failure as failure:
            if failure.is_refused_credential:
                return caller.token is not None and await is_live(endpoint, replace(caller, token=None))
            return failure.error.problem is not None
        return True

    return await _race(endpoints, is_live)


async def locate(session: Session, cluster: str) -> None:
    """Asks the known endpoints until one is in `cluster` or names its endpoints. Raises MeshError if none does."""
    table = session.directory.table
    errors = []

    async def knows_cluster(endpoint: str) -> bool:
        try:
            status = await _send(session, endpoint, _GET_STATUS, v1.GetStatusRequest())
            # A cluster that is alone or not seeded yet sends no table, but its status names it.
            with session.directory.update():
                table.place(endpoint, status.cluster)
        except Failure as failure:
            errors.append(failure.error)
        return bool(table.endpoints_of(cluster))

    endpoints = table.all_endpoints()
    if table.endpoints_of(cluster) or await _race(endpoints, knows_cluster):
        return
    if len(errors) == len(endpoints):
        raise next((error for error in errors if error.problem), errors[0])
    detail = f"cannot find an endpoint of cluster {cluster}: the known clusters are {', '.join(table.cluster_ids())}"
    raise MeshError("not_found", detail, "see `mesh replication status`")


async def _race(endpoints: list[str], test: Callable[[str], Awaitable[bool]]) -> str | None:
    async def run(place: int, endpoint: str) -> str | None:
        await asyncio.sleep(_STAGGER * place)
        return endpoint if await test(endpoint) else None

    tasks = [asyncio.create_task(run(place, endpoint)) for place, endpoint in enumerate(endpoints)]
    try:
        for task in asyncio.as_completed(tasks):
            if winner := await task:
                return winner
        return None
    finally:
        await cancel(*tasks)


async def _send(session: Session, endpoint: str, rpc: Rpc[M], request: Message) -> M:
    renewal = Renewal(session)
    while True:
        await session.prepare(endpoint, (), monotonic() + _LOOKUP_TIMEOUT)
        attempt = Attempt(session, endpoint, rpc, Options(consistency="local"))
        try:
            await attempt.send(request, monotonic() + CONNECT_TIMEOUT)
            return attempt.response
        except Failure as failure:
            if not renewal.should_retry(endpoint, failure):
                raise
        finally:
            await attempt.close()
