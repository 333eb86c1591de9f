//! Deterministic simulation of a cluster under faults.
//!
//! A seed determines one run. A run has three or five nodes on a simulated network and disks, and a spare node that
//! replaces one. Clients write and read, while operators compact, take backups and transfer leadership. Faults follow a
//! schedule, and invariants are checked at the end. The same seed gives the same log, byte for byte, so any failure can
//! be replayed.
//!
//! The simulation runs production code: a whole node ([`::node::Node`]) with consensus, controllers and API. Half of
//! the clients use the SDK. The others call consensus directly, which reveals more than the API. Only disks
//! ([`raft::engine::memory`]), connections ([`network`]), clocks ([`clock`]) and randomness are simulated.
//!
//! A simulation needs its own thread and sets no global state. Still, run one seed per process, so that a run cannot
//! depend on earlier ones.
//!
//! Start reading at [`run`], then [`invariants`]. [`run::rebalance`] is a second scenario, for the rebalancer.
//! [`regions`] simulates several clusters and their failovers, and [`services`] joined peers and routers.
//!
//! The simulated data-plane peers come from the crate [`fleet`].
//!
//! This crate must not contain tests of real processes (see `jepsen-style-tests`), or faults that need a real operating
//! system.

pub mod plant;
pub mod scenarios;
pub mod seeds;
pub mod world;
