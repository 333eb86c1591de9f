//! Findings about the requests of each service.

use std::collections::BTreeMap;

use proto::v1::status::Finding;
use serving::{Cause, Group, Live, Outage, Source, State, Survey, Traffic};
use statemachine::{
    MeshState,
    presence::RequestCounts,
    record::duration_text,
    requests::{List, describe},
};

use super::{CRITICAL, WARNING, finding, in_service, shards::hint};

/// Each severity with the percentage and the number of failed requests from which it applies.
const FAILURE_LIMITS: [(&str, u64, u64); 2] = [(CRITICAL, 50, 10), (WARNING, 5, 3)];
/// The percentage and the number of requests without a key from which they are more than those of scanners and browsers.
const KEYLESS_LIMIT: (u64, u64) = (50, 10);
/// A shorter burst of bad requests is no finding, however high its share is.
const LASTING_MS: u64 = 4_000;

pub(super) fn findings(mesh: &MeshState, survey: &Survey, live: Option<&Live>) -> Vec<Finding> {
    let mut unserved = BTreeMap::new();
    for (id, coverage) in &survey.namespaces {
        let group = coverage.groups.iter().find(|group| takes_no_requests(group));
        if let Some((namespace, group)) = mesh.namespace(id).zip(group) {
            unserved.insert(namespace.service_name(), (namespace, &group.outage));
        }
    }

    let mut found = Vec::new();
    let traffic = live.into_iter().flat_map(|live| &live.traffic);
    for (service, traffic) in traffic {
        if mesh.is_service_stopped(service) {
            found.extend(of_stopped(service, traffic));
            continue;
        }
        found.extend(of_keyless(mesh, service, traffic));
        let Some(mut failing) = of_failures(service, traffic) else {
            continue;
        };
        // A request that reaches no owner counts at the peer that has received it, which is not at fault.
        if let Some((namespace, outage)) = unserved.get(failing.service.as_str()) {
            failing.detail = format!("a shard of {} is unserved: {}", namespace.id, outage.describe());
            failing.hint = hint(mesh, namespace, outage.cause);
            failing.cause = outage.cause.as_str().to_owned();
        } else if has_failed_keys(live, service) {
            failing.hint = format!("`mesh keys list {service}` shows the keys whose own process has failed");
        }
        found.push(failing);
    }
    found
}

fn has_failed_keys(live: Option<&Live>, service: &str) -> bool {
    let processes = live.and_then(|live| live.key_processes.get(service));
    processes.is_some_and(|processes| !processes.failed.is_empty())
}

/// Returns true if requests cannot reach the service of these shards, and no ordinary move explains that.
fn takes_no_requests(group: &Group) -> bool {
    let Outage { state, cause, .. } = group.outage;
    state == State::Unserved && cause != Cause::RequestsFail && (group.notable > 0 || !cause.is_part_of_move())
}

fn percent(part: u64, whole: u64) -> u64 {
    let percent = u128::from(part) * 100 / u128::from(whole.max(1));
    percent.min(100) as u64
}

fn of_failures(service: &str, traffic: &Traffic) -> Option<Finding> {
    let spread = traffic.failed.as_ref().filter(|one| one.lasted_ms() >= LASTING_MS)?;
    let counts = &traffic.recent;
    let share = percent(counts.failed, counts.ended);
    let (severity, ..) = FAILURE_LIMITS
        .into_iter()
        .find(|(_, share_min, number_min)| share >= *share_min && counts.failed >= *number_min)?;

    let summary = format!(
        "{share}% of the requests of {service} fail{}",
        describe_main_failure(counts)
    );
    let RequestCounts { failed, ended, .. } = spread.at_worst;
    let window = duration_text(traffic.window_ms);
    let detail = match &spread.worst {
        Source::Peer(peer) => format!("most on {peer}: {failed} of its {ended} in the last {window}"),
        Source::Proxies { .. } => format!("most at its proxies: {failed} in the last {window}"),
    };
    let hint = format!(
        "read the log of {}. `mesh services get {service}` shows how the requests fail",
        name_of(&spread.worst)
    );
    let found = finding("REQUESTS_FAILING", severity, summary, &detail, &hint);
    Some(in_service(found, service))
}

/// The stop was on purpose, so clients that still call the service are only a warning. Only its proxies can see them.
fn of_stopped(service: &str, traffic: &Traffic) -> Option<Finding> {
    let Source::Proxies { .. } = traffic.failed.as_ref()?.worst else {
        return None;
    };
    Some(Finding {
        severity: WARNING.to_owned(),
        summary: format!("{service} is stopped, but clients still call it and get errors"),
        hint: "start the service, or stop its clients".to_owned(),
        cause: Cause::ServiceStopped.as_str().to_owned(),
        ..of_failures(service, traffic)?
    })
}

/// Returns a clause about the way in which most failures ended, or nothing if there is no such way.
fn describe_main_failure(counts: &RequestCounts) -> &'static str {
    let ways = [
        (counts.server_errors, ", mostly with a server error"),
        (counts.abandoned, ", mostly because clients give up before the response"),
        (counts.undelivered, ", mostly because they cannot reach the key's owner"),
        (counts.overloaded, ", mostly because the service has too many at once"),
    ];
    let main = ways.into_iter().find(|(number, _)| *number > counts.failed / 2);
    main.map_or("", |(_, clause)| clause)
}

/// Any client can send requests without a key, so this finding is never critical.
fn of_keyless(mesh: &MeshState, service: &str, traffic: &Traffic) -> Option<Finding> {
    let spread = traffic.keyless.as_ref().filter(|one| one.lasted_ms() >= LASTING_MS)?;
    let RequestCounts { keyless, ended, .. } = traffic.recent;
    let share = percent(keyless, keyless.saturating_add(ended));
    let (share_min, number_min) = KEYLESS_LIMIT;
    if share < share_min || keyless < number_min {
        return None;
    }

    let keys = match &spread.worst {
        Source::Peer(id) => mesh
            .peer(id)
            .and_then(|peer| peer.requests())
            .map(|own| &own.rules.keys),
        Source::Proxies { keys } => Some(keys),
    };
    // A program with an SDK reports no rules.
    let rule = match keys {
        Some(keys) if !keys.is_empty() => describe(List::Keys.flag(), keys),
        Some(_) | None => List::Keys.flag().to_owned(),
    };

    let source = name_of(&spread.worst);
    let summary = format!("{share}% of the requests of {service} get 400, because `{rule}` finds no key in them");
    let detail = format!(
        "{keyless} requests in the last {}, most of them at {source}",
        duration_text(traffic.window_ms)
    );
    let hint = format!(
        "compare the rule with a client's request, and correct one of them. The log of {source} says what is missing"
    );
    let found = finding("REQUESTS_WITHOUT_KEY", WARNING, summary, &detail, &hint);
    Some(in_service(found, service))
}

fn name_of(source: &Source) -> &str {
    match source {
        Source::Peer(peer) => peer.as_str(),
        Source::Proxies { .. } => "the service's `mesh proxy`",
    }
}

#[cfg(test)]
mod tests {
    use serving::ProxyMeters;

    use super::*;

    /// Returns the traffic after some seconds with these counts each.
    fn traffic_after(seconds: u64, counts: RequestCounts) -> Traffic {
        let mut meters = ProxyMeters::default();
        for second in 1..=seconds {
            meters.record("shop", counts, Vec::new(), second * 1_000);
        }
        let mut services = BTreeMap::new();
        meters.add_to(&mut services, seconds * 1_000);
        services.remove("shop").unwrap()
    }

    #[test]
    fn errors_at_the_proxies_of_a_stopped_service_are_only_a_warning() {
        let counts = RequestCounts {
            ended: 10,
            failed: 10,
            undelivered: 10,
            ..RequestCounts::default()
        };
        let found = of_stopped("shop", &traffic_after(5, counts)).unwrap();
        assert_eq!([&*found.name, &*found.severity], ["REQUESTS_FAILING", WARNING]);
        assert_eq!(of_stopped("shop", &traffic_after(2, counts)), None);
    }

    #[test]
    fn failures_are_a_finding_only_if_their_share_is_high_and_lasts() {
        for (seconds, abandoned, expected) in [
            (3, 100, None),
            (9, 4, None),
            (4, 5, Some(WARNING)),
            (4, 75, Some(CRITICAL)),
        ] {
            let counts = RequestCounts {
                ended: 100,
                failed: abandoned,
                abandoned,
                // Requests without a key must not dilute the share.
                keyless: 10_000,
                ..RequestCounts::default()
            };
            let found = of_failures("shop", &traffic_after(seconds, counts));
            assert_eq!(found.as_ref().map(|one| one.severity.as_str()), expected, "{abandoned}");
            assert!(found.is_none_or(|one| one.summary.contains("clients give up")));
        }
    }
}
