//! Commands that add to the audit trail, or sign it.

mod checkpoint_audit;
mod record_backup;
mod record_change;
pub(super) mod record_refusals;
