//! The few facts that are read from SQLite's own files, as <https://www.sqlite.org/fileformat2.html> and
//! <https://www.sqlite.org/walformat.html> describe them. Nothing here takes a lock, or changes a file.

use std::{
    fs::File,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

/// The endings of the files that SQLite keeps beside a database.
pub(crate) const COMPANIONS: [&str; 3] = ["-wal", "-shm", "-journal"];

pub(crate) fn companion(database: &Path, ending: &str) -> PathBuf {
    let mut path = database.as_os_str().to_owned();
    path.push(ending);
    path.into()
}

fn read_start<const N: usize>(path: &Path) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    File::open(path).ok()?.read_exact_at(&mut bytes, 0).ok()?;
    Some(bytes)
}

/// The header of the WAL's index. A commit becomes visible by changing it.
pub(crate) struct WalIndex(pub [u8; 48]);

impl WalIndex {
    /// Returns `None` if the database is closed, is not in WAL mode, or has an empty WAL. Its commits then leave no trace here.
    pub fn read(database: &Path) -> Option<Self> {
        let index = Self(read_start(&companion(database, "-shm"))?);
        (index.frames() > 0).then_some(index)
    }

    fn frames(&self) -> u64 {
        u32::from_ne_bytes([self.0[16], self.0[17], self.0[18], self.0[19]]).into()
    }

    /// Returns the size of the pages in the WAL.
    pub fn bytes(&self) -> u64 {
        self.frames() * page_bytes(u16::from_ne_bytes([self.0[14], self.0[15]]))
    }

    /// Returns true if the WAL has not begun anew between the two readings.
    pub fn continues(&self, earlier: &Self) -> bool {
        self.0[32..40] == earlier.0[32..40]
    }
}

/// The header of a database file.
pub(crate) struct Header([u8; 100]);

impl Header {
    /// Returns `None` if the file is no SQLite database, or is empty.
    pub fn read(database: &Path) -> Option<Self> {
        let bytes = read_start(database)?;
        bytes.starts_with(b"SQLite format 3\0").then_some(Self(bytes))
    }

    pub fn is_in_wal_mode(&self) -> bool {
        self.0[18] == 2
    }

    /// Returns the size that the file must have at least.
    pub fn bytes(&self) -> u64 {
        let pages = u32::from_be_bytes([self.0[28], self.0[29], self.0[30], self.0[31]]);
        u64::from(pages) * page_bytes(u16::from_be_bytes([self.0[16], self.0[17]]))
    }
}

fn page_bytes(field: u16) -> u64 {
    if field == 1 { 65_536 } else { field.into() }
}
