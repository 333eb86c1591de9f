//! The nodes of one cluster: start, stop, membership, settings and faults.

mod clock_skew;
mod concurrent_updates;
mod config_reload;
mod dev_mode;
pub mod graceful_stop;
pub mod grow_and_shrink;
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
