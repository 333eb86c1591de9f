//! The leader's one memory of failed moves, shared by the loops that begin moves.

use std::sync::Arc;

use parking_lot::Mutex;
use raft::{Error, Handle};
use statemachine::{
    MeshState,
    plan::{move_backoff::MoveBackoff, move_limits::MoveStart},
};

use crate::presence::HeartbeatTracker;

/// Keeps the input of [`statemachine::plan::gate::Gate`] while this node leads. Clones share it.
#[derive(Clone)]
pub(crate) struct MoveMemory {
    handle: Handle,
    heartbeats: HeartbeatTracker,
    backoff: Arc<Mutex<MoveBackoff>>,
}

impl MoveMemory {
    pub fn new(handle: Handle, heartbeats: HeartbeatTracker) -> Self {
        Self {
            handle,
            heartbeats,
            backoff: Arc::default(),
        }
    }

    /// Updates the memory, and returns a copy. It knows the outcome of every move in any view that was taken before.
    ///
    /// # Errors
    /// This node does not lead.
    pub fn current(&self) -> Result<MoveBackoff, Error> {
        // The view is taken under the lock, so that no update follows one from a later state.
        let mut backoff = self.backoff.lock();
        let (view, now_ms) = (self.handle.view(), self.handle.mesh_time_ms()?);
        let mesh = &view.state().mesh;
        backoff.update_backoffs(mesh, now_ms);
        backoff
            .shards
            .read_reports(mesh, &self.heartbeats.reports_with_failures(), now_ms);
        Ok(backoff.clone())
    }

    /// Notes moves that a loop is about to propose.
    pub fn track(&self, mesh: &MeshState, moves: &[MoveStart]) {
        self.backoff.lock().track_planned(mesh, moves);
    }

    /// Forgets everything, at the end of a leadership.
    pub fn reset(&self) {
        *self.backoff.lock() = MoveBackoff::default();
    }
}
