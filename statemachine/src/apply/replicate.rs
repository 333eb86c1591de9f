//! Applies units that another cluster decided, and batches.

use std::sync::Arc;

use super::{ApplyOutcome, commit_command};
use crate::{
    Batch, BatchItem, Hash, Position, Record, ReplicationRefused, Role, State, TimelineId, Unit, audit, rows::RowChange,
};

/// Applies a batch's items in order, up to and including the first refused unit.
pub(super) fn apply_batch(state: &mut State, batch: &Batch, rows: &mut Vec<RowChange>) -> Vec<ApplyOutcome> {
    apply_items(state, &batch.entries, batch.needed_level(), rows)
}

fn apply_items(state: &mut State, entries: &[BatchItem], level: u32, rows: &mut Vec<RowChange>) -> Vec<ApplyOutcome> {
    let (before, rows_before) = (state.clone(), rows.len());
    let mut outcomes = Vec::with_capacity(entries.len());
    for (index, item) in entries.iter().enumerate() {
        let (outcome, expected) = match item {
            BatchItem::Command(proposal) => (commit_command(state, proposal, rows), None),
            BatchItem::Unit { unit, chain, digest } => (apply_unit(state, unit, *chain, level, rows), Some(*digest)),
        };
        match &outcome {
            // The digest is known only after the commit. Redoing the prefix here avoids a clone for every unit.
            ApplyOutcome::Recorded(recorded) if expected.is_some_and(|digest| digest != recorded.digest) => {
                *state = before;
                rows.truncate(rows_before);
                outcomes = apply_items(state, &entries[..index], level, rows);
                let revision = recorded.unit.position.revision;
                outcomes.push(ApplyOutcome::ReplicationRefused(ReplicationRefused::DigestDiffers {
                    revision,
                }));
                break;
            }
            ApplyOutcome::ReplicationRefused(_) => {
                outcomes.push(outcome);
                break;
            }
            _ => outcomes.push(outcome),
        }
    }
    outcomes
}

/// Applies one unit without running its handler. `level` is the highest feature level that the unit may set.
pub(super) fn apply_unit(
    state: &mut State,
    bytes: &[u8],
    chain: Hash,
    level: u32,
    rows: &mut Vec<RowChange>,
) -> ApplyOutcome {
    match check_unit(state, bytes, chain, level) {
        Ok(Some(unit)) => ApplyOutcome::Recorded(Arc::new(state.mesh.commit(unit, bytes.to_vec(), rows))),
        Ok(None) => ApplyOutcome::AlreadyApplied,
        Err(refused) => ApplyOutcome::ReplicationRefused(refused),
    }
}

/// Returns the unit if it comes next, and `None` if the history already contains it.
fn check_unit(state: &State, bytes: &[u8], chain: Hash, level: u32) -> Result<Option<Unit>, ReplicationRefused> {
    let unit = Unit::decode(bytes).map_err(|error| ReplicationRefused::Damaged(error.to_string()))?;
    let mesh = &state.mesh;
    if mesh.contains(unit.position) && mesh.chain_at(unit.position.revision).is_none_or(|local| local == chain) {
        return Ok(None);
    }
    if mesh.topology().is_some() && state.role() == Role::Active {
        return Err(ReplicationRefused::Active);
    }
    check_follows(mesh.position, &unit)?;
    let local = audit::extend(mesh.chain, bytes);
    if local != chain {
        let why = format!("the chain's hash is {local} here, but {chain} at the origin");
        return Err(ReplicationRefused::Damaged(why));
    }
    let mut records = unit.changes().iter().map(|change| &change.after);
    if records.any(|after| matches!(after, Some(Record::Mesh(mesh)) if mesh.feature_level > level)) {
        return Err(ReplicationRefused::Damaged(format!(
            "it needs a feature level above {level}"
        )));
    }
    Ok(Some(unit))
}

fn check_follows(head: Position, unit: &Unit) -> Result<(), ReplicationRefused> {
    if unit.parent == head {
        return Ok(());
    }
    let same_timeline = unit.parent.timeline == head.timeline || head.timeline == TimelineId::default();
    if same_timeline && unit.parent.revision > head.revision {
        let found = unit.position.revision;
        return Err(ReplicationRefused::Gap {
            expected: head.revision.next(),
            found,
        });
    }
    Err(ReplicationRefused::Diverged {
        expected: head.timeline,
        found: unit.parent.timeline,
        at: head.revision,
    })
}
