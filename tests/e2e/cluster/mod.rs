//! The nodes of one cluster: start, stop, membership, settings and faults.

mod clock_skew;
mod concurrent_updates;
mod config_reload;
mod dev_mode;
mod graceful_stop;
mod grow_and_shrink;
mod interrupted_changes;
mod kills;
mod latency;
mod maintenance;
mod membership;
mod mesh_settings;
mod node_joins;
mod node_program;
mod operator_day;
mod partial_connectivity;
mod read_only;
mod setup;

use std::sync::atomic::{AtomicBool, Ordering};

/// Stops the load when it is dropped. Without it, a panic would wait forever for the threads.
pub struct StopOnDrop<'a>(pub &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
