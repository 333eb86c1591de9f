"""Reports and logs the loss of the lease, with its cause."""

from __future__ import annotations

import logging

from meshkit._clock import Clock
from meshkit._member.obstacles import LEASE, Obstacles
from meshkit._member.reconciler import Gate

_log = logging.getLogger("meshkit")


class LeaseMonitor:
    def __init__(self, clock: Clock, obstacles: Obstacles) -> None:
        self.renewal_failure = ""
        """The reason why the last heartbeat brought no lease."""
        self._clock, self._obstacles = clock, obstacles
        self._gate = Gate()
        self._until: float | None = None

    def update(self, peer: str, gate: Gate, until: float) -> None:
        """A loss counts from the expiry, even if the process was paused then."""
        now, before = self._clock(), self._until
        self._gate, self._until = gate, until if gate.is_confirmed else None
        if before is not None and (before <= now or not (gate.is_confirmed or gate.leaving)):
            _log.warning("peer %s lost its lease: exclusive shards stop until it is renewed: %s", peer, self._cause())
            self._obstacles.begin(LEASE, self._cause(), before)
        if gate.is_confirmed and (since := self._obstacles.since(LEASE)) is not None:
            _log.warning("peer %s regained its lease after %.1f s", peer, now - since)
            self._obstacles.end(LEASE)

    def describe_lack(self) -> str | None:
        """Returns the end of a sentence about the peer, or None if it has a lease or is leaving."""
        since = self._obstacles.since(LEASE) if self._until is None else self._until
        if since is None:
            return None if self._gate.leaving else f"has no lease yet: {self._cause()}"
        age = self._clock() - since
        return f"lost its lease {age:.0f} s ago: {self._cause()}" if age >= 0 else None

    def _cause(self) -> str:
        if self.renewal_failure:
            return self.renewal_failure
        if self._gate.lease_epoch != self._gate.epoch:
            return "the mesh has begun a new epoch or history"
        if self._gate.lease_valid and not self._gate.is_open:
            return "the peer's view of its shards is behind the leader's"
        return "the process was paused, or a heartbeat took too long"
