//! A folder of backups. Each is named after its time, and the link `latest` leads to the newest.
//!
//! The subfolder `audit` is the archive of the audit trail. Nothing in it is ever deleted.

use std::fs;
use std::io;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::folders;

/// The link to the newest backup.
const LATEST: &str = "latest";
/// The name of a backup until it is verified.
const UNVERIFIED: &str = "unverified";
/// The folder of the audit archive.
const ARCHIVE: &str = "audit";
/// The file in that folder whose time says when the archive was last brought up to date.
const ARCHIVE_CHECKED: &str = "checked";
/// The forms of a backup's name, plain and encrypted.
const NAME_FORMS: [&str; 2] = ["00000000T000000Z.backup", "00000000T000000Z.backup.age"];

/// A folder of backups. Files with other names are left alone.
#[derive(Debug, Clone, Copy)]
pub struct BackupFolder<'a>(pub &'a Path);

impl BackupFolder<'_> {
    /// Returns the time of the newest backup, if there is one.
    #[must_use]
    pub fn saved_at(self) -> Option<SystemTime> {
        fs::metadata(self.0.join(LATEST)).ok()?.modified().ok()
    }

    /// Returns the time up to which the folder has both a backup and the audit archive. A failure of either stops it.
    #[must_use]
    pub fn complete_at(self) -> Option<SystemTime> {
        let checked = fs::metadata(self.archive().join(ARCHIVE_CHECKED)).ok()?;
        Some(self.saved_at()?.min(checked.modified().ok()?))
    }

    /// Returns the folder of the audit archive.
    #[must_use]
    pub fn archive(self) -> PathBuf {
        self.0.join(ARCHIVE)
    }

    /// Records that the archive is up to date.
    ///
    /// # Errors
    /// The folder cannot be changed.
    pub fn mark_archived(self) -> io::Result<()> {
        fs::File::create(self.archive().join(ARCHIVE_CHECKED)).map(drop)
    }

    /// Returns the file to which the next backup is written.
    #[must_use]
    pub fn unverified(self) -> PathBuf {
        self.0.join(UNVERIFIED)
    }

    /// Gives the verified backup its `name`, links it as the latest, and deletes the oldest ones beyond `keep`.
    ///
    /// # Errors
    /// The folder cannot be changed.
    pub fn rotate(self, name: &str, keep: NonZeroUsize) -> io::Result<()> {
        fs::rename(self.unverified(), self.0.join(name))?;

        let link = self.0.join(format!("{LATEST}.new"));
        if link.is_symlink() {
            fs::remove_file(&link)?;
        }
        std::os::unix::fs::symlink(name, &link)?;
        fs::rename(&link, self.0.join(LATEST))?;
        folders::sync(self.0)?;

        self.trim(keep)
    }

    /// Deletes the oldest backups beyond `keep`.
    ///
    /// # Errors
    /// The folder cannot be read or changed.
    pub fn trim(self, keep: NonZeroUsize) -> io::Result<()> {
        let mut excess = self.older_backups()?.into_iter().skip(keep.get() - 1);
        excess.try_for_each(|old| fs::remove_file(self.0.join(old)))
    }

    /// Returns the oldest backups that must go, so that `reserve_bytes` stay free while the next one is saved.
    /// Returns `None` if deleting all but the latest is not enough.
    ///
    /// # Errors
    /// The folder cannot be read.
    pub fn in_the_way(self, free_bytes: u64, reserve_bytes: u64) -> io::Result<Option<Vec<String>>> {
        // A backup exists twice while it is encrypted.
        let latest_bytes = fs::metadata(self.0.join(LATEST)).map_or(0, |latest| latest.len());
        let mut missing_bytes = (reserve_bytes + 2 * latest_bytes).saturating_sub(free_bytes);

        let mut older = self.older_backups()?;
        let mut chosen = Vec::new();
        while missing_bytes > 0 {
            let Some(oldest) = older.pop() else {
                return Ok(None);
            };
            missing_bytes = missing_bytes.saturating_sub(fs::metadata(self.0.join(&oldest))?.len());
            chosen.push(oldest);
        }
        Ok(Some(chosen))
    }

    /// Returns the names of all backups but the latest, newest first.
    ///
    /// # Errors
    /// The folder cannot be read.
    pub fn older_backups(self) -> io::Result<Vec<String>> {
        let latest = fs::read_link(self.0.join(LATEST)).unwrap_or_default();
        let mut names = Vec::new();
        for entry in fs::read_dir(self.0)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.retain(|name| NAME_FORMS.contains(&name.replace(|letter: char| letter.is_ascii_digit(), "0").as_str()));
        names.sort_by_cached_key(|name| (Path::new(name) == latest, name.clone()));
        Ok(names.into_iter().rev().skip(1).collect())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn add(folder: &Path, name: &str, content: &[u8], keep: usize) {
        fs::write(folder.join(UNVERIFIED), content).unwrap();
        let keep = NonZeroUsize::new(keep).unwrap();
        BackupFolder(folder).rotate(name, keep).unwrap();
    }

    #[test]
    fn rotation_keeps_the_newest_backups_and_foreign_files() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        fs::write(folder.join("by-hand.backup"), "").unwrap();
        // The last one comes after the clock was set back.
        for day in [2, 3, 4, 1] {
            add(folder, &format!("2030010{day}T000000Z.backup"), &[day], 2);
            assert_eq!(fs::read(folder.join(LATEST)).unwrap(), [day]);
        }
        let entries = fs::read_dir(folder).unwrap();
        let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        let kept = ["20300101T000000Z.backup", "20300104T000000Z.backup"];
        assert_eq!(names, [kept[0], kept[1], "by-hand.backup", LATEST]);
    }

    #[test]
    fn oldest_backups_make_room_but_none_goes_in_vain() {
        let folder = tempfile::tempdir().unwrap();
        let names = [1, 2, 3].map(|day| format!("2030010{day}T000000Z.backup.age"));
        for name in &names {
            add(folder.path(), name, &[0; 10], 9);
        }

        let in_the_way = |free_bytes| BackupFolder(folder.path()).in_the_way(free_bytes, 100).unwrap();
        assert_eq!(in_the_way(120), Some(Vec::new()));
        assert_eq!(in_the_way(119).unwrap(), names[..1]);
        assert_eq!(in_the_way(100).unwrap(), names[..2]);
        assert_eq!(in_the_way(99), None);
    }
}
