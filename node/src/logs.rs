//! Logging as text or JSON to standard error. The level can be changed at runtime, temporarily or permanently. The most
//! recent lines are also kept in memory.

pub mod filter;
#[cfg(feature = "rocksdb")]
mod ring;
#[cfg(feature = "rocksdb")]
mod stderr;

#[cfg(feature = "rocksdb")]
mod levels;

#[cfg(feature = "rocksdb")]
pub use self::{
    levels::{Levels, start},
    stderr::flush,
};
