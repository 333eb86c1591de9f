//! The routing table, and the rules for accepting a newer one. No IO.

use std::collections::{BTreeMap, BTreeSet};

use proto::v1::{NodeEndpoints, Problem, Routing, routing};

use super::nodes::Nodes;
use crate::{Endpoint, Entropy};

const CLUSTERS_MAX: usize = 8;
/// Maximum number of advertised endpoints that are kept per cluster.
const ENDPOINTS_MAX: usize = 16;

/// The part of a table that outlives the process.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Saved {
    #[prost(message, required, tag = "1")]
    pub(super) routing: Routing,
    /// Maps configured endpoints to their clusters.
    #[prost(btree_map = "string, string", tag = "2")]
    placed: BTreeMap<String, String>,
}

/// Maps clusters to endpoints. If the mesh has one cluster, it holds only the list of nodes.
#[derive(Default)]
pub(crate) struct Table {
    configured: Vec<Endpoint>,
    routing: Option<Routing>,
    /// The usable endpoints of `routing`.
    advertised: BTreeMap<String, Vec<Endpoint>>,
    /// The cluster that last responded at a configured endpoint, which may be a load balancer.
    configured_clusters: BTreeMap<Endpoint, String>,
    /// Endpoints that sent this mesh's table.
    confirmed: BTreeSet<Endpoint>,
    /// Endpoints that sent no table or another mesh's. Their cluster is not seeded yet, or was bootstrapped again.
    foreign: BTreeSet<Endpoint>,
    /// The nodes of the cluster that was active when it sent them. They are not saved.
    pub(crate) nodes: Nodes,
}

/// Returns the key that orders the tables of one mesh.
pub(super) fn recency(routing: &Routing) -> (u64, u32, bool, u64) {
    (
        routing.epoch,
        routing.turn,
        !routing.active.is_empty(),
        routing.revision,
    )
}

impl Table {
    pub(super) fn new(configured: Vec<Endpoint>) -> Self {
        Self {
            configured,
            ..Self::default()
        }
    }

    /// Adopts a saved table. Returns false if it names none of the configured endpoints, and so may be another mesh's.
    pub(super) fn restore(&mut self, saved: Saved) -> bool {
        self.adopt(saved.routing, self.configured.iter().all(Endpoint::is_plain_loopback));
        for endpoint in &self.configured {
            if let Some(cluster) = saved.placed.get(&endpoint.to_string()) {
                self.configured_clusters.insert(endpoint.clone(), cluster.clone());
            }
        }
        let is_related = self.configured.iter().any(|known| self.cluster_of(known).is_some());
        if !is_related {
            self.forget();
        }
        is_related
    }

    pub(super) fn to_saved(&self) -> Option<Saved> {
        let placed = self
            .configured_clusters
            .iter()
            .map(|(endpoint, id)| (endpoint.to_string(), id.clone()));
        Some(Saved {
            routing: self.routing.clone()?,
            placed: placed.collect(),
        })
    }

    /// Merges the table that `from` sent, unless it is older than the known one. Returns true if anything changed.
    pub(crate) fn merge(&mut self, from: &Endpoint, routing: Routing) -> bool {
        let is_other_mesh = |known: &Routing| known.root != routing.root && !known.root.is_empty();
        if self.routing.as_ref().is_some_and(is_other_mesh) {
            if routing.root.is_empty() {
                return false;
            }
            let is_new = self.mark_foreign(from);
            // Only the configured endpoints define which mesh the caller means.
            if !self.configured.contains(from) || !self.is_replaced() {
                return is_new;
            }
            self.forget();
        }
        self.foreign.remove(from);
        let is_newly_mapped = self.set_cluster(from, &routing.answered_by);
        let is_newer = self
            .routing
            .as_ref()
            .is_none_or(|known| recency(&routing) > recency(known));
        if is_newer {
            self.adopt(routing, from.is_plain_loopback());
        }
        if self.cluster_of(from).is_some() {
            self.confirmed.insert(from.clone());
        }
        is_newer || is_newly_mapped
    }

    /// Updates the active cluster from a `not_active` error of a later epoch. Returns true if anything changed.
    pub(crate) fn merge_not_active(&mut self, from: &Endpoint, problem: &Problem) -> bool {
        let is_newer = self.routing.as_ref().is_none_or(|known| problem.epoch > known.epoch);
        if !is_newer || self.is_excluded(from) || problem.active_cluster.is_empty() || problem.endpoints.is_empty() {
            return false;
        }
        let known = self.routing.take().unwrap_or_default();
        let mut clusters = vec![routing::Cluster {
            id: problem.active_cluster.clone(),
            endpoints: problem.endpoints.clone(),
        }];
        clusters.extend(
            known
                .clusters
                .into_iter()
                .filter(|other| other.id != problem.active_cluster),
        );
        let routing = Routing {
            root: known.root,
            epoch: problem.epoch,
            active: problem.active_cluster.clone(),
            clusters,
            ..Routing::default()
        };
        self.adopt(routing, from.is_plain_loopback());
        true
    }

    /// Takes the list of nodes that `from` sent, if it is the active cluster's.
    pub(crate) fn merge_nodes(&mut self, from: &Endpoint, list: NodeEndpoints, entropy: &dyn Entropy) {
        if self.is_active(&list.cluster) && !self.is_excluded(from) {
            self.nodes.learn(from, list, entropy);
        }
    }

    /// Returns the list of nodes, unless another cluster has become active since.
    pub(crate) fn active_nodes(&mut self) -> Option<&mut Nodes> {
        (self.nodes.cluster.is_empty() || self.is_active(&self.nodes.cluster)).then_some(&mut self.nodes)
    }

    fn is_active(&self, cluster: &str) -> bool {
        !self.is_known() || self.active() == Some(cluster)
    }

    /// Records the cluster behind a configured endpoint. Returns true if that is new.
    pub(crate) fn set_cluster(&mut self, endpoint: &Endpoint, cluster: &str) -> bool {
        let is_new =
            !cluster.is_empty() && self.configured.contains(endpoint) && self.cluster_of(endpoint) != Some(cluster);
        if is_new {
            self.configured_clusters.insert(endpoint.clone(), cluster.to_owned());
        }
        is_new
    }

    /// Records that `from` was asked for this mesh's table and did not send it. Returns true if that is new.
    pub(crate) fn mark_foreign(&mut self, from: &Endpoint) -> bool {
        self.routing.is_some() && self.is_listed(from) && self.foreign.insert(from.clone())
    }

    fn is_listed(&self, endpoint: &Endpoint) -> bool {
        self.configured.contains(endpoint) || self.cluster_of(endpoint).is_some() || self.nodes.contains(endpoint)
    }

    /// Drops the table if `endpoint` acted as the active cluster of a mesh that replaced this one. Returns true if so.
    pub(crate) fn forget_if_replaced(&mut self, endpoint: &Endpoint) -> bool {
        let is_replaced = self.foreign.contains(endpoint) && self.is_replaced();
        if is_replaced {
            self.forget();
        }
        is_replaced
    }

    /// Returns true if every cluster with a configured endpoint has responded as foreign. A cluster that has not
    /// responded still counts as part of the mesh.
    fn is_replaced(&self) -> bool {
        let foreign = self
            .configured
            .iter()
            .filter(|endpoint| self.foreign.contains(endpoint));
        let lost: Vec<_> = foreign.map(|endpoint| self.cluster_of(endpoint)).collect();
        let mut clusters = self.configured.iter().filter_map(|endpoint| self.cluster_of(endpoint));
        !lost.is_empty() && clusters.all(|id| lost.contains(&Some(id)))
    }

    /// Returns true if `endpoint` is foreign and must not receive calls for the active cluster.
    pub(crate) fn is_excluded(&self, endpoint: &Endpoint) -> bool {
        // A table that was built from a refusal does not identify its mesh.
        let has_root = self.routing.as_ref().is_some_and(|known| !known.root.is_empty());
        has_root && self.foreign.contains(endpoint) && !self.is_replaced()
    }

    fn forget(&mut self) {
        *self = Self::new(std::mem::take(&mut self.configured));
    }

    fn adopt(&mut self, mut routing: Routing, allows_plain: bool) {
        routing.clusters.truncate(CLUSTERS_MAX);
        self.advertised.clear();
        for cluster in &mut routing.clusters {
            let parsed = cluster
                .endpoints
                .iter()
                .filter_map(|text| text.parse::<Endpoint>().ok());
            // Drop plaintext endpoints, so that a table cannot make the client send its token without TLS.
            let usable = parsed.filter(|endpoint| endpoint.is_tls() || allows_plain);
            let endpoints: Vec<Endpoint> = usable.take(ENDPOINTS_MAX).collect();
            cluster.endpoints = endpoints.iter().map(Endpoint::to_string).collect();
            self.advertised.insert(cluster.id.clone(), endpoints);
        }
        self.routing = Some(routing);
        let listed = self.all_endpoints();
        self.confirmed.retain(|endpoint| listed.contains(endpoint));
        self.foreign.retain(|endpoint| listed.contains(endpoint));
    }

    /// Returns true once a table has been received.
    pub(crate) fn is_known(&self) -> bool {
        self.routing.is_some()
    }

    /// Returns the version to send to `endpoint`. 0 asks for the table, which also names the endpoint's cluster.
    pub(crate) fn version_for(&self, endpoint: &Endpoint) -> u64 {
        let known = self
            .routing
            .as_ref()
            .filter(|_| self.confirmed.contains(endpoint) && !self.has_unknown_cluster(endpoint));
        known.map_or(0, |routing| routing.version)
    }

    /// Returns the root timeline of the mesh that `endpoint` is expected to serve.
    pub(crate) fn root_for(&self, endpoint: &Endpoint) -> Option<&str> {
        let root = self.routing.as_ref()?.root.as_str();
        (!root.is_empty() && self.is_listed(endpoint)).then_some(root)
    }

    pub(crate) fn epoch(&self) -> Option<u64> {
        self.routing.as_ref().map(|routing| routing.epoch)
    }

    pub(crate) fn active(&self) -> Option<&str> {
        Some(self.routing.as_ref()?.active.as_str()).filter(|id| !id.is_empty())
    }

    pub(crate) fn cluster_ids(&self) -> Vec<String> {
        let ids: BTreeSet<&String> = self
            .advertised
            .keys()
            .chain(self.configured_clusters.values())
            .collect();
        ids.into_iter().cloned().collect()
    }

    pub(crate) fn cluster_of(&self, endpoint: &Endpoint) -> Option<&str> {
        let advertised = || Some(self.advertised.iter().find(|(_, all)| all.contains(endpoint))?.0);
        self.configured_clusters
            .get(endpoint)
            .or_else(advertised)
            .map(String::as_str)
    }

    fn has_unknown_cluster(&self, endpoint: &Endpoint) -> bool {
        self.cluster_of(endpoint).is_none() || self.foreign.contains(endpoint)
    }

    /// Returns the endpoints of one cluster, configured ones first.
    pub(crate) fn endpoints_of(&self, cluster: &str) -> Vec<Endpoint> {
        let all = self
            .configured
            .iter()
            .chain(self.advertised.get(cluster).into_iter().flatten());
        distinct(all.filter(|endpoint| self.cluster_of(endpoint) == Some(cluster)))
    }

    /// Returns the endpoints of the active cluster, then the configured ones whose cluster is unknown.
    pub(crate) fn active_endpoints(&self) -> Vec<Endpoint> {
        let known = self.active().map(|id| self.endpoints_of(id)).unwrap_or_default();
        if known.is_empty() {
            return distinct(self.all_endpoints().iter().filter(|other| !self.is_excluded(other)));
        }
        // A foreign endpoint of the active cluster stays in the list: it may have been seeded since.
        let unplaced = self
            .configured
            .iter()
            .filter(|other| self.has_unknown_cluster(other) && !self.is_excluded(other));
        distinct(known.iter().chain(unplaced))
    }

    /// Returns the configured endpoints, except those known to be in another cluster than the first.
    ///
    /// If the first endpoint's cluster is unknown, uses the next known cluster instead, unless `is_strict`.
    pub(crate) fn home_endpoints(&self, is_strict: bool) -> Vec<Endpoint> {
        let mut candidates = self.configured.iter().take(if is_strict { 1 } else { usize::MAX });
        let home = candidates.find_map(|endpoint| self.cluster_of(endpoint));
        let is_home = |endpoint: &&Endpoint| {
            self.advertised.len() < 2 || self.cluster_of(endpoint).is_none_or(|id| Some(id) == home)
        };
        self.configured.iter().filter(is_home).cloned().collect()
    }

    /// Returns the voters that have responded, then the active cluster's other endpoints, then all others.
    pub(crate) fn known_endpoints(&mut self) -> Vec<Endpoint> {
        let mut known = self.active_nodes().map(|nodes| nodes.voters(true)).unwrap_or_default();
        known.extend(self.active_endpoints());
        known.extend(self.all_endpoints());
        distinct(known.iter())
    }

    /// Returns the configured endpoints, then the active cluster's, then all others.
    pub(crate) fn all_endpoints(&self) -> Vec<Endpoint> {
        let active = self.active().and_then(|id| self.advertised.get(id));
        distinct(
            self.configured
                .iter()
                .chain(active.into_iter().chain(self.advertised.values()).flatten()),
        )
    }
}

fn distinct<'a>(endpoints: impl Iterator<Item = &'a Endpoint>) -> Vec<Endpoint> {
    let mut kept = Vec::new();
    for endpoint in endpoints {
        if !kept.contains(endpoint) {
            kept.push(endpoint.clone());
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoint(host: &str) -> Endpoint {
        format!("{host}:1").parse().unwrap()
    }

    fn routing(root: &str, epoch: u64, turn: u32, active: &str) -> Routing {
        let cluster = |id: &str| routing::Cluster {
            id: id.into(),
            endpoints: vec![
                "http://127.0.0.1:1".into(),
                "no endpoint".into(),
                format!("https://{id}:1"),
            ],
        };
        Routing {
            root: root.into(),
            epoch,
            turn,
            active: active.into(),
            clusters: vec![cluster("a"), cluster("b")],
            answered_by: "a".into(),
            ..Routing::default()
        }
    }

    #[test]
    fn older_terms_and_other_meshes_do_not_replace_the_table() {
        let mut table = Table::new(vec![endpoint("a")]);
        for (from, offered, active) in [
            ("a", routing("r1", 1, 1, "b"), "b"),
            ("a", routing("r1", 1, 0, "a"), "b"),
            ("b", routing("r1", 1025, 0, "a"), "a"),
            ("b", routing("r1", 1, 9, "b"), "a"),
            ("b", routing("r1", 1025, 0, ""), "a"),
            ("b", routing("r2", 9999, 0, "b"), "a"),
            // The configured endpoint itself now serves another mesh.
            ("a", routing("r2", 1, 0, "b"), "b"),
        ] {
            table.merge(&endpoint(from), offered.clone());
            assert_eq!(table.active(), Some(active), "{offered:?}");
        }
    }

    #[test]
    fn another_mesh_is_adopted_only_once_all_configured_clusters_serve_it() {
        let mut table = Table::new(vec![endpoint("a"), endpoint("b")]);
        table.merge(&endpoint("a"), routing("r1", 1025, 0, "a"));
        table.merge(&endpoint("b"), routing("r2", 1, 0, "b"));
        assert_eq!(table.active_endpoints(), [endpoint("a")]);
        table.merge(&endpoint("a"), routing("r2", 1, 0, "b"));
        assert_eq!(table.active_endpoints(), [endpoint("b")]);
    }

    #[test]
    fn load_balancer_is_preferred_and_plaintext_endpoints_are_dropped() {
        let balancer = endpoint("balancer");
        let mut table = Table::new(vec![balancer.clone()]);
        table.merge(&balancer, routing("r1", 1, 0, "a"));
        assert_eq!(table.active_endpoints(), [balancer.clone(), endpoint("a")]);
        table.merge(&balancer, routing("r1", 1, 1, "b"));
        assert_eq!(table.active_endpoints(), [endpoint("b")]);
        assert!(Table::new(vec![balancer]).restore(table.to_saved().unwrap()));
        assert!(!Table::new(vec![endpoint("other")]).restore(table.to_saved().unwrap()));
    }
}
