//! Findings about the programs of services. They name a fault, and leave it to the outages whether keys are down.

mod processes;

use std::collections::BTreeMap;

use proto::v1::status::Finding;
use serving::{Survey, grace_ms};
use statemachine::{
    MeshState,
    plan::shard_troubles::Trouble,
    presence::{PeersAhead, Reports, ShardCall},
    record::{Health, Namespace, PeerStatus, UnsavedOnPeer},
};

use super::{Api, CRITICAL, NOTICE, WARNING, count, finding, in_namespace, in_service};
use crate::services::why::format_time;

/// The number of examples in a finding's detail.
const NAMED_MAX: usize = 3;

/// Returns the findings about peers and their own code.
pub(super) fn findings(api: &Api, mesh: &MeshState, survey: &Survey) -> Vec<Finding> {
    let presence = &api.core.presence;
    let mut found = Vec::new();
    found.extend(of_troubles(mesh, &presence.troubles()));
    found.extend(
        api.incidents
            .with(|incidents| processes::findings(mesh, incidents, survey.at_ms)),
    );
    found.extend(of_shared_endpoints(mesh));
    found.extend(of_dead_peers(mesh, mesh.stamp().mesh_time_at(survey.at_ms)));
    found.extend(of_stuck_maps(mesh, &presence.reports()));
    found
}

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
                    `meshkit-node recover`. Otherwise stop these peers";
        in_service(finding("ROLLED_BACK", CRITICAL, summary, &detail, hint), service)
    })
}

/// Returns the findings for shards that fail on their peers or crash them. Only the leader knows them.
fn of_troubles(mesh: &MeshState, troubles: &[Trouble]) -> impl Iterator<Item = Finding> {
    let cases = troubles.iter().map(|Trouble { shard, peer, failure }| match failure {
        Some((call, error)) => {
            let verb = if *call == ShardCall::Start { "start" } else { "move" };
            ((&shard.namespace, Some(verb)), format!("{shard} on {peer}: {error}"))
        }
        None => ((&shard.namespace, None), format!("{shard}, last on {peer}")),
    });
    group(cases).filter_map(|((id, verb), number, detail)| {
        let shards = count(number, "shard");
        let (name, summary, hint) = match verb {
            Some(verb) => (
                "SHARDS_FAILING",
                format!("{id}: {shards} cannot {verb}"),
                "read the log of a peer that is named here, and repair the shard's data or the program",
            ),
            None => (
                "CRASH_LOOP",
                format!("{id}: peers crash after they take over {shards}, so the next peer has to wait"),
                "read the log of the peer that crashed: a request for one key may crash the program",
            ),
        };
        Some(in_namespace(
            finding(name, WARNING, summary, &detail, hint),
            mesh.namespace(id)?,
        ))
    })
}

/// Returns the findings for live peers whose routers cannot follow the mesh. Only the leader knows them.
fn of_stuck_maps<'a>(mesh: &'a MeshState, reports: &Reports) -> impl Iterator<Item = Finding> + use<'a> {
    let stuck = reports.iter().filter(|(_, state)| !state.report.stuck_map.is_empty());
    let cases = Vec::from_iter(stuck.filter_map(|(id, state)| {
        let peer = mesh.peer(id).filter(|peer| peer.health != Health::Dead)?;
        let service = peer.service().map_or("", |service| service.as_str());
        Some((service, format!("{id}: {}", state.report.stuck_map)))
    }));

    group(cases).map(|(service, number, detail)| {
        let summary = format!(
            "{} cannot update the map of owners, so requests may go to former owners",
            count(number, "peer")
        );
        let hint = "renew the service's token or correct the nodes' addresses, as the reason says";
        in_service(finding("MAP_STUCK", WARNING, summary, &detail, hint), service)
    })
}

/// Returns the finding for the processes of a namespace that have recently ended before they had saved.
pub(super) fn of_unsaved(mesh: &MeshState, namespace: &Namespace, wall_ms: u64) -> Option<Finding> {
    let newest_first = mesh.unsaved(&namespace.id)?.recent(wall_ms).rev();
    let ((), number, detail) = group(newest_first.map(|entry| ((), describe_unsaved(entry)))).next()?;

    let summary = format!(
        "on {}, a process ended before it had saved, so changes in {} may be lost",
        count(number, "peer"),
        namespace.id
    );
    let hint = "`mesh why` shows if a key is affected. A save that was too slow needs a longer --drain; \
                otherwise the service must save sooner";
    let found = finding("CHANGES_UNSAVED", WARNING, summary, &detail, hint);
    Some(in_namespace(found, namespace))
}

fn describe_unsaved(entry: &UnsavedOnPeer) -> String {
    let noun = if entry.shards.len() == 1 { "shard" } else { "shards" };
    let numbers = Vec::from_iter(entry.shards.iter().map(u32::to_string)).join(", ");
    let more = if entry.has_more_shards { " and more" } else { "" };
    let at = format_time(entry.at_wall_ms);
    format!("{} at {at}, {noun} {numbers}{more}: {}", entry.peer, entry.detail)
}

/// Returns the findings for live peers that have joined with one endpoint.
fn of_shared_endpoints(mesh: &MeshState) -> impl Iterator<Item = Finding> {
    let mut endpoints = BTreeMap::new();
    let mut cases = Vec::new();
    for peer in mesh.peers_after(None).filter(|peer| peer.health == Health::Alive) {
        if let Some((service, endpoint)) = peer.service().zip(peer.spec.endpoints.first())
            && let Some((other, other_service)) = endpoints.insert(endpoint, (&peer.id, service))
        {
            let case = format!("{other} and {} are both at {endpoint}", peer.id);
            cases.extend((other_service != service).then(|| (other_service, case.clone())));
            cases.push((service, case));
        }
    }

    group(cases).map(|(service, _, detail)| {
        let summary = format!("{service}: live peers have the same endpoint, so requests reach the wrong one");
        let hint = "give each process the address that reaches only it";
        in_service(
            finding("ENDPOINT_SHARED", WARNING, summary, &detail, hint),
            service.as_str(),
        )
    })
}

/// Returns the finding for registered peers that are dead at a mesh time. Joined peers are forgotten automatically.
fn of_dead_peers(mesh: &MeshState, now_ms: u64) -> Option<Finding> {
    let dead = mesh.peers_after(None).filter(|peer| {
        let is_old = now_ms.saturating_sub(peer.health_since_ms) > grace_ms(mesh.settings());
        peer.joined.is_none() && peer.health == Health::Dead && is_old && peer.status != PeerStatus::Drained
    });
    let ((), number, detail) = group(dead.map(|peer| ((), peer.id.to_string()))).next()?;

    let summary = format!("the mesh still lists {}", count(number, "dead peer"));
    let hint = "start each one again, or remove it with `mesh peers drain` and `mesh peers deregister`";
    Some(finding("PEERS_DEAD", NOTICE, summary, &detail, hint))
}
