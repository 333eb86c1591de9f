//! Findings that put the outages and the requests of each namespace and service into words.

use std::collections::BTreeMap;

use proto::v1::status::Finding;
use statemachine::{
    MeshState,
    plan::zones,
    record::{Health, Namespace, PastOutage, PeerStatus, duration_text},
    serving::{Cause, Coverage, Group, Judge, Live, Outage, State, Survey, Traffic},
};

use super::{CRITICAL, NOTICE, WARNING, count, finding, in_namespace, in_service};

pub(super) const UNSERVED: &str = "SHARDS_UNSERVED";
const INTERRUPTED: &str = "SHARDS_INTERRUPTED";
/// An outage is reported for this time after its end.
const RECENT_MS: u64 = 900_000;
/// Each severity with the percentage and the number of failed requests from which it applies.
const FAILURE_LIMITS: [(&str, u64, u64); 2] = [(CRITICAL, 50, 10), (WARNING, 5, 3)];

/// `wall_ms` is the present. The survey is older on a passive cluster that lags.
pub(super) fn findings(mesh: &MeshState, survey: &Survey, live: Option<&Live>, wall_ms: u64) -> Vec<Finding> {
    let (mut found, now_ms) = (Vec::new(), survey.at_ms);
    let judge = Judge::new(mesh, live, now_ms);
    let (mut crowded, mut unserved) = (BTreeMap::new(), BTreeMap::new());
    for shard in zones::crowded_shards(mesh) {
        crowded.entry(&shard.id.namespace).or_insert((0, &shard.id)).0 += 1;
    }
    for namespace in mesh.namespaces_after(None) {
        let id = &namespace.id;
        let coverage = survey.namespaces.get(id);
        let present = coverage.map(|coverage| of_coverage(mesh, namespace, coverage, now_ms));
        let [outage, unconfirmed, stopped] = present.unwrap_or_default();
        let is_recovering = stopped.is_none() && live.is_some_and(|live| live.recovering.contains(id));
        let outage = outage.or_else(|| is_recovering.then(|| of_recovery(namespace)));
        if let Some(group) = coverage.and_then(|coverage| coverage.groups.iter().find(|group| takes_no_requests(group)))
        {
            unserved.insert(namespace.service_name(), (namespace, &group.outage));
        }
        let past = judge
            .observations(id)
            .and_then(|observed| of_past(namespace, observed.last_outage?, wall_ms));
        let crowded = crowded.get(id).map(|(shards, first)| {
            let summary = format!("{} of {id} in too few zones", count(*shards, "shard"));
            let detail = format!("{shards} with two holders in one zone, such as {first}");
            let hint = "run `mesh peers list`: the copies spread again once the missing zone has live peers";
            finding("ZONES_CROWDED", WARNING, summary, &detail, hint)
        });
        let all = [outage, unconfirmed, stopped, past, crowded].into_iter().flatten();
        found.extend(all.map(|one| in_namespace(one, namespace)));
    }
    let traffic = live.into_iter().flat_map(|live| &live.traffic);
    let running = traffic.filter(|(service, _)| !mesh.is_service_stopped(service));
    for mut failing in running.filter_map(|(service, traffic)| of_traffic(service, traffic)) {
        // A request that reaches no owner counts at the peer that has received it, which is not at fault.
        if let Some((namespace, outage)) = unserved.get(failing.service.as_str()) {
            failing.detail = format!("a shard of {} is unserved: {}", namespace.id, outage.describe());
            failing.hint = hint(mesh, namespace, outage.cause);
        }
        found.push(failing);
    }
    found
}

/// Returns true if requests cannot reach the service of these shards, and no ordinary move explains that.
fn takes_no_requests(group: &Group) -> bool {
    let Outage { state, cause, .. } = group.outage;
    state == State::Unserved && cause != Cause::RequestsFail && (group.notable > 0 || !cause.is_part_of_move())
}

fn of_coverage(mesh: &MeshState, namespace: &Namespace, coverage: &Coverage, now_ms: u64) -> [Option<Finding>; 3] {
    let id = &namespace.id;
    let report = |name, severity, state: &str, shards_of: fn(&Group) -> u64| {
        let groups = Vec::from_iter(coverage.groups.iter().filter(|group| shards_of(group) > 0));
        let longest = &groups.first()?.outage;
        let shards = count(groups.iter().map(|group| shards_of(group)).sum(), "shard");
        let summary = format!(
            "{shards} of {id} {state} for {}",
            duration_text(now_ms - longest.since_ms)
        );
        let causes = groups.iter().map(|group| {
            let (cause, sentence) = (group.outage.cause.as_str(), group.outage.describe());
            format!("{} {cause}, such as {id}/{}: {sentence}", shards_of(group), group.shard)
        });
        let hint = hint(mesh, namespace, longest.cause);
        Some(finding(
            name,
            severity,
            summary,
            &Vec::from_iter(causes).join("; "),
            &hint,
        ))
    };
    let interrupted = |group: &Group| group.notable * u64::from(group.outage.cause != Cause::NoHeartbeats);
    let unconfirmed = |group: &Group| group.notable * u64::from(group.outage.cause == Cause::NoHeartbeats);
    let stopped = |group: &Group| group.shards * u64::from(group.outage.cause == Cause::ServiceStopped);
    [
        report(UNSERVED, CRITICAL, "unserved", |group| group.overdue)
            .or_else(|| report(INTERRUPTED, WARNING, "interrupted", interrupted)),
        report("SHARDS_UNCONFIRMED", WARNING, "without heartbeats", unconfirmed),
        report("SERVICE_STOPPED", NOTICE, "stopped", stopped),
    ]
}

fn of_recovery(namespace: &Namespace) -> Finding {
    let summary = format!("keys of {} were interrupted a moment ago", namespace.id);
    let detail = "their owners need a few seconds to report any further trouble";
    finding(INTERRUPTED, WARNING, summary, detail, "run `mesh status` again")
}

/// Returns the next step for a cause.
fn hint(mesh: &MeshState, namespace: &Namespace, cause: Cause) -> String {
    let runbook = match cause {
        Cause::Disabled | Cause::ServiceStopped => return "start the service, or delete its namespace".to_owned(),
        Cause::NoHeartbeats => return "run `mesh presence list`".to_owned(),
        Cause::LeasesPaused => return "wait: the pause ends by itself, after about a minute at most".to_owned(),
        Cause::OwnerUnreachable => return "check that the peer advertises an address that the others reach".to_owned(),
        Cause::NoOwner | Cause::OwnerCrashed | Cause::OwnerLeft | Cause::OwnerSilent => {
            let mut alive = mesh
                .peers_allowed_in(namespace)
                .filter(|peer| peer.health == Health::Alive)
                .peekable();
            if alive.peek().is_some() && alive.all(|peer| peer.status != PeerStatus::Active) {
                return "all live peers are cordoned or drained: run `mesh peers uncordon` or `undrain` for one"
                    .to_owned();
            }
            "dead-peer"
        }
        Cause::RolledBack => "rolled-back-disks",
        Cause::ControlPlaneDown | Cause::Undelivered | Cause::Unwatched => "leader-loss",
        Cause::LeaseExpired => "dead-peer",
        Cause::CrashLoop | Cause::StartFailed | Cause::Starting | Cause::RequestsFail | Cause::ServiceStalled => {
            "failing-shards"
        }
        Cause::Moving | Cause::Draining => "stuck-move",
    };
    format!(
        "run `mesh shards list --namespace {} --not-served`, and see the runbook {runbook}",
        namespace.id
    )
}

fn of_past(namespace: &Namespace, outage: PastOutage, now_ms: u64) -> Option<Finding> {
    let (id, ago_ms) = (&namespace.id, now_ms.abs_diff(outage.until_ms));
    (ago_ms < RECENT_MS).then(|| {
        let length = duration_text(outage.until_ms.saturating_sub(outage.since_ms));
        let summary = format!(
            "keys of {id} were down for {length}, until {} ago",
            duration_text(ago_ms)
        );
        let detail = format!("its first cause was {}", outage.cause.as_str());
        finding(
            "RECENT_OUTAGE",
            NOTICE,
            summary,
            &detail,
            &format!("run `mesh why {id} KEY`"),
        )
    })
}

fn of_traffic(service: &str, traffic: &Traffic) -> Option<Finding> {
    let percent = traffic.failed.saturating_mul(100).checked_div(traffic.ended)?;
    let (severity, ..) = FAILURE_LIMITS
        .into_iter()
        .find(|(_, share, number)| percent >= *share && traffic.failed >= *number)?;
    let (peer, failed, ended) = traffic.worst.as_ref()?;
    let summary = format!("{percent}% of the requests of {service} fail");
    let detail = format!(
        "most on {peer}: {failed} of its {ended} in the last {}",
        duration_text(traffic.window_ms)
    );
    let hint = format!("read the log of {peer}, and see the runbook service-alerts");
    Some(in_service(
        finding("REQUESTS_FAILING", severity, summary, &detail, &hint),
        service,
    ))
}
