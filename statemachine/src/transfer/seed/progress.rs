//! Verifies a seed's history row by row, so that the last entry of a seeding need not read all of it.

use serde::{Deserialize, Serialize};

use super::Refused;
use crate::{
    Change, Hash, Position, RecordedUnit, Revision, State, audit,
    backup::{Header, Row},
    rows::{history_key, index_key},
};

/// The stored state of a seeding between two of its entries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The log index of the seeding's first entry.
    pub id: u64,
    /// The seed's description of itself.
    pub header: Header,
    /// Position and chain of the last staged unit.
    newest: Option<(Position, Hash)>,
}

impl Progress {
    /// Starts a seeding.
    #[must_use]
    pub fn new(id: u64, header: Header) -> Self {
        Self {
            id,
            header,
            newest: None,
        }
    }

    /// Accepts the next history row, and returns its keys in the index of changes.
    ///
    /// # Errors
    /// The row does not decode, or does not extend the rows before it.
    pub fn extend(&mut self, row: &Row) -> Result<Vec<Vec<u8>>, Refused> {
        let (revision, chain) = match self.newest {
            Some((position, chain)) => (position.revision.next(), Some(chain)),
            // The chain before a compacted history is unknown.
            None => (
                self.header.floor,
                (self.header.floor == Revision(1)).then(Hash::default),
            ),
        };
        let damaged = |why: &str| Refused::Damaged(format!("revision {revision}: {why}"));
        let recorded = RecordedUnit::decode(&row.value).map_err(|error| damaged(&error.to_string()))?;
        if recorded.unit.position.revision != revision || row.key != history_key(revision) {
            return Err(damaged("it is missing"));
        }
        if chain.is_some_and(|chain| audit::extend(chain, &recorded.bytes) != recorded.chain) {
            return Err(damaged("it does not extend the audit chain"));
        }
        self.newest = Some((recorded.unit.position, recorded.chain));
        let changed = recorded.unit.changes().iter().filter_map(Change::key);
        Ok(changed.map(|(kind, id)| index_key(kind, &id, revision)).collect())
    }

    /// Checks the state loaded from the staged rows against the header and the staged history.
    ///
    /// # Errors
    /// They disagree.
    pub fn check_complete(&self, loaded: &State) -> Result<(), Refused> {
        let header = &self.header;
        let described = Header::of(loaded, header.cluster.clone(), header.created_wall_ms);
        if described.as_ref() != Some(header) || self.newest != Some((header.position, header.chain)) {
            return Err(Refused::Damaged("its header does not match its rows".to_owned()));
        }
        Ok(())
    }
}
