//! Checks a stopped node's log against its state, and appends entries to it.

use openraft::entry::RaftEntry;

use crate::engine::checksum::append_checksum;
use crate::engine::{Batch, EngineError, Table};
use crate::log::tail::{Tail, index_after};
use crate::log::{key, meta};
use crate::types::entry::LogEntry;
use crate::types::{LogId, LogIdRow, Payload, log_id};
use statemachine::codec::{self, Format};

/// Checks that log and state are consistent. A log that ends before the applied entry has lost entries, unless a
/// snapshot was `installed` and the log not yet purged.
///
/// # Errors
/// [`EngineError::Corrupt`] names the entries that are missing.
pub(crate) fn check(tail: &Tail, applied: Option<LogId>, installed: Option<LogId>) -> Result<(), EngineError> {
    let end = tail.end_index().max(index_after(installed));
    for (label, needed) in [("applied", applied), ("committed", tail.committed)] {
        if index_after(needed) > end {
            let detail = format!(
                "it ends before entry {}, which was {label}: entries are missing",
                index_after(needed).saturating_sub(1)
            );
            return Err(EngineError::corrupt("table log", detail));
        }
    }
    if index_after(tail.purged) > index_after(applied) {
        let detail = format!(
            "entries are missing: the state ends at entry {}, but the log is purged up to entry {}",
            index_after(applied).saturating_sub(1),
            index_after(tail.purged).saturating_sub(1)
        );
        return Err(EngineError::corrupt("table state_meta, row current", detail));
    }
    Ok(())
}

/// The end of a stopped node's log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogEnd {
    /// The last entry that the node holds, in its log or as a part of its state.
    pub last: Option<LogId>,
    /// True if the log ends before the state does: a snapshot was installed, and the entries that it replaces are not purged.
    is_behind: bool,
}

impl LogEnd {
    /// `applied` is the last entry in the state.
    pub(crate) fn of(tail: &Tail, applied: Option<LogId>) -> Self {
        let is_behind = index_after(applied) > tail.end_index();
        Self {
            last: if is_behind { applied } else { tail.last },
            is_behind,
        }
    }

    /// Returns the batch that appends entries, all in `term`. A log that ends before the state is first purged up to
    /// it, as on a normal start. Otherwise there would be a gap, and the next start would reject the log.
    pub(crate) fn append(&self, term: u64, payloads: Vec<Payload>) -> Batch {
        let mut batch = Batch::new();
        if let Some(applied) = self
            .last
            .filter(|_| self.is_behind && !statemachine::is_planted("gap-in-log"))
        {
            let purged = codec::encode(Format::Raft, &LogIdRow::from(applied));
            batch.delete_range(Table::Log, key(0), key(applied.index + 1));
            batch.put(Table::LogMeta, meta::PURGED, append_checksum(purged));
        }
        for (index, payload) in (index_after(self.last)..).zip(payloads) {
            let row = LogEntry::new(log_id(term, index), payload).row();
            batch.put(Table::Log, key(index), row);
        }
        batch
    }
}
