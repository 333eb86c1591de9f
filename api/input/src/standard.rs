//! `-` in the place of a file: standard input where one is read, standard output where one is written.

use std::{
    fs::{self, File},
    io::{self, Read, Seek as _, Write as _},
    os::{fd::IntoRawFd as _, unix::fs::FileTypeExt as _},
    path::{Path, PathBuf},
    sync::OnceLock,
};

use rustix::fs::MemfdFlags;

/// Path of standard input once [`input`] has kept it.
const INPUT: &str = "/dev/stdin";
/// Folder with the paths of other input that was kept.
const KEPT: &str = "/proc/self/fd";
/// Input up to this size, secrets among it, never touches a disk.
const IN_MEMORY_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// True for the names of standard input.
#[must_use]
pub fn is_input(path: &Path) -> bool {
    ["-", INPUT, "/dev/fd/0"].iter().any(|name| path == Path::new(name))
}

/// True for the names of standard output.
#[must_use]
pub fn is_output(path: &Path) -> bool {
    ["-", "/dev/stdout", "/dev/fd/1"]
        .iter()
        .any(|name| path == Path::new(name))
}

/// The path to open for an input file that was named on a command line. Standard input, and any other pipe such as that of
/// `<(zcat FILE)`, is read whole, so that it can be opened as often as a file. If several arguments say `-`, all of them read
/// the same. A leading `~` is expanded.
///
/// # Errors
/// The input cannot be read or kept.
pub fn input(named: PathBuf) -> io::Result<PathBuf> {
    static STANDARD: OnceLock<Result<(), (io::ErrorKind, String)>> = OnceLock::new();
    let named = crate::path::expand(named);
    if is_input(&named) {
        let kept = STANDARD.get_or_init(|| keep_standard().map_err(|error| (error.kind(), error.to_string())));
        return match kept {
            Ok(()) => Ok(PathBuf::from(INPUT)),
            Err((kind, why)) => Err(io::Error::new(*kind, format!("standard input: {why}"))),
        };
    }
    if fs::metadata(&named).is_ok_and(|found| found.file_type().is_fifo()) {
        // It stays open for as long as the process runs.
        let descriptor = keep(File::open(&named)?)?.into_raw_fd();
        return Ok(Path::new(KEPT).join(descriptor.to_string()));
    }
    Ok(named)
}

fn is_kept(file: &Path) -> bool {
    file == Path::new(INPUT) || file.starts_with(KEPT)
}

/// The folder that relative paths in a file start from: its own, and the current one for a pipe.
#[must_use]
pub fn folder_of(file: &Path) -> &Path {
    let folder = file.parent().filter(|_| !is_kept(file));
    folder.unwrap_or(Path::new(""))
}

/// The name to write a file under that was read from `file`: `-` for a pipe.
#[must_use]
pub fn output_of(file: &Path) -> PathBuf {
    match is_kept(file) {
        true => PathBuf::from("-"),
        false => file.to_owned(),
    }
}

/// Writes to standard output in the place of a file.
///
/// # Errors
/// The write failed, for example because the reader has exited.
pub fn write(content: &[u8]) -> io::Result<()> {
    let mut output = io::stdout().lock();
    output.write_all(content)?;
    output.flush()
}

/// Makes sure that standard input can be opened again, from its beginning.
fn keep_standard() -> io::Result<()> {
    let is_file = fs::metadata(INPUT).is_ok_and(|found| found.is_file()) && File::open(INPUT).is_ok();
    if is_file && rustix::fs::tell(io::stdin()).is_ok_and(|position| position == 0) {
        return Ok(());
    }
    let file = keep(io::stdin().lock())?;
    rustix::stdio::dup2_stdin(&file)?;
    Ok(())
}

/// A file without a name that holds all of `source`.
fn keep(mut source: impl Read) -> io::Result<File> {
    let mut head = Vec::new();
    source.by_ref().take(IN_MEMORY_BYTES_MAX).read_to_end(&mut head)?;
    let is_all = (head.len() as u64) < IN_MEMORY_BYTES_MAX;
    let mut file = match is_all {
        true => rustix::fs::memfd_create("input", MemfdFlags::CLOEXEC)?.into(),
        false => tempfile::tempfile()?,
    };
    file.write_all(&head)?;
    io::copy(&mut source, &mut file)?;
    file.rewind()?;
    Ok(file)
}
