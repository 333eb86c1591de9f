//! Checks that the leader which this node follows can serve.
//!
//! A follower receives the leader's heartbeats, but cannot see if a majority acknowledges them. So it requests a read
//! index from the leader once a second, as a linearizable read does.

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::consensus::campaign::LeaderContact;
use crate::consensus::raft::Raft;
use crate::consensus::reads::Reads;
use crate::consensus::timing::Timing;
use crate::error::Error;

/// Pause between a response and the next check.
const PERIOD: Duration = Duration::from_secs(1);
/// Duration of errors after which a leader counts as failing. Shorter failures may be due to load or a recent election.
const FAILS_AFTER: Duration = Duration::from_secs(5);

/// A leader's unbroken run of errors.
#[derive(Debug)]
struct FailureStreak {
    leader: u64,
    since: Instant,
    error: String,
}

/// Result of the checks.
#[derive(Debug, Default)]
pub(crate) struct LeaderCheck(Mutex<Option<FailureStreak>>);

impl LeaderCheck {
    /// Returns the leader and its last error, if it has been failing for [`FAILS_AFTER`].
    pub(crate) fn failing(&self) -> Option<(u64, String)> {
        let failing = self.0.lock();
        let failing = failing
            .as_ref()
            .filter(|failing| failing.since.elapsed() >= FAILS_AFTER)?;
        Some((failing.leader, failing.error.clone()))
    }

    /// Checks the leader until the task is aborted. Skips a silent leader, because silence proves nothing about its
    /// quorum.
    pub(crate) async fn run(
        self: Arc<Self>,
        raft: Raft,
        reads: Reads,
        leader_contact: Arc<LeaderContact>,
        timing: Arc<Timing>,
    ) {
        loop {
            sleep(PERIOD).await;
            let leader = {
                let metrics = raft.metrics();
                let metrics = metrics.borrow_watched();
                let has_contact = leader_contact.since_contact() <= timing.unconfirmed_after();
                metrics
                    .current_leader
                    .filter(|_| has_contact && metrics.state != ServerState::Leader)
            };
            let outcome = match leader {
                Some(leader) => reads
                    .index(Instant::now() + timing.request_timeout() * 2)
                    .await
                    .map_err(|error| (leader, error)),
                None => Ok(0),
            };
            self.record(outcome.map(drop));
        }
    }

    fn record(&self, outcome: Result<(), (u64, Error)>) {
        let mut failing = self.0.lock();
        match outcome {
            // A full local queue is not the leader's fault.
            Ok(()) | Err((_, Error::Overloaded { .. })) => *failing = None,
            Err((leader, error)) => {
                let before = failing.take().filter(|failing| failing.leader == leader);
                *failing = Some(FailureStreak {
                    leader,
                    since: before.map_or_else(Instant::now, |failing| failing.since),
                    error: error.to_string(),
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn leader_is_failing_only_after_unbroken_errors() {
        let check = LeaderCheck::default();
        let refused = |leader| Err((leader, Error::unavailable("no majority")));
        check.record(refused(1));
        tokio::time::advance(FAILS_AFTER / 2).await;
        assert_eq!(check.failing(), None);
        check.record(Ok(()));
        check.record(refused(1));
        tokio::time::advance(FAILS_AFTER / 2).await;
        check.record(refused(2));
        tokio::time::advance(FAILS_AFTER / 2).await;
        assert_eq!(check.failing(), None, "it is another leader");
        tokio::time::advance(FAILS_AFTER / 2).await;
        let (leader, error) = check.failing().unwrap_or_default();
        assert!(leader == 2 && error.contains("no majority"), "{leader}: {error}");
    }
}
