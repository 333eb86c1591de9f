//! The conditions that an operator must know. `mesh status`, the console and the metrics all report this one list.

mod causes;
mod credentials;
mod key_processes;
mod leader;
mod nodes;
mod regions;
mod request_rules;
mod services;
mod shards;
mod traffic;

use std::{
    collections::BTreeSet,
    fmt,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
};
use proto::v1::{self, status::Finding};
use serving::{Cause, Group, Judge, Survey};
use statemachine::{
    Hash, MeshState,
    presence::{MASS_SILENCE, MassSilence},
    record::Namespace,
};
use tokio::time::Instant;

use super::Api;
use crate::{auth::rights::Reach, core::Core, ports::Inventory};

/// Keys or writes are not served, or the mesh has lost a protection that only a person can restore.
const CRITICAL: &str = "critical";
/// The mesh serves, but tolerates fewer failures or less load.
const WARNING: &str = "warning";
/// Nothing is impaired yet.
const NOTICE: &str = "notice";
/// A status lists this many findings, the worst first. Of the others, it lists only the first of each name.
const FINDINGS_MAX: usize = 1_000;
/// Maximum number of series of `meshkit_finding` that name their service.
const SERIES_MAX: usize = 200;

fn finding(name: &str, severity: &str, summary: String, detail: &str, hint: &str) -> Finding {
    Finding {
        name: name.to_owned(),
        severity: severity.to_owned(),
        summary,
        detail: detail.to_owned(),
        hint: hint.to_owned(),
        ..Finding::default()
    }
}

fn in_service(finding: Finding, service: &str) -> Finding {
    let service = service.to_owned();
    Finding { service, ..finding }
}

fn in_namespace(finding: Finding, namespace: &Namespace) -> Finding {
    Finding {
        namespace: namespace.id.to_string(),
        ..in_service(finding, namespace.service_name())
    }
}

/// Returns true if the caller may see a finding about shards or peers.
fn is_within(finding: &Finding, mesh: &MeshState, reach: &Reach) -> bool {
    match finding.namespace.parse() {
        Ok(id) => reach.has_namespace_id(mesh, &id),
        Err(_) => reach.has_service(&finding.service),
    }
}

/// Returns a key that sorts the worst finding first.
fn rank(finding: &Finding) -> (bool, bool) {
    (finding.severity != CRITICAL, finding.severity != WARNING)
}

/// Returns the health that follows from some findings.
pub(super) fn health_of(findings: &[Finding]) -> &'static str {
    match findings
        .iter()
        .min_by_key(|one| rank(one))
        .map(|worst| worst.severity.as_str())
    {
        Some(CRITICAL) => "unhealthy",
        Some(WARNING) => "degraded",
        Some(_) | None => "healthy",
    }
}

/// Limits a sorted list so that one widespread problem hides no other. Returns the number of removed findings.
fn shorten(found: &mut Vec<Finding>) -> u32 {
    let rest = found.split_off(found.len().min(FINDINGS_MAX));
    let mut omitted = 0;
    let mut names = BTreeSet::from_iter(found.iter().map(|one| one.name.clone()));
    for one in rest {
        if names.insert(one.name.clone()) {
            found.push(one);
        } else {
            omitted += 1;
        }
    }
    omitted
}

/// Formats a count with its noun: `1 shard`, `2 shards`.
fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// A result for one state in one second. Computing it scans all peers, and every open console polls the status.
#[derive(Default)]
struct Cache<T>(Mutex<(CacheKey, Arc<T>)>);

/// The state's digest, the second, and whether the leader's own observations were used.
type CacheKey = (Hash, u64, bool);

impl<T> Cache<T> {
    fn get(&self, mesh: &MeshState, wall_ms: u64, is_live: bool, compute: impl FnOnce() -> T) -> Arc<T> {
        let (key, cached) = ((mesh.digest(), wall_ms / 1_000, is_live), self.0.lock().clone());
        if cached.0 == key {
            return cached.1;
        }
        let result = Arc::new(compute());
        *self.0.lock() = (key, Arc::clone(&result));
        result
    }
}

/// The state that findings need beside the mesh's own.
pub(super) struct Memory {
    /// The time at which this node learned of its current leader. A new leader has heard no other region yet.
    leader_since: Arc<Mutex<Instant>>,
    survey: Cache<Survey>,
    findings: Cache<Vec<Finding>>,
    credentials: Cache<Inventory>,
}

impl Memory {
    pub(super) fn start(core: &Core) -> Self {
        let leader_since = Arc::new(Mutex::new(Instant::now()));
        let (since, mut status) = (Arc::clone(&leader_since), core.status.clone());
        tokio::spawn(core.stop.clone().run_until_cancelled_owned(async move {
            loop {
                let leader = status.borrow_and_update().leader.clone();
                if status.wait_for(|now| now.leader != leader).await.is_err() {
                    return;
                }
                *since.lock() = Instant::now();
            }
        }));
        Self {
            leader_since,
            survey: Cache::default(),
            findings: Cache::default(),
            credentials: Cache::default(),
        }
    }
}

impl Api {
    /// Returns the wall-clock time up to which this node knows the state. A passive cluster may lag.
    pub(super) fn known_until_ms(&self) -> u64 {
        let age = self.core.is_standby().then(|| self.core.staleness());
        let age_ms = u64::try_from(age.unwrap_or(Duration::ZERO).as_millis()).unwrap_or(u64::MAX);
        let committed_ms = age.map_or(0, |_| self.core.handle.view().state().mesh.stamp().wall_ms);
        self.core.clock.wall_ms().saturating_sub(age_ms).max(committed_ms)
    }

    /// Returns the outages of all shards.
    pub(super) fn survey(&self, mesh: &MeshState) -> Arc<Survey> {
        let (now_ms, live) = (self.known_until_ms(), self.core.presence.live());
        self.findings.survey.get(mesh, now_ms, live.is_some(), || {
            Judge::new(mesh, live.as_deref(), now_ms).survey()
        })
    }

    /// Returns the findings about shards and peers, worst first. Those about registered peers name no service.
    pub(super) fn service_findings(&self, mesh: &MeshState) -> Vec<Finding> {
        let (presence, wall_ms) = (&self.core.presence, self.core.clock.wall_ms());
        let (live, survey) = (presence.live(), self.survey(mesh));
        let cached = self.findings.findings.get(mesh, wall_ms, live.is_some(), || {
            let mut found = shards::findings(mesh, &survey, live.as_deref(), wall_ms);
            found.extend(traffic::findings(mesh, &survey, live.as_deref()));
            found.extend(key_processes::findings(live.as_deref()));
            found.extend(services::findings(self, mesh, &survey));
            for namespace in mesh.namespaces_after(None) {
                found.extend(request_rules::of_disagreement(mesh, namespace));
                found.extend(request_rules::of_unchecked_peers(mesh, namespace));
                found.extend(services::of_unsaved(mesh, namespace, wall_ms));
            }
            drop_misleading_stops(&mut found);
            found
        });
        let mut found = Vec::from_iter(services::of_peers_ahead(&presence.peers_ahead()));
        found.extend_from_slice(&cached);
        found.sort_by_key(rank);
        found
    }

    /// Returns the credentials that are in use, and the failed reloads.
    fn credentials(&self, mesh: &MeshState, wall_ms: u64) -> Arc<Inventory> {
        self.findings.credentials.get(mesh, wall_ms, self.core.is_leader(), || {
            let inventory = self.core.facts.credentials().map(|port| port.inventory());
            credentials::merge(inventory.unwrap_or_default(), mesh, wall_ms / 1_000)
        })
    }

    /// Completes a status with its findings and its health. `regions` is absent if the mesh has one cluster.
    ///
    /// Findings about shards and peers outside the reach are left out.
    pub(super) fn assess(&self, status: &mut v1::Status, regions: Option<&v1::ReplicationStatus>, reach: &Reach) {
        let (view, wall_ms) = (self.core.handle.view(), self.core.clock.wall_ms());
        let mesh: &MeshState = &view.state().mesh;
        let outage = regions.and_then(|regions| regions.outage.clone());
        if let Some(outage) = outage.filter(|_| status.unhealthy_reason.is_empty()) {
            status.unhealthy_reason = outage;
            "run `mesh replication status` for the next step".clone_into(&mut status.unhealthy_hint);
        }
        let mut found = Vec::from_iter(regions::of_rollback(view.state()));
        found.extend(nodes::of_cluster(status));
        // Without a quorum, this node's copy of the state may be of any age.
        if status.quorum {
            let survey = self.survey(mesh);
            let own = survey
                .namespaces
                .iter()
                .filter(|(id, _)| reach.has_namespace_id(mesh, id));
            let unserved: u64 = own.flat_map(|(_, one)| &one.groups).map(|group| group.overdue).sum();
            status.shards.get_or_insert_default().unserved = u32::try_from(unserved).unwrap_or(u32::MAX);
            let of_services = split_mass_silence(&mut found, mesh, &survey)
                .into_iter()
                .chain(self.service_findings(mesh));
            found.extend(of_services.filter(|one| is_within(one, mesh, reach)));
        }
        if let Some(regions) = regions {
            let watched = self.findings.leader_since.lock().elapsed();
            found.extend(regions::of_regions(regions, mesh, wall_ms, watched));
        }
        found.extend(self.core.handle.health().forecast().and_then(nodes::of_forecast));
        let in_use = self.credentials(mesh, wall_ms);
        found.extend(credentials::assess(status, &in_use, reach, wall_ms / 1_000));
        found.sort_by_key(rank);
        status.findings_omitted = shorten(&mut found);
        health_of(&found).clone_into(&mut status.health);
        status.findings = found;
    }

    /// Exports the findings while this node leads.
    pub(super) fn register_findings(self: &Arc<Self>) {
        let collector = Metrics(Arc::downgrade(self));
        self.core.registry.lock().register_collector(Box::new(collector));
    }
}

/// Removes the notice that a service was stopped on purpose, if another finding tells why it cannot start.
fn drop_misleading_stops(found: &mut Vec<Finding>) {
    let failed = found
        .iter()
        .filter(|one| ["JOINS_REFUSED", "SERVICE_CRASHED"].contains(&one.name.as_str()));
    let failed = BTreeSet::from_iter(failed.map(|one| one.service.clone()));
    found.retain(|one| one.name != "SERVICE_STOPPED" || !failed.contains(&one.service));
}

/// Removes the finding of a mass silence, and returns it for each service that the records show as silent.
///
/// Silent peers may still serve, so it is only a warning until that silence makes a shard of the service overdue.
fn split_mass_silence(found: &mut Vec<Finding>, mesh: &MeshState, survey: &Survey) -> Vec<Finding> {
    let Some(index) = found.iter().position(|one| one.name == MASS_SILENCE) else {
        return Vec::new();
    };
    let services = MassSilence::by_service(mesh).map(|(service, _)| service.map_or("", |id| id.as_str()));
    let is_down = |group: &Group| group.overdue > 0 && group.outage.cause == Cause::OwnerSilent;
    let down = survey
        .namespaces
        .iter()
        .filter(|(_, one)| one.groups.iter().any(is_down));
    let down = BTreeSet::from_iter(down.filter_map(|(id, _)| Some(mesh.namespace(id)?.service_name())));
    let split = Vec::from_iter(services.map(|service| {
        let mut silence = in_service(found[index].clone(), service);
        if !service.is_empty() && !down.contains(service) {
            WARNING.clone_into(&mut silence.severity);
        }
        silence
    }));
    if !split.is_empty() {
        found.remove(index);
    }
    split
}

#[derive(Debug)]
struct Metrics(Weak<Api>);

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(api) = self.0.upgrade().filter(|api| api.core.is_leader()) else {
            return Ok(());
        };
        let status = api.status().into_inner();
        let series = BTreeSet::from_iter(status.findings.iter().enumerate().map(|(index, one)| {
            let (service, namespace) = match index < SERIES_MAX || one.service.is_empty() {
                true => (&*one.service, &*one.namespace),
                false => ("_other", "_other"),
            };
            [
                ("name", &*one.name),
                ("severity", &*one.severity),
                ("service", service),
                ("namespace", namespace),
            ]
        }));
        let help = "1 for each finding of the leader's status";
        let mut metric = encoder.encode_descriptor("meshkit_finding", help, None, MetricType::Gauge)?;
        for labels in series {
            ConstGauge::new(1_i64).encode(metric.encode_family(&labels)?)?;
        }
        credentials::encode(&status, &mut encoder)?;
        let help = "Shards that have been unserved for longer than a normal move or recovery";
        let metric = encoder.encode_descriptor("meshkit_shards_unserved", help, None, MetricType::Gauge)?;
        ConstGauge::new(i64::from(status.shards.unwrap_or_default().unserved)).encode(metric)
    }
}
