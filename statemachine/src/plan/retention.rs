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

/// Returns the oldest revision that has to be kept, given an archive of the history up to `archived`.
///
/// # Errors
/// Returns the errors of `first_since`, which finds the first revision at or after a mesh time.
pub fn oldest_kept_beside_archive<E>(
    mesh: &MeshState,
    archived: Revision,
    first_since: impl Fn(u64) -> Result<Revision, E>,
) -> Result<Revision, E> {
    match mesh.settings().history_archived_ms {
        0 => Ok(mesh.floor()),
        kept_ms => {
            let old_enough = newest_of_age(mesh, kept_ms, &first_since)?;
            oldest_needed(mesh, old_enough.min(archived), first_since)
        }
    }
}

/// Lowers the `target` of a compaction, so that it keeps the history that passive clusters, retries and a pause of
/// leases need.
///
/// # Errors
/// Returns the errors of `first_since`, which finds the first revision at or after a mesh time.
pub fn oldest_needed<E>(
    mesh: &MeshState,
    target: Revision,
    first_since: impl FnOnce(u64) -> Result<Revision, E>,
) -> Result<Revision, E> {
    let hold = mesh.oldest_hold(mesh.stamp().mesh_time_ms);
    let target = hold.map_or(target, |(held, _)| target.min(held));
    if target <= mesh.floor() {
        return Ok(target);
    }

    let settings = mesh.settings();
    let retries_ms = settings.idempotency_ulid_ttl_ms.max(settings.idempotency_key_ttl_ms);
    let needed_ms = retries_ms.max(needed_for_pause_ms(mesh));
    Ok(target.min(newest_of_age(mesh, needed_ms, first_since)?))
}

/// Returns the newest revision that is at least `age_ms` old. It is below the floor if there is none.
fn newest_of_age<E>(
    mesh: &MeshState,
    age_ms: u64,
    first_since: impl FnOnce(u64) -> Result<Revision, E>,
) -> Result<Revision, E> {
    let until_ms = mesh.stamp().mesh_time_ms.saturating_sub(age_ms);
    let younger = first_since(until_ms.saturating_add(1))?;
    Ok(Revision(younger.0.saturating_sub(1)))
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
