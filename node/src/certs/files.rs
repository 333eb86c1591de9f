//! Writing certificates and secrets to disk.

use std::path::{Path, PathBuf};

use api_input::{file::ReplaceOptions, pem, standard};
use rcgen::KeyPair;

use super::Error;

/// The permissions of a written file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Secrecy {
    /// Readable only by its owner: mode 0600.
    Secret,
    /// Readable by all users: mode 0644.
    Public,
}

impl Secrecy {
    const fn mode(self) -> u32 {
        match self {
            Self::Secret => 0o600,
            Self::Public => 0o644,
        }
    }
}

/// Writes a file atomically and durably: writes a temporary file, syncs it, and renames it. `-` is standard output.
/// Returns the files that were written.
///
/// # Errors
/// [`Error::Exists`] if the file exists and `force` is false.
pub fn write(path: &Path, content: &[u8], secrecy: Secrecy, force: bool) -> Result<Vec<PathBuf>, Error> {
    let failed = |source| Error::File {
        path: path.to_owned(),
        source,
    };
    if standard::is_output(path) {
        return standard::write(content).map(|()| Vec::new()).map_err(failed);
    }
    if !force && path.symlink_metadata().is_ok() {
        return Err(Error::Exists(path.to_owned()));
    }
    replace(path, content, secrecy).map_err(failed)?;
    Ok(vec![path.to_owned()])
}

/// Writes a certificate or public key to `<stem>.<extension>`, and its private key to `<stem>.key`. A `stem` of `-` writes
/// both to standard output. Returns the files that were written.
///
/// # Errors
/// [`Error::Exists`] if one of the files exists and `force` is false.
pub fn write_pair(
    stem: &Path,
    extension: &str,
    public: &str,
    secret: &str,
    force: bool,
) -> Result<Vec<PathBuf>, Error> {
    if standard::is_output(stem) {
        return write(stem, format!("{public}{secret}").as_bytes(), Secrecy::Secret, false);
    }
    let (public_file, key_file) = (append_extension(stem, extension), append_extension(stem, "key"));
    // Write both files or neither: a new certificate is useless with the old key.
    for file in [&public_file, &key_file] {
        if !force && file.symlink_metadata().is_ok() {
            return Err(Error::Exists(file.clone()));
        }
    }
    let key_written = write(&key_file, secret.as_bytes(), Secrecy::Secret, force)?;
    let written = write(&public_file, public.as_bytes(), Secrecy::Public, force)?;
    Ok([written, key_written].concat())
}

/// Returns `<stem>.<extension>`. A dot in `stem` stays.
pub fn append_extension(stem: &Path, extension: &str) -> PathBuf {
    let mut name = stem.as_os_str().to_owned();
    name.push(".");
    name.push(extension);
    name.into()
}

/// Writes a file as [`write()`] does, overwriting any existing one.
pub fn replace(path: &Path, content: &[u8], secrecy: Secrecy) -> std::io::Result<()> {
    let options = ReplaceOptions {
        mode: secrecy.mode(),
        sync: true,
    };
    api_input::file::replace(path, &temporary_path(path), content, options)
}

fn temporary_path(path: &Path) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".new");
    path.with_file_name(name)
}

/// Reads a small file.
pub fn read(path: &Path) -> Result<Vec<u8>, Error> {
    std::fs::read(path).map_err(|source| Error::File {
        path: path.to_owned(),
        source,
    })
}

/// Parses the private key in the PEM data `file`. The path is used only in errors.
pub fn parse_key(file: &[u8], path: &Path) -> Result<KeyPair, Error> {
    let content = |detail: String| Error::Content {
        path: path.to_owned(),
        detail,
    };
    let key = pem::private_key(file).map_err(|problem| content(problem.to_string()))?;
    let unusable = "cannot use the key: it is not ECDSA (P-256, P-384, P-521), Ed25519, or RSA of 2048 bits or more";
    KeyPair::try_from(&key).map_err(|_| content(unusable.to_owned()))
}
