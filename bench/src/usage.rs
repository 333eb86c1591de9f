//! Resource usage of processes, from `/proc`, and the disk's sync rate.

use std::{
    fs::OpenOptions,
    io::Write as _,
    path::Path,
    time::{Duration, Instant},
};

use harness::Programs;
pub use harness::Usage;
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::{Error, Result};

/// Returns the cargo profile of the measured programs: the name of their folder, such as `dist`.
///
/// # Errors
/// The programs are missing.
pub fn profile() -> Result<String> {
    let program = Programs::find()?.path("meshkit-node");
    let folder = program.parent().and_then(Path::file_name);
    Ok(folder.map_or_else(|| "unknown".to_owned(), |name| name.to_string_lossy().into_owned()))
}

/// Raises the limit of open files to the hard limit. Child processes inherit it.
///
/// # Errors
/// The system refuses it.
pub fn raise_file_limit() -> Result<()> {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    Ok(setrlimit(Resource::Nofile, files).map_err(std::io::Error::from)?)
}

/// Measures the number of synced 4 KiB appends per second to a file in `directory`.
///
/// # Errors
/// The file cannot be written.
pub fn syncs_per_second(directory: &Path) -> Result<f64> {
    let path = directory.join("sync-probe");
    let failed = |error| Error::File {
        path: path.clone(),
        error,
    };
    let mut file = OpenOptions::new()
        .create(true)
        .truncate(true)
        .write(true)
        .open(&path)
        .map_err(failed)?;
    let (start, block) = (Instant::now(), [7_u8; 4_096]);
    let mut syncs = 0_u32;
    while start.elapsed() < Duration::from_secs(2) {
        file.write_all(&block).and_then(|()| file.sync_data()).map_err(failed)?;
        syncs += 1;
    }
    let rate = f64::from(syncs) / start.elapsed().as_secs_f64();
    std::fs::remove_file(&path).map_err(failed)?;
    Ok(rate)
}
