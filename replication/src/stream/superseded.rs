//! Keeps a hand-over from activating this cluster after an emergency promotion has superseded it.

use statemachine::cluster::FenceCause;
use statemachine::{ClusterId, Epoch, Event, Outcome, Term, Unit};
use tokio::time::Instant;

use super::follower::Failure;
use super::{Item, Stream};

impl Stream {
    /// Records a committed term and its active cluster.
    pub fn learn_term(&self, term: Term, active: &ClusterId) {
        let newest = &mut self.upstream.lock().newest;
        if newest.as_ref().is_none_or(|(known, _)| *known < term) {
            *newest = Some((term, active.clone()));
        }
    }

    /// Commits a fence if `items` hand the mesh to this cluster in a past epoch. Catching up lifts the fence.
    ///
    /// `source_epoch` is the epoch of the cluster that sent them, if they came through the stream.
    pub(super) async fn fence_before_superseded_hand_over(
        &self,
        items: &[Item],
        source_epoch: Option<Epoch>,
        deadline: Instant,
    ) -> Result<(), Failure> {
        let newest = self.upstream.lock().newest.clone();
        let epoch = source_epoch
            .max(newest.as_ref().map(|(term, _)| term.epoch))
            .unwrap_or_default();
        let is_behind = self.ctx.raft.view().state().mesh.epoch() < epoch;
        if !is_behind
            || !items
                .iter()
                .any(|item| hands_over_before(item, self.ctx.cluster_id(), epoch))
        {
            return Ok(());
        }
        // A passive source does not name the active cluster. The next probe does.
        let Some((term, by)) = newest.filter(|(term, _)| term.epoch == epoch) else {
            return Err(Failure::Other(format!(
                "the active cluster of epoch {epoch} is not known yet"
            )));
        };
        tracing::warn!(%term, %by, "the hand-over to this cluster is superseded: fencing this cluster");
        self.ctx.fence(term, FenceCause::Superseded { by }, deadline).await?;
        Ok(())
    }
}

/// Returns true if the unit is a hand-over to a cluster in an epoch below `epoch`.
fn hands_over_before(item: &Item, to: &ClusterId, epoch: Epoch) -> bool {
    let Ok(Outcome::Applied { events, .. }) = Unit::decode(&item.unit).map(|unit| unit.outcome) else {
        return false;
    };
    events
        .iter()
        .any(|event| matches!(event, Event::MeshHandedOver(next) if next.cluster == *to && next.epoch < epoch))
}
