//! `history.compact_archived`

use crate::{CompactArchivedHistory, Effects, Handler, Rejection, Rule, View, record::Kind};

impl Handler for CompactArchivedHistory {
    fn action(&self) -> &'static str {
        "history.compact_archived"
    }

    fn target(&self) -> Option<(Kind, String)> {
        self.compaction.target()
    }

    fn min_feature_level(&self) -> u32 {
        7
    }

    fn rules(&self) -> &'static [&'static Rule] {
        self.compaction.rules()
    }

    fn validate(&self, view: &View<'_>) -> Result<Effects, Rejection> {
        // The proposer has applied the setting too, but it may have been raised since.
        let kept_ms = view.mesh.settings().history_archived_ms;
        let age_ms = view.stamp.mesh_time_ms.saturating_sub(self.compaction.to_mesh_time_ms);
        if kept_ms == 0 || age_ms < kept_ms || self.compaction.to <= view.mesh.floor() {
            return Ok(Effects::unchanged());
        }

        self.compaction.validate(view)
    }
}
