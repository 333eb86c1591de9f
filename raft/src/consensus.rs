//! Drives openraft: elections, leadership, proposals, reads and log compaction, with their settings and time-outs.

pub(crate) mod abandoned_change;
pub(crate) mod campaign;
pub mod checkup;
pub(crate) mod client;
mod commit_notices;
pub mod config;
pub(crate) mod contacts;
pub(crate) mod lead;
pub(crate) mod leader_check;
pub(crate) mod mesh_lease;
pub(crate) mod pace;
pub mod propose;
pub(crate) mod purge;
pub(crate) mod raft;
pub mod reads;
pub(crate) mod recovery;
pub mod timing;
