"""The state that the calls of one client share."""

from dataclasses import dataclass, field

from meshkit._context import Context, ContextLike
from meshkit._context.files import read_bytes
from meshkit._transport.credentials import Bearer, tls_credentials
from meshkit._transport.directory import Directory
from meshkit._transport.pool import Pool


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
    bearer: Bearer
    pinned: str | None = None
    """The only cluster that calls may go to."""
    recent: RecentEndpoints = field(default_factory=RecentEndpoints)

    @classmethod
    def open(cls, source: ContextLike) -> "Session":
        """Reads the context and its files. It does not connect."""
        context = source if isinstance(source, Context) else Context.load(source)
        ca = read_bytes(context.ca, "ca") if context.ca else b""
        pool = Pool(tls_credentials(context, ca))
        return cls(context, pool, Directory(context, ca), Bearer(context.token, context.token_file))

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
