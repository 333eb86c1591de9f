//! Reads of the mesh: history, paging, cursors, filters and long polls.

pub mod cursor;
pub(crate) mod filter;
pub(crate) mod history;
pub(crate) mod operation_hub;
pub(crate) mod paging;
