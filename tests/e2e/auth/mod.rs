//! Tokens, certificates, approvals and the audit trail.

mod approvals;
pub mod audit_trail;
mod node_identity;
mod revocations;
pub mod rotation;
mod token_keys;
