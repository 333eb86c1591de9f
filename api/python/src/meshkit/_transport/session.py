"""The state that the calls of one client share."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from time import monotonic

from meshkit._backoff import up_to
from meshkit._context import Context, ContextLike
from meshkit._transport.companions import BorrowedSecret, Companions
from meshkit._transport.credentials import Credentials
from meshkit._transport.directory import Directory
from meshkit._transport.nodes import Role
from meshkit._transport.pool import CONNECT_TIMEOUT, Pool
from meshkit._transport.tls import TlsFiles

# A peer pauses for at most this part of its remaining lease, so that several attempts fit into it.
_LEASE_PARTS = 4


@dataclass
class Lease:
    """The end of a peer's lease, which limits its pauses."""

    end: float = 0.0


@dataclass
class RecentEndpoints:
    """The endpoints at which the next calls start."""

    leader: str | None = None
    """The leader, or the follower that forwarded to it."""
    active: str | None = None
    """For reads of the active cluster, if the mesh has several."""
    other: str | None = None
    stream: str | None = None
    """The node of the last attempt to open a stream."""


@dataclass(frozen=True)
class Session:
    context: Context
    pool: Pool
    directory: Directory
    credentials: Credentials
    companions: Companions
    token: str | None = field(default=None, repr=False)
    """The `authorization` header that is sent instead of the context's."""
    pinned: str | None = None
    """The only cluster that calls may go to."""
    recent: RecentEndpoints = field(default_factory=RecentEndpoints)
    role: Role | None = None
    """Set for a peer or a router. A mesh has thousands of them, so they choose their nodes and spread their retries."""
    lease: Lease = field(default_factory=Lease)
    borrowed: BorrowedSecret | None = None
    """Set for a router."""

    @classmethod
    def open(cls, source: ContextLike) -> "Session":
        """Reads the context and its files. It does not connect."""
        context = source if isinstance(source, Context) else Context.load(source)
        tls = TlsFiles(context)
        directory = Directory(context, tls.ca)
        return cls(context, Pool(tls), directory, Credentials(context, tls, directory), Companions.of(context))

    def authorization(self) -> str | None:
        """Returns the header that the next attempt sends."""
        return self.token or (self.borrowed and self.borrowed.header) or self.credentials.token.header

    async def prepare(self, endpoint: str, alternatives: Sequence[str], deadline: float) -> None:
        """Looks `endpoint` up and reads the TLS files again, unless it is connected. Call it before each attempt."""
        self.credentials.check()
        if not self.pool.is_connected(endpoint):
            await self.pool.resolver.resolve(endpoint, alternatives, deadline, CONNECT_TIMEOUT)
            self.credentials.reload_tls()

    def spread(self) -> float:
        """Returns the time over which this client spreads a retry. It is zero in a small mesh, and without a role."""
        spread, lease_left = self.directory.table.nodes.spread, self.lease.end - monotonic()
        return min(spread, lease_left / _LEASE_PARTS) if lease_left > 0 else spread

    def reopen_delay(self) -> float:
        """Returns the random time that is added to the delay before a watch is opened again."""
        return up_to(self.reopen_delay_max())

    def reopen_delay_max(self) -> float:
        # A router needs a handshake too, and has no lease that could end meanwhile.
        return self.spread() * (2 if self.role is Role.ROUTER else 1)

    def choosing_role(self) -> Role | None:
        """Returns the role, unless the known nodes are not the active cluster's."""
        return self.role if self.directory.table.has_active_nodes() else None

    def preferred_nodes(self) -> tuple[list[str], bool]:
        """Returns the nodes that a call to the active cluster tries first, and True if it needs no others."""
        role, nodes = self.choosing_role(), self.directory.table.nodes
        preferred = nodes.preferred(role, self.pool.is_connected) if role else []
        return preferred, role is Role.PEER and nodes.is_majority(len(preferred))

    def spare_nodes(self) -> list[str]:
        """Returns further nodes of the active cluster that have responded. The configured ones may all be gone."""
        table = self.directory.table
        spares = table.nodes.live_voters() if self.choosing_role() is Role.ROUTER else []
        leader = self.companions.leader
        if leader and table.cluster_of(leader) in (None, table.active):
            spares.append(leader)
        return spares

    def avoid(self, endpoint: str) -> None:
        """Makes the next read start at the endpoint after this one."""
        table = self.directory.table
        others = table.endpoints_of(self.pinned) if self.pinned else table.all_endpoints()
        self.recent.active = rotated(table.active_endpoints(), endpoint)[0]
        self.recent.other = rotated(others, endpoint)[0]

    def avoid_last_stream(self) -> None:
        """Avoids the node of a stream that was given up before its own timeout."""
        if endpoint := self.recent.stream:
            self.avoid(endpoint)
            self.directory.table.nodes.mark_down(endpoint)


def rotated(endpoints: list[str], last: str) -> list[str]:
    """Returns `endpoints`, beginning after `last`. The result is never empty."""
    start = endpoints.index(last) + 1 if last in endpoints else 0
    return endpoints[start:] + endpoints[:start] or [last]
