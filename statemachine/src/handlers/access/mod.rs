//! Commands for sessions, revocations and limited scopes.

mod limited_change;
pub(super) mod revocations;
pub(super) mod sessions;
