//! Finds the reports that a process with a key was killed before it had saved.

use proto::v1::key_timeline::Change;
use statemachine::{Event, Outcome, RecordedUnit, Revision, record::Kind};

use super::{
    reader::{Reader, previous},
    records::Key,
};
use crate::{Error, wire::convert};

/// Maximum number of reports in a response.
const REPORTS_MAX: usize = 50;

/// The reports about a key in a period.
#[derive(Default)]
pub(super) struct Reports {
    /// Newest first.
    found: Vec<Change>,
    /// The time of the newest report that a limit has left out.
    pub(super) unread_ms: Option<u64>,
}

/// Reads the reports after the revision `floor` and up to `last`, back to the time `from_ms`.
pub(super) fn read(
    reader: &mut Reader<'_>,
    key: &Key,
    floor: Revision,
    last: Revision,
    from_ms: u64,
) -> Result<Reports, Error> {
    let mut reports = Reports::default();
    let mut at = last;

    while let Some(changed) = reader.last_change(Kind::Unsaved, key.namespace.as_str(), at)?
        && changed >= floor
    {
        let recorded = reader.unit(changed)?;
        let at_ms = recorded.unit.stamp.wall_ms;
        if at_ms < from_ms {
            break;
        }
        if reader.is_spent() || reports.found.len() >= REPORTS_MAX {
            reports.unread_ms = Some(at_ms);
            break;
        }
        reports.found.extend(describe(&recorded, key.hash));
        at = previous(changed);
    }
    Ok(reports)
}

/// Returns the entry for a unit, if it is a report that covers the hash.
fn describe(recorded: &RecordedUnit, hash: u64) -> Option<Change> {
    let unit = &recorded.unit;
    let Outcome::Applied { events, .. } = &unit.outcome else {
        return None;
    };
    let Event::UnsavedReported {
        peer, ranges, detail, ..
    } = events.first()?
    else {
        return None;
    };

    let is_covered = ranges.iter().any(|(first, last)| (*first..=*last).contains(&hash));
    is_covered.then(|| Change {
        at: Some(convert::time(unit.stamp.wall_ms)),
        revision: unit.position.revision.0,
        kind: "unsaved".to_owned(),
        detail: format!("changes that were not saved are lost on {peer}: {detail}"),
        ..Change::default()
    })
}

impl Reports {
    /// Inserts the reports into a timeline, in order of revision. A report changes no owner, so it repeats the one before it.
    pub(super) fn insert_into(self, changes: &mut Vec<Change>) {
        for mut report in self.found {
            let position = changes.partition_point(|change| change.revision < report.revision);
            if let Some(before) = changes[..position].last() {
                report.shard = before.shard;
                report.owner.clone_from(&before.owner);
                report.token = before.token;
            }
            changes.insert(position, report);
        }
    }
}
