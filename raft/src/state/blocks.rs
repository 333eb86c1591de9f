//! Compressed blocks of history rows.
//!
//! Neighbouring rows repeat each other far more than a row repeats itself, so rows are compressed together. A block
//! replaces the rows of consecutive revisions, and holds them with their checksums. Its key is the key of its last row
//! plus one byte, so a seek for any of its rows finds it. In each generation, all blocks precede all plain rows.
//!
//! The readers in this module return plain rows, so hashes, backups and replication do not depend on blocks.

use std::ops::ControlFlow;

use bytes::Bytes;
use statemachine::Revision;
use statemachine::codec::{self, Format};
use statemachine::rows::{history_key, index_revision};

use crate::engine::checksum::append_checksum;
use crate::engine::{Batch, Engine, EngineError, KeyRange, Row, Table, Visit};
use crate::state::rows::checked_value;

/// A block is full at this many bytes of rows. A larger block saves little more, and slows the read of a single row.
const FULL_BYTES: usize = 32 << 10;
/// Length of a generation, which begins every key.
const GENERATION_BYTES: usize = 4;
/// Length of a plain row's key: generation and revision.
const ROW_KEY_BYTES: usize = GENERATION_BYTES + 8;
/// The last byte of a block's key.
const SUFFIX: u8 = 0xff;

/// Returns true if a key of the history table is a block's.
pub(super) fn is_block(key: &[u8]) -> bool {
    key.len() > ROW_KEY_BYTES
}

/// Returns the revision of a plain row, or the last revision of a block.
pub(super) fn last_revision(key: &[u8]) -> Revision {
    key.get(..ROW_KEY_BYTES).and_then(index_revision).unwrap_or_default()
}

/// Adds the history rows of consecutive revisions to a batch, as blocks.
pub(crate) fn put(batch: &mut Batch, rows: Vec<Row>) {
    let (mut values, mut bytes, mut rows) = (Vec::new(), 0, rows.into_iter().peekable());
    while let Some((key, sealed)) = rows.next() {
        bytes += sealed.len();
        values.push(sealed);
        if bytes >= FULL_BYTES || rows.peek().is_none() {
            batch.put(Table::History, [&key[..], &[SUFFIX]].concat(), compress(&values));
            values.clear();
            bytes = 0;
        }
    }
}

fn compress(values: &[Bytes]) -> Bytes {
    let lengths: Vec<usize> = values.iter().map(Bytes::len).collect();
    let compressed = Bytes::from(lz4_flex::block::compress(&values.concat()));
    append_checksum(codec::encode(Format::HistoryBlock, &(lengths, compressed)))
}

/// Returns the rows of a block.
fn expand(key: &Bytes, sealed: &Bytes) -> Result<Vec<Row>, EngineError> {
    let last = last_revision(key);
    let place = || format!("table history, block up to revision {last}");
    let (lengths, compressed): (Vec<usize>, Bytes) =
        codec::decode(Format::HistoryBlock, &checked_value(Table::History, key, sealed)?)
            .map_err(|error| EngineError::undecodable(place(), &error))?;
    let damaged = || EngineError::corrupt(place(), "it does not decompress to its rows");
    let total = lengths.iter().fold(0_usize, |sum, length| sum.saturating_add(*length));
    let before = last.0.checked_sub(lengths.len() as u64);
    let before = before
        .filter(|_| total <= codec::PAYLOAD_BYTES_MAX)
        .ok_or_else(damaged)?;
    let plain = lz4_flex::block::decompress(&compressed, total).ok();
    let mut plain = Bytes::from(plain.filter(|plain| plain.len() == total).ok_or_else(damaged)?);
    let rows = lengths.into_iter().zip(1..).map(|(length, number)| {
        let key = [&key[..GENERATION_BYTES], &history_key(Revision(before + number))].concat();
        (key.into(), plain.split_to(length))
    });
    Ok(rows.collect())
}

/// Returns the first `limit` rows in `from..to` of any table, with blocks expanded. Keys are of one generation.
pub(crate) fn scan(
    engine: &dyn Engine,
    table: Table,
    from: &[u8],
    to: &[u8],
    limit: usize,
) -> Result<Vec<Row>, EngineError> {
    if table != Table::History {
        return engine.scan(table, from, to, limit);
    }
    let end = [&from[..GENERATION_BYTES], &[0xff]].concat();
    let (mut rows, mut from, mut is_plain) = (Vec::new(), from.to_vec(), false);
    while rows.len() < limit && from[..] < *to {
        // The key of the last block may lie beyond `to`. Blocks are large, so they are read one by one.
        let wanted = if is_plain { limit - rows.len() } else { 1 };
        let stored = engine.scan(table, &from, &end, wanted.min(span(&from, to)))?;
        let Some((last, _)) = stored.last() else { break };
        let next = [&last[..], &[0]].concat();
        is_plain = !is_block(last);
        let is_wanted = |(key, _): &Row| from[..] <= key[..] && key[..] < *to;
        for row in stored {
            match is_block(&row.0) {
                true => rows.extend(expand(&row.0, &row.1)?.into_iter().filter(is_wanted)),
                false => rows.extend(Some(row).filter(is_wanted)),
            }
        }
        from = next;
    }
    rows.truncate(limit);
    Ok(rows)
}

/// Returns an upper bound on the number of rows in `from..to`, and at least 1.
fn span(from: &[u8], to: &[u8]) -> usize {
    match to.len() == ROW_KEY_BYTES && from.get(..GENERATION_BYTES) == to.get(..GENERATION_BYTES) {
        true => {
            usize::try_from(last_revision(to).0.saturating_sub(last_revision(from).0)).map_or(1, |span| span.max(1))
        }
        false => usize::MAX,
    }
}

/// Returns the value of a history row, which may be in a block.
pub(crate) fn get(engine: &dyn Engine, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
    let rows = scan(engine, Table::History, key, &[key, &[0]].concat(), 1)?;
    Ok(rows.into_iter().next().map(|(_, sealed)| sealed))
}

/// Runs [`Engine::export`] with blocks expanded. A range of the history table must be a whole generation.
pub(crate) fn export(
    engine: &dyn Engine,
    ranges: &[KeyRange],
    visit: &mut dyn FnMut(Visit) -> ControlFlow<()>,
) -> Result<(), EngineError> {
    let mut outcome = Ok(());
    engine.export(ranges, &mut |event| match event {
        Visit::Row(Table::History, (key, sealed)) if is_block(&key) => match expand(&key, &sealed) {
            Ok(rows) => rows
                .into_iter()
                .try_for_each(|row| visit(Visit::Row(Table::History, row))),
            Err(error) => {
                outcome = Err(error);
                ControlFlow::Break(())
            }
        },
        Visit::Pinned | Visit::Row(..) => visit(event),
    })?;
    outcome
}

#[cfg(all(test, feature = "simulation"))]
mod tests {
    use super::*;
    use crate::engine::memory::Disk;
    use crate::engine::{Durability, Store};
    use crate::state::rows::{full_key, generation_range};

    fn key(generation: u32, revision: u64) -> Vec<u8> {
        full_key(generation, &history_key(Revision(revision)))
    }

    fn rows(generation: u32, revisions: std::ops::Range<u64>) -> Vec<Row> {
        let row = |revision: u64| {
            let value = append_checksum(revision.to_be_bytes().repeat(900 + revision as usize));
            (key(generation, revision).into(), value)
        };
        revisions.map(row).collect()
    }

    #[test]
    fn every_range_reads_the_same_rows_from_blocks_as_from_plain_rows() {
        let engine = Disk::new(Store::State).open();
        let mut batch = Batch::new();
        put(&mut batch, rows(1, 1..14));
        for (key, value) in rows(1, 14..20) {
            batch.put(Table::History, key, value);
        }
        put(&mut batch, rows(2, 1..9));
        assert_eq!(batch.changes().len(), 3 + 6 + 2);
        engine.write(batch, Durability::Unlogged).unwrap();
        let (all, range) = (rows(1, 1..20), generation_range(Table::History, 1));
        for from in 0..22 {
            let expected = all.iter().find(|(found, _)| *found == key(1, from));
            assert_eq!(get(&*engine, &key(1, from)).unwrap(), expected.map(|row| row.1.clone()));
            let ends = (0..22).map(|to| key(1, to)).chain([range.to.clone()]);
            for (to, limit) in ends.flat_map(|to| [1, 7, 100].map(|limit| (to.clone(), limit))) {
                let inside = all.iter().filter(|row| row.0 >= key(1, from) && row.0 < to);
                let found = scan(&*engine, Table::History, &key(1, from), &to, limit).unwrap();
                assert!(found.iter().eq(inside.take(limit)), "{from}..{to:?}, limit {limit}");
            }
        }
        let mut exported = Vec::new();
        let mut collect = |event| {
            if let Visit::Row(_, row) = event {
                exported.push(row);
            }
            ControlFlow::Continue(())
        };
        export(&*engine, &[range], &mut collect).unwrap();
        assert_eq!(exported, all);
    }

    #[test]
    fn damaged_block_is_corruption() {
        let block_key = Bytes::from([key(1, 2), vec![SUFFIX]].concat());
        let block = compress(&[Bytes::from("one"), Bytes::from("two")]);
        assert_eq!(expand(&block_key, &block).unwrap().len(), 2);
        let mut flipped = block.to_vec();
        flipped[6] ^= 1;
        let claiming = |lengths: &[usize]| {
            let content = (lengths, Bytes::from(lz4_flex::block::compress(b"onetwo")));
            append_checksum(codec::encode(Format::HistoryBlock, &content))
        };
        for damaged in [
            flipped.into(),
            claiming(&[3, 4]),
            claiming(&[3, usize::MAX]),
            claiming(&[2, 2, 2]),
        ] {
            std::assert_matches!(expand(&block_key, &damaged), Err(EngineError::Corrupt { .. }));
        }
    }
}
