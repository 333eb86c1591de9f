//! The vocabulary of every other module: ids, positions, time, hashes and the codec. It knows no record or command.

pub mod audit;
pub mod clock;
pub mod codec;
pub mod digest;
pub(crate) mod ids;
pub(crate) mod level;
pub(crate) mod position;
pub(crate) mod term;
