//! Distinguishes a journal's torn end from damage to acknowledged records.
//!
//! A power loss can drop any page written since the last sync. It leaves a short file, or zeros in place of unwritten
//! pages. It never changes a synced byte, and never leaves garbage other than zeros. So a journal's end is torn, and
//! may be truncated, if
//!
//! 1. the first incomplete record lacks its end, or has zeros in place of a sector or of a sector's end, and
//! 2. no later intact record has a [`mark`](super::mark) that shows it to be durable.
//!
//! Everything else is corruption: a flipped bit, or a hole before records that were written after a later sync.
//!
//! The manifest has no marks. Its first record is synced before use, and each later sync covers only a few records. At
//! most that many may be intact after a tear.

use super::{FIRST, FULL, Fault, Fragment, HEAD, HEADER, Head, edit, parse_fragment, parse_record};

/// The smallest unit that a disk writes atomically.
const SECTOR: usize = 512;
/// Maximum number of manifest records per sync. An atomic flush writes one per table, and concurrent work may add more.
const GROUP_MAX: usize = 16;
/// Minimum run of zeros that indicates a hole. Batches have shorter runs, because their values are encoded compactly.
const ZEROS_MIN: usize = 64;

/// Content of a journal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A write-ahead log: batches of changes, synced occasionally.
    WriteAheadLog,
    /// A manifest: the store's list of files, synced after every few records.
    Manifest,
}

/// The position at which to truncate a journal, so that it ends with an intact record. Later files must be emptied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cut {
    /// The file, counted from 0 in the order in which they were examined.
    pub file: usize,
    /// Its new length.
    pub at: usize,
    /// Description of the record there.
    pub description: &'static str,
}

/// Corruption that a crash cannot explain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Damage {
    /// The file, counted as in [`Cut`].
    pub file: usize,
    /// The byte at which the damaged record begins.
    pub at: usize,
    /// Description of the record there.
    pub description: &'static str,
}

/// Reads the files of a journal, the oldest first.
#[derive(Debug)]
pub struct Examiner {
    kind: Kind,
    files: usize,
    /// Sequence number of the last change before the cut; 0 before the first record.
    last: u64,
    cut: Option<Cut>,
    /// Number of intact records after the cut.
    records_after_cut: usize,
    /// A manifest is corrupt if `records_after_cut` reaches this limit.
    records_after_cut_max: usize,
    first_needed: u64,
}

impl Examiner {
    /// Creates an examiner that has read no file.
    pub fn new(kind: Kind) -> Self {
        Self {
            kind,
            files: 0,
            last: 0,
            cut: None,
            records_after_cut: 0,
            records_after_cut_max: GROUP_MAX,
            first_needed: 0,
        }
    }

    /// Examines the next file.
    ///
    /// # Errors
    /// An acknowledged record is damaged.
    pub fn read(&mut self, bytes: &[u8]) -> Result<(), Damage> {
        let file = self.files;
        self.files += 1;
        let mut from = 0;
        if self.cut.is_none() {
            let Err(fault) = self.read_intact_records(bytes) else {
                return Ok(());
            };
            let (at, what) = (fault.start, fault.description);
            let was_synced = self.kind == Kind::Manifest && at == 0;
            let has_hole = has_hole(bytes, &fault);
            if was_synced || !(has_hole || fault.is_truncated) || statemachine::is_planted("refused-torn-log") {
                return Err(Damage {
                    file,
                    at,
                    description: what,
                });
            }
            // No intact record can follow the end of a short file.
            self.records_after_cut_max = if has_hole { GROUP_MAX } else { 1 };
            self.cut = Some(Cut {
                file,
                at,
                description: what,
            });
            from = fault.at;
        }
        self.check_records_after_cut(bytes, from)
    }

    /// Returns the number of the first write-ahead file that the manifest lists as needed.
    pub fn first_needed(&self) -> u64 {
        self.first_needed
    }

    /// Returns the position at which to truncate the journal, or `None` if it is intact.
    pub fn finish(self) -> Option<Cut> {
        self.cut
    }

    /// Reads records up to the first incomplete one.
    fn read_intact_records(&mut self, bytes: &[u8]) -> Result<(), Fault> {
        let mut at = 0;
        while let Some(record) = parse_record(bytes, at)? {
            at = record.end;
            if self.kind == Kind::Manifest {
                let needed = edit::first_needed(&record.head);
                self.first_needed = needed.unwrap_or_default().max(self.first_needed);
                continue;
            }
            let Some(head) = Head::parse(&record.head) else {
                continue;
            };
            // The previous file was truncated at a record boundary, and the missing records were not synced.
            let is_gap = self.last > 0 && head.first > self.last + 1;
            if is_gap && head.durable.is_some_and(|durable| durable <= self.last) {
                return Err(Fault {
                    start: record.start,
                    at: record.start,
                    end: record.start,
                    is_truncated: true,
                    description: "the records before it are missing",
                });
            }
            self.last = self.last.max(head.last());
        }
        Ok(())
    }

    /// Fails if an intact record after the cut shows that the missing data had been synced.
    fn check_records_after_cut(&mut self, bytes: &[u8], from: usize) -> Result<(), Damage> {
        let Some(Cut { file, at, .. }) = self.cut else {
            return Ok(());
        };
        let mut next = from;
        while next < bytes.len() {
            match parse_fragment(bytes, next) {
                Ok(Some(fragment)) => {
                    next = fragment.end;
                    self.records_after_cut += usize::from(matches!(fragment.kind, FULL | FIRST));
                    let was_durable = match self.kind {
                        Kind::Manifest => self.records_after_cut >= self.records_after_cut_max,
                        Kind::WriteAheadLog => head(bytes, &fragment).is_some_and(|head| head.durable() > self.last),
                    };
                    if was_durable {
                        let what = "a record that had been synced is damaged or missing";
                        return Err(Damage {
                            file,
                            at,
                            description: what,
                        });
                    }
                }
                Ok(None) => break,
                // Lengths cannot be trusted here. The next record may start at any byte, and at the latest in the next
                // block.
                Err(_) => next += 1,
            }
        }
        Ok(())
    }
}

/// Returns the head of the record that starts with this fragment, if any. The head may continue in the next block, and
/// a partial mark would look like no mark.
fn head(bytes: &[u8], fragment: &Fragment<'_>) -> Option<Head> {
    match fragment.kind {
        FULL => Head::parse(fragment.payload),
        FIRST if fragment.payload.len() >= HEAD => Head::parse(fragment.payload),
        FIRST => Head::parse(&parse_record(bytes, fragment.at).ok()??.head),
        _ => None,
    }
}

/// Returns true if a sector, or its end, is all zeros: a write did not reach the disk.
fn has_hole(bytes: &[u8], fault: &Fault) -> bool {
    // An unwritten header has no valid length.
    let end = fault.end.max(fault.at + HEADER).min(bytes.len());
    let mut start = fault.at;
    while start < end {
        let sector_end = (start / SECTOR + 1) * SECTOR;
        let part = &bytes[start..sector_end.min(end)];
        let zeros = part.iter().rev().take_while(|byte| **byte == 0).count();
        if zeros == part.len() || zeros >= ZEROS_MIN {
            return true;
        }
        start = sector_end;
    }
    false
}
