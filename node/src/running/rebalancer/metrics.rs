//! The rebalancer's metrics. Gauges are read at each scrape, and counters follow the revisions that this node applies.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use controllers::RebalancerHandle;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use raft::Handle;
use statemachine::record::{GuardrailRule, Plan, PlanProgress, PlanState, RebalancerState};
use statemachine::{Event, MeshState, Outcome, Record, RecordedUnit};
use tokio::sync::broadcast::{self, error::RecvError};
use tokio_util::task::AbortOnDropHandle;

use crate::telemetry::vitals::gauge;

/// Registers the metrics, and starts the task that counts.
pub fn start(handle: Handle, rebalancer: RebalancerHandle, registry: &mut Registry) -> AbortOnDropHandle<()> {
    let counter_task = Counters::register(registry).count_applied(handle.subscribe_units());
    registry.register_collector(Box::new(Gauges { handle, rebalancer }));
    AbortOnDropHandle::new(tokio::spawn(counter_task))
}

type CounterFamily = Family<[(&'static str, &'static str); 1], Counter>;

struct Counters {
    moves: CounterFamily,
    plans: CounterFamily,
    hits: CounterFamily,
    resizes: CounterFamily,
    durations: Histogram,
}

impl Counters {
    fn register(registry: &mut Registry) -> Self {
        use PlanState::{Cancelled, Completed, Failed, Rejected, Stale};
        // Every series starts at 0. Otherwise `increase` would miss its first event.
        let mut family = |name: &str, help: &str, label: &'static str, values: &[&'static str]| {
            let family = CounterFamily::default();
            for value in values {
                family.get_or_create(&[(label, *value)]).inc_by(0);
            }
            registry.register(name, help, family.clone());
            family
        };
        let move_ends = ended_moves(PlanProgress::default()).map(|(outcome, _)| outcome);
        let plan_ends = [Completed, Failed, Cancelled, Rejected, Stale].map(PlanState::as_str);
        let rules: Vec<&str> = GuardrailRule::ALL.iter().map(|rule| rule.name()).collect();
        let counters = Self {
            moves: family(
                "meshkit_rebalancer_moves",
                "Moves of started plans that ended",
                "outcome",
                &move_ends,
            ),
            plans: family("meshkit_rebalancer_plans", "Plans that ended", "outcome", &plan_ends),
            hits: family(
                "meshkit_rebalancer_guardrail_hits",
                "Times that a rule began to keep shards from moving",
                "rule",
                &rules,
            ),
            resizes: family(
                "meshkit_rebalancer_resizes",
                "Splits, merges and changes of readers of elastic shards",
                "kind",
                &["split", "merge", "readers"],
            ),
            // From a quarter of a second to four and a half hours.
            durations: Histogram::new(exponential_buckets(0.25, 4.0, 9)),
        };
        let help = "Time from the start of a plan to its end";
        registry.register(
            "meshkit_rebalancer_plan_duration_seconds",
            help,
            counters.durations.clone(),
        );
        counters
    }

    async fn count_applied(self, mut units: broadcast::Receiver<Arc<RecordedUnit>>) {
        loop {
            match units.recv().await {
                Ok(recorded) => self.count(&recorded.unit.outcome),
                Err(RecvError::Lagged(missed)) => tracing::debug!(missed, "rebalancer metrics missed revisions"),
                Err(RecvError::Closed) => return,
            }
        }
    }

    fn count(&self, outcome: &Outcome) {
        let Outcome::Applied { changes, events } = outcome else {
            return;
        };
        // The controller's record repeats the executing plan's throttle, which was already counted for the plan.
        let mut repeats_throttle = false;
        for change in changes {
            match (&change.before, &change.after) {
                (Some(Record::Plan(before)), Some(Record::Plan(after))) => self.count_plan(Some(before), after),
                (None, Some(Record::Plan(after))) => self.count_plan(None, after),
                (None, Some(Record::PlanBody(record))) => {
                    record.body.not_moved.iter().for_each(|hit| self.count_hit(hit.rule))
                }
                (_, Some(Record::Rebalancer(record))) => repeats_throttle = record.state == RebalancerState::Executing,
                _ => {}
            }
        }
        for event in events {
            if let Event::GuardrailHit { plan, guardrail } = event
                && (plan.is_some() || !repeats_throttle || guardrail.rule == GuardrailRule::Paused)
            {
                self.count_hit(guardrail.rule);
            }
            let kind = match event {
                Event::ShardSplit { .. } => "split",
                Event::ShardsMerged { .. } => "merge",
                Event::ShardReadersChanged { .. } => "readers",
                _ => continue,
            };
            self.resizes.get_or_create(&[("kind", kind)]).inc();
        }
    }

    fn count_hit(&self, rule: GuardrailRule) {
        self.hits.get_or_create(&[("rule", rule.name())]).inc();
    }

    fn count_plan(&self, before: Option<&Plan>, after: &Plan) {
        if after.started.is_some() {
            let earlier = ended_moves(before.map(Plan::progress).unwrap_or_default());
            for ((outcome, count), (_, earlier)) in ended_moves(after.progress()).into_iter().zip(earlier) {
                self.moves
                    .get_or_create(&[("outcome", outcome)])
                    .inc_by(count.saturating_sub(earlier).into());
            }
        }
        if let Some(finished) = after
            .finished
            .filter(|_| before.is_none_or(|before| before.finished.is_none()))
        {
            self.plans.get_or_create(&[("outcome", after.state.as_str())]).inc();
            if let Some(started) = after.started {
                self.durations
                    .observe(seconds(finished.mesh_time_ms.saturating_sub(started.mesh_time_ms)));
            }
        }
    }
}

fn ended_moves(progress: PlanProgress) -> [(&'static str, u32); 3] {
    [
        ("done", progress.done),
        ("skipped", progress.skipped),
        ("failed", progress.failed),
    ]
}

struct Gauges {
    handle: Handle,
    rebalancer: RebalancerHandle,
}

impl fmt::Debug for Gauges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gauges").finish_non_exhaustive()
    }
}

impl Gauges {
    /// Returns the longest time since an executing plan made progress; none on a follower. Paused plans do not count.
    fn stalled_ms(&self, mesh: &MeshState) -> Option<u64> {
        let running = mesh.executing_plans().filter(|plan| !plan.paused);
        let progressed_ms = running.map(|plan| plan.execution.progressed_ms).min()?;
        self.handle.mesh_time_ms().ok()?.checked_sub(progressed_ms)
    }
}

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let view = self.handle.view();
        let mesh = &view.state().mesh;
        let current = mesh.rebalancer().map(|record| record.state).unwrap_or_default();
        let help = "1 for the state of the rebalancer, 0 for the other states";
        let mut metric = encoder.encode_descriptor("meshkit_rebalancer_state", help, None, MetricType::Gauge)?;
        for state in RebalancerState::ALL {
            ConstGauge::new(i64::from(state == current)).encode(metric.encode_family(&[("state", state.as_str())])?)?;
        }
        let imbalance = self.rebalancer.imbalance();
        let in_flight = mesh.plans().map(|plan| u64::from(plan.progress().moving)).sum();
        let outside = mesh
            .rebalancer()
            .map_or(0, |record| record.findings.outside_count.into());
        let outside = if self.handle.status().is_leader() {
            imbalance.outside
        } else {
            outside
        };
        for (name, help, count) in [
            (
                "meshkit_rebalancer_moves_in_flight",
                "Moves of plans that have begun and not ended",
                in_flight,
            ),
            (
                "meshkit_rebalancer_plans_pending",
                "Plans that wait for approval",
                mesh.pending_plans().count() as u64,
            ),
            (
                "meshkit_rebalancer_peers_outside_band",
                "Peers whose smoothed load is outside the target range",
                outside,
            ),
            (
                "meshkit_rebalancer_peers_waiting",
                "Peers that are unbalanced for long enough, but for which no plan makes progress; 0 on followers",
                imbalance.waiting,
            ),
            (
                "meshkit_rebalancer_hot_keys",
                "Isolated keys that are too hot for their servers; 0 on followers",
                imbalance.hot_keys,
            ),
        ] {
            gauge(&mut encoder, name, help, count)?;
        }
        for (name, help, ms) in [
            (
                "meshkit_rebalancer_plan_stalled_seconds",
                "Time since the executing plan made progress; 0 on followers",
                self.stalled_ms(mesh).unwrap_or_default(),
            ),
            (
                "meshkit_rebalancer_peers_outside_band_seconds",
                "Longest time that a peer has been outside the target range; 0 on followers",
                imbalance.outside_ms,
            ),
            (
                "meshkit_rebalancer_peer_due_seconds",
                "Longest time that a peer has waited for rebalancing, after `rebalance.hold`; 0 on followers",
                imbalance.due_ms,
            ),
        ] {
            ConstGauge::new(seconds(ms)).encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        }
        Ok(())
    }
}

fn seconds(ms: u64) -> f64 {
    Duration::from_millis(ms).as_secs_f64()
}
