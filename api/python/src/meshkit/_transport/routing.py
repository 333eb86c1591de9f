"""The routing table, and the rules for accepting a newer one. No IO."""

from collections.abc import Iterable, Mapping
from itertools import chain

from meshkit import v1
from meshkit._context.endpoint import is_tls, trusted_endpoint
from meshkit._transport.nodes import Nodes

_CLUSTERS_MAX = 8
_ENDPOINTS_MAX = 16


def recency(routing: v1.Routing) -> tuple[int, int, bool, int]:
    """Returns the key that orders the tables of one mesh."""
    return routing.epoch, routing.turn, bool(routing.active), routing.revision


def _distinct(*groups: Iterable[str]) -> list[str]:
    return list(dict.fromkeys(chain(*groups)))


class RoutingTable:
    """Maps clusters to endpoints. If the mesh has one cluster, it holds only the list of nodes."""

    def __init__(self, configured: tuple[str, ...]) -> None:
        self.configured = configured
        self._forget()

    def _forget(self) -> None:
        self.routing: v1.Routing | None = None
        # The cluster that last responded at each configured endpoint, which may be a load balancer.
        self.placed: dict[str, str] = {}
        self._advertised: dict[str, list[str]] = {}
        # Endpoints that sent this mesh's table.
        self._confirmed: set[str] = set()
        # Endpoints that sent no table or another mesh's. Their cluster is not seeded yet, or was founded anew.
        self._foreign: set[str] = set()
        # The nodes of the cluster that was active when it sent them. They are not saved.
        self.nodes = Nodes()

    @property
    def epoch(self) -> int | None:
        return self.routing.epoch if self.routing else None

    @property
    def active(self) -> str | None:
        return (self.routing.active or None) if self.routing else None

    @property
    def root(self) -> str:
        return self.routing.root if self.routing else ""

    def restore(self, routing: v1.Routing, placed: Mapping[str, str]) -> bool:
        """Adopts a saved table. Returns False if it names no configured endpoint, and so may be another mesh's."""
        self._adopt(routing, not any(map(is_tls, self.configured)))
        self.placed = {endpoint: placed[endpoint] for endpoint in self.configured if endpoint in placed}
        if not any(map(self.cluster_of, self.configured)):
            self._forget()
        return self.routing is not None

    def learn(self, source: str, routing: v1.Routing) -> None:
        """Takes the table that `source` sent, unless it is older than the known one."""
        if self.root and self.root != routing.root:
            if not routing.root:
                return
            self.mark_foreign(source)
            # Only the configured endpoints define which mesh the caller means.
            if source not in self.configured or not self._is_replaced():
                return
            self._forget()
        self._foreign.discard(source)
        self.place(source, routing.answered_by)
        if self.routing is None or recency(routing) > recency(self.routing):
            self._adopt(routing, not is_tls(source))
        if self.cluster_of(source):
            self._confirmed.add(source)

    def learn_from_refusal(self, source: str, problem: v1.Problem) -> None:
        """Takes the active cluster from a `not_active` refusal of a later epoch."""
        is_newer = self.routing is None or problem.epoch > self.routing.epoch
        if not is_newer or self.is_excluded(source) or not problem.active_cluster or not problem.endpoints:
            return
        routing = v1.Routing(root=self.root, epoch=problem.epoch, active=problem.active_cluster)
        routing.clusters.add(id=routing.active, endpoints=problem.endpoints)
        if self.routing:
            routing.clusters.extend(other for other in self.routing.clusters if other.id != routing.active)
        self._adopt(routing, not is_tls(source))

    def learn_nodes(self, source: str, listed: v1.NodeEndpoints) -> None:
        """Takes the list of nodes that `source` sent, if it is the active cluster's."""
        if self._is_active(listed.cluster) and not self.is_excluded(source):
            self.nodes.learn(source, listed)

    def has_active_nodes(self) -> bool:
        """Returns False if another cluster has become active since `nodes` was sent."""
        return not self.nodes.cluster or self._is_active(self.nodes.cluster)

    def _is_active(self, cluster: str) -> bool:
        return self.routing is None or self.active == cluster

    def place(self, endpoint: str, cluster: str) -> None:
        if cluster and endpoint in self.configured and self.cluster_of(endpoint) != cluster:
            self.placed[endpoint] = cluster

    def mark_foreign(self, endpoint: str) -> None:
        if self.routing and self.is_listed(endpoint):
            self._foreign.add(endpoint)

    def forget_if_replaced(self, endpoint: str) -> None:
        if endpoint in self._foreign and self._is_replaced():
            self._forget()

    def _is_replaced(self) -> bool:
        """Returns True if every configured cluster has responded as foreign. A silent one still belongs to the mesh."""
        lost = {self.cluster_of(endpoint) for endpoint in self.configured if endpoint in self._foreign}
        return bool(lost) and set(map(self.cluster_of, self.configured)) - {None} <= lost

    def _adopt(self, routing: v1.Routing, allows_plain: bool) -> None:
        del routing.clusters[_CLUSTERS_MAX:]
        for cluster in routing.clusters:
            trusted = [endpoint for text in cluster.endpoints if (endpoint := trusted_endpoint(text, allows_plain))]
            cluster.endpoints[:] = trusted[:_ENDPOINTS_MAX]
        self._advertised = {cluster.id: list(cluster.endpoints) for cluster in routing.clusters}
        self.routing = routing
        self._confirmed.intersection_update(self.all_endpoints())
        self._foreign.intersection_update(self.all_endpoints())

    def is_listed(self, endpoint: str) -> bool:
        return endpoint in self.configured or self.cluster_of(endpoint) is not None or endpoint in self.nodes

    def is_excluded(self, endpoint: str) -> bool:
        """Returns True if `endpoint` is foreign and must not stand in for the active cluster."""
        return bool(self.root) and endpoint in self._foreign and not self._is_replaced()

    def _is_unplaced(self, endpoint: str) -> bool:
        return self.cluster_of(endpoint) is None or endpoint in self._foreign

    def version_for(self, endpoint: str) -> int:
        """Returns the version to send. 0 asks for the table, which also names the endpoint's cluster."""
        is_confirmed = endpoint in self._confirmed and not self._is_unplaced(endpoint)
        return self.routing.version if self.routing and is_confirmed else 0

    def cluster_ids(self) -> list[str]:
        return sorted({*self._advertised, *self.placed.values()})

    def cluster_of(self, endpoint: str) -> str | None:
        advertising = (cluster for cluster, endpoints in self._advertised.items() if endpoint in endpoints)
        return self.placed.get(endpoint) or next(advertising, None)

    def endpoints_of(self, cluster: str) -> list[str]:
        candidates = _distinct(self.configured, self._advertised.get(cluster, ()))
        return [endpoint for endpoint in candidates if self.cluster_of(endpoint) == cluster]

    def active_endpoints(self) -> list[str]:
        """Returns the endpoints of the active cluster, then the configured ones whose cluster is unknown."""
        known = self.endpoints_of(self.active) if self.active else []
        others = filter(self._is_unplaced, self.configured) if known else self.all_endpoints()
        return _distinct(known, (other for other in others if not self.is_excluded(other)))

    def home_endpoints(self, is_strict: bool) -> list[str]:
        """Returns the configured endpoints, except those known to be in another cluster than the first.

        If the first one's cluster is unknown, the next known cluster stands in for it, unless `is_strict`.
        """
        deciding = self.configured[:1] if is_strict else self.configured
        home = next(filter(None, map(self.cluster_of, deciding)), None)
        return [one for one in self.configured if len(self._advertised) < 2 or self.cluster_of(one) in (None, home)]

    def known_endpoints(self) -> list[str]:
        """Returns the voters that have responded, then the active cluster's other endpoints, then all others."""
        voters = self.nodes.reached_voters() if self.has_active_nodes() else []
        return _distinct(voters, self.active_endpoints(), self.all_endpoints())

    def all_endpoints(self) -> list[str]:
        return _distinct(self.configured, self._advertised.get(self.active or "", ()), *self._advertised.values())
