"""DNS lookups.

The system's resolver waits 5 s for a silent name server before it asks the next one, which is longer than a connect
timeout. A lookup therefore outlives its callers, and the last good addresses stand in for a slow or failed one.
"""

import logging
import math
import socket
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from ipaddress import ip_address
from time import monotonic
from typing import Any

from meshkit._errors import MeshError
from meshkit._tasks import Signal, in_thread
from meshkit._transport.failure import Failure, Outcome

# The result of a lookup is used without a new one for this many seconds.
_REUSE_FOR = 0.5
# The age of a running lookup at which callers take the last good addresses instead.
_SLOW_AFTER = 0.2
_NAMES_MAX = 1024
_log = logging.getLogger("meshkit")


@dataclass
class _Entry:
    addresses: tuple[str, ...] = ()
    """The result of the last lookup that succeeded."""
    running_since: float | None = None
    ended_at: float = -math.inf
    failure: str = ""
    has_warned: bool = False

    def problem(self, name: str) -> str:
        why = self.failure or ("" if self.running_since is None else "no answer from the name servers yet")
        return why and f"DNS cannot resolve {name}: {why}"


def _name(endpoint: str) -> str | None:
    """Returns the endpoint's host, unless it is an IP address."""
    host = endpoint.partition("://")[2].rpartition(":")[0]
    try:
        ip_address(host.strip("[]"))
    except ValueError:
        return host
    return None


class Resolver:
    """Resolves the names of endpoints, with at most one lookup per name at a time."""

    def __init__(self, spawn: Callable[[Coroutine[Any, Any, None]], None]) -> None:
        self._spawn = spawn
        self._names: dict[str, _Entry] = {}
        self._ended = Signal()

    async def resolve(self, endpoint: str, alternatives: Sequence[str], deadline: float, patience: float) -> None:
        """Waits for an address of `endpoint` until `deadline`, or for `patience` seconds if an alternative has one.

        The alternatives are looked up at the same time. A slow name server then delays a call only once, and their
        addresses are known if DNS fails later.
        """
        name, began = _name(endpoint), monotonic()
        if name is None:
            return
        entry = self._begin(name)
        others = [self._begin(other) if other else None for other in map(_name, alternatives)]
        while entry.running_since is not None:
            limit = began + patience if any(other is None or other.addresses for other in others) else math.inf
            limit = entry.running_since + _SLOW_AFTER if entry.addresses else limit
            if (left := min(limit, deadline) - monotonic()) <= 0:
                break
            await self._ended.wait(left)
        if entry.addresses and entry.problem(name) and not entry.has_warned:
            entry.has_warned = True
            _log.warning("%s; using its last known address", entry.problem(name))

    def addresses(self, endpoint: str) -> tuple[str, ...]:
        """Returns the last good addresses of a name, or none for an IP address. Raises Failure if a name has none."""
        if (name := _name(endpoint)) is None:
            return ()
        entry = self._begin(name)
        if entry.addresses:
            return entry.addresses
        hint = "check the name, and the name servers in /etc/resolv.conf; if they are only slow, raise the timeout"
        error = MeshError("unavailable", f"cannot connect to {endpoint}: {entry.problem(name)}", hint, retryable=True)
        raise Failure(error, Outcome.UNSENT)

    def stale_note(self, endpoint: str) -> str:
        """Returns a suffix for a connection error if the endpoint's addresses may be out of date."""
        name = _name(endpoint) or ""
        problem = self._names.get(name, _Entry()).problem(name)
        return problem and f" at its last known address ({problem})"

    def _begin(self, name: str) -> _Entry:
        """Returns the entry of `name`, and starts a lookup unless one is running or has just ended."""
        if len(self._names) >= _NAMES_MAX and name not in self._names:
            del self._names[next(iter(self._names))]
        entry = self._names.setdefault(name, _Entry())
        if entry.running_since is None and monotonic() - entry.ended_at >= _REUSE_FOR:
            entry.running_since = monotonic()
            self._spawn(self._look_up(name, entry))
        return entry

    async def _look_up(self, name: str, entry: _Entry) -> None:
        began = monotonic()
        try:
            found = await in_thread(lambda: socket.getaddrinfo(name, None, type=socket.SOCK_STREAM))
            entry.addresses, entry.failure = tuple(dict.fromkeys(str(item[4][0]) for item in found)), ""
            entry.has_warned &= monotonic() - began >= _SLOW_AFTER
        except (OSError, UnicodeError) as error:
            entry.failure = str(getattr(error, "strerror", None) or error).lower()
        finally:
            entry.running_since, entry.ended_at = None, monotonic()
            self._ended.notify()
