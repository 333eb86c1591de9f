//! The leader's one estimate of load, shared by all loops and the API.

mod guarded;

use std::sync::Arc;

use parking_lot::Mutex;
use raft::{Error, Handle, Threads, View};
use statemachine::{
    load::{Loads, Scorers, Snapshots},
    presence::Reports,
};

use self::guarded::GuardedEstimator;
use crate::presence::HeartbeatTracker;

/// A state of the mesh, with the loads at exactly that state.
#[derive(Clone)]
pub struct CurrentLoads {
    /// The state.
    pub view: View,
    /// Mesh time, in ms.
    pub now_ms: u64,
    /// The peers' latest reports.
    pub reports: Reports,
    /// Loads by the latest reports.
    pub recent: Arc<Loads>,
    /// Loads averaged over minutes.
    pub smoothed: Arc<Loads>,
    /// The scorers behind these loads. After a panic, all but the built-in ones are suspended.
    pub scorers: Arc<Scorers>,
}

/// Estimates load on demand while this node leads. Clones share the estimates.
#[derive(Clone)]
pub struct LoadTracker {
    handle: Handle,
    heartbeats: HeartbeatTracker,
    scorers: Arc<Scorers>,
    threads: Threads,
    term: Arc<Mutex<Arc<TermState>>>,
}

/// The soft state of one leadership.
#[derive(Default)]
struct TermState {
    estimator: Arc<tokio::sync::Mutex<GuardedEstimator>>,
    latest: Mutex<Snapshots>,
}

impl LoadTracker {
    /// Creates a tracker without estimates.
    #[must_use]
    pub fn new(handle: Handle, heartbeats: HeartbeatTracker, scorers: Scorers, threads: Threads) -> Self {
        Self {
            handle,
            heartbeats,
            scorers: Arc::new(scorers),
            threads,
            term: Arc::default(),
        }
    }

    /// Samples the latest reports against the newest state. See [`statemachine::load::Estimator::observe`] for the cost.
    ///
    /// # Errors
    /// This node does not lead.
    pub async fn current(&self) -> Result<CurrentLoads, Error> {
        let term = self.term();
        let mut estimator = Arc::clone(&term.estimator).lock_owned().await;
        // Reports first: none may describe a later state than the view.
        let reports = self.heartbeats.reports().unwrap_or_default();
        let (view, now_ms) = (self.handle.view(), self.handle.mesh_time_ms()?);
        let scorers = Arc::clone(&self.scorers);
        let observe = move || {
            let (snapshots, scorers) = estimator.observe(&view.state().mesh, &reports, &scorers, now_ms);
            term.latest.lock().clone_from(&snapshots);
            let Snapshots { recent, smoothed } = snapshots;
            CurrentLoads {
                view,
                now_ms,
                reports,
                recent,
                smoothed,
                scorers,
            }
        };
        match self.threads {
            Threads::Inline => Ok(observe()),
            Threads::Dedicated => {
                let done = tokio::task::spawn_blocking(observe).await;
                done.map_err(|error| Error::unavailable(format!("cannot estimate load: {error}")))
            }
        }
    }

    /// Returns the newest state with its smoothed loads, or with none if they cannot be estimated.
    pub(crate) async fn for_placement(&self) -> (View, Arc<Loads>) {
        match self.current().await {
            Ok(current) => (current.view, current.smoothed),
            Err(error) => {
                tracing::debug!(%error, "placing shards by count: no load estimate");
                (self.handle.view(), Arc::default())
            }
        }
    }

    /// Returns the loads of the last call of [`LoadTracker::current`]; empty ones on a follower.
    #[must_use]
    pub fn latest(&self) -> Snapshots {
        self.term().latest.lock().clone()
    }

    /// Returns this node's scorers.
    #[must_use]
    pub fn scorers(&self) -> &Scorers {
        &self.scorers
    }

    pub(crate) fn heartbeats(&self) -> &HeartbeatTracker {
        &self.heartbeats
    }

    /// Drops the estimates at the end of a leadership.
    pub(crate) fn reset(&self) {
        *self.term.lock() = Arc::default();
    }

    fn term(&self) -> Arc<TermState> {
        Arc::clone(&self.term.lock())
    }
}
