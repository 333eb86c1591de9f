//! Findings about a service's processes that are refused, cannot start, or keep crashing.

use std::collections::BTreeMap;

use proto::{codes::Code, v1::status::Finding};
use serving::grace_ms;
use statemachine::{
    MeshState, ServiceId,
    record::{Health, Peer, duration_text},
};

use super::{CRITICAL, NAMED_MAX, WARNING, count, finding, in_service};
use crate::services::{
    peers::incidents::{REFUSALS_GAP_MS, ServiceIncidents},
    why::format_time,
};

/// A service that has made no attempt to start for this long counts as stopped on purpose.
const GIVEN_UP_AFTER_MS: u64 = 3_600_000;
/// A refusal can explain why nothing runs if the last process ended at most this long after it.
const EXPLAINS_FOR_MS: u64 = 60_000;
/// A process that is refused for longer has not just missed the replacement of its token file.
const TOKEN_REPLACED_MS: u64 = 10_000;

/// Returns the findings at a wall-clock time. Only the leader knows the incidents.
pub(super) fn findings(
    mesh: &MeshState,
    incidents: &BTreeMap<ServiceId, ServiceIncidents>,
    now_ms: u64,
) -> Vec<Finding> {
    let mut found = Vec::new();
    for (service, incidents) in incidents.iter().filter(|(service, _)| mesh.has_service(service)) {
        let refused = of_refusals(mesh, service, incidents, now_ms);
        let crashed = of_final_crash(mesh, service, incidents, now_ms);
        found.extend(
            refused
                .into_iter()
                .chain(crashed)
                .map(|one| in_service(one, service.as_str())),
        );
    }

    let mesh_time_ms = mesh.stamp().mesh_time_at(now_ms);
    let mut crashing = BTreeMap::<&ServiceId, Vec<&Peer>>::new();
    for peer in mesh.peers_after(None).filter(|peer| !peer.is_stopped()) {
        if let Some(joined) = &peer.joined
            && joined.fill_after_ms().is_some()
            && joined.is_on_probation(mesh_time_ms)
        {
            crashing.entry(&joined.service).or_default().push(peer);
        }
    }
    for (service, peers) in crashing {
        found.extend(of_crash_loop(service, &peers, incidents.get(service), mesh_time_ms));
    }
    found
}

fn has_process(mesh: &MeshState, service: &ServiceId) -> bool {
    mesh.peers_of(service.as_str()).any(|peer| peer.health != Health::Dead)
}

fn of_refusals(mesh: &MeshState, service: &ServiceId, incidents: &ServiceIncidents, now_ms: u64) -> Option<Finding> {
    let refusals = incidents.refusals.as_ref()?;
    let age_ms = now_ms.saturating_sub(refusals.last_ms);
    let cause = &refusals.cause;

    let (severity, summary) = if has_process(mesh, service) {
        // A successor is refused until its predecessor's lease has expired, and a replaced token is refused once.
        let is_of_credential = refusals.code == Code::CredentialExpired.as_str();
        let tolerated_ms = if is_of_credential {
            TOKEN_REPLACED_MS
        } else {
            grace_ms(mesh.settings())
        };
        let has_lasted = refusals.last_ms.saturating_sub(refusals.first_ms) >= tolerated_ms;
        if !has_lasted || age_ms >= REFUSALS_GAP_MS {
            return None;
        }
        (
            WARNING,
            format!("{service}: the mesh refuses some of its agents or proxies: {cause}"),
        )
    } else {
        let ends_ms = mesh.peers_of(service.as_str()).map(|peer| peer.meta.changed_wall_ms);
        // An operator may stop a service whose proxy was refused before.
        let is_stopped = mesh.is_service_stopped(service.as_str());
        let explains_for_ms = if is_stopped { 0 } else { EXPLAINS_FOR_MS };
        let is_unrelated = ends_ms.max() > Some(refusals.last_ms + explains_for_ms);
        if is_unrelated || age_ms >= GIVEN_UP_AFTER_MS {
            return None;
        }
        (
            CRITICAL,
            format!("{service} does not run, because the mesh refuses its processes: {cause}"),
        )
    };

    let detail = format!(
        "the first refusal was at {}, and the last, with `{}`, was {} ago. \
         A refused proxy routes by an old map, and its errors are not counted",
        format_time(refusals.first_ms),
        refusals.code,
        duration_text(age_ms)
    );
    Some(finding("JOINS_REFUSED", severity, summary, &detail, &refusals.hint))
}

/// It is only a warning, because the outages of the service's shards decide if keys are down.
fn of_final_crash(mesh: &MeshState, service: &ServiceId, incidents: &ServiceIncidents, now_ms: u64) -> Option<Finding> {
    let crash = incidents.final_crash()?;
    if has_process(mesh, service) || now_ms.saturating_sub(crash.at_ms) >= GIVEN_UP_AFTER_MS {
        return None;
    }

    let peer = &crash.peer;
    let summary = format!(
        "{service} does not run: {peer} has failed{}",
        in_brackets(&crash.reason)
    );
    let detail = format!(
        "that was at {}, and no process has joined since",
        format_time(crash.at_ms)
    );
    let hint = format!("read the log of {peer}, and then correct the service or roll it back");
    Some(finding("SERVICE_CRASHED", WARNING, summary, &detail, &hint))
}

fn of_crash_loop(
    service: &ServiceId,
    peers: &[&Peer],
    incidents: Option<&ServiceIncidents>,
    mesh_time_ms: u64,
) -> Option<Finding> {
    let (first, others) = peers.split_first()?;
    let is_delayed = first.health == Health::Dead || first.joined.as_ref()?.fill_after_ms() > Some(mesh_time_ms);
    let effect = if is_delayed {
        "so it gets no new shards for now"
    } else {
        "but is running again"
    };
    let mut summary = format!("{service}: {}, {effect}", describe_crashes(first, incidents));
    if !others.is_empty() {
        summary += &format!(
            "; that has also happened to {}",
            count(others.len() as u64, "other peer")
        );
    }

    let named = others.iter().take(NAMED_MAX);
    let detail = Vec::from_iter(named.map(|peer| describe_crashes(peer, incidents))).join("; ");
    let hint = format!(
        "read the log of {}, and then correct the service or roll it back",
        first.id
    );
    let found = finding("CRASH_LOOP", WARNING, summary, &detail, &hint);
    Some(in_service(found, service.as_str()))
}

fn describe_crashes(peer: &Peer, incidents: Option<&ServiceIncidents>) -> String {
    // The record counts only the predecessors of its process.
    let crashes = peer
        .recovery()
        .early_deaths
        .saturating_add(u32::from(peer.health == Health::Dead));
    let crash = incidents.and_then(|incidents| incidents.crash_of(&peer.id));
    let reason = crash.map(|crash| in_brackets(&crash.reason)).unwrap_or_default();
    format!("{} has crashed {crashes} times in a row{reason}", peer.id)
}

fn in_brackets(reason: &str) -> String {
    if reason.is_empty() {
        String::new()
    } else {
        format!(" ({reason})")
    }
}
