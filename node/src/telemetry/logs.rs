//! Logging as text or JSON to standard error. The level can be changed at runtime, temporarily or permanently. The most
//! recent lines are also kept in memory.

mod levels;
mod ring;
mod stderr;

pub use self::{
    levels::{Levels, start},
    stderr::stop,
};
