//! Findings about the programs of services. They name a fault, and leave it to the outages whether keys are down.

use std::collections::BTreeMap;

use proto::v1::status::Finding;
use statemachine::{
    MeshState,
    plan::shard_troubles::Trouble,
    presence::{PeersAhead, ShardCall},
    record::{Health, PeerStatus},
    serving::grace_ms,
};

use super::{CRITICAL, NOTICE, WARNING, count, finding, in_namespace, in_service};

/// The number of examples in a finding's detail.
const NAMED_MAX: usize = 3;
const HINT: &str = "read the service's log, and see the runbook failing-shards";

/// Returns each key with the number of its cases, and with the first ones as a text.
fn group<K: Ord>(cases: impl IntoIterator<Item = (K, String)>) -> impl Iterator<Item = (K, u64, String)> {
    let mut groups = BTreeMap::<K, Vec<String>>::new();
    for (key, case) in cases {
        groups.entry(key).or_default().push(case);
    }
    groups.into_iter().map(|(key, mut cases)| {
        let number = cases.len();
        cases.truncate(NAMED_MAX);
        cases.extend((number > NAMED_MAX).then(|| format!("and {} more", number - NAMED_MAX)));
        (key, number as u64, cases.join("; "))
    })
}

/// Returns the findings for the peers that are ahead of this cluster. Only the leader knows them.
pub(super) fn of_peers_ahead(peers: &PeersAhead) -> impl Iterator<Item = Finding> {
    let cases = peers.iter().map(|peer| match &peer.service {
        Some(service) => (service.as_str(), format!("{} of service {service}", peer.id)),
        None => ("", peer.id.to_string()),
    });
    group(cases).map(|(service, number, detail)| {
        let peers = count(number, "peer");
        let summary =
            format!("{peers} saw a history that this cluster lacks; such a peer and its service get no lease");
        let hint = "if the nodes' disks were rolled back, restart no peer, and begin a new epoch with \
                    `meshkit-node recover`. Otherwise stop these peers. See the runbook rolled-back-disks";
        in_service(finding("ROLLED_BACK", CRITICAL, summary, &detail, hint), service)
    })
}

/// Returns the findings for shards that fail on their peers or crash them. Only the leader knows them.
pub(super) fn of_troubles(mesh: &MeshState, troubles: &[Trouble]) -> impl Iterator<Item = Finding> {
    let cases = troubles.iter().map(|Trouble { shard, peer, failure }| match failure {
        Some((call, error)) => {
            let verb = if *call == ShardCall::Start { "start" } else { "move" };
            ((&shard.namespace, Some(verb)), format!("{shard} on {peer}: {error}"))
        }
        None => ((&shard.namespace, None), format!("{shard}, last on {peer}")),
    });
    group(cases).filter_map(|((id, verb), number, detail)| {
        let shards = count(number, "shard");
        let (name, summary) = match verb {
            Some(verb) => ("SHARDS_FAILING", format!("{shards} cannot {verb}")),
            None => (
                "CRASH_LOOP",
                format!("the repair of {shards} waits, because the last one crashed the new owner"),
            ),
        };
        Some(in_namespace(
            finding(name, WARNING, summary, &detail, HINT),
            mesh.namespace(id)?,
        ))
    })
}

/// Returns the findings that the peers' records show, at a mesh time.
pub(super) fn of_peers(mesh: &MeshState, now_ms: u64) -> Vec<Finding> {
    let (mut dying, mut shared, mut endpoints, mut dead) = (Vec::new(), Vec::new(), BTreeMap::new(), 0);
    for peer in mesh.peers_after(None) {
        let Some(joined) = &peer.joined else {
            // Joined peers are forgotten automatically.
            let is_old = now_ms.saturating_sub(peer.health_since_ms) > grace_ms(mesh.settings());
            dead += u64::from(peer.health == Health::Dead && is_old && peer.status != PeerStatus::Drained);
            continue;
        };
        let (id, service) = (&peer.id, &joined.service);
        if joined.fill_after_ms().is_some() && joined.is_on_probation(now_ms) && !peer.is_stopped() {
            dying.push((
                service,
                format!("{id} died {} times in a row", joined.recovery.early_deaths),
            ));
        }
        if let Some(endpoint) = peer.spec.endpoints.first().filter(|_| peer.health == Health::Alive)
            && let Some((other, other_service)) = endpoints.insert(endpoint, (id, service))
        {
            let case = format!("{other} and {id} are both at {endpoint}");
            shared.extend((other_service != service).then(|| (other_service, case.clone())));
            shared.push((service, case));
        }
    }
    let dying = group(dying).map(|(service, number, detail)| {
        let summary = format!(
            "{} crashed repeatedly, and must keep running before getting more shards",
            count(number, "peer")
        );
        in_service(finding("CRASH_LOOP", WARNING, summary, &detail, HINT), service.as_str())
    });
    let shared = group(shared).map(|(service, _, detail)| {
        let summary = "live peers have the same endpoint, so requests reach the wrong one".to_owned();
        let hint = "give each process the address that reaches only it";
        in_service(
            finding("ENDPOINT_SHARED", WARNING, summary, &detail, hint),
            service.as_str(),
        )
    });
    let dead = (dead > 0).then(|| {
        finding(
            "PEERS_DEAD",
            NOTICE,
            count(dead, "dead peer"),
            "",
            "see the runbook dead-peer",
        )
    });
    dying.chain(shared).chain(dead).collect()
}
