//! The proof that a peer's process has exited: the kernel frees a file lock only after its holder has ended.
//!
//! A [`Member`](crate::peer::Member) locks a file that holds its secret. A sentinel or a successor that gets the lock
//! reports the crash, and the peer's shards move without waiting for its lease.
//! `docs/reference/ownership-rules.md` has the format.

mod file;
mod folder;
mod holder;
mod sentinel;
#[cfg(feature = "simulation")]
mod simulated;

pub(crate) use holder::Holder;
pub use sentinel::{default_folder, run_sentinel};
#[cfg(feature = "simulation")]
pub use simulated::{SimulatedProof, report_exits};
