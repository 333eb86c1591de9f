//! The agent's side of its keepers.

pub(crate) mod child;
pub(crate) mod children;
pub mod foreign;
mod link;
mod listener;
pub mod signals;
mod sockets;
mod spawner;
pub(crate) mod usage;
