//! Computes how much history the retention settings keep.

use crate::{MeshState, Revision, record::Settings};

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
