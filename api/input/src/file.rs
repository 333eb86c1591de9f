//! Replaces files atomically: a reader sees the old content or the new, and never a part.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

/// Options of [`replace`].
#[derive(Debug, Clone, Copy)]
pub struct ReplaceOptions {
    /// The new file's permissions, before the umask.
    pub mode: u32,
    /// True if the file and its folder are synced. Otherwise a power loss can leave a torn file.
    pub sync: bool,
}

impl ReplaceOptions {
    /// The default permissions, with a sync.
    pub const SYNCED: Self = Self {
        mode: 0o666,
        sync: true,
    };
    /// The default permissions, without a sync.
    pub const UNSYNCED: Self = Self {
        sync: false,
        ..Self::SYNCED
    };
}

/// Writes `content` to `temporary`, and renames that to `path`. Both must be in one folder.
/// Concurrent writers need different temporary names.
///
/// # Errors
/// A file operation failed. `path` is unchanged, unless only the sync of the folder failed.
pub fn replace(path: &Path, temporary: &Path, content: &[u8], options: ReplaceOptions) -> io::Result<()> {
    // Remove the temporary file of a killed writer, because an existing file would keep its mode.
    if let Err(error) = fs::remove_file(temporary)
        && error.kind() != io::ErrorKind::NotFound
    {
        return Err(error);
    }
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(options.mode)
        .open(temporary)?;
    file.write_all(content)
        .and_then(|()| if options.sync { file.sync_all() } else { Ok(()) })
        .and_then(|()| fs::rename(temporary, path))
        // A partial file takes space on a full disk.
        .inspect_err(|_| drop(fs::remove_file(temporary)))?;
    if options.sync {
        let folder = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        File::open(folder.unwrap_or(Path::new(".")))?.sync_all()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn leftover_temporary_file_passes_on_neither_content_nor_mode() {
        let folder = tempfile::tempdir().unwrap();
        let (path, temporary) = (folder.path().join("key"), folder.path().join("key.new"));
        for sync in [false, true] {
            fs::write(&temporary, "left by a killed writer").unwrap();
            fs::set_permissions(&temporary, fs::Permissions::from_mode(0o644)).unwrap();
            let content = sync.to_string();
            replace(
                &path,
                &temporary,
                content.as_bytes(),
                ReplaceOptions { mode: 0o600, sync },
            )
            .unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
            assert!(!temporary.exists());
        }
    }

    #[test]
    fn failed_rename_removes_the_temporary_file() {
        let folder = tempfile::tempdir().unwrap();
        let (path, temporary) = (folder.path().join("taken"), folder.path().join("taken.new"));
        fs::create_dir(&path).unwrap();
        assert!(replace(&path, &temporary, b"new", ReplaceOptions::SYNCED).is_err());
        assert!(path.is_dir() && !temporary.exists());
    }
}
