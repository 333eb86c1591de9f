//! Checks that each checkpoint was signed by the cluster that was active on its timeline.

use std::collections::BTreeMap;

use statemachine::{Position, Record, TimelineId, Unit};

/// The active cluster and the signers of each timeline.
///
/// They are compared only at the end, because in a pruned trail a later record may be the first to name a timeline.
#[derive(Default)]
pub(super) struct Timelines {
    active: BTreeMap<TimelineId, String>,
    /// The first revision that each cluster signed on each timeline.
    signers: BTreeMap<(TimelineId, String), u64>,
}

impl Timelines {
    /// Records the timelines in a unit that changed the mesh's record. A later unit cannot reassign one.
    pub(super) fn record_timelines(&mut self, unit: &Unit) {
        for change in unit.changes() {
            if let Some(Record::Mesh(mesh)) = &change.after {
                for timeline in &mesh.timelines {
                    self.active
                        .entry(timeline.id)
                        .or_insert_with(|| timeline.cluster.to_string());
                }
            }
        }
    }

    pub(super) fn record_signer(&mut self, position: Position, cluster: String) {
        self.signers
            .entry((position.timeline, cluster))
            .or_insert(position.revision.0);
    }

    /// Returns the revision of the first checkpoint with a wrong signer, and the reason.
    ///
    /// If a partial export does not name a timeline's cluster, the timeline's first signer counts as the active
    /// cluster.
    pub(super) fn first_fault(mut self) -> Option<(u64, String)> {
        let mut signers: Vec<_> = self.signers.into_iter().collect();
        signers.sort_by_key(|(_, revision)| *revision);
        signers.into_iter().find_map(|((timeline, signer), revision)| {
            let active = self.active.entry(timeline).or_insert_with(|| signer.clone());
            let why = format!("the checkpoint is signed by cluster {signer}, but cluster {active} was active");
            (*active != signer).then_some((revision, why))
        })
    }
}
