//! The agent's side of its keepers.

pub(crate) mod child;
pub(crate) mod children;
pub mod foreign;
pub mod signals;
mod spawner;
