//! Tokens, certificates, approvals and the audit trail.

mod approvals;
mod audit_trail;
mod change_management;
mod node_identity;
mod providers;
mod renewal;
mod revocations;
mod rights;
mod rotation;
mod tickets;
mod token_keys;
