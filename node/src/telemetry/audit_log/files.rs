//! Rotating audit files, `audit-<number>.jsonl`. Lines are appended to the newest file, and the oldest files are
//! deleted.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use statemachine::{Hash, Position, Revision, TimelineId};

use super::line;
use crate::machine::folders;

const PREFIX: &str = "audit-";
const SUFFIX: &str = ".jsonl";
/// Only the node's user may read the files, because they record each principal's actions.
const FILE_MODE: u32 = 0o600;

/// The record that was written last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastRecord {
    /// Its position in the mesh's history.
    pub position: Position,
    /// The audit chain's hash after it.
    pub chain: Hash,
}

/// The set of rotating files in one directory.
#[derive(Debug)]
pub struct Files {
    directory: PathBuf,
    file_bytes_max: u64,
    files_max: usize,
    /// Numbers of the existing files, in ascending order. The last file is appended to.
    numbers: Vec<u64>,
    open: Option<(File, u64)>,
}

impl Files {
    /// Opens a directory, creating it if necessary, and finds the last record. Truncates the newest file at the first
    /// line that a crash has torn.
    ///
    /// # Errors
    /// The directory or a file in it cannot be read or written.
    pub fn open(directory: &Path, file_bytes_max: u64, files_max: usize) -> io::Result<(Self, Option<LastRecord>)> {
        folders::create(directory)?;
        let mut numbers = Vec::new();
        for entry in fs::read_dir(directory)? {
            let name = entry?.file_name();
            let number: Option<u64> = name
                .to_str()
                .and_then(|name| name.strip_prefix(PREFIX)?.strip_suffix(SUFFIX)?.parse().ok());
            numbers.extend(number);
        }
        numbers.sort_unstable();
        let mut files = Self {
            directory: directory.to_owned(),
            file_bytes_max,
            files_max: files_max.max(1),
            numbers,
            open: None,
        };
        if let Some(&newest) = files.numbers.last() {
            let file = OpenOptions::new().read(true).write(true).open(files.path(newest))?;
            let intact_bytes = intact_length(&file)?;
            file.set_len(intact_bytes)?;
            drop(file);
            let file = OpenOptions::new().append(true).open(files.path(newest))?;
            files.open = Some((file, intact_bytes));
        }
        let last = files.find_last_record()?;
        files.delete_oldest()?;
        Ok((files, last))
    }

    fn path(&self, number: u64) -> PathBuf {
        self.directory.join(format!("{PREFIX}{number:08}{SUFFIX}"))
    }

    /// Returns the newest record in the files.
    fn find_last_record(&self) -> io::Result<Option<LastRecord>> {
        for &number in self.numbers.iter().rev() {
            let mut found = None;
            for text in BufReader::new(File::open(self.path(number))?).split(b'\n') {
                let text = text?;
                found = line::parse_position(&text).or(found);
            }
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Appends complete lines. If that fails, none of them remain in the file.
    ///
    /// # Errors
    /// The write fails.
    pub fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        if self
            .open
            .as_ref()
            .is_none_or(|(_, bytes)| *bytes >= self.file_bytes_max)
        {
            self.rotate()?;
        }
        let Some((file, bytes)) = &mut self.open else {
            return Err(io::Error::other("no file is open"));
        };
        match file.write_all(lines) {
            Ok(()) => {
                *bytes += lines.len() as u64;
                Ok(())
            }
            Err(error) => {
                let before = *bytes;
                if file.set_len(before).is_err() {
                    // Stop appending to this file. The partial line is dealt with when the files are next opened.
                    self.open = None;
                }
                Err(error)
            }
        }
    }

    /// Starts the next file and deletes the oldest ones. Syncs the previous file, so that a power cut can tear only the
    /// newest.
    fn rotate(&mut self) -> io::Result<()> {
        if let Some((file, _)) = &self.open {
            file.sync_data()?;
        }
        let number = self.numbers.last().map_or(1, |last| last + 1);
        let file = OpenOptions::new()
            .append(true)
            .create_new(true)
            .mode(FILE_MODE)
            .open(self.path(number))?;
        self.numbers.push(number);
        self.open = Some((file, 0));
        folders::sync(&self.directory)?;
        self.delete_oldest()
    }

    fn delete_oldest(&mut self) -> io::Result<()> {
        while self.numbers.len() > self.files_max {
            let oldest = self.numbers[0];
            match fs::remove_file(self.path(oldest)) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
            self.numbers.remove(0);
        }
        Ok(())
    }
}

/// Returns the number of bytes before the first torn line.
///
/// A power cut leaves zeros in place of a lost page, even before lines that reached the disk. Valid lines contain no
/// zero byte.
fn intact_length(file: &File) -> io::Result<u64> {
    let mut reader = BufReader::new(file);
    let (mut intact_bytes, mut line) = (0, Vec::new());
    loop {
        line.clear();
        let read = reader.read_until(b'\n', &mut line)?;
        if read == 0 || line.last() != Some(&b'\n') || line.contains(&0) {
            return Ok(intact_bytes);
        }
        intact_bytes += read as u64;
    }
}

/// Parses the position and hash of a record.
pub(super) fn read_position(timeline: &str, revision: u64, hash: &str) -> Option<LastRecord> {
    Some(LastRecord {
        position: Position {
            timeline: TimelineId(u128::from_str_radix(timeline, 16).ok()?),
            revision: Revision(revision),
        },
        chain: Hash::parse(hash)?,
    })
}
