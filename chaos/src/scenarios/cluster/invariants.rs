//! The invariants that must hold at the end of every run, one per file.
//!
//! An invariant uses only the evidence, and knows nothing of faults or planted bugs. It counts its checks, so that a
//! run in which it checked nothing can fail.

mod acknowledged;
mod audit_chain;
mod backups;
mod digests;
mod exactly_once;
mod floors;
mod leaders;
mod linearizable;
mod liveness;
mod members;
mod positions;
mod rebuild;
mod survivors;

use super::evidence::Evidence;
use crate::world::findings::Findings;

pub use liveness::{WriteGap, rebuild_timeout, write_gaps, write_timeout};

/// An invariant's name and check function.
pub type Invariant = (&'static str, fn(&Evidence) -> Findings);

/// All invariants.
pub const ALL: &[Invariant] = &[
    ("acknowledged", acknowledged::check),
    ("audit-chain", audit_chain::check),
    ("backups", backups::check),
    ("digests", digests::check),
    ("exactly-once", exactly_once::check),
    ("floors", floors::check),
    ("leaders", leaders::check),
    ("linearizable", linearizable::check),
    ("liveness", liveness::check),
    ("members", members::check),
    ("positions", positions::check),
    ("rebuild", rebuild::check),
    ("survivors", survivors::check),
];

#[cfg(test)]
mod tests;
