//! Joins consecutive exports of one trail into one export.

use std::{io::BufRead, ops::RangeInclusive};

use prost_types::Timestamp;
use proto::v1::{AuditCheckpoint, AuditRecord};

use super::{
    broken_trail,
    chain::Chain,
    export::{
        Frame, Line, RECORD, Range, check_format, final_lines, first_line, not_an_export, parse_message, read_line,
        thin_out,
    },
    fault_error,
};
use crate::Result;

/// An export that is made from earlier exports instead of the mesh. It verifies the hash chain across them.
///
/// Call [`Merge::next`] with each file, oldest first, until it returns `None`. Then call [`Merge::finish`].
pub struct Merge {
    range: Range,
    has_header: bool,
    chain: Chain,
    checkpoints: Vec<AuditCheckpoint>,
    line: String,
}

impl Merge {
    /// Starts an export of the records in `range`.
    #[must_use]
    pub fn new(range: Range) -> Self {
        Self {
            range,
            has_header: false,
            chain: Chain::default(),
            checkpoints: Vec::new(),
            line: String::new(),
        }
    }

    /// Returns the number of records exported so far.
    #[must_use]
    pub fn records(&self) -> u64 {
        self.chain.len()
    }

    /// Returns the first and the last exported revision, or zeros if there is none.
    #[must_use]
    pub fn revisions(&self) -> (u64, u64) {
        (self.chain.first_revision(), self.chain.last_revision())
    }

    /// Reads `file` until it has a line of the new export, and returns that. Returns `None` at the file's end.
    /// Only the `revisions` are taken from this file, because files may overlap.
    ///
    /// # Errors
    /// `audit_broken` if the records do not form one chain, or the file was cut off. `invalid_argument` if it is
    /// unreadable or not an export.
    pub fn next(&mut self, file: &mut impl BufRead, revisions: &RangeInclusive<u64>) -> Result<Option<String>> {
        loop {
            match read_line(file, &mut self.line)? {
                None => return Err(broken_trail(0, "the file has no end marker: it was cut off")),
                Some(Line::Frame(Frame::End { last_revision, .. })) if last_revision < *revisions.end() => {
                    return Err(not_an_export(&format!("it ends before revision {}", revisions.end())));
                }
                Some(Line::Frame(Frame::End { .. })) => return Ok(None),
                Some(Line::Frame(Frame::Export { format, mesh })) => {
                    check_format(format)?;
                    if !std::mem::replace(&mut self.has_header, true) {
                        return first_line(&mesh).map(Some);
                    }
                }
                Some(Line::Record(text)) => {
                    let record: AuditRecord = parse_message(text)?;
                    if revisions.contains(&record.revision) && is_in_range(&record, &self.range) {
                        let linked = self.chain.extend(&record);
                        linked.map_err(|fault| fault_error(record.revision, fault))?;
                        // The text stays as it is, with any field that a later release has added.
                        return Ok(Some(format!("{RECORD}{text}}}\n")));
                    }
                }
                Some(Line::Checkpoint(text)) => {
                    let checkpoint = parse_message(text)?;
                    self.add_checkpoint(checkpoint);
                }
            }
        }
    }

    /// Returns the last lines of the new export.
    ///
    /// # Errors
    /// `not_found` if the range has no record.
    pub fn finish(&self) -> Result<String> {
        final_lines(&self.chain, &self.checkpoints)
    }

    /// Keeps a checkpoint that signs or anchors the exported records. In each file, the checkpoints follow the records.
    fn add_checkpoint(&mut self, checkpoint: AuditCheckpoint) {
        let (first, last) = self.revisions();
        let is_new = self
            .checkpoints
            .last()
            .is_none_or(|newest| newest.revision < checkpoint.revision);

        if is_new && (first.saturating_sub(1)..=last).contains(&checkpoint.revision) {
            self.checkpoints.push(checkpoint);
            thin_out(&mut self.checkpoints);
        }
    }
}

fn is_in_range(record: &AuditRecord, range: &Range) -> bool {
    let time_ms = i128::from(record.mesh_time_ms);
    let in_ms = |time: Timestamp| i128::from(time.seconds) * 1_000 + (i128::from(time.nanos) + 999_999) / 1_000_000;

    record.revision > range.after_revision
        && range.from.is_none_or(|from| in_ms(from) <= time_ms)
        && range.to.is_none_or(|to| time_ms < in_ms(to))
}
