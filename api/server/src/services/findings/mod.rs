//! The conditions that an operator must know. `mesh status`, the console and the metrics all report this one list.

mod nodes;
mod regions;
mod services;
mod shards;

use std::{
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
use statemachine::{MeshState, ServiceId};
use tokio::time::Instant;

use super::Api;
use crate::{auth::rights::Reach, core::Core};

/// Keys or writes are not served, or the mesh has lost a protection that only a person can restore.
const CRITICAL: &str = "critical";
/// The mesh serves, but tolerates fewer failures or less load.
const WARNING: &str = "warning";
/// Nothing is impaired yet.
const NOTICE: &str = "notice";

fn finding(name: &str, severity: &str, summary: String, detail: &str, hint: &str) -> Finding {
    Finding {
        name: name.to_owned(),
        severity: severity.to_owned(),
        summary,
        detail: detail.to_owned(),
        hint: hint.to_owned(),
    }
}

/// Formats a count with its noun: `1 shard`, `2 shards`.
fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// The state that findings need beside the mesh's own.
pub(super) struct Observations {
    /// The time at which this node learned of its current leader. A new leader has heard no other region yet.
    leader_since: Arc<Mutex<Instant>>,
    shards: shards::Cache,
}

impl Observations {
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
        let shards = shards::Cache::default();
        Self { leader_since, shards }
    }
}

impl Api {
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
        let mut found = nodes::of_cluster(status);
        // Without a quorum, this node's copy of the state may be of any age.
        if status.quorum {
            let age = self.core.is_standby().then(|| self.core.staleness());
            let age_ms = u64::try_from(age.unwrap_or(Duration::ZERO).as_millis()).unwrap_or(u64::MAX);
            let mut coverage = self.observations.shards.get(mesh, wall_ms.saturating_sub(age_ms));
            if reach.is_limited() {
                coverage = Arc::new(coverage.within(mesh, reach));
            }
            let mut troubles = self.core.presence.troubles();
            troubles.retain(|trouble| reach.has_namespace_id(mesh, &trouble.shard.namespace));
            status.shards.get_or_insert_default().unserved = u32::try_from(coverage.unserved()).unwrap_or(u32::MAX);
            let ahead = self.core.presence.peers_ahead();
            let is_own = |service: &ServiceId| reach.has_service(service.as_str());
            let ahead = ahead
                .iter()
                .filter(|peer| !reach.is_limited() || peer.service.as_ref().is_some_and(is_own));
            found.extend(services::of_peers_ahead(&Vec::from_iter(ahead)));
            found.extend(coverage.findings(mesh));
            found.extend(coverage.services.findings(&troubles));
        }
        if let Some(regions) = regions {
            let watched = self.observations.leader_since.lock().elapsed();
            found.extend(regions::of_regions(regions, mesh, wall_ms, watched));
        }
        found.extend(self.core.handle.health().forecast().and_then(nodes::of_forecast));
        found.sort_by_key(|finding| (finding.severity != CRITICAL, finding.severity != WARNING));
        let health = match found.first().map(|worst| worst.severity.as_str()) {
            Some(CRITICAL) => "unhealthy",
            Some(WARNING) => "degraded",
            Some(_) | None => "healthy",
        };
        (status.health, status.findings) = (health.to_owned(), found);
    }

    /// Exports the findings while this node leads.
    pub(super) fn register_findings(self: &Arc<Self>) {
        let collector = Metrics(Arc::downgrade(self));
        self.core.registry.lock().register_collector(Box::new(collector));
    }
}

#[derive(Debug)]
struct Metrics(Weak<Api>);

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(api) = self.0.upgrade().filter(|api| api.core.is_leader()) else {
            return Ok(());
        };
        let status = api.status().into_inner();
        let mut labels: Vec<_> = status.findings.iter().map(|one| (&*one.name, &*one.severity)).collect();
        labels.sort_unstable();
        labels.dedup();
        let help = "1 for each finding of the leader's status";
        let mut metric = encoder.encode_descriptor("meshkit_finding", help, None, MetricType::Gauge)?;
        for (name, severity) in labels {
            ConstGauge::new(1_i64).encode(metric.encode_family(&[("name", name), ("severity", severity)])?)?;
        }
        let help = "Shards that have been unserved for longer than a normal move or recovery";
        let metric = encoder.encode_descriptor("meshkit_shards_unserved", help, None, MetricType::Gauge)?;
        ConstGauge::new(i64::from(status.shards.unwrap_or_default().unserved)).encode(metric)
    }
}
