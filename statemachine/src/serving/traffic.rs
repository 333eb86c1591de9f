//! Sums the requests that peers report, for each service. Its times are mesh time.

use std::collections::{BTreeMap, VecDeque};

use crate::{
    MeshState, PeerId,
    presence::{HeartbeatState, ObstacleKind, RequestCounts},
    record::Peer,
};

/// The period that rates and shares cover.
const WINDOW_MS: u64 = 10_000;
/// The most requests that count from one report, so that no sum overflows.
const STEP_MAX: u64 = 1 << 32;

/// The requests of one service.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Traffic {
    /// The requests that have ended during this leadership.
    pub ended_total: u64,
    /// Those of them that failed.
    pub failed_total: u64,
    /// The requests that have ended during the window.
    pub ended: u64,
    /// Those of them that failed.
    pub failed: u64,
    /// The length of the window, which ends now. It is never 0.
    pub window_ms: u64,
    /// The 99th percentile of the slowest peer, in microseconds.
    pub latency_p99_us: u32,
    /// The peer with the most failures in the window, with its failed and its ended requests.
    pub worst: Option<(PeerId, u64, u64)>,
}

#[derive(Debug, Default)]
struct Meter {
    service: String,
    counts: RequestCounts,
    /// The time of each recent report, with its new ended and failed requests.
    steps: VecDeque<(u64, u64, u64)>,
    /// The time of the last report with a new success.
    answered_ms: u64,
    read_ms: u64,
}

/// The recent reports of all peers.
#[derive(Debug, Default)]
pub(super) struct Meters {
    peers: BTreeMap<PeerId, Meter>,
    /// The ended and the failed requests of each service.
    totals: BTreeMap<String, (u64, u64)>,
}

impl Meters {
    /// Reads a peer's latest heartbeat. `began_ms` is the start of this leadership.
    pub fn read(&mut self, peer: &Peer, heartbeat: &HeartbeatState, began_ms: u64, now_ms: u64) {
        let (Some(joined), Some(counts)) = (&peer.joined, heartbeat.report.requests) else {
            return;
        };
        let meter = self.peers.entry(peer.id.clone()).or_insert_with(|| {
            // An old process may join again after it has lost its lease.
            let is_old = joined.at.mesh_time_ms < began_ms
                || heartbeat
                    .report
                    .obstacles
                    .iter()
                    .any(|one| one.kind == ObstacleKind::NoLease);
            Meter {
                counts: if is_old { counts } else { RequestCounts::default() },
                ..Meter::default()
            }
        });
        if meter.service != joined.service.as_str() {
            meter.service = joined.service.to_string();
            meter.steps.clear();
        }
        meter.read_ms = now_ms;
        let before = std::mem::replace(&mut meter.counts, counts);
        // Counts fall only if another process has taken the name.
        let rise = counts
            .ended
            .checked_sub(before.ended)
            .zip(counts.failed.checked_sub(before.failed));
        let (ended, failed) = rise.unwrap_or((counts.ended, counts.failed));
        let (ended, failed) = (ended.min(STEP_MAX), failed.min(ended).min(STEP_MAX));
        if ended > failed {
            meter.answered_ms = heartbeat.last_ms;
        }
        if ended > 0 {
            meter.steps.push_back((heartbeat.last_ms, ended, failed));
            let total = self.totals.entry(meter.service.clone()).or_default();
            *total = (total.0.saturating_add(ended), total.1.saturating_add(failed));
        }
    }

    /// Returns the time at which a peer last reported a successful request, or 0.
    pub fn answered_ms(&self, peer: &PeerId) -> u64 {
        self.peers.get(peer).map_or(0, |meter| meter.answered_ms)
    }

    /// Returns the traffic of each service, and forgets old reports.
    pub fn sum(&mut self, mesh: &MeshState, began_ms: u64, now_ms: u64) -> BTreeMap<String, Traffic> {
        self.totals.retain(|service, _| mesh.joined_count(service) > 0);
        self.peers.retain(|_, meter| {
            meter.steps.retain(|(at_ms, ..)| at_ms + WINDOW_MS > now_ms);
            meter.read_ms + WINDOW_MS > now_ms
        });
        let mut services = BTreeMap::<&str, Traffic>::new();
        for (service, total) in &self.totals {
            let traffic = services.entry(service).or_default();
            (traffic.ended_total, traffic.failed_total) = *total;
        }
        for (id, meter) in &self.peers {
            let traffic = services.entry(&meter.service).or_default();
            let (ended, failed) = meter
                .steps
                .iter()
                .fold((0, 0), |sum, step| (sum.0 + step.1, sum.1 + step.2));
            traffic.ended += ended;
            traffic.failed += failed;
            if ended > 0 {
                traffic.latency_p99_us = traffic.latency_p99_us.max(meter.counts.latency_p99_us);
            }
            if failed > traffic.worst.as_ref().map_or(0, |worst| worst.1) {
                traffic.worst = Some((id.clone(), failed, ended));
            }
        }
        let window_ms = now_ms.saturating_sub(began_ms).clamp(1_000, WINDOW_MS);
        let complete = |(service, traffic): (&str, Traffic)| (service.to_owned(), Traffic { window_ms, ..traffic });
        services.into_iter().map(complete).collect()
    }
}
