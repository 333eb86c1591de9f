//! Findings that put the outages of each namespace into words.

use std::collections::BTreeMap;

use proto::v1::status::Finding;
use serving::{Cause, Coverage, Group, Judge, Live, Survey};
use statemachine::{
    MeshState,
    plan::zones,
    record::{Health, Namespace, PastOutage, PeerStatus, duration_text},
};

use super::{CRITICAL, NOTICE, WARNING, causes, count, finding, in_namespace};

pub(super) const UNSERVED: &str = "SHARDS_UNSERVED";
const INTERRUPTED: &str = "SHARDS_INTERRUPTED";
/// An outage is reported for this time after its end.
const RECENT_MS: u64 = 900_000;

/// `wall_ms` is the present. The survey is older on a passive cluster that lags.
pub(super) fn findings(mesh: &MeshState, survey: &Survey, live: Option<&Live>, wall_ms: u64) -> Vec<Finding> {
    let (mut found, now_ms) = (Vec::new(), survey.at_ms);
    let judge = Judge::new(mesh, live, now_ms);
    let mut crowded = BTreeMap::new();
    for shard in zones::crowded_shards(mesh) {
        crowded.entry(&shard.id.namespace).or_insert((0, &shard.id)).0 += 1;
    }
    for namespace in mesh.namespaces_after(None) {
        let id = &namespace.id;
        let coverage = survey.namespaces.get(id);
        let present = coverage
            .into_iter()
            .flat_map(|coverage| of_coverage(mesh, namespace, coverage, now_ms));
        let past = judge
            .observations(id)
            .and_then(|observed| of_past(namespace, observed.last_outage?, wall_ms));
        let crowded = crowded.get(id).map(|(shards, first)| {
            let summary = format!("the copies of {} of {id} are in too few zones", count(*shards, "shard"));
            let detail = format!("two peers in one zone hold {first}, so the loss of that zone would take both");
            let hint = "run `mesh peers list`: the copies spread again once the missing zone has live peers";
            finding("ZONES_CROWDED", WARNING, summary, &detail, hint)
        });
        let all = present.chain([past, crowded]).flatten();
        found.extend(all.map(|one| in_namespace(one, namespace)));
    }
    found
}

fn of_coverage(mesh: &MeshState, namespace: &Namespace, coverage: &Coverage, now_ms: u64) -> [Option<Finding>; 4] {
    let report = |name, severity, state: &str, shards_of: fn(&Group) -> u64| {
        let groups = Vec::from_iter(coverage.groups.iter().filter(|group| shards_of(group) > 0));
        let longest = &groups.first()?.outage;
        let shards = groups.iter().map(|group| shards_of(group)).sum();

        let summary = format!(
            "{} of {} {} been {state} for {}",
            count(shards, "shard"),
            namespace.id,
            if shards == 1 { "has" } else { "have" },
            duration_text(now_ms - longest.since_ms)
        );
        let sentences = groups.iter().map(|group| describe(namespace, group, shards_of(group)));
        let detail = Vec::from_iter(sentences).join("; ");
        let hint = hint(mesh, namespace, longest.cause);
        Some(Finding {
            cause: longest.cause.as_str().to_owned(),
            ..finding(name, severity, summary, &detail, &hint)
        })
    };
    let interrupted = |group: &Group| group.notable * u64::from(group.outage.cause != Cause::NoHeartbeats);
    let unconfirmed = |group: &Group| group.notable * u64::from(group.outage.cause == Cause::NoHeartbeats);
    let stopped = |group: &Group| group.shards * u64::from(group.outage.cause == Cause::ServiceStopped);
    [
        report(UNSERVED, CRITICAL, "unserved", |group| group.overdue)
            .or_else(|| report(INTERRUPTED, WARNING, "interrupted", interrupted)),
        report("SHARDS_UNCONFIRMED", WARNING, "without heartbeats", unconfirmed),
        report("SERVICE_STOPPED", NOTICE, "stopped", stopped),
        of_first_deploy(namespace, coverage),
    ]
}

fn of_first_deploy(namespace: &Namespace, coverage: &Coverage) -> Option<Finding> {
    let waiting = coverage.groups.iter().find(|group| group.outage.awaits_first_deploy)?;

    let summary = format!("{} awaits its first deploy", namespace.id);
    let detail = format!("no running peer can take its {}", count(waiting.shards, "shard"));
    let has_key_rule = !namespace.requests.rules.keys.is_empty();
    let key = if has_key_rule { "" } else { " --key path:2" };
    let hint = match &namespace.service {
        Some(service) => format!(
            "start the service under an agent, as in `mesh agent --service {service} --listen :8001{key} --per-key -- ./server {{port}} {{key}}`"
        ),
        None => "start a peer that the namespace's selector matches".to_owned(),
    };
    Some(finding("SERVICE_NOT_STARTED", NOTICE, summary, &detail, &hint))
}

/// Returns "requests fail on 16 shards of chat, such as chat/1", and then the report about that shard.
fn describe(namespace: &Namespace, group: &Group, shards: u64) -> String {
    let id = &namespace.id;
    let start = causes::present(group.outage.cause);
    let example = format!("{id}/{}", group.shard);
    let sentence = if shards == 1 {
        format!("{start} the shard {example}")
    } else {
        format!("{start} {shards} shards of {id}, such as {example}")
    };

    // Without a peer or a note, the outage's own sentence would only repeat the cause.
    if group.outage.peer.is_none() && group.outage.note.is_empty() {
        return sentence;
    }
    format!("{sentence} ({})", group.outage.describe())
}

/// Returns the next step for a cause.
pub(super) fn hint(mesh: &MeshState, namespace: &Namespace, cause: Cause) -> String {
    let step = match cause {
        Cause::Disabled | Cause::ServiceStopped => return "start the service, or delete its namespace".to_owned(),
        Cause::NoHeartbeats => return "run `mesh presence list`".to_owned(),
        Cause::LeasesPaused => return "wait: the pause ends by itself, after about a minute at most".to_owned(),
        Cause::OwnerUnreachable => return "check that the peer advertises an address that the others reach".to_owned(),
        Cause::NoOwner | Cause::OwnerCrashed | Cause::OwnerLeft | Cause::OwnerSilent => {
            let mut alive = mesh
                .peers_allowed_in(namespace)
                .filter(|peer| peer.health == Health::Alive)
                .peekable();
            if alive.peek().is_none() {
                "no peer is alive: start the service, or find out from its log why it does not join"
            } else if alive.all(|peer| peer.status != PeerStatus::Active) {
                return "all live peers are cordoned or drained: run `mesh peers uncordon` or `undrain` for one"
                    .to_owned();
            } else {
                "check the owner's process and its machine"
            }
        }
        Cause::RolledBack => "restart no peer before you have read the manual",
        Cause::ControlPlaneDown | Cause::Undelivered | Cause::Unwatched | Cause::LeaseExpired => {
            "check that the owner reaches the nodes"
        }
        Cause::CrashLoop | Cause::StartFailed | Cause::Starting | Cause::RequestsFail | Cause::ServiceStalled => {
            "read the service's log on the owner"
        }
        Cause::Moving | Cause::Draining => "find the request that keeps the owner from stopping",
    };
    format!(
        "{step}. `mesh shards list --namespace {} --not-served` lists the shards",
        namespace.id
    )
}

fn of_past(namespace: &Namespace, outage: PastOutage, now_ms: u64) -> Option<Finding> {
    let id = &namespace.id;
    let ago_ms = now_ms.abs_diff(outage.until_ms);
    if ago_ms >= RECENT_MS {
        return None;
    }

    let length = duration_text(outage.until_ms.saturating_sub(outage.since_ms));
    let summary = format!(
        "keys of {id} were down for {length}, until {} ago",
        duration_text(ago_ms)
    );
    let detail = format!("the outage began when {}", causes::past(outage.cause));
    let hint = format!("run `mesh why {id} KEY`");
    Some(finding("RECENT_OUTAGE", NOTICE, summary, &detail, &hint))
}
