//! The folder of proof files, which the peers and sentinels of one user on one machine share.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use rustix::{fs::OFlags, process::geteuid};

use crate::context::Environment;

/// The extension of proof files.
pub(super) const EXTENSION: &str = "proof";
/// Every sentinel has a lock on this file.
pub(super) const SENTINEL_LOCK: &str = "sentinel.lock";

/// Creates the chosen folder, or else that of `MESH_RUN_DIR`, or else the user's own one.
pub(super) fn create(chosen: Option<&Path>, environment: &Environment) -> io::Result<PathBuf> {
    let named = chosen.or(environment.get("MESH_RUN_DIR").map(Path::new));
    let folder = named.map_or_else(
        || PathBuf::from(format!("/tmp/meshkit-{}", geteuid().as_raw())),
        PathBuf::from,
    );
    let described = |error: io::Error| io::Error::other(format!("{}: {error}", folder.display()));
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&folder)
        .map_err(described)?;
    let found = fs::symlink_metadata(&folder).map_err(described)?;
    // Any user may create a folder in /tmp first.
    if named.is_none() && (!found.is_dir() || found.uid() != geteuid().as_raw() || found.mode() & 0o022 != 0) {
        return Err(described(io::Error::other(
            "it is not this user's own folder; set MESH_RUN_DIR",
        )));
    }
    std::path::absolute(folder)
}

/// Opens a file of this user, without following a link. A new one is private.
pub(super) fn open(path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    let file = options
        .read(true)
        .write(true)
        .mode(0o600)
        .custom_flags(flags)
        .open(path)?;
    let found = file.metadata()?;
    match found.is_file() && found.uid() == geteuid().as_raw() {
        true => Ok(file),
        false => Err(io::Error::other("it is not a file of this user")),
    }
}

/// Lists the proof files whose names begin with `prefix`.
pub(super) fn proofs(folder: &Path, prefix: &str) -> io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(folder)?.flatten();
    let named = entries.filter(|entry| entry.file_name().as_encoded_bytes().starts_with(prefix.as_bytes()));
    let paths = named.map(|entry| entry.path());
    Ok(paths
        .filter(|path| path.extension().is_some_and(|found| found == EXTENSION))
        .collect())
}
