//! The folder of an audit archive. Each file is an export of consecutive records, compressed and perhaps encrypted.
//!
//! A file's name says all that is needed to continue the archive, so a host without the private key can do that:
//!
//! ```text
//! 20270105T063000Z-1-77-152-9f2c41d07be35a68-03d1c6e2b7a4f950.jsonl.gz.age
//! time             | first  hash of the last checksum of
//!              epoch    last       record        the file
//! ```
//!
//! There is no index, and files may overlap. So the folders of several hosts can be copied into one.

use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, Read},
    ops::RangeInclusive,
    path::{Path, PathBuf},
};

use api_input::encrypted::plain_content;
use aws_lc_rs::digest::{Context, SHA256};
use flate2::read::GzDecoder;

use crate::{failure::Failure, part::PartialFile};

const PLAIN_ENDING: &str = ".jsonl.gz";
const ENCRYPTED_ENDING: &str = ".jsonl.gz.age";
/// The number of hex digits of a hash in a file's name.
const HASH_DIGITS: usize = 16;
const READ_BYTES: usize = 256 * 1024;

/// The records in a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contents {
    /// The mesh's epoch when the file was written. It rises whenever a restore or a failover cuts history off.
    pub epoch: u64,
    pub first: u64,
    pub last: u64,
    /// The hash of the last record in hex, or its beginning.
    pub head: String,
}

/// A file of an archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchiveFile {
    pub path: PathBuf,
    pub contents: Contents,
    checksum: String,
}

impl ArchiveFile {
    /// Returns `None` for a foreign or unfinished file.
    fn from_path(path: PathBuf) -> Option<Self> {
        let name = path.file_name()?.to_str()?;
        let stem = name
            .strip_suffix(ENCRYPTED_ENDING)
            .or_else(|| name.strip_suffix(PLAIN_ENDING))?;
        let [_time, epoch, first, last, head, checksum] = stem.split('-').collect::<Vec<_>>()[..] else {
            return None;
        };

        let contents = Contents {
            epoch: epoch.parse().ok()?,
            first: first.parse().ok().filter(|first| *first > 0)?,
            last: last.parse().ok()?,
            head: (head.len() == HASH_DIGITS).then(|| head.to_owned())?,
        };
        let checksum = checksum.to_owned();
        Some(Self {
            path,
            contents,
            checksum,
        })
    }

    /// Copies the finished file `source` into `folder`, and syncs it.
    pub fn store(folder: &Path, source: &Path, contents: &Contents, is_encrypted: bool) -> Result<Self, Failure> {
        let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
        let checksum = checksum_of(source)?;
        let ending = if is_encrypted { ENCRYPTED_ENDING } else { PLAIN_ENDING };
        let Contents {
            epoch,
            first,
            last,
            head,
        } = contents;
        let path = folder.join(format!(
            "{time}-{epoch}-{first}-{last}-{head:.HASH_DIGITS$}-{checksum}{ending}"
        ));

        // A file of this name is a damaged copy of the same bytes.
        let mut file = PartialFile::create(&path, true)?;
        for_each_block(source, |block| file.write(block))?;
        file.finish()?;

        Ok(Self {
            path,
            contents: contents.clone(),
            checksum,
        })
    }

    pub fn has(&self, revision: u64) -> bool {
        (self.contents.first..=self.contents.last).contains(&revision)
    }

    /// Returns true if the file can be read, and still has the bytes that were written.
    pub fn is_intact(&self) -> bool {
        checksum_of(&self.path).is_ok_and(|checksum| checksum == self.checksum)
    }

    /// Opens the export in the file. An encrypted file needs `identity`, the file of its private key.
    pub fn open(&self, identity: Option<&Path>) -> io::Result<impl BufRead + use<>> {
        let plain = plain_content(File::open(&self.path)?, identity)?;
        let mut export = BufReader::new(GzDecoder::new(plain));

        // A wrong key shows at the first read.
        export.fill_buf()?;
        Ok(export)
    }
}

/// Lists the files of an archive. Those of the latest epoch come first, and among them those that reach furthest.
pub fn list(folder: &Path) -> Result<Vec<ArchiveFile>, Failure> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).map_err(|error| unreadable(folder, &error))? {
        let entry = entry.map_err(|error| unreadable(folder, &error))?;
        files.extend(ArchiveFile::from_path(entry.path()));
    }

    files.sort_by_key(|file| std::cmp::Reverse((file.contents.epoch, file.contents.last)));
    Ok(files)
}

/// A file, and the revisions to take from it.
#[derive(Debug)]
pub struct Excerpt<'a> {
    pub file: &'a ArchiveFile,
    pub revisions: RangeInclusive<u64>,
}

/// Revisions that an archive lacks, between others that it has.
#[derive(Debug, PartialEq, Eq)]
pub struct Gap(pub RangeInclusive<u64>);

/// Returns the excerpts that make up the newest history after `after_revision`, oldest first. `files` are in the order
/// of [`list`]. Records that a restore or a failover has cut off are left out.
pub fn excerpts(
    files: &[ArchiveFile],
    after_revision: u64,
    is_usable: impl Fn(&ArchiveFile) -> bool,
) -> Result<Vec<Excerpt<'_>>, Gap> {
    let oldest = files.iter().map(|file| file.contents.first).min().unwrap_or(1);
    let oldest = oldest.max(after_revision.saturating_add(1));
    let mut needed = files.first().map_or(0, |file| file.contents.last);

    let mut chosen = Vec::new();
    while needed >= oldest {
        let Some(file) = files.iter().find(|file| file.has(needed) && is_usable(file)) else {
            let ends = files.iter().map(|file| file.contents.last);
            let before = ends.filter(|last| *last < needed).max().unwrap_or(0);
            return Err(Gap(oldest.max(before + 1)..=needed));
        };

        let revisions = file.contents.first..=needed;
        chosen.push(Excerpt { file, revisions });
        needed = file.contents.first - 1;
    }

    chosen.reverse();
    Ok(chosen)
}

fn checksum_of(path: &Path) -> Result<String, Failure> {
    let mut context = Context::new(&SHA256);
    for_each_block(path, |block| {
        context.update(block);
        Ok(())
    })?;

    let digest = context.finish();
    let bytes = digest.as_ref().iter().take(HASH_DIGITS / 2);
    Ok(bytes.map(|byte| format!("{byte:02x}")).collect())
}

fn for_each_block(path: &Path, mut visit: impl FnMut(&[u8]) -> Result<(), Failure>) -> Result<(), Failure> {
    let mut file = File::open(path).map_err(|error| unreadable(path, &error))?;
    let mut block = vec![0; READ_BYTES];
    loop {
        match file.read(&mut block).map_err(|error| unreadable(path, &error))? {
            0 => return Ok(()),
            length => visit(&block[..length])?,
        }
    }
}

pub fn unreadable(path: &Path, error: &io::Error) -> Failure {
    Failure::usage(
        format!("cannot read {}: {error}", path.display()),
        "name the folder of an audit archive, such as `audit` beside the backups, and its key if it is encrypted",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns each excerpt's first and last revision, for files named `EPOCH-FIRST-LAST`. One is `damaged`.
    fn chosen(names: &[&str], damaged: &str, after_revision: u64) -> Result<Vec<(u64, u64)>, Gap> {
        let folder = tempfile::tempdir().unwrap();
        for name in names {
            let name = format!("20270105T063000Z-{name}-0123456789abcdef-0123456789abcdef.jsonl.gz.age");
            fs::write(folder.path().join(format!("{name}.part")), "").unwrap();
            fs::write(folder.path().join(name), "").unwrap();
        }

        let files = list(folder.path()).unwrap();
        assert_eq!(files.len(), names.len());
        let is_usable = |file: &ArchiveFile| !file.path.to_string_lossy().contains(damaged);
        let found = excerpts(&files, after_revision, is_usable)?;
        Ok(found
            .into_iter()
            .map(|excerpt| excerpt.revisions.into_inner())
            .collect())
    }

    #[test]
    fn overlapping_files_give_each_revision_once() {
        let two_hosts = ["1-1-50", "1-51-100", "1-1-40", "1-41-120"];
        assert_eq!(chosen(&two_hosts, "none", 0), Ok(vec![(1, 40), (41, 120)]));
        assert_eq!(chosen(&two_hosts, "none", 40), Ok(vec![(41, 120)]));
    }

    #[test]
    fn records_that_a_restore_cut_off_are_left_out() {
        let restored = ["1-1-50", "1-51-100", "9-60-90"];
        assert_eq!(chosen(&restored, "none", 0), Ok(vec![(1, 50), (51, 59), (60, 90)]));
    }

    #[test]
    fn missing_or_damaged_file_is_a_gap_unless_another_has_its_records() {
        assert_eq!(chosen(&["1-1-50", "1-81-90"], "none", 0), Err(Gap(51..=80)));
        assert_eq!(chosen(&["1-1-50", "1-81-90"], "none", 80), Ok(vec![(81, 90)]));
        assert_eq!(chosen(&["1-1-50", "1-51-90"], "1-51-90", 0), Err(Gap(51..=90)));
        assert_eq!(chosen(&["1-1-50", "1-51-90"], "1-1-50", 0), Err(Gap(1..=50)));
        assert_eq!(chosen(&["1-1-50", "1-1-90"], "1-1-50", 0), Ok(vec![(1, 90)]));
    }
}
