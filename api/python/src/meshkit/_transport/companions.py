"""Lets a router follow the mesh for as long as a peer of its process does.

A peer has two things that a router lacks: a secret that outlives the service's credential, and heartbeats that find the
leader and prove that the mesh is there. The peers and routers that have equal contexts are *companions*, and share
both. In return, each heartbeat reports a router that is stuck.

Companions may run on different event loops. So each change here is one assignment, and a collection is read as a copy.
"""

import math
import threading
from collections.abc import Callable
from time import monotonic
from weakref import WeakValueDictionary

from meshkit._clock import LEASE_CLOCK
from meshkit._context import Context

# A refused secret is not sent again for this long, because the mesh audits the refusal.
_SECRET_RETRY_S = 60


class Streak:
    """A period in which the mesh has responded without a gap."""

    def __init__(self) -> None:
        self._period = (-math.inf, -math.inf)

    def extend(self, gap_max: float) -> None:
        """Records a response. The period ends unless the next one comes within `gap_max` seconds."""
        now = LEASE_CLOCK()
        since, until = self._period
        self._period = (since if now <= until else now, now + gap_max)

    def end(self) -> None:
        self._period = (-math.inf, -math.inf)

    def length_after(self, start: float) -> float:
        """Returns the seconds of the current period that have passed since `start`; 0 if there is no such period."""
        now = LEASE_CLOCK()
        since, until = self._period
        return now - max(since, start) if now <= until else 0


class Companions:
    def __init__(self) -> None:
        self.heartbeats = Streak()
        self.leader: str | None = None
        """The node that last served a peer as the leader. A redirect may name it before any list of nodes does."""
        self.peers: dict[object, tuple[str, str]] = {}
        """The service of each joined peer, and the `authorization` header with its secret."""
        self.routers: set[Callable[[], str | None]] = set()
        """A function for each open router, which returns the reason why it is stuck."""

    @staticmethod
    def of(context: Context) -> "Companions":
        with _lock:
            return _by_context.setdefault(context, Companions())

    def stuck_router(self) -> str | None:
        return next(filter(None, (stuck() for stuck in self.routers.copy())), None)


_by_context = WeakValueDictionary[Context, Companions]()
_lock = threading.Lock()


class BorrowedSecret:
    """A peer's secret that a router sends from a refusal of the context's credential until a refusal of the secret."""

    def __init__(self, companions: Companions, namespace: str) -> None:
        self.header: str | None = None
        self._companions = companions
        self._namespace = namespace
        self._retry_at: dict[str, float] = {}

    def borrow(self) -> bool:
        """Returns false if no peer has a secret that is worth an attempt."""
        self._retry_at = {header: at for header, at in self._retry_at.items() if monotonic() < at}
        # Most namespaces have the name of their service.
        peers = sorted(self._companions.peers.copy().values(), key=lambda peer: peer[0] != self._namespace)
        self.header = next((header for _, header in peers if header not in self._retry_at), None)
        return self.header is not None

    def has_lent(self, sent: str) -> bool:
        """Several calls may have sent the secret before the first of them was refused."""
        return sent == self.header or sent in self._retry_at

    def on_refused(self, sent: str) -> None:
        self._retry_at[sent] = monotonic() + _SECRET_RETRY_S
        if sent == self.header:
            self.header = None
