//! The types that are stored or replicated. None of them reads the state.
//!
//! Commands, rejections and events name the kinds of record. A `record` can hold a command, and a `unit` holds records.

pub mod check;
pub(crate) mod command;
pub(crate) mod effects;
pub(crate) mod event;
pub(crate) mod inactivity;
pub(crate) mod kinds;
mod labels;
pub(crate) mod origin;
pub mod record;
pub(crate) mod rejection;
pub mod rows;
pub mod selector;
pub(crate) mod unit;
