//! Decides whether a promoted cluster can trust its own copy to tell the leases that peers still have.
//!
//! It can if all those leases come from the epoch that it knows, and that epoch's active cluster has kept history for it.
//! An active cluster grants no lease that is longer than such a passive one knows (ADR 0044).
//!
//! Nothing bounds the leases of an epoch that the candidate has missed. That epoch may have begun from an older copy,
//! with a lease that the candidate has long since seen lowered.

use statemachine::presence::Terms;
use statemachine::{MeshState, State, is_planted};

use super::Failover;
use super::consequences::is_lossless;
use super::emergency::{Authority, Candidacy};
use crate::fencing::is_recovered;

impl Failover {
    /// Returns the longest lease that peers may have, in ms, unless the candidate's own copy bounds it.
    pub(super) fn lost_lease_ms(&self, candidacy: &Candidacy, state: &State) -> Option<u64> {
        if is_planted("unmissed-epoch") {
            return None;
        }
        let poll = &candidacy.poll;
        let has_missed_epoch = poll
            .responders()
            .any(|(_, reply)| reply.voter.known.term.epoch > poll.claim.term.epoch);
        if has_missed_epoch || is_recovered(state) {
            return Some(Terms::lease_max_ms());
        }

        // A cluster serves a new epoch only after a majority of the voters has stored it. Without the votes of a
        // majority, only the replies of all clusters show that none of them has done so.
        let has_votes = matches!(candidacy.authority, Authority::Voters(_));
        let is_bounded = (has_votes && self.is_history_held(&state.mesh)) || is_lossless(poll, state);
        (!is_bounded).then(Terms::lease_max_ms)
    }

    /// Returns true if this cluster is the active one of its copy, or that one still keeps history for it.
    fn is_history_held(&self, mesh: &MeshState) -> bool {
        let own = self.ctx.cluster_id();
        let now_ms = mesh.stamp().mesh_time_at(self.ctx.clock.wall_ms());
        let hold = mesh.enrolled(own).and_then(|own| own.hold);
        mesh.active_cluster() == Some(own)
            || hold.is_some_and(|hold| now_ms.saturating_sub(hold.mesh_ms) < mesh.settings().replication_hold_ms)
    }
}
