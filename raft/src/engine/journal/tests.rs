//! Tests torn writes and bit flips in journals.

use super::examine::{Cut, Damage, Examiner, Kind};
use super::{BLOCK, HEAD, HEADER, frame};

const PAGE: usize = 4096;

/// A journal with records as a node writes them.
#[derive(Default)]
struct Journal {
    file: Vec<u8>,
    last: u64,
    durable: u64,
    /// Offset of each record.
    starts: Vec<usize>,
}

impl Journal {
    /// Appends a batch with a value of `bytes` non-zero bytes.
    fn write(&mut self, bytes: usize) -> &mut Self {
        self.starts.push(self.file.len());
        let content: Vec<u8> = (0..bytes).map(|n| (n % 251) as u8 + 1).collect();
        frame::append(&mut self.file, &frame::record(self.last + 1, 2, self.durable, &content));
        self.last += 2;
        self
    }

    fn sync(&mut self) -> &mut Self {
        self.durable = self.last;
        self
    }

    /// Returns a journal of synced records that ends in the middle of a page.
    fn acknowledged() -> Self {
        let mut journal = Self::default();
        for bytes in [100, 5_000, 40, 9_000, 60] {
            journal.write(bytes).sync();
        }
        journal
    }

    fn start(&self, record: usize) -> usize {
        self.starts[record]
    }
}

fn examine(files: &[&[u8]]) -> Result<Option<Cut>, Damage> {
    let mut examiner = Examiner::new(Kind::WriteAheadLog);
    for file in files {
        examiner.read(file)?;
    }
    Ok(examiner.finish())
}

fn cut_at(file: &[u8]) -> Result<Option<usize>, Damage> {
    examine(&[file]).map(|cut| cut.map(|cut| cut.at))
}

/// Returns the pages that a record spans.
fn pages(start: usize, end: usize) -> std::ops::Range<usize> {
    start / PAGE..end.div_ceil(PAGE)
}

/// Simulates an unwritten page by zeroing it, except for the synced bytes before `from`.
fn lose(file: &mut [u8], page: usize, from: usize) {
    let end = ((page + 1) * PAGE).min(file.len());
    file[(page * PAGE).max(from).min(end)..end].fill(0);
}

#[test]
fn intact_journals_are_not_truncated() {
    assert_eq!(cut_at(&[]), Ok(None));
    for bytes in [0, 1, 3 * BLOCK, BLOCK - 7 - 23, BLOCK - 7 - 23 - 3, BLOCK - 7 - 23 - 7] {
        let mut journal = Journal::default();
        journal.write(bytes).sync().write(10).sync().write(BLOCK * 2);
        assert_eq!(cut_at(&journal.file), Ok(None), "{bytes}");
    }
}

#[test]
fn torn_last_record_is_cut_off_whatever_page_is_missing() {
    for bytes in [10, 3_000, 8_500, 40_000, 100_000] {
        let mut journal = Journal::acknowledged();
        journal.write(bytes);
        let (start, end) = (journal.start(5), journal.file.len());
        for page in pages(start, end) {
            let mut file = journal.file.clone();
            lose(&mut file, page, start);
            assert_eq!(cut_at(&file), Ok(Some(start)), "{bytes}, page {page}");
            lose(&mut file, page + 1, start);
            assert_eq!(cut_at(&file), Ok(Some(start)), "{bytes}, pages from {page} on");
            file[(page * PAGE).max(start)..].fill(0);
            assert_eq!(cut_at(&file), Ok(Some(start)), "{bytes}, all from page {page} on");
        }
        for length in (start + 1..end).step_by(97) {
            assert_eq!(cut_at(&journal.file[..length]), Ok(Some(start)), "{bytes}, {length}");
        }
        assert_eq!(cut_at(&journal.file[..start]), Ok(None));
    }
}

#[test]
fn unsynced_stretch_is_cut_at_its_first_hole_although_later_records_are_intact() {
    let mut journal = Journal::acknowledged();
    // Unsynced commit marks, then a batch whose sync was in progress.
    for bytes in [50, 6_000, 50, 7_000, 12_000] {
        journal.write(bytes);
    }
    let from = journal.start(5);
    for page in pages(from, journal.file.len()) {
        let mut file = journal.file.clone();
        lose(&mut file, page, from);
        let first = (page * PAGE).max(from);
        let hit = journal.starts.iter().rev().find(|start| **start <= first).copied();
        // If the page starts in a record's header, the previous record may end there.
        assert_eq!(cut_at(&file), Ok(hit), "page {page}");
    }
}

#[test]
fn mark_spanning_two_blocks_is_recognized() {
    for room in HEADER..=HEADER + HEAD {
        for is_synced in [false, true] {
            let mut journal = Journal::acknowledged();
            let start = journal.file.len();
            journal.write(BLOCK - room - start - HEADER - HEAD);
            if is_synced {
                journal.sync();
            }
            journal.write(100);
            assert_eq!(journal.start(6), BLOCK - room);
            journal.file[start..start + PAGE].fill(0);
            let expected = if is_synced { Err(start) } else { Ok(Some(start)) };
            let found = cut_at(&journal.file).map_err(|damage| damage.at);
            assert_eq!(found, expected, "{room} bytes are left of the block");
        }
    }
}

#[test]
fn hole_in_front_of_records_written_after_a_later_sync_is_damage() {
    for damaged in 0..5 {
        let journal = Journal::acknowledged();
        let (start, next) = (journal.start(damaged), journal.starts.get(damaged + 1).copied());
        let Some(next) = next else { continue };
        let mut file = journal.file.clone();
        file[start..next].fill(0);
        assert_eq!(
            cut_at(&file).map_err(|damage| damage.at),
            Err(start),
            "record {damaged}"
        );
        // This also holds if the journal continues in another file.
        let mut later = Journal {
            last: journal.last,
            durable: journal.durable,
            ..Journal::default()
        };
        later.write(10);
        let torn = &file[..next];
        assert_eq!(cut_at(torn), Ok(Some(start)), "nothing says that it was synced");
        let found = examine(&[torn, &later.file]).map_err(|damage| (damage.file, damage.at));
        assert_eq!(found, Err((0, start)));
    }
}

#[test]
fn every_flipped_bit_is_damage_also_in_the_last_record() {
    let mut journal = Journal::default();
    journal.write(300).sync().write(700).sync().write(30).sync();
    for bit in 0..journal.file.len() * 8 {
        let mut file = journal.file.clone();
        file[bit / 8] ^= 1 << (bit % 8);
        assert!(cut_at(&file).is_err(), "bit {bit}: {:?}", cut_at(&file));
    }
}

#[test]
fn files_after_cut_are_torn_unless_marks_prove_sync() {
    let mut first = Journal::acknowledged();
    let synced = first.file.len();
    first.write(6_000);
    let mut second = Journal {
        last: first.last,
        durable: first.durable,
        ..Journal::default()
    };
    second.write(50);
    let at = |file, at| Ok(Some((file, at)));
    let cut = |files: &[&[u8]]| examine(files).map(|cut| cut.map(|cut| (cut.file, cut.at)));
    assert_eq!(cut(&[&first.file, &second.file]), Ok(None));
    assert_eq!(cut(&[&first.file[..synced + 5_000], &second.file]), at(0, synced));
    // The first file lacks its last record, and ends at a record boundary.
    assert_eq!(cut(&[&first.file[..synced], &second.file]), at(1, 0));
    second.durable = first.last;
    second.write(50);
    assert!(examine(&[&first.file[..synced + 5_000], &second.file]).is_err());
}

#[test]
fn records_without_marks_prove_that_all_before_them_was_synced() {
    let mut file = Vec::new();
    for first in [1_u64, 3, 5] {
        let mut record = first.to_le_bytes().to_vec();
        record.extend(2_u32.to_le_bytes());
        record.extend([7; 500]);
        frame::append(&mut file, &record);
    }
    assert_eq!(cut_at(&file), Ok(None));
    let length = file.len() / 3;
    let mut torn = file.clone();
    torn[2 * length..].fill(0);
    assert_eq!(cut_at(&torn), Ok(Some(2 * length)));
    file[length..2 * length].fill(0);
    assert!(cut_at(&file).is_err());
}

#[test]
fn manifest_is_cut_only_within_last_sync_group() {
    const RECORDS: usize = 40;
    let mut file = Vec::new();
    let mut starts = Vec::new();
    for record in 1..=RECORDS {
        starts.push(file.len());
        frame::append(&mut file, &[record as u8; 90]);
    }
    let examine = |file: &[u8]| {
        let mut examiner = Examiner::new(Kind::Manifest);
        examiner.read(file)?;
        Ok::<_, Damage>(examiner.finish().map(|cut| cut.at))
    };
    assert_eq!(examine(&file), Ok(None));
    for (record, start) in starts.iter().enumerate() {
        let mut torn = file.clone();
        torn[*start..*start + 97].fill(0);
        // A group of records may span two pages, of which only the second was written.
        let is_in_last_group = record + 16 >= RECORDS;
        let found = examine(&torn).ok();
        assert_eq!(found, is_in_last_group.then_some(Some(*start)), "record {record}");
        torn[*start..].fill(0);
        assert_eq!(examine(&torn).is_ok(), record > 0, "from record {record} on");
    }
    for bit in 0..file.len() * 8 {
        let mut flipped = file.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert!(examine(&flipped).is_err(), "bit {bit}");
    }
}
