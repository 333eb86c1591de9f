//! Client-side checks of backups: a download's completeness, and a file's consistency. Needs no mesh.

use std::io::Read;

use statemachine::backup::{BackupVerifier, Damage, Decoder, Part, VerifyError};
pub use statemachine::backup::{Contents, End, Header};
use tonic::Code;

use crate::{Error, Result};

/// Bytes read from a file at once.
const READ_BYTES: usize = 256 * 1024;

/// Checks a backup as it arrives. Buffers at most one part of it.
#[derive(Debug, Default)]
pub struct Receiver {
    decoder: Decoder,
    header: Option<Header>,
}

impl Receiver {
    /// Creates an empty receiver.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Checks the next bytes.
    ///
    /// # Errors
    /// `backup_damaged` if the bytes are corrupt.
    pub fn take(&mut self, bytes: &[u8]) -> Result<()> {
        self.decoder.push(bytes);
        while let Some(part) = self.decoder.next_part().map_err(|damage| decode_error(&damage))? {
            if let Part::Header(header) = part {
                self.header = Some(*header);
            }
        }
        Ok(())
    }

    /// Returns the header, once it has arrived.
    #[must_use]
    pub fn header(&self) -> Option<&Header> {
        self.header.as_ref()
    }

    /// Finishes the check, and returns the header and the trailer.
    ///
    /// # Errors
    /// `backup_damaged` if the backup is truncated.
    pub fn finish(self) -> Result<(Header, End)> {
        let end = self.decoder.finish().map_err(|damage| decode_error(&damage))?;
        let header = self
            .header
            .ok_or_else(|| damaged_error("it has no header".to_owned(), DAMAGED_HINT))?;
        Ok((header, end))
    }
}

/// Verifies a backup: every byte, the digest of its state, and the audit chain. `progress` receives the number of bytes
/// checked. Holds the state in memory, as a node would.
///
/// # Errors
/// `backup_damaged` with the position; `internal` if the file cannot be read.
pub fn verify(mut file: impl Read, mut progress: impl FnMut(u64)) -> Result<Contents> {
    let (mut decoder, mut check) = (Decoder::new(), BackupVerifier::new());
    let mut bytes = vec![0; READ_BYTES];
    loop {
        let read = match file.read(&mut bytes) {
            Ok(0) => break,
            Ok(read) => read,
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
            Err(error) => {
                let detail = format!("cannot read the backup: {error}");
                return Err(Error::local("internal", Code::Internal, detail, ""));
            }
        };
        decoder.push(&bytes[..read]);
        while let Some(part) = decoder.next_part().map_err(|damage| decode_error(&damage))? {
            check
                .verify_part(&part)
                .map_err(|error| verify_error(&decoder, &error))?;
        }
        progress(decoder.checked_bytes());
    }
    let offset = decoder.checked_bytes();
    let end = decoder.finish().map_err(|damage| decode_error(&damage))?;
    let checked = check.finish(end).map_err(|error| verify_error_before(offset, &error))?;
    Ok(checked.contents)
}

const DAMAGED_HINT: &str = "use another backup, and check the disk that held this one";

fn decode_error(damage: &Damage) -> Error {
    match damage.is_from_another_release {
        true => other_release_error(damage.to_string()),
        false => damaged_error(damage.to_string(), DAMAGED_HINT),
    }
}

fn verify_error(decoder: &Decoder, error: &VerifyError) -> Error {
    verify_error_before(decoder.checked_bytes(), error)
}

fn verify_error_before(byte: u64, error: &VerifyError) -> Error {
    let detail = format!("before byte {byte}: {error}");
    match error.is_from_another_release() {
        true => other_release_error(detail),
        false => damaged_error(detail, DAMAGED_HINT),
    }
}

/// Returns the error for an intact backup that this release cannot read.
fn other_release_error(detail: String) -> Error {
    let detail = format!("the backup is from another release: {detail}");
    let hint = "use the `mesh` of the release that the backup is from, or of a later one";
    Error::local("backup_damaged", Code::DataLoss, detail, hint)
}

fn damaged_error(detail: String, hint: &str) -> Error {
    Error::local(
        "backup_damaged",
        Code::DataLoss,
        format!("the backup is damaged: {detail}"),
        hint,
    )
}
