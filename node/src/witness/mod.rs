//! `meshkit-node witness`: a third vote on the mesh lease, without any mesh data.
//!
//! The voting rules are in `replication::witness`. [`serve`] puts them behind a listener, in production and in a simulation.

#[cfg(feature = "rocksdb")]
pub mod command;
mod server;
#[cfg(feature = "rocksdb")]
mod store;

pub use server::{Env, serve};
