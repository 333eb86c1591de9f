//! Keeps load estimates available if a third party's scorer panics. Hand-overs and executing plans depend on them.

use std::{
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use statemachine::{
    MeshState,
    load::{Estimator, Scorers, Snapshots},
    presence::Reports,
};

/// The time from a panic to the next call of third parties' scorers.
const RETRY_MS: u64 = 60_000;

/// An estimator that falls back to the built-in scorers after a panic.
#[derive(Default)]
pub(super) struct GuardedEstimator {
    estimator: Estimator,
    /// The mesh time until which only the built-in scorers are used.
    retry_ms: Option<u64>,
}

impl GuardedEstimator {
    /// Returns the result of [`Estimator::observe`], and the scorers that produced it.
    pub fn observe(
        &mut self,
        mesh: &MeshState,
        reports: &Reports,
        scorers: &Arc<Scorers>,
        now_ms: u64,
    ) -> (Snapshots, Arc<Scorers>) {
        // It takes the estimator by value, so that a panic drops the half-updated state.
        let observe = |mut estimator: Estimator, scorers: &Scorers| {
            let snapshots = estimator.observe(mesh, reports, scorers, now_ms);
            (estimator, snapshots)
        };
        if self.retry_ms.is_none_or(|retry_ms| now_ms >= retry_ms) {
            let estimator = match self.retry_ms {
                None => mem::take(&mut self.estimator),
                // A failed retry must not lose the averages of the built-in scorers.
                Some(_) => self.estimator.clone(),
            };
            if let Ok((estimator, snapshots)) = catch_unwind(AssertUnwindSafe(|| observe(estimator, scorers))) {
                self.estimator = estimator;
                if self.retry_ms.take().is_some() {
                    tracing::info!("scorers recovered");
                }
                return (snapshots, Arc::clone(scorers));
            }
            self.retry_ms = Some(now_ms + RETRY_MS);
            let suspended = scorers.built_in_only().suspended(mesh.settings()).join(", ");
            tracing::warn!(
                suspended,
                retry_in_ms = RETRY_MS,
                "scorer panicked: using only the built-in scorers"
            );
        }
        let built_in = scorers.built_in_only();
        let (estimator, snapshots) = observe(mem::take(&mut self.estimator), &built_in);
        self.estimator = estimator;
        (snapshots, Arc::new(built_in))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use statemachine::{
        SetConfig,
        load::Scorer,
        presence::{Condition, HeartbeatState, Report},
    };

    use super::*;
    use crate::world::{World, peer};

    /// Counts its calls, and panics in the first two.
    struct Faulty(Arc<AtomicU64>);

    impl Scorer for Faulty {
        fn name(&self) -> &str {
            "faulty"
        }

        fn load(&self, _: &Report) -> Option<(u64, u64)> {
            assert!(self.0.fetch_add(1, Ordering::Relaxed) >= 2, "planted");
            None
        }
    }

    #[test]
    fn panicking_scorer_hides_no_condition_and_is_retried_once_a_minute() {
        let mut world = World::with_peers(1);
        world.create(0, 4, 0);
        let (set, reset) = ([("rebalance.weight.faulty".to_owned(), 100)].into(), Vec::new());
        assert!(world.run(SetConfig { set, reset }.into()));
        let (calls, mut scorers) = (Arc::new(AtomicU64::new(0)), Scorers::default());
        scorers.register(Faulty(Arc::clone(&calls))).unwrap();
        let report = Report {
            condition: Condition::HandingOver,
            ..Report::default()
        };
        let mut reports = Reports::new();
        reports.insert(peer(0), Arc::new(HeartbeatState::new(0, report)));
        let (scorers, mut estimator) = (Arc::new(scorers), GuardedEstimator::default());
        for (now_ms, expected_calls, suspended) in [
            (0, 1, &["faulty"][..]),
            (RETRY_MS - 1, 1, &["faulty"]),
            (RETRY_MS, 2, &["faulty"]),
            (2 * RETRY_MS, 3, &[]),
            (2 * RETRY_MS + 1, 4, &[]),
        ] {
            let (loads, used) = estimator.observe(world.mesh(), &reports, &scorers, now_ms);
            assert_eq!(loads.smoothed.peers()[0].condition, Some(Condition::HandingOver));
            assert_eq!(used.suspended(world.mesh().settings()), suspended);
            assert_eq!(calls.load(Ordering::Relaxed), expected_calls);
        }
    }
}
