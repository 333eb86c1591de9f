//! Deterministic simulation of a mesh under faults.
//!
//! A seed determines one run of one of the [`scenarios`]. The same seed gives the same log, byte for byte, so any
//! failure can be replayed.
//!
//! The simulation runs production code: whole nodes with consensus, controllers and API, and the SDK. The [`world`]
//! simulates only disks, connections, clocks and randomness.
//!
//! A simulation needs its own thread and sets no global state. Still, run one seed per process, so that a run cannot
//! depend on earlier ones.
//!
//! The simulated data-plane peers come from the crate [`fleet`].
//!
//! This crate must not contain tests of real processes (see `jepsen-style-tests`), or faults that need a real operating
//! system.

pub mod plant;
pub mod scenarios;
pub mod seeds;
pub mod world;
