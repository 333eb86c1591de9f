//! Verifies the hash chain record by record.

use proto::v1::AuditRecord;
use statemachine::{Hash, Position, Unit, audit};

use super::shown::{self, Comparison};

/// The reason why a record is rejected.
pub(super) enum Fault {
    /// The chain is broken here. The text completes "the audit trail is broken at revision 7: …".
    Broken(String),
    /// The bytes match the hash, but only another release can decode them.
    Unreadable(String),
}

impl From<String> for Fault {
    fn from(reason: String) -> Self {
        Self::Broken(reason)
    }
}

/// The verified part of the chain.
#[derive(Default)]
pub(super) struct Chain {
    first: u64,
    records: u64,
    last: Option<(Position, Hash)>,
}

/// One verified record.
pub(super) struct Link {
    /// The chain's hash after this record, in hex.
    pub hash: String,
    /// The decoded canonical bytes.
    pub unit: Unit,
    /// True if the human-readable text differs from this release's wording.
    pub is_reworded: bool,
}

impl Chain {
    pub(super) fn is_empty(&self) -> bool {
        self.records == 0
    }

    pub(super) fn len(&self) -> u64 {
        self.records
    }

    pub(super) fn first_revision(&self) -> u64 {
        self.first
    }

    pub(super) fn last_revision(&self) -> u64 {
        self.last.map_or(0, |(position, _)| position.revision.0)
    }

    /// Returns the latest hash in hex, or 64 zeros before the first record.
    pub(super) fn head(&self) -> String {
        self.last.map_or(Hash([0; 32]), |(_, hash)| hash).to_string()
    }

    /// Verifies that `record` is the next link, and appends it.
    pub(super) fn extend(&mut self, record: &AuditRecord) -> Result<Link, Fault> {
        let previous = Hash::parse(&record.previous_hash);
        let previous = previous.ok_or_else(|| "its `previousHash` is not a hash".to_owned())?;
        let hash = audit::extend(previous, &record.canonical);
        if hash.to_string() != record.hash {
            return Err(format!("its bytes hash to {hash}, but it claims {}", record.hash).into());
        }
        let unit = Unit::decode(&record.canonical).map_err(|error| Fault::Unreadable(error.to_string()))?;
        self.check_predecessor(&unit, record, previous)?;
        let is_reworded = match shown::compare(&unit, record) {
            Comparison::Same => false,
            Comparison::Reworded => true,
            Comparison::Contradicts(field) => {
                return Err(format!("its `{field}` differs from its canonical bytes").into());
            }
        };
        if self.records == 0 {
            self.first = record.revision;
        }
        self.records += 1;
        self.last = Some((unit.position, hash));
        Ok(Link {
            hash: record.hash.clone(),
            unit,
            is_reworded,
        })
    }

    fn check_predecessor(&self, unit: &Unit, record: &AuditRecord, previous: Hash) -> Result<(), String> {
        match &self.last {
            Some((position, hash)) => {
                if record.revision != position.revision.0 + 1 {
                    return Err(format!(
                        "it follows revision {}: records are missing or out of order",
                        position.revision.0
                    ));
                }
                if unit.parent != *position {
                    return Err(format!("its parent is {}, not {position}", unit.parent));
                }
                if previous != *hash {
                    return Err(format!(
                        "its `previousHash` is {previous}, the record before it has {hash}"
                    ));
                }
            }
            None if record.revision == 1 && previous != Hash([0; 32]) => {
                return Err("it is the first record, but claims a predecessor".to_owned());
            }
            None => {}
        }
        Ok(())
    }
}
