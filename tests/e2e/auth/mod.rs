//! Tokens, certificates, approvals and the audit trail.

mod approvals;
mod audit_trail;
mod node_identity;
mod revocations;
mod rotation;
mod token_keys;
