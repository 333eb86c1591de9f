//! Metrics of replication and failover, read at each scrape. A mesh of one cluster shows only its role and epoch.

use std::fmt;
use std::sync::atomic::Ordering;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge};
use proto::v1::{ReplicationStatus, replication_status::Cluster};
use replication::LinkState;
use statemachine::record::{ClusterPhase, OperationKind, OperationState};
use statemachine::{MeshState, Role};

use crate::telemetry::vitals::gauge;

/// Collector of the replication metrics.
pub struct Metrics {
    raft: raft::Handle,
    replication: replication::Handle,
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Metrics")
    }
}

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (out, view, status) = (&mut encoder, self.raft.view(), self.replication.local_status());
        let (mesh, role) = (&view.state().mesh, view.state().role());
        let roles = [Role::Active, Role::Passive, Role::Fenced, Role::Empty];
        let roles = roles.map(|one| {
            (
                [("cluster", &*status.answered_by), ("role", one.as_str())],
                f64::from(one == role),
            )
        });
        gauges(
            out,
            "meshkit_replication_role",
            "The role of this node's cluster",
            roles,
        )?;
        gauge(out, "meshkit_replication_epoch", "The mesh's epoch", mesh.epoch().0)?;
        let is_leader = self.raft.status().is_leader();
        if is_leader {
            encode_links(out, mesh, &status)?;
        }
        if mesh.topology().is_none() && role == Role::Active {
            return Ok(());
        }
        let cut = view.tails().iter().map(|tail| tail.unit_count()).sum();
        gauge(
            out,
            "meshkit_replication_tail_revisions",
            "Revisions in this cluster's cut tails",
            cut,
        )?;
        let staleness = self.replication.staleness().map(|age| age.as_secs_f64());
        optional_gauge(
            out,
            "meshkit_replication_staleness_seconds",
            "The age of local reads",
            staleness,
        )?;
        if is_leader {
            self.encode_lease(out, role, &status)?;
        }
        encode_failover(out, mesh, &status)?;
        self.encode_totals(out)
    }
}

impl Metrics {
    /// Creates the collector.
    pub fn new(raft: raft::Handle, replication: replication::Handle) -> Self {
        Self { raft, replication }
    }

    fn encode_lease(&self, out: &mut DescriptorEncoder<'_>, role: Role, status: &ReplicationStatus) -> fmt::Result {
        let witness = status.witness.as_ref().map(|witness| f64::from(witness.why.is_empty()));
        optional_gauge(
            out,
            "meshkit_replication_witness_up",
            "1 if the witness responds and votes",
            witness,
        )?;
        if role != Role::Active {
            return Ok(());
        }
        let serving = self.raft.may_serve().into();
        gauge(
            out,
            "meshkit_replication_serving",
            "1 if the active cluster may acknowledge writes",
            serving,
        )?;
        let remaining = self.raft.mesh_lease().remaining().unwrap_or_default().as_secs_f64();
        let remaining = (status.fencing == "lease").then_some(remaining);
        optional_gauge(
            out,
            "meshkit_replication_lease_seconds",
            "Time left on the mesh lease",
            remaining,
        )
    }

    fn encode_totals(&self, out: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let totals = self.replication.counters();
        for (name, help, total) in [
            (
                "meshkit_replication_sent_bytes",
                "Compressed bytes sent",
                &totals.sent_bytes,
            ),
            (
                "meshkit_replication_received_bytes",
                "Compressed bytes received",
                &totals.received_bytes,
            ),
            ("meshkit_replication_seeds", "Completed seedings", &totals.seeds),
            (
                "meshkit_replication_faults",
                "Responses with a gap or damage",
                &totals.faults,
            ),
        ] {
            let metric = out.encode_descriptor(name, help, None, MetricType::Counter)?;
            ConstCounter::new(total.load(Ordering::Relaxed)).encode(metric)?;
        }
        Ok(())
    }
}

/// Encodes the link metrics. Omits clusters in maintenance, so that a retired region raises no alert.
fn encode_links(out: &mut DescriptorEncoder<'_>, mesh: &MeshState, status: &ReplicationStatus) -> fmt::Result {
    let in_maintenance = |id: &str| {
        mesh.clusters_after(None)
            .any(|one| one.id.as_str() == id && one.state == ClusterPhase::Maintenance)
    };
    let rows = || {
        status
            .clusters
            .iter()
            .filter(|row| !row.link.is_empty() && !in_maintenance(&row.id))
    };
    let mut encode_per_cluster = |name, help, value: fn(&Cluster) -> f64| {
        gauges(out, name, help, rows().map(|row| ([("cluster", &*row.id)], value(row))))
    };
    encode_per_cluster(
        "meshkit_replication_lag_seconds",
        "Age of the oldest missing write",
        |row| row.lag_seconds,
    )?;
    encode_per_cluster("meshkit_replication_lag_revisions", "Missing revisions", |row| {
        row.lag_revisions as f64
    })?;
    encode_per_cluster(
        "meshkit_replication_lag_is_bound",
        "1 if the lag is only a bound",
        |row| row.lag_is_bound.into(),
    )?;
    let states = rows().flat_map(|row| {
        LinkState::ALL.map(|state| {
            (
                [("cluster", &*row.id), ("state", state.as_str())],
                f64::from(row.link == state.as_str()),
            )
        })
    });
    gauges(out, "meshkit_replication_link", "The state of a cluster's link", states)
}

/// Encodes the failover metrics. They come from the replicated state, so an outcome survives restarts and shows in
/// every cluster.
fn encode_failover(out: &mut DescriptorEncoder<'_>, mesh: &MeshState, status: &ReplicationStatus) -> fmt::Result {
    gauge(
        out,
        "meshkit_failovers_left",
        "Planned failovers that the mesh still allows",
        mesh.failovers_left(),
    )?;
    let running = status.failover.as_ref();
    let steps = ["preflight", "frozen", "handed_over"];
    let steps = steps.map(|step| {
        (
            [("step", step)],
            f64::from(running.is_some_and(|running| running.step == step)),
        )
    });
    gauges(
        out,
        "meshkit_failover_step",
        "The step of the running planned failover",
        steps,
    )?;
    let started = running
        .and_then(|running| running.since)
        .map(|since| since.seconds as f64 + f64::from(since.nanos) / 1e9);
    optional_gauge(
        out,
        "meshkit_failover_started_timestamp_seconds",
        "Start of the running planned failover",
        started,
    )?;
    let mut failovers = mesh
        .operations_before(None)
        .filter(|operation| matches!(operation.kind, OperationKind::Failover { .. }));
    let ended = failovers.find_map(|operation| {
        let outcome = match operation.state {
            OperationState::Running => return None,
            OperationState::Succeeded => "succeeded",
            OperationState::Cancelled => "cancelled",
            OperationState::Failed => "failed",
        };
        Some(([("outcome", outcome)], operation.finished_wall_ms? as f64 / 1000.0))
    });
    gauges(
        out,
        "meshkit_failover_ended_timestamp_seconds",
        "End of the last planned failover",
        ended,
    )
}

fn optional_gauge(out: &mut DescriptorEncoder<'_>, name: &str, help: &str, value: Option<f64>) -> fmt::Result {
    let Some(value) = value else { return Ok(()) };
    ConstGauge::new(value).encode(out.encode_descriptor(name, help, None, MetricType::Gauge)?)
}

fn gauges<'a, const LABELS: usize>(
    out: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    samples: impl IntoIterator<Item = ([(&'a str, &'a str); LABELS], f64)>,
) -> fmt::Result {
    let mut samples = samples.into_iter().peekable();
    if samples.peek().is_none() {
        return Ok(());
    }
    let mut metric = out.encode_descriptor(name, help, None, MetricType::Gauge)?;
    samples.try_for_each(|(labels, value)| ConstGauge::new(value).encode(metric.encode_family(&labels)?))
}
