//! Computes how much history the retention settings keep.

use crate::{MeshState, Revision, presence::Terms, record::Settings};

/// Returns the oldest revision that `settings` keep, or 0 if they keep everything. The stricter of `retention.history`
/// and `retention.history_revisions` applies. `first_since` finds the first revision at or after a mesh time.
///
/// # Errors
/// Returns the errors of `first_since`.
pub fn oldest_kept<E>(
    mesh: &MeshState,
    settings: &Settings,
    first_since: impl FnOnce(u64) -> Result<Revision, E>,
) -> Result<Revision, E> {
    let (head, now_ms) = (mesh.position().revision, mesh.stamp().mesh_time_ms);
    let by_count = match settings.history_revisions {
        0 => Revision(0),
        kept => Revision(head.0.saturating_add(1).saturating_sub(kept)),
    };
    match settings.history_ms {
        0 => Ok(by_count),
        kept => Ok(by_count.max(first_since(now_ms.saturating_sub(kept))?)),
    }
}

/// Returns the age up to which history is needed for a pause of leases, in ms. A new leader reads that pause from the
/// revision that cut history. Returns 0 if no such revision is retained.
#[must_use]
pub fn needed_for_pause_ms(mesh: &MeshState) -> u64 {
    match mesh.last_cut().is_some_and(|cut| cut.fork.next() >= mesh.floor()) {
        true => Terms::of(mesh.settings()).expiry_ms(Terms::lease_max_ms()),
        false => 0,
    }
}
