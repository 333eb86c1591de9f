//! Builds a key's timeline. It walks outwards from the end of the period, so a limit cuts off the least wanted part.

use proto::v1::{KeyTimeline, key_timeline::Change};
use statemachine::{
    Record, Revision,
    record::{Kind, Observations, format_hash},
};

use super::{
    changes::{self, Fork, Transition},
    observed::Versions,
    outages::{self, Interval, Step},
    reader::{Reader, previous},
    records::{Key, Records, timeline_starts},
    unsaved, unwatched,
};
use crate::{Error, wire::convert};

/// Maximum number of changes, and of outages, in a response.
const ITEMS_MAX: usize = 200;
/// Maximum number of versions of the observations that are read after the period.
const LATER_VERSIONS_MAX: usize = 512;
/// The time after the period in which a record may still date an outage back into it.
const HINDSIGHT_MS: u64 = 60_000;
/// The clocks of two leaders may differ by this much without a remark.
const SKEW_MS: u64 = 1_000;

/// A question about a key. Its period shrinks to the part that can be answered.
pub(super) struct Inquiry<'a> {
    pub(super) key: &'a Key,
    /// The oldest revision that is retained, and that the caller may see.
    pub(super) floor: Revision,
    pub(super) is_limited: bool,
    pub(super) from_ms: u64,
    pub(super) to_ms: u64,
    /// The time up to which this node's history is complete.
    pub(super) now_ms: u64,
    pub(super) unknown: Vec<String>,
}

impl Inquiry<'_> {
    pub(super) fn run(mut self, reader: &mut Reader<'_>) -> Result<KeyTimeline, Error> {
        let (mut timeline, floor_ms) = (KeyTimeline::default(), reader.wall_ms(self.floor)?);
        if self.from_ms < floor_ms && self.floor == reader.view.oldest() && self.floor > Revision(1) {
            self.unknown
                .push(format!("The history before {} is compacted.", format_time(floor_ms)));
        } else if self.to_ms < floor_ms {
            self.unknown
                .push(format!("The history begins at {}.", format_time(floor_ms)));
        }
        self.from_ms = self.from_ms.max(floor_ms).min(self.to_ms);
        if floor_ms <= self.to_ms {
            self.fill(reader, &mut timeline)?;
        }
        Ok(KeyTimeline {
            namespace: self.key.namespace.to_string(),
            key_hash: format_hash(self.key.hash),
            from: Some(convert::time(self.from_ms)),
            to: Some(convert::time(self.to_ms)),
            unknown: self.unknown,
            ..timeline
        })
    }

    fn fill(&mut self, reader: &mut Reader<'_>, timeline: &mut KeyTimeline) -> Result<(), Error> {
        let (at, wanted_ms) = (reader.revision_at(self.to_ms, self.floor)?, self.from_ms);
        let records = Records::of_key(reader, self.key, at)?;
        if records.shard.is_none() {
            if reader.is_spent() {
                self.unknown
                    .push("The key's shard of that time was not found: too many shards have changed since.".to_owned());
                self.from_ms = self.to_ms;
                return Ok(());
            }
            self.unknown.push(format!(
                "The namespace had no shard for the key at {}.",
                format_time(self.to_ms)
            ));
        }
        let mut versions = Versions::at(reader, self.key, at)?;
        let complete_ms = versions.read_earlier(reader.renew(), self.floor, self.from_ms)?;
        self.cut_before(complete_ms.unwrap_or(0));
        let unread_ms = versions.read_later(reader.renew(), LATER_VERSIONS_MAX)?;
        let observed = versions.join();

        let (mut steps, mut changes) = self.walk_back(reader.renew(), records.clone(), at, &observed)?;
        let unvisited_ms = self.walk_on(reader.renew(), &mut steps, at, &observed)?;
        let cut_ms = unread_ms.into_iter().chain(unvisited_ms).min();
        let intervals = self.find_intervals(&steps, &observed, cut_ms);
        if self.from_ms > wanted_ms {
            let from = format_time(self.from_ms);
            self.unknown.push(format!(
                "The time before {from} is left out, because too much changed. Ask again at that time."
            ));
        }
        if versions.has_omissions(self.from_ms, self.to_ms + HINDSIGHT_MS) {
            self.unknown
                .push("Some reports of peers were not recorded, because there were too many at once.".to_owned());
        }
        let first = reader.revision_at(self.from_ms, self.floor)?;
        self.note_level(reader, first)?;
        let is_lost = self.note_lost_history(reader, first, at)?;

        let outage = intervals.iter().find_map(|interval| interval.at(self.to_ms));
        let is_known = outage.is_some() || (records.shard.is_some() && !is_lost);
        timeline.serving = is_known.then(|| convert::serving(outage.as_ref()));
        timeline.outages = intervals.iter().map(Interval::to_message).collect();
        let earlier = changes.partition_point(|(at_ms, _)| *at_ms < self.from_ms);
        timeline.changes = changes
            .drain(earlier.saturating_sub(1)..)
            .map(|(_, change)| change)
            .collect();

        let reports = unsaved::read(reader.renew(), self.key, self.floor, at, self.from_ms)?;
        if let Some(unread_ms) = reports.unread_ms {
            self.unknown.push(format!(
                "Reports of unsaved changes up to {} are left out, because there are too many. Ask again at that time.",
                format_time(unread_ms)
            ));
        }
        reports.insert_into(&mut timeline.changes);

        timeline.unwatched = unwatched::read(reader.renew(), self.floor, at, self.from_ms..=self.to_ms)?;
        Ok(())
    }

    fn cut_before(&mut self, at_ms: u64) {
        self.from_ms = at_ms.clamp(self.from_ms, self.to_ms);
    }

    /// Returns the steps and the changes up to a revision, oldest first.
    ///
    /// It goes on before the period, until it has the first owner's origin and the start of a running outage.
    fn walk_back(
        &mut self,
        reader: &mut Reader<'_>,
        mut records: Records,
        mut at: Revision,
        observed: &Observations,
    ) -> Result<(Vec<Step>, Vec<TimedChange>), Error> {
        let running = records
            .shard
            .as_ref()
            .and_then(|shard| Some(shard.moving.as_ref()?.begun));
        let (mut steps, mut changes) = (Vec::<Step>::new(), Vec::<TimedChange>::new());
        let (mut has_origin, mut has_start, mut has_skew) = (false, false, false);
        while !(has_origin && has_start) {
            let changed = records
                .last_change(reader, self.key, at)?
                .map_or(self.floor, |last| last.max(self.floor));
            let recorded = reader.unit(changed)?;
            let at_ms = steps
                .last()
                .map_or(self.to_ms, |later| later.at_ms)
                .min(recorded.unit.stamp.wall_ms);
            has_skew |= recorded.unit.stamp.wall_ms > at_ms + SKEW_MS && at_ms >= self.from_ms;
            let step = Step {
                at_ms,
                records: records.clone(),
            };
            has_start |= at_ms <= self.from_ms && !step.starts_in_outage(observed);
            steps.push(step);
            at = previous(changed);
            let before = (changed > self.floor)
                .then(|| records.cross(reader, self.key, &recorded, at))
                .transpose()?;
            let Some(before) = before.filter(|_| !reader.is_spent() && changes.len() + 1 < ITEMS_MAX) else {
                self.cut_before(at_ms);
                if let Some(shard) = records.shard.as_deref().filter(|_| !has_origin) {
                    changes.push((
                        at_ms,
                        changes::ownership(&reader.view.state().mesh, shard, changed, at_ms),
                    ));
                }
                break;
            };
            let transition = Transition {
                recorded: &recorded,
                before: &before,
                after: &records,
            };
            if !has_origin && let Some(change) = transition.describe(reader, running, self.is_limited)? {
                changes.push((at_ms, change));
                has_origin = at_ms < self.from_ms;
            }
            records = before;
        }
        if has_skew {
            self.unknown
                .push("The leader's clock went back during the period, so some times are inexact.".to_owned());
        }
        steps.reverse();
        changes.reverse();
        Ok((steps, changes))
    }

    /// Adds the steps after the period that may begin or end its last outage. Returns the time at which a limit ended that.
    fn walk_on(
        &self,
        reader: &mut Reader<'_>,
        steps: &mut Vec<Step>,
        mut at: Revision,
        observed: &Observations,
    ) -> Result<Option<u64>, Error> {
        while let Some(last) = steps.last()
            && last.records.shard.is_some()
            && (last.at_ms <= self.to_ms + HINDSIGHT_MS || last.starts_in_outage(observed))
            && let Some(recorded) = last.records.next_change(reader, self.key, at)?
        {
            let at_ms = recorded.unit.stamp.wall_ms.max(last.at_ms);
            if reader.is_spent() {
                return Ok(Some(at_ms));
            }
            at = recorded.unit.position.revision;
            let records = last.records.cross(reader, self.key, &recorded, at)?;
            steps.push(Step { at_ms, records });
        }
        Ok(None)
    }

    /// Returns the latest intervals that touch the period. The history after `cut_ms` was not read.
    fn find_intervals(&mut self, steps: &[Step], observed: &Observations, cut_ms: Option<u64>) -> Vec<Interval> {
        let end_ms = cut_ms.unwrap_or(self.now_ms).max(self.to_ms);
        let mut intervals = outages::replay(steps, observed, end_ms);
        intervals.retain(|one| {
            one.first.since_ms <= self.to_ms && one.until_ms.is_none_or(|until_ms| until_ms >= self.from_ms)
        });
        let dropped = intervals.drain(..intervals.len().saturating_sub(ITEMS_MAX)).next_back();
        self.cut_before(dropped.and_then(|dropped| dropped.until_ms).unwrap_or(0));
        if let Some(last) = intervals
            .last_mut()
            .filter(|last| cut_ms.is_some() && last.until_ms.is_none())
        {
            last.until_ms = Some(end_ms);
            self.unknown.push(format!(
                "The last outage may have lasted beyond {}. Ask again at that time.",
                format_time(end_ms)
            ));
        }
        if intervals.iter().any(Interval::has_too_many_causes) {
            self.unknown
                .push("An outage changed its cause too often, so only its first and last causes are shown.".to_owned());
        }
        intervals
    }

    fn note_level(&mut self, reader: &mut Reader<'_>, first: Revision) -> Result<(), Error> {
        let id = reader.view.state().mesh.mesh().map_or("", |mesh| mesh.id.as_str());
        if let Some(Record::Mesh(mesh)) = reader.record_at(Kind::Mesh, id, first)?
            && mesh.feature_level < Observations::LEVEL
        {
            self.unknown.push(format!(
                "The period began below feature level {}, which is needed to record lost leases, slow starts and failing requests.",
                Observations::LEVEL
            ));
        }
        Ok(())
    }

    /// Notes the times that restores and emergency failovers have lost. Returns true if the period ends in one.
    fn note_lost_history(&mut self, reader: &mut Reader<'_>, first: Revision, last: Revision) -> Result<bool, Error> {
        let starts = timeline_starts(&reader.view.state().mesh).filter(|start| first < *start && *start <= last.next());
        let mut is_lost = false;
        for start in starts.rev().take(ITEMS_MAX) {
            let recorded = reader.unit(start)?;
            if let Some(fork) = Fork::of(&recorded).filter(|fork| fork.loses_history) {
                let [from, to] = [reader.wall_ms(previous(start))?, recorded.unit.stamp.wall_ms].map(format_time);
                self.unknown.push(format!(
                    "Any changes and outages from {from} to {to} are lost, because {}.",
                    fork.detail
                ));
                is_lost |= start > last;
            }
        }
        Ok(is_lost)
    }
}

/// A change, with the time of its step.
type TimedChange = (u64, Change);

/// Formats a wall time as RFC 3339, in whole seconds.
pub(in crate::services) fn format_time(wall_ms: u64) -> String {
    convert::time(wall_ms - wall_ms % 1_000).to_string()
}
