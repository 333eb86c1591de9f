//! Staging of requests that need approval, and the decisions on them.

pub(super) mod approver;
mod decide_staged;
pub mod staging;
