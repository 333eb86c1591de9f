//! Services of a mesh with several clusters: descriptors, replication and failovers.

mod clusters;
mod failover;
mod replication;
mod take_over;
