//! Rows that a cluster replicates beside its state: the progress of a seeding, and the tails.
//!
//! They live in the index table, under leading bytes that no record kind uses. Snapshots carry that table and the
//! scrub checks it, while backups and the digest leave it out. A cluster that was never seeded has none of these rows.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use statemachine::codec::{self, Format};
use statemachine::rows::history_key;
use statemachine::seed::{Progress, Tail};
use statemachine::{Hash, Revision};

use crate::engine::checksum::append_checksum;
use crate::engine::{Batch, Engine, EngineError, KeyRange, Table};
use crate::state::generation::Generation;
use crate::state::rows::{checked_value, full_key};

/// Key of the [`SeedMetadata`] row.
const ANNEX: u8 = 0xf1;
/// Leading byte of a tail's unit. The tail's id and the revision follow.
const TAIL_UNIT: u8 = 0xf2;
/// Key in [`Table::StateMeta`] of the number of the generation that holds a staged seed. It differs between nodes.
const STAGING: &[u8] = b"staging";

/// A cluster's record of its seedings. Equal on all nodes at the same log index.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub(crate) struct SeedMetadata {
    /// The log index of the last switch to a seed, or 0.
    pub seeded_at: u64,
    /// The tails, oldest first.
    pub tails: Vec<Tail>,
    /// The seeding in progress.
    pub seeding: Option<Progress>,
}

impl SeedMetadata {
    pub(crate) fn read(engine: &dyn Engine, generation: u32) -> Result<Self, EngineError> {
        read(engine, Table::Index, full_key(generation, &[ANNEX])).map(Option::unwrap_or_default)
    }

    pub(crate) fn put(&self, batch: &mut Batch, generation: u32) {
        let row = append_checksum(codec::encode(Format::Raft, self));
        batch.put(Table::Index, full_key(generation, &[ANNEX]), row);
    }
}

/// Returns true if a key of the index table, without its generation, belongs to this module.
pub(crate) fn is_seed_key(key: &[u8]) -> bool {
    matches!(key.first(), Some(&(ANNEX | TAIL_UNIT)))
}

pub(crate) fn tail_key(generation: u32, tail: Hash, revision: Revision) -> Vec<u8> {
    full_key(
        generation,
        &[&[TAIL_UNIT][..], &tail.0, &history_key(revision)].concat(),
    )
}

/// Returns the keys of a tail's units from revision `first` on.
pub(crate) fn tail_range(generation: u32, tail: Hash, first: Revision) -> KeyRange {
    KeyRange {
        table: Table::Index,
        from: tail_key(generation, tail, first),
        to: tail_key(generation, tail, Revision(u64::MAX)),
    }
}

/// Returns the generation that holds a staged seed, if any.
pub(crate) fn read_staging(engine: &dyn Engine) -> Result<Option<u32>, EngineError> {
    read(engine, Table::StateMeta, STAGING.to_vec())
}

pub(crate) fn put_staging(batch: &mut Batch, staging: Option<&Generation>) {
    match staging {
        Some(staging) => batch.put(
            Table::StateMeta,
            STAGING,
            append_checksum(codec::encode(Format::Raft, &staging.0)),
        ),
        None => batch.delete(Table::StateMeta, STAGING),
    }
}

fn read<T: DeserializeOwned>(engine: &dyn Engine, table: Table, key: Vec<u8>) -> Result<Option<T>, EngineError> {
    let Some(sealed) = engine.get(table, &key)? else {
        return Ok(None);
    };
    let decoded = codec::decode(Format::Raft, &checked_value(table, &key.into(), &sealed)?);
    decoded
        .map(Some)
        .map_err(|error| EngineError::undecodable(format!("table {table}, seeding"), &error))
}
