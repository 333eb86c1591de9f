//! Follows the stamps in the log, so that this node can continue mesh time if it becomes the leader.
//!
//! The last stamp always replaces the one before, even if this node's own count is further ahead. Leases are timed from
//! committed stamps, and the leader that made them may have run slower.

use statemachine::clock::LastStamp;
use statemachine::{Stamp, State};

use crate::env::Clock;

/// Returns the stamp of a state whose last unit has just been applied or loaded.
pub(super) fn of_state(state: &State, clock: &dyn Clock) -> LastStamp {
    LastStamp {
        mesh_ms: state.mesh.stamp().mesh_time_ms,
        applied_ms: u64::try_from(clock.monotonic().as_millis()).unwrap_or(u64::MAX),
    }
}

/// Returns the stamp after a cluster command. Each node sends one when it starts, and so learns the time of an idle mesh.
///
/// The command may have been stamped just before a promotion restarted mesh time. It therefore counts for no more than
/// the wall clock has advanced since the last unit.
pub(super) fn of_cluster_command(stamp: Stamp, state: &State, clock: &dyn Clock) -> LastStamp {
    let unit = state.mesh.stamp();
    let limit_ms = unit.mesh_time_at(stamp.wall_ms);
    LastStamp {
        mesh_ms: stamp.mesh_time_ms.clamp(unit.mesh_time_ms, limit_ms),
        ..of_state(state, clock)
    }
}
