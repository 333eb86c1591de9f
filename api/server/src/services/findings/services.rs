//! Findings about the programs of services: shards that fail, processes that keep dying, and shared endpoints.

use std::collections::BTreeMap;

use proto::v1::status::Finding;
use statemachine::{
    MeshState, PeerId,
    plan::shard_troubles::Trouble,
    presence::{PeerAhead, ShardCall},
    record::Health,
};

use super::{CRITICAL, WARNING, count, finding};

/// The number of examples in a finding's detail.
const NAMED_MAX: usize = 3;
const HINT: &str = "read the service's log, and see the runbook failing-shards";

/// The problems of joined peers that the replicated state shows.
#[derive(Debug, Default)]
pub(super) struct Services {
    /// Peers whose predecessors kept dying, with the number of those deaths.
    dying: Vec<(PeerId, u32)>,
    /// Pairs of live peers with the same first endpoint, and that endpoint.
    shared_endpoints: Vec<(PeerId, PeerId, String)>,
}

/// Joins the first examples, and counts the others.
fn examples(all: impl ExactSizeIterator<Item = String>) -> String {
    let others = all.len().saturating_sub(NAMED_MAX);
    let others = (others > 0).then(|| format!("and {others} more"));
    all.take(NAMED_MAX).chain(others).collect::<Vec<_>>().join("; ")
}

/// Returns the finding for the peers that are ahead of this cluster. Only the leader knows them.
pub(super) fn of_peers_ahead(peers: &[&PeerAhead]) -> Option<Finding> {
    let describe = |peer: &&PeerAhead| match &peer.service {
        Some(service) => format!("{} of service {service}", peer.id),
        None => peer.id.to_string(),
    };
    (!peers.is_empty()).then(|| {
        let number = count(peers.len() as u64, "peer");
        finding(
            "ROLLED_BACK",
            CRITICAL,
            format!("{number} saw a history that this cluster lacks; such a peer and its service get no lease"),
            &examples(peers.iter().map(describe)),
            "if the nodes' disks were rolled back, restart no peer, and begin a new epoch with `meshkit-node recover`. \
             Otherwise stop these peers. See the runbook rolled-back-disks",
        )
    })
}

impl Services {
    pub(super) fn of(mesh: &MeshState, now_ms: u64) -> Self {
        let (mut services, mut endpoints) = (Self::default(), BTreeMap::new());
        for peer in mesh.peers_after(None) {
            let Some(joined) = &peer.joined else { continue };
            if joined.fill_after_ms().is_some() && joined.is_on_probation(now_ms) {
                services.dying.push((peer.id.clone(), joined.recovery.early_deaths));
            }
            if let Some(endpoint) = peer.spec.endpoints.first().filter(|_| peer.health == Health::Alive)
                && let Some(other) = endpoints.insert(endpoint, &peer.id)
            {
                services
                    .shared_endpoints
                    .push((other.clone(), peer.id.clone(), endpoint.clone()));
            }
        }
        services
    }

    /// Returns the problems that involve one of the caller's peers.
    pub(super) fn within(&self, is_own: impl Fn(&PeerId) -> bool) -> Self {
        let shared = self.shared_endpoints.iter();
        Self {
            dying: self.dying.iter().filter(|(id, _)| is_own(id)).cloned().collect(),
            shared_endpoints: shared
                .filter(|(one, other, _)| is_own(one) || is_own(other))
                .cloned()
                .collect(),
        }
    }

    /// Returns the findings. Only the leader has `troubles`.
    pub(super) fn findings(&self, troubles: &[Trouble]) -> impl Iterator<Item = Finding> + use<> {
        let (crashing, failing): (Vec<&Trouble>, Vec<&Trouble>) =
            troubles.iter().partition(|one| one.failure.is_none());
        let is_unserved = |one: &&Trouble| matches!(one.failure, Some((ShardCall::Start, _)));
        let describe = |one: &&Trouble| match &one.failure {
            Some((_, error)) => format!("{} on {}: {error}", one.shard, one.peer),
            None => format!("{}, last on {}", one.shard, one.peer),
        };
        let failing = (!failing.is_empty()).then(|| {
            let (severity, verb) = match failing.iter().any(is_unserved) {
                true => (CRITICAL, "start"),
                false => (WARNING, "move"),
            };
            let summary = format!("{} cannot {verb}", count(failing.len() as u64, "shard"));
            finding(
                "SHARDS_FAILING",
                severity,
                summary,
                &examples(failing.iter().map(describe)),
                HINT,
            )
        });
        let crashing = (!crashing.is_empty()).then(|| {
            let shards = count(crashing.len() as u64, "shard");
            let summary = format!("the repair of {shards} waits, because the last one crashed the new owner");
            finding(
                "CRASH_LOOP",
                CRITICAL,
                summary,
                &examples(crashing.iter().map(describe)),
                HINT,
            )
        });
        let dying = (!self.dying.is_empty()).then(|| {
            let summary = format!(
                "{} kept dying, so filling is delayed",
                count(self.dying.len() as u64, "peer")
            );
            let deaths = self
                .dying
                .iter()
                .map(|(peer, deaths)| format!("{peer} died {deaths} times in a row"));
            finding("CRASH_LOOP", WARNING, summary, &examples(deaths), HINT)
        });
        let shared = (!self.shared_endpoints.is_empty()).then(|| {
            let summary = "live peers have the same endpoint, so requests reach the wrong one".to_owned();
            let pairs = self.shared_endpoints.iter();
            let detail =
                examples(pairs.map(|(one, other, endpoint)| format!("{one} and {other} are both at {endpoint}")));
            finding(
                "ENDPOINT_SHARED",
                WARNING,
                summary,
                &detail,
                "give each process the address that reaches only it",
            )
        });
        [failing, crashing, dying, shared].into_iter().flatten()
    }
}
