//! Health metrics of this node and its cluster, read at each scrape.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use api_server::ports::NodeFacts;
use controllers::{HeartbeatTracker, MemberMeasurement};
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use raft::{Handle, RefusalCode, Role, View};
use statemachine::MeshState;
use statemachine::presence::{Census, MASS_SILENCE};
use statemachine::record::{Health, ShardStatus};

/// Collector of the health metrics.
pub struct Vitals {
    /// The Raft handle, which has the replicated alarms.
    pub handle: Handle,
    /// This node's local alarms.
    pub facts: Arc<dyn NodeFacts>,
    /// The leader's observations of the members.
    pub measurements: Arc<Mutex<Vec<MemberMeasurement>>>,
    /// The leader's view of peer heartbeats.
    pub heartbeats: HeartbeatTracker,
}

impl fmt::Debug for Vitals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Vitals").finish_non_exhaustive()
    }
}

impl Vitals {
    /// Registers the collector.
    pub fn register(self, registry: &mut Registry) {
        registry.register_collector(Box::new(self));
    }

    /// Returns the name and node of every active alarm. Node 0 means that the alarm concerns no node.
    fn alarms(&self, view: &View, census: &Census) -> Vec<(String, String)> {
        let replicated = view.state().cluster.alarms();
        let mut alarms: Vec<_> = replicated
            .map(|(node, kind, _)| (kind.as_str().to_owned(), node.to_string()))
            .collect();
        let own = self.handle.node().to_string();
        alarms.extend(self.facts.alarms().into_iter().map(|alarm| (alarm.name, own.clone())));
        alarms.extend(census.mass_silence.map(|_| (MASS_SILENCE.to_owned(), "0".to_owned())));
        let sick = self.handle.sick_nodes().into_iter();
        alarms.extend(sick.map(|(node, _)| (raft::SLOW.to_owned(), node.to_string())));
        alarms.sort();
        alarms.dedup();
        alarms
    }
}

impl Collector for Vitals {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        // Use one view, so that the metrics are consistent.
        let view = self.handle.view();
        let is_leader = self.handle.status().is_leader();
        let census = Census::of(&view.state().mesh).with_leader_view(is_leader, self.heartbeats.mass_silence());
        let help = "1 for each active alarm, by name and node";
        let mut metric = encoder.encode_descriptor("meshkit_alarm", help, None, MetricType::Gauge)?;
        for (name, node) in self.alarms(&view, &census) {
            let labels = [("name", name), ("node", node)];
            ConstGauge::new(1_i64).encode(metric.encode_family(&labels)?)?;
        }
        if let Some(disk) = self.handle.health().disk() {
            for (name, help, value) in [
                (
                    "meshkit_disk_free_bytes",
                    "Free space on the disk of the data directory, excluding the ballast",
                    disk.free_bytes,
                ),
                (
                    "meshkit_disk_mark_bytes",
                    "Free bytes below which the node rejects mutations",
                    disk.min_free_bytes,
                ),
            ] {
                let metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
                ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)).encode(metric)?;
            }
        }
        if let Some(forecast) = self.handle.health().forecast() {
            let help = "Disk space of the history and its index";
            gauge(&mut encoder, "meshkit_history_bytes", help, forecast.history_bytes)?;
            let help = "Bytes added to the history per day, averaged over the last week";
            gauge(
                &mut encoder,
                "meshkit_history_daily_growth_bytes",
                help,
                forecast.bytes_per_day,
            )?;
            if let Some(time) = forecast.full_in {
                let help = "Time until the history fills this node's disk, or on the leader the first member's disk";
                gauge(&mut encoder, "meshkit_disk_full_in_seconds", help, time.as_secs())?;
            }
        }
        let help = "How far a member's clock is ahead of the median of the voters' clocks; shown by the leader";
        let name = "meshkit_clock_offset_seconds";
        let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for measurement in self.measurements.lock().iter() {
            // Years in milliseconds fit the 53 bits of a double.
            #[allow(clippy::cast_precision_loss)]
            let seconds = measurement.offset_ms as f64 / 1_000.0;
            let labels = [("node", measurement.node.to_string())];
            ConstGauge::new(seconds).encode(metric.encode_family(&labels)?)?;
        }
        encode_raft(&self.handle, &mut encoder)?;
        encode_presence(&self.heartbeats, &mut encoder)?;
        encode_approvals(&view.state().mesh, &mut encoder)?;
        encode_mesh(&view.state().mesh, &census, &mut encoder)
    }
}

/// Encodes the Raft metrics.
fn encode_raft(handle: &Handle, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let status = handle.status();
    let name = "meshkit_raft_role";
    let mut metric = encoder.encode_descriptor(name, "1 for this node's Raft role", None, MetricType::Gauge)?;
    let role = match status.role {
        Role::Learner if status.is_read_only() => "read_only",
        role => role.as_str(),
    };
    let role = [("role", role)];
    ConstGauge::new(1_i64).encode(metric.encode_family(&role)?)?;
    gauge(encoder, "meshkit_raft_term", "The current term", status.term)?;
    let help =
        "Voters that the leader reaches, including itself; 0 on followers. With no leader, those this node reaches";
    gauge(
        encoder,
        "meshkit_raft_voters_reachable",
        help,
        status.quorum.reachable as u64,
    )?;
    gauge(
        encoder,
        "meshkit_raft_voters",
        "Members that vote",
        status.quorum.voters as u64,
    )?;
    let help = "Log indexes: last, committed, applied, durable in the state store, purged";
    let mut metric = encoder.encode_descriptor("meshkit_raft_log_index", help, None, MetricType::Gauge)?;
    for (at, index) in [
        ("last", status.last_log_index),
        ("committed", status.committed_index),
        ("applied", status.applied_index),
        ("durable", status.durable_index),
        ("purged", status.purged_index),
    ] {
        ConstGauge::new(saturating_i64(index.unwrap_or(0))).encode(metric.encode_family(&[("at", at)])?)?;
    }
    let help = "Entries that a member is behind the leader's log; shown by the leader";
    let mut metric = encoder.encode_descriptor("meshkit_raft_member_lag_entries", help, None, MetricType::Gauge)?;
    for member in &status.members {
        if let Some(lag) = member.lag_entries {
            let labels = [("node", member.node.to_string())];
            ConstGauge::new(saturating_i64(lag)).encode(metric.encode_family(&labels)?)?;
        }
    }
    let help = "Time since a member last responded; shown by the leader";
    let mut metric = encoder.encode_descriptor("meshkit_raft_member_silence_seconds", help, None, MetricType::Gauge)?;
    for member in &status.members {
        if let Some(contact) = member.last_contact {
            let labels = [("node", member.node.to_string())];
            ConstGauge::new(contact.as_secs_f64()).encode(metric.encode_family(&labels)?)?;
        }
    }
    let help = "Issue time of the certificate with a member's recorded key; its earlier keys are rejected";
    let name = "meshkit_raft_member_key_issued_seconds";
    let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for (node, key) in handle.view().state().cluster.keys() {
        let labels = [("node", node.to_string())];
        ConstGauge::new(saturating_i64(key.issued_s)).encode(metric.encode_family(&labels)?)?;
    }
    let help = "Median round trip from this node to a member";
    let name = "meshkit_raft_member_round_trip_seconds";
    let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for member in &status.members {
        if let Some(time) = member.round_trip {
            let labels = [("node", member.node.to_string())];
            ConstGauge::new(time.as_secs_f64()).encode(metric.encode_family(&labels)?)?;
        }
    }
    let log = handle.log_counters();
    for (name, help, count) in [
        ("meshkit_raft_log_batches", "Batches written to the log", &log.batches),
        (
            "meshkit_raft_log_syncs",
            "Batches of the log that were synced",
            &log.syncs,
        ),
        ("meshkit_raft_log_entries", "Entries written to the log", &log.entries),
        (
            "meshkit_raft_log_bytes",
            "Bytes of entries written to the log",
            &log.bytes,
        ),
    ] {
        let metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        ConstCounter::new(count.load(Ordering::Relaxed)).encode(metric)?;
    }
    let help = "Connections to the node-to-node port that were refused, by reason";
    let mut metric = encoder.encode_descriptor("meshkit_raft_refused_connections", help, None, MetricType::Counter)?;
    for code in RefusalCode::ALL {
        let count = ConstCounter::new(handle.refusals().get(code));
        count.encode(metric.encode_family(&[("reason", code.as_str())])?)?;
    }
    Ok(())
}

/// Encodes the leader's heartbeat metrics.
fn encode_presence(heartbeats: &HeartbeatTracker, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let help = "Silent peers while the leader sees too many of them to declare any dead; 0 otherwise";
    let silent = heartbeats.mass_silence().map_or(0, |silence| silence.silent);
    gauge(encoder, "meshkit_presence_mass_silence", help, silent)?;
    let help = "Peer health transitions that this node has committed, by new health";
    let mut metric = encoder.encode_descriptor("meshkit_presence_transitions", help, None, MetricType::Counter)?;
    for (health, count) in heartbeats.transitions() {
        ConstCounter::new(count).encode(metric.encode_family(&[("to", health.as_str())])?)?;
    }
    Ok(())
}

/// Encodes the number of requests that wait for approval.
fn encode_approvals(mesh: &MeshState, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let mut pending: BTreeMap<&str, i64> = BTreeMap::new();
    for approval in mesh.pending_approvals() {
        *pending.entry(&approval.action).or_default() += 1;
    }

    let help = "Requests that wait for approval, by action";
    let mut metric = encoder.encode_descriptor("meshkit_approvals_pending", help, None, MetricType::Gauge)?;
    for (action, count) in pending {
        ConstGauge::new(count).encode(metric.encode_family(&[("action", action)])?)?;
    }
    Ok(())
}

/// Encodes metrics of this node's copy of the mesh state.
fn encode_mesh(mesh: &MeshState, census: &Census, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let revision = mesh.position().revision.0;
    gauge(
        encoder,
        "meshkit_revision",
        "The last revision that this node has applied",
        revision,
    )?;
    let help = "The oldest revision whose history is kept";
    gauge(encoder, "meshkit_history_floor_revision", help, mesh.floor().0)?;
    gauge(
        encoder,
        "meshkit_epoch",
        "The mesh's epoch, used for fencing",
        mesh.epoch().0,
    )?;
    let signed_up_to = mesh.last_checkpoint().map_or(0, |last| last.revision.0);
    let help = "The last revision of the audit trail that a checkpoint has signed";
    gauge(encoder, "meshkit_audit_signed_revision", help, signed_up_to)?;
    let help = "Records of the audit trail that no checkpoint has signed yet";
    gauge(
        encoder,
        "meshkit_audit_unsigned_records",
        help,
        revision.saturating_sub(signed_up_to),
    )?;
    let help = "Running operations";
    gauge(
        encoder,
        "meshkit_operations_running",
        help,
        mesh.running_operation_count(),
    )?;
    let peers = mesh.peers_by_status();
    let mut metric = encoder.encode_descriptor("meshkit_peers", "Peers, by status", None, MetricType::Gauge)?;
    for (status, count) in [
        ("active", peers.active),
        ("cordoned", peers.cordoned),
        ("draining", peers.draining),
        ("drained", peers.drained),
    ] {
        ConstGauge::new(i64::from(count)).encode(metric.encode_family(&[("status", status)])?)?;
    }
    let help = "Peers, by health; unknown if they never sent a heartbeat";
    let mut metric = encoder.encode_descriptor("meshkit_peers_seen", help, None, MetricType::Gauge)?;
    for (health, peer_count) in [
        (Health::Unknown, census.unknown),
        (Health::Alive, census.alive),
        (Health::Suspect, census.suspect),
        (Health::Dead, census.dead),
    ] {
        ConstGauge::new(saturating_i64(peer_count)).encode(metric.encode_family(&[("health", health.as_str())])?)?;
    }
    gauge(encoder, "meshkit_namespaces", "Namespaces", mesh.namespace_count())?;
    let mut metric = encoder.encode_descriptor("meshkit_shards", "Shards, by status", None, MetricType::Gauge)?;
    for status in ShardStatus::ALL {
        let count = ConstGauge::new(saturating_i64(mesh.shard_count_by_status(status)));
        count.encode(metric.encode_family(&[("status", status.as_str())])?)?;
    }
    gauge(
        encoder,
        "meshkit_shards_unowned",
        "Shards without an owner",
        mesh.unowned_count(),
    )?;
    let help = "Shards whose owner is suspect or dead, or never sent a heartbeat while other peers did";
    gauge(encoder, "meshkit_shards_owned_by_silent", help, census.shards_of_silent)
}

/// Encodes a gauge without labels.
pub fn gauge(encoder: &mut DescriptorEncoder<'_>, name: &str, help: &str, value: u64) -> fmt::Result {
    let metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    ConstGauge::new(saturating_i64(value)).encode(metric)
}

fn saturating_i64(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}
