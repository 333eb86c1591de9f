//! Consensus of one cluster: log, replicated state, snapshots and node-to-node transport.
//!
//! This crate owns:
//!
//! - the Raft log with group commit ([`log`])
//! - the state on disk with its history and snapshots ([`state`]), and the broadcast of applied units
//! - the node-to-node protocol ([`net`])
//! - linearizable reads on every node ([`reads`])
//! - the leader's mesh clock, [`MeshLease`] and seeding ([`Seeder`])
//!
//! Disks are behind [`engine`], and clocks and connections behind [`mod@env`], so the crate runs unchanged in a simulation.
//!
//! Other crates own the meaning of entries (`statemachine`, a pure function), authorization (`api/server`), the
//! leader's background work (`controllers`), and certificates and sockets (`node`). The consensus library is an
//! implementation detail, and none of its types is exported. A node holds only a [`Handle`].
//!
//! # Layers
//!
//! From the top down. A module imports only modules in the rows below its own; a house test refuses import circles.
//!
//! | module | contents |
//! |---|---|
//! | `testing` | clusters inside one process |
//! | [`handle`] | the interface for other crates |
//! | `node` | builds, starts and stops the layers below |
//! | `server`, [`status`], `offline` | requests of other nodes; status and watchdog; work on a stopped node's stores |
//! | `consensus` | drives openraft: elections, leadership, proposals, reads, time-outs |
//! | [`net`] | the node-to-node protocol and outgoing connections |
//! | [`state`] | the applied state: history, views, snapshots, backups, seeds, tails |
//! | [`log`] | the Raft log |
//! | [`engine`], `runtime` | the storage interface; tasks and threads |
//! | `types`, [`error`], [`mod@env`] | openraft's type parameters; errors; clocks and connections |
//!
//! Start reading at [`Handle`], then [`start`].

pub mod engine;
pub mod env;
pub mod error;
pub mod handle;
pub mod log;
pub mod net;
pub mod state;
pub mod status;
#[cfg(feature = "simulation")]
pub mod testing;

mod consensus;
mod node;
mod offline;
mod runtime;
mod server;
mod types;

pub use consensus::{checkup, config, propose, reads, timing};
pub use offline::{restore, single};
pub use runtime::traces;
pub use state::{backup, health, rebuild, view};

pub use consensus::checkup::Checkup;
pub use consensus::config::Config;
pub use consensus::mesh_lease::{MeshLease, ServingPeriod};
pub use consensus::propose::{Committed, ForwardedProposal};
pub use consensus::reads::ReadMode;
pub use error::{Error, Fatal, FatalKind, Leader, MembershipRefusal};
pub use handle::{Consistency, Handle, LevelSupport, LevelWait, MemberChange, MemberLevel, SeedError, Seeder, start};
pub use log::writer::LogCounters;
pub use net::message::Vitals;
pub use net::pace::{Bottleneck, Pace, SLOW};
pub use net::{Identity, JoinError, JoinRefusal, JoinRequest, RefusalCode, RefusalCounters};
pub use node::boot::Boot;
pub use runtime::blocking::Threads;
pub use state::backup::Backup;
pub use state::health::{DiskForecast, DiskSpace, Health, disqualifying_alarm};
pub use state::history::RawUnit;
pub use state::rebuild::Rebuild;
pub use state::view::{TrailEntry, View};
pub use status::{Member, Quorum, Role, Status, Trouble, VoterChange};
pub use types::Endpoint;
