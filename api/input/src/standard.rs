//! Support for `-` as a file name: standard input when reading, standard output when writing.

use std::{
    fs::{self, File},
    io::{self, Read, Seek as _, Write as _},
    os::{fd::IntoRawFd as _, unix::fs::FileTypeExt as _},
    path::{Path, PathBuf},
    sync::OnceLock,
};

use rustix::fs::MemfdFlags;

/// Path of standard input once [`input`] has buffered it.
const INPUT: &str = "/dev/stdin";
/// Folder with the paths of other buffered pipes.
const FD_FOLDER: &str = "/proc/self/fd";
/// Input up to this size is buffered in memory, so that secrets never reach a disk.
const IN_MEMORY_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Returns true if the path names standard input.
#[must_use]
pub fn is_input(path: &Path) -> bool {
    ["-", INPUT, "/dev/fd/0"].iter().any(|name| path == Path::new(name))
}

/// Returns true if the path names standard output.
#[must_use]
pub fn is_output(path: &Path) -> bool {
    ["-", "/dev/stdout", "/dev/fd/1"]
        .iter()
        .any(|name| path == Path::new(name))
}

/// Returns the path to open for an input file argument. A leading `~` is expanded.
///
/// Standard input and other pipes, such as `<(zcat FILE)`, are buffered completely, so that they can be reopened like a
/// file. All arguments that are `-` read the same content.
///
/// # Errors
/// The input cannot be read or buffered.
pub fn input(named: PathBuf) -> io::Result<PathBuf> {
    static STANDARD: OnceLock<Result<(), (io::ErrorKind, String)>> = OnceLock::new();
    let named = crate::path::expand(named);
    if is_input(&named) {
        let buffered = STANDARD.get_or_init(|| buffer_stdin().map_err(|error| (error.kind(), error.to_string())));
        return match buffered {
            Ok(()) => Ok(PathBuf::from(INPUT)),
            Err((kind, why)) => Err(io::Error::new(*kind, format!("standard input: {why}"))),
        };
    }
    if fs::metadata(&named).is_ok_and(|metadata| metadata.file_type().is_fifo()) {
        // It stays open for as long as the process runs.
        let descriptor = buffer_to_file(File::open(&named)?)?.into_raw_fd();
        return Ok(Path::new(FD_FOLDER).join(descriptor.to_string()));
    }
    Ok(named)
}

fn is_buffered(file: &Path) -> bool {
    file == Path::new(INPUT) || file.starts_with(FD_FOLDER)
}

/// Returns the base folder for relative paths in a file: the file's own, or the current folder for a pipe.
#[must_use]
pub fn folder_of(file: &Path) -> &Path {
    let folder = file.parent().filter(|_| !is_buffered(file));
    folder.unwrap_or(Path::new(""))
}

/// Returns the path for writing back what was read from `file`: `-` for a pipe, otherwise `file`.
#[must_use]
pub fn output_of(file: &Path) -> PathBuf {
    match is_buffered(file) {
        true => PathBuf::from("-"),
        false => file.to_owned(),
    }
}

/// Writes to standard output instead of a file.
///
/// # Errors
/// The write failed, for example because the reader has exited.
pub fn write(content: &[u8]) -> io::Result<()> {
    let mut output = io::stdout().lock();
    output.write_all(content)?;
    output.flush()
}

/// Makes sure that standard input can be opened again, from its beginning.
fn buffer_stdin() -> io::Result<()> {
    let is_file = fs::metadata(INPUT).is_ok_and(|metadata| metadata.is_file()) && File::open(INPUT).is_ok();
    if is_file && rustix::fs::tell(io::stdin()).is_ok_and(|position| position == 0) {
        return Ok(());
    }
    let file = buffer_to_file(io::stdin().lock())?;
    rustix::stdio::dup2_stdin(&file)?;
    Ok(())
}

/// Copies all of `source` into an anonymous file.
fn buffer_to_file(mut source: impl Read) -> io::Result<File> {
    let mut head = Vec::new();
    source.by_ref().take(IN_MEMORY_BYTES_MAX).read_to_end(&mut head)?;
    let fits_in_memory = (head.len() as u64) < IN_MEMORY_BYTES_MAX;
    let mut file = match fits_in_memory {
        true => rustix::fs::memfd_create("input", MemfdFlags::CLOEXEC)?.into(),
        false => tempfile::tempfile()?,
    };
    file.write_all(&head)?;
    io::copy(&mut source, &mut file)?;
    file.rewind()?;
    Ok(file)
}
