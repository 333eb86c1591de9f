"""The nodes that a cluster advertises, and the ones that this client prefers. No IO.

A client may be unable to reach an advertised address. So a watch moves to a node only after a probe has reached it.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from random import Random, SystemRandom
from time import monotonic

from meshkit import v1
from meshkit._clock import Clock
from meshkit._context.endpoint import is_tls, trusted_endpoint

_NODES_MAX = 64
# All times are in seconds. A node that has been up for the longest backoff starts with a short one again.
_BACKOFF_FIRST = 1.0
_BACKOFF_MAX = 30.0
# The longest backoff if no node of that kind was ever reached, as from another network.
_BACKOFF_UNREACHED_MAX = 600.0
# The longest interval between requests on a standby connection. By default a node closes it after 300 s.
_KEEP_ALIVE = 240.0
# The longest interval at which a router of a small mesh asks for the list again.
_REFRESH = 20.0
# The shortest interval at which changes of the mesh make a router ask for the list again.
_RECHECK_EVERY = 0.5
# All routers see a change at once, so they spread those requests over this many times the spread of background work.
_RECHECK_SPREADS = 4
# Background work is spread over this many times the spread of retries.
_BACKGROUND_SPREADS = 12
_SPREAD_MAX = 10.0
# A lower spread is ignored for this long. A node that has just restarted has few connections, but gets many.
_SPREAD_HOLD = 60.0
# If this many read-only nodes are down, the others may be too. A router then asks the voters before untried ones.
_DOWN_MAX = 2


class Role(Enum):
    PEER = auto()
    """Stays connected to all voters, and watches one of them."""
    ROUTER = auto()
    """Watches a read-only node, if it reaches one."""


@dataclass
class _Node:
    endpoint: str
    used_by: Role
    rank: float
    """A random number. Each client prefers its lowest, so clients spread evenly, and a new node takes only its share."""
    up_since: float | None = None
    is_down: bool = False
    was_reached: bool = False
    failures: int = 0
    probe_at: float | None = None

    @property
    def is_up(self) -> bool:
        return self.up_since is not None


class Nodes:
    """The voters and read-only nodes of one cluster."""

    def __init__(self, random: Random | None = None, clock: Clock = monotonic) -> None:
        self.cluster = ""
        self.spread = 0.0
        """The time over which the clients of a node spread their retries. It is zero in a small mesh."""
        self._random = random or SystemRandom()
        self._clock = clock
        self._nodes: list[_Node] = []
        self._spread_at = -math.inf
        self._refresh_at: float | None = None
        self._refreshed_at = -math.inf
        self._is_recheck_due = False

    def __contains__(self, endpoint: str) -> bool:
        return any(node.endpoint == endpoint for node in self._nodes)

    def learn(self, source: str, listed: v1.NodeEndpoints) -> None:
        """Takes the list that `source` sent. Only a ready node sends one, so `source` counts as up."""
        known = {(node.endpoint, node.used_by): node for node in self._nodes}
        self.cluster, self._nodes = listed.cluster, []
        for role, texts in ((Role.PEER, listed.voters), (Role.ROUTER, listed.read_only)):
            trusted = [endpoint for text in texts if (endpoint := trusted_endpoint(text, not is_tls(source)))]
            for endpoint in trusted[:_NODES_MAX]:
                # A new peer needs its other connections before the leader fails.
                probe_at = self._clock() if role is Role.PEER and not known else None
                node = known.get((endpoint, role)) or _Node(endpoint, role, self._random.random(), probe_at=probe_at)
                self._nodes.append(node)
        self._nodes.sort(key=lambda node: node.rank)
        for node in self._nodes:
            if node.endpoint == source and not node.is_up:
                node.up_since, node.is_down, node.was_reached = self._clock(), False, True
                node.probe_at = self._after(_KEEP_ALIVE)

    def set_spread(self, spread: float) -> None:
        """Records the spread of a response; zero if it named none."""
        spread = min(max(spread, 0.0), _SPREAD_MAX)
        if spread >= self.spread or self._clock() - self._spread_at >= _SPREAD_HOLD:
            self.spread, self._spread_at = spread, self._clock()

    @property
    def background_spread(self) -> float:
        """The time over which the clients of a node spread work that can wait."""
        return self.spread * _BACKGROUND_SPREADS

    def preferred(self, role: Role, is_connected: Callable[[str], bool]) -> list[str]:
        """Returns the nodes that a call tries before the configured endpoints, best first."""
        nodes = self._of(role)
        chosen = [node for node in nodes if node.is_up and (role is Role.ROUTER or is_connected(node.endpoint))]
        # A router that has reached one read-only node probably reaches the next, and need not burden a voter.
        has_reached = role is Role.ROUTER and any(node.was_reached for node in nodes)
        if has_reached and sum(node.is_down for node in nodes) < _DOWN_MAX:
            chosen += [node for node in nodes if not (node.is_up or node.is_down)]
        return [node.endpoint for node in chosen]

    def live_voters(self) -> list[str]:
        return [node.endpoint for node in self._of(Role.PEER) if node.is_up]

    def reached_voters(self) -> list[str]:
        """Returns the voters that have responded at some time."""
        return [node.endpoint for node in self._of(Role.PEER) if node.was_reached]

    def is_majority(self, voters: int) -> bool:
        """Returns True if this many voters are a majority. One of them then knows the leader, if there is one."""
        return voters * 2 > len(self._of(Role.PEER))

    def better(self, role: Role, current: str) -> str | None:
        """Returns the node to which a watch at `current` should move."""
        best = next((node for node in self._of(role) if not node.is_down), None)
        return best.endpoint if best and best.is_up and best.endpoint != current else None

    def mark_down(self, endpoint: str) -> None:
        """Avoids a node until a probe reaches it again."""
        for node in self._nodes:
            if node.endpoint == endpoint and not node.is_down:
                self._back_off(node)

    def begin_probes(self, role: Role, current: str | None, is_connected: Callable[[str], bool]) -> list[str]:
        """Returns the endpoints to probe now, and schedules their next probes. `current` serves the client's watch.

        A node that is not up counts as down until it responds with its list.
        """
        due = self.begin_voter_probes(is_connected) if role is Role.PEER else self._begin_read_only_probe()
        # A peer's probes of the voters bring the list anyway.
        if current and (role is Role.ROUTER or not self._nodes):
            if self._refresh_at is not None and self._refresh_at <= self._clock():
                due.append(current)
                self._refresh_at = None
                self._refreshed_at = self._clock()
                self._is_recheck_due = False
            if self._refresh_at is None:
                self._refresh_at = self._after(_REFRESH) + self._background_delay()
        return due

    def recheck(self) -> None:
        """Makes a router ask for the list again soon, because the mesh has a new revision.

        Each change of the nodes makes a revision. Without this, all of them could be replaced between two refreshes.
        """
        if self._nodes and self._refresh_at is not None and not self._is_recheck_due:
            self._is_recheck_due = True
            earliest = max(self._clock(), self._refreshed_at + _RECHECK_EVERY)
            self._refresh_at = min(self._refresh_at, earliest + self._background_delay() * _RECHECK_SPREADS)

    def begin_voter_probes(self, is_connected: Callable[[str], bool]) -> list[str]:
        due = []
        for node in self._of(Role.PEER):
            if node.probe_at is None:
                node.probe_at = self._clock() + self._background_delay()
            if node.is_up and not is_connected(node.endpoint):
                self._back_off(node)
            elif node.probe_at <= self._clock():
                due.append(node.endpoint)
                if node.is_up:
                    node.probe_at = self._after(_KEEP_ALIVE)
                else:
                    self._back_off(node)
        return due

    def _begin_read_only_probe(self) -> list[str]:
        """Returns the best read-only node that is not backing off, unless it is up. A router needs one connection."""
        for node in self._of(Role.ROUTER):
            if node.is_up:
                break
            if node.probe_at is None or node.probe_at <= self._clock():
                self._back_off(node)
                return [node.endpoint]
        return []

    def _back_off(self, node: _Node) -> None:
        was_reached = any(other.was_reached for other in self._of(node.used_by))
        if node.up_since is not None and self._clock() - node.up_since >= _BACKOFF_MAX:
            node.failures = 0
        longest = _BACKOFF_MAX if was_reached else _BACKOFF_UNREACHED_MAX
        backoff = min(_BACKOFF_FIRST * (1 << min(node.failures, 10)), longest)
        node.up_since, node.is_down, node.failures = None, True, node.failures + 1
        node.probe_at = self._after(backoff) + self._background_delay()

    def _of(self, role: Role) -> list[_Node]:
        return [node for node in self._nodes if node.used_by is role]

    def _after(self, longest: float) -> float:
        return self._clock() + self._random.uniform(longest / 2, longest)

    def _background_delay(self) -> float:
        return self._random.uniform(0, self.background_spread)
