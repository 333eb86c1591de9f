//! A simulated disk's write-ahead journal as bytes, so that a power loss can drop single pages.

use crate::engine::journal::{Examiner, Kind, frame};
use crate::engine::{Batch, Change};

/// Bytes that the operating system writes at once.
const PAGE: usize = 4096;
/// A longer journal is rotated once it is fully synced.
const LENGTH_MAX: usize = 128 << 10;

/// The newest file of a journal.
#[derive(Clone, Default)]
pub(super) struct Journal {
    file: Vec<u8>,
    /// Number of durable bytes.
    synced: usize,
    /// Sequence number of the last change.
    last: u64,
    /// The last change that the disk reported as synced.
    durable: u64,
}

impl Journal {
    /// Appends a batch, and returns its end offset.
    pub(super) fn append(&mut self, batch: &Batch) -> usize {
        if self.synced == self.file.len() && (self.file.is_empty() || self.file.len() > LENGTH_MAX) {
            // An engine begins each file with a synced record.
            self.file.clear();
            frame::append(&mut self.file, &frame::record(self.last + 1, 0, self.durable, &[]));
            self.synced = self.file.len();
        }
        let mut content = Vec::with_capacity(batch.bytes());
        for change in batch.changes() {
            match change {
                Change::Put { key, value, .. } => {
                    content.extend_from_slice(key);
                    content.extend_from_slice(value);
                }
                Change::Delete { key, .. } => content.extend_from_slice(key),
                Change::DeleteRange { from, to, .. } => {
                    content.extend_from_slice(from);
                    content.extend_from_slice(to);
                }
            }
        }
        let changes = u32::try_from(batch.changes().len()).unwrap_or(u32::MAX);
        let record = frame::record(self.last + 1, changes, self.durable, &content);
        frame::append(&mut self.file, &record);
        self.last += u64::from(changes);
        self.file.len()
    }

    /// Makes the whole journal durable.
    pub(super) fn sync(&mut self) {
        self.synced = self.file.len();
    }

    /// Records that the disk reported a successful sync, truthfully or not.
    pub(super) fn mark_reported_synced(&mut self) {
        self.durable = self.last;
    }

    /// Returns the part that a power loss may drop.
    pub(super) fn tail(&mut self) -> Tail<'_> {
        Tail {
            synced: self.synced,
            file: &mut self.file,
        }
    }

    /// Returns the offset at which the whole records end.
    ///
    /// # Errors
    /// A description of the corruption.
    pub(super) fn examine(&self) -> Result<usize, String> {
        let mut examiner = Examiner::new(Kind::WriteAheadLog);
        let damaged = |at, what| format!("the journal is damaged at byte {at}: {what}");
        examiner
            .read(&self.file)
            .map_err(|damage| damaged(damage.at, damage.description))?;
        Ok(examiner.finish().map_or(self.file.len(), |cut| cut.at))
    }

    /// Starts a new journal, as an engine does after replaying the old one.
    pub(super) fn restart(&mut self) {
        self.file.clear();
        self.synced = 0;
        self.durable = self.last;
    }
}

/// The bytes of a journal since the last sync.
pub struct Tail<'a> {
    file: &'a mut Vec<u8>,
    synced: usize,
}

impl std::fmt::Debug for Tail<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tail").field("bytes", &self.bytes()).finish()
    }
}

impl Tail<'_> {
    /// Returns the number of unsynced bytes.
    pub fn bytes(&self) -> usize {
        self.file.len() - self.synced
    }

    /// Returns the number of pages that they span.
    pub fn pages(&self) -> usize {
        match self.bytes() {
            0 => 0,
            _ => self.file.len().div_ceil(PAGE) - self.synced / PAGE,
        }
    }

    /// Zeroes the unsynced bytes of one page, counted from 0, as if it was never written.
    pub fn lose_page(&mut self, page: usize) {
        let begin = (self.synced / PAGE + page) * PAGE;
        let end = (begin + PAGE).min(self.file.len());
        if let Some(lost) = self.file.get_mut(begin.max(self.synced)..end) {
            lost.fill(0);
        }
    }

    /// Truncates the file after the first `keep` unsynced bytes.
    pub fn cut(&mut self, keep: usize) {
        self.file.truncate(self.synced.saturating_add(keep));
    }
}
