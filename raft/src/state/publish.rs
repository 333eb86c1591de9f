//! Publishes applied state to readers: one view and one broadcast per batch.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use statemachine::{RecordedUnit, State};
use tokio::sync::{broadcast, watch};

use crate::runtime::traces::Traces;
use crate::state::view::{Published, View};

/// Holds the latest view and the channels that readers subscribe to.
#[derive(Clone)]
pub(crate) struct Publisher {
    view: Arc<ArcSwap<Published>>,
    applied: Arc<watch::Sender<Option<u64>>>,
    units: broadcast::Sender<Arc<RecordedUnit>>,
    traces: Traces,
    seeded_at: watch::Sender<u64>,
    /// Signals every change that can affect the right to serve: role, timeline, voters, lease and `cleared`.
    pub gate_changes: watch::Sender<()>,
    /// See [`MeshLease::mark_cleared_to_serve`](crate::MeshLease::mark_cleared_to_serve).
    cleared: Arc<AtomicBool>,
}

impl Publisher {
    pub(crate) fn new(published: Published, capacity: usize) -> Self {
        let applied_index = published.applied.map(|id| id.index);
        let seeded_at = watch::Sender::new(published.history.seed_metadata.seeded_at);
        Self {
            view: Arc::new(ArcSwap::from_pointee(published)),
            applied: Arc::new(watch::Sender::new(applied_index)),
            units: broadcast::Sender::new(capacity.max(1)),
            traces: Traces::default(),
            seeded_at,
            gate_changes: watch::Sender::new(()),
            cleared: Arc::default(),
        }
    }

    /// Publishes the state after a batch, then broadcasts the batch's units.
    pub(crate) fn publish(&self, published: Published, units: Vec<Arc<RecordedUnit>>) {
        let applied_index = published.applied.map(|id| id.index);
        let seeded_at = published.history.seed_metadata.seeded_at;
        let affects_gate = gate_inputs(&self.view.load().state) != gate_inputs(&published.state);
        self.view.store(Arc::new(published));
        self.seeded_at
            .send_if_modified(|known| std::mem::replace(known, seeded_at) != seeded_at);
        if affects_gate {
            self.gate_changes.send_replace(());
        }
        self.applied.send_replace(applied_index);
        for unit in units {
            // There may be no subscribers.
            self.units.send(unit).ok();
        }
    }

    /// Wakes the watchers of the applied index during a long entry, so that the service manager's watchdog sees
    /// progress.
    pub(crate) fn report_progress(&self) {
        self.applied.send_modify(|_| ());
    }

    pub(crate) fn mark_cleared_to_serve(&self) {
        if !self.cleared.swap(true, Ordering::SeqCst) {
            self.gate_changes.send_replace(());
        }
    }

    pub(crate) fn is_cleared_to_serve(&self) -> bool {
        self.cleared.load(Ordering::SeqCst)
    }

    pub(crate) fn watch_seeded_at(&self) -> watch::Receiver<u64> {
        self.seeded_at.subscribe()
    }

    pub(crate) fn view(&self) -> View {
        View {
            inner: self.view.load_full(),
        }
    }

    /// Returns the spans of this node's traced proposals.
    pub(crate) fn traces(&self) -> &Traces {
        &self.traces
    }

    /// Watches the log index of the last entry in the view.
    pub(crate) fn watch_applied(&self) -> watch::Receiver<Option<u64>> {
        self.applied.subscribe()
    }

    pub(crate) fn subscribe_units(&self) -> broadcast::Receiver<Arc<RecordedUnit>> {
        self.units.subscribe()
    }
}

/// Returns the parts of the state that the right to serve depends on.
fn gate_inputs(state: &State) -> impl PartialEq + use<> {
    let voters = state.mesh.topology().map(|topology| topology.voters.version);
    (state.role(), state.mesh.position().timeline, voters)
}
