//! Private folders for a key's data, which last only as long as a command.

use std::{
    env,
    fs::{self, DirBuilder, File, Permissions},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use crate::failure::Failure;

const PRIVATE: u32 = 0o700;
/// After Ctrl-C, another thread may still add files while the folder is removed.
const REMOVALS_MAX: usize = 10;

/// A folder that is removed on drop with all that it has, also after Ctrl-C, `SIGTERM` or `SIGHUP`.
pub struct Scratch {
    path: PathBuf,
    is_renamed: bool,
}

impl Scratch {
    /// Creates a folder under `$TMPDIR`.
    pub fn temporary() -> Result<Self, Failure> {
        let created = tempfile::Builder::new()
            .prefix("mesh-databases-")
            .permissions(Permissions::from_mode(PRIVATE))
            .tempdir();
        let created = created.map_err(|error| disk_failure("write to", &env::temp_dir(), &error))?;
        Ok(Self {
            path: created.keep(),
            is_renamed: false,
        })
    }

    /// Creates the folder `path`, which must not exist.
    pub fn at(path: &Path) -> io::Result<Self> {
        DirBuilder::new().mode(PRIVATE).create(path)?;
        Ok(Self {
            path: path.to_owned(),
            is_renamed: false,
        })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Creates an empty folder inside this one. Its content stays private, whichever mode it gets later.
    pub fn subfolder(&self, name: &str) -> Result<PathBuf, Failure> {
        let path = self.path.join(name);
        let created = DirBuilder::new().mode(PRIVATE).create(&path);
        created.map_err(|error| disk_failure("create", &path, &error))?;
        Ok(path)
    }

    /// Syncs the folder, and keeps it under the name `target`.
    pub async fn keep_as(mut self, target: &Path) -> io::Result<()> {
        fs::set_permissions(&self.path, Permissions::from_mode(PRIVATE))?;
        let folder = File::open(&self.path)?;
        tokio::task::spawn_blocking(move || rustix::fs::syncfs(folder)).await??;

        fs::rename(&self.path, target)?;
        self.is_renamed = true;
        File::open(target.join(".."))?.sync_all()
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if self.is_renamed {
            return;
        }
        for _ in 0..REMOVALS_MAX {
            match make_writable(&self.path).and_then(|()| fs::remove_dir_all(&self.path)) {
                Err(error) if error.kind() != ErrorKind::NotFound || self.path.exists() => {}
                _ => return,
            }
        }
    }
}

/// Lets the owner change a folder and all folders in it. It follows no link.
pub fn make_writable(folder: &Path) -> io::Result<()> {
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        fs::set_permissions(&folder, Permissions::from_mode(PRIVATE))?;
        for entry in fs::read_dir(&folder)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                folders.push(entry.path());
            }
        }
    }
    Ok(())
}

/// Creates the failure of work in a temporary folder.
pub fn disk_failure(action: &str, path: &Path, error: &dyn std::error::Error) -> Failure {
    Failure::new(
        "unavailable",
        format!("cannot {action} {}: {error}", path.display()),
        "set TMPDIR to a folder that you can write to, on a disk with room for the key's data",
    )
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn folder_goes_with_its_read_only_folders_and_follows_no_link() {
        let outside = tempfile::tempdir().unwrap();
        fs::set_permissions(outside.path(), Permissions::from_mode(0o555)).unwrap();
        let scratch = Scratch::temporary().unwrap();
        let (path, locked) = (scratch.path().to_owned(), scratch.subfolder("locked").unwrap());
        symlink(outside.path(), locked.join("link")).unwrap();
        fs::set_permissions(&locked, Permissions::from_mode(0o000)).unwrap();

        drop(scratch);
        assert!(!path.exists());
        assert_eq!(outside.path().metadata().unwrap().permissions().mode() & 0o777, 0o555);
    }
}
