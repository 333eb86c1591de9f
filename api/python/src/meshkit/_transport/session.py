"""The state that the calls of one client share."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from meshkit._context import Context, ContextLike
from meshkit._transport.credentials import Credentials
from meshkit._transport.directory import Directory
from meshkit._transport.pool import CONNECT_TIMEOUT, Pool
from meshkit._transport.tls import TlsFiles


@dataclass
class RecentEndpoints:
    """The endpoints at which the next calls start."""

    leader: str | None = None
    active: str | None = None
    """For reads of the active cluster, if the mesh has several."""
    other: str | None = None


@dataclass(frozen=True)
class Session:
    context: Context
    pool: Pool
    directory: Directory
    credentials: Credentials
    token: str | None = field(default=None, repr=False)
    """The `authorization` header that is sent instead of the context's."""
    pinned: str | None = None
    """The only cluster that calls may go to."""
    recent: RecentEndpoints = field(default_factory=RecentEndpoints)

    @classmethod
    def open(cls, source: ContextLike) -> "Session":
        """Reads the context and its files. It does not connect."""
        context = source if isinstance(source, Context) else Context.load(source)
        tls = TlsFiles(context)
        directory = Directory(context, tls.ca)
        return cls(context, Pool(tls), directory, Credentials(context, tls, directory))

    async def prepare(self, endpoint: str, alternatives: Sequence[str], deadline: float) -> None:
        """Looks `endpoint` up and reads the TLS files again, unless it is connected. Call it before each attempt."""
        self.credentials.check()
        if not self.pool.is_connected(endpoint):
            await self.pool.resolver.resolve(endpoint, alternatives, deadline, CONNECT_TIMEOUT)
            self.credentials.reload_tls()

    def avoid(self, endpoint: str) -> None:
        """Makes the next read start at the endpoint after this one."""
        table = self.directory.table
        others = table.endpoints_of(self.pinned) if self.pinned else table.all_endpoints()
        self.recent.active = rotated(table.active_endpoints(), endpoint)[0]
        self.recent.other = rotated(others, endpoint)[0]


def rotated(endpoints: list[str], last: str) -> list[str]:
    """Returns `endpoints`, beginning after `last`. The result is never empty."""
    start = endpoints.index(last) + 1 if last in endpoints else 0
    return endpoints[start:] + endpoints[:start] or [last]
