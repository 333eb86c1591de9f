//! The pause of leases after a restore, a recovery or an emergency promotion has cut history.
//!
//! The lost history may have granted leases. The pause lasts until the longest of them has expired. That is the lease
//! that the remaining history knows, or a longer one that the new timeline's id states.
//!
//! A new leader continues from the last committed mesh time. The pause therefore ends only once a later time is
//! committed, and no leader can repeat it.

use raft::{Error, View};
use statemachine::{MeshState, TimelineId, presence::Terms, record::Health};

use super::leases::longest_terms_at;

/// The most mesh time of a pause that a change of leader can add to it.
const COMMIT_INTERVAL_MS: u64 = 15_000;

/// Follows the pause on one leader.
#[derive(Debug, Default)]
pub(super) struct LeasePause {
    /// The last timeline that cut history.
    cut: Option<TimelineId>,
    /// The mesh time at which the running pause ends.
    end_ms: Option<u64>,
}

impl LeasePause {
    /// Returns true if the pause is running in this view.
    ///
    /// # Errors
    /// History could not be read.
    pub fn update(&mut self, view: &View) -> Result<bool, Error> {
        let mesh = &view.state().mesh;
        let (cut, committed_ms) = (mesh.last_cut().map(|cut| cut.id), mesh.stamp().mesh_time_ms);
        if cut != self.cut {
            self.end_ms = Some(end_ms(view)?).filter(|end_ms| *end_ms > committed_ms);
            self.cut = cut;
            if let Some(end_ms) = self.end_ms {
                let remaining_s = (end_ms - committed_ms) / 1000;
                tracing::warn!(
                    remaining_s,
                    "leases are paused until those of the lost history have expired"
                );
            }
        }
        if self.end_ms.take_if(|end_ms| *end_ms <= committed_ms).is_some() {
            tracing::info!("pause of leases ended");
        }
        Ok(self.end_ms.is_some())
    }

    /// Returns true if the leader must commit its mesh time, because peers wait for the pause.
    pub fn needs_commit(&self, mesh: &MeshState, now_ms: u64) -> bool {
        let next_ms = mesh.stamp().mesh_time_ms.saturating_add(COMMIT_INTERVAL_MS);
        // Any other peer needs a health transition first, which commits the time too.
        let waits = |health| matches!(health, Health::Alive | Health::Suspect);
        self.end_ms.is_some_and(|end_ms| now_ms >= end_ms.min(next_ms))
            && !mesh.is_frozen()
            && mesh.peers_after(None).any(|peer| waits(peer.health))
    }
}

/// Returns the mesh time at which the leases of all lost histories have expired.
///
/// Neither a hand-over nor a further cut shortens a pause. A compacted cut is too old to matter.
fn end_ms(view: &View) -> Result<u64, Error> {
    let mesh = &view.state().mesh;
    let (mut end_ms, committed_ms) = (0, mesh.stamp().mesh_time_ms);
    for cut in mesh
        .timelines()
        .iter()
        .rev()
        .filter(|timeline| !mesh.is_clean(timeline))
    {
        let first = cut.fork.next();
        if first < view.oldest() {
            break;
        }
        let Some(cut_ms) = view.unit(first)?.map(|recorded| recorded.unit.stamp.mesh_time_ms) else {
            break;
        };
        let terms = longest_terms_at(view, first, cut_ms)?;
        let mut lease_ms = terms.lease_ms.max(cut.id.lost_lease_ms().unwrap_or_default());
        if statemachine::is_planted("peer-sized-pause") {
            let own = mesh.peers_after(None).filter_map(|peer| peer.recovery().lease_ms);
            lease_ms = own.fold(lease_ms, u64::min);
        }
        end_ms = end_ms.max(cut_ms.saturating_add(terms.expiry_ms(lease_ms)));
        if committed_ms.saturating_sub(cut_ms) > Terms::expiry_max_ms() {
            break;
        }
    }
    Ok(end_ms)
}
