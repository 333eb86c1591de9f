//! Decodes a backup and verifies its checksums.

use sha2::{Digest as _, Sha256};

use super::{CHECKSUM_BYTES, End, LENGTH_BYTES, MAGIC, PART_BYTES_MAX, Part};
use crate::{
    Hash,
    codec::{self, Format},
};

/// The location and kind of damage in a backup.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("part {part}, at byte {offset}: {why}")]
pub struct Damage {
    /// Index of the part. The header is 0.
    pub part: u64,
    /// Byte offset at which the part begins.
    pub offset: u64,
    /// Description of the damage.
    pub why: String,
    /// True if the backup's format version belongs to another release, and it is not known to be damaged.
    pub is_from_another_release: bool,
}

/// Streaming decoder for backups. It buffers at most one part, provided that the caller takes the parts out after each
/// push.
#[derive(Debug, Default)]
pub struct Decoder {
    hasher: Sha256,
    /// Bytes that do not form a complete part yet.
    buffer: Vec<u8>,
    /// File offset of `buffer`.
    offset: u64,
    parts: u64,
    rows: u64,
    magic_seen: bool,
    ended: Option<End>,
}

impl Decoder {
    /// Creates a decoder.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends input bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next part, if it has arrived completely.
    ///
    /// # Errors
    /// The part is damaged.
    pub fn next_part(&mut self) -> Result<Option<Part>, Damage> {
        if self.ended.is_some() && !self.buffer.is_empty() {
            return Err(self.damage("unexpected data after the trailer"));
        }
        if !self.magic_seen && !self.read_magic()? {
            return Ok(None);
        }
        let Some(head) = self.buffer.first_chunk::<LENGTH_BYTES>() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(*head) as usize;
        if length > PART_BYTES_MAX {
            return Err(self.damage(format!("it claims {length} bytes, over the limit of {PART_BYTES_MAX}")));
        }
        let (body_end, part_end) = (LENGTH_BYTES + length, LENGTH_BYTES + length + CHECKSUM_BYTES);
        if self.buffer.len() < part_end {
            return Ok(None);
        }
        let before = Hash(self.hasher.clone().finalize().into());
        self.hasher.update(&self.buffer[..body_end]);
        let sum = self.hasher.clone().finalize();
        if sum[..CHECKSUM_BYTES] != self.buffer[body_end..part_end] {
            return Err(self.damage("its checksum does not match its bytes"));
        }
        let part: Part =
            codec::decode(Format::Backup, &self.buffer[LENGTH_BYTES..body_end]).map_err(|error| Damage {
                is_from_another_release: matches!(error, codec::Error::Version { .. }),
                ..self.damage(error.to_string())
            })?;
        self.check_order(&part, before)?;
        self.hasher.update(&self.buffer[body_end..part_end]);
        self.advance(part_end);
        self.parts += 1;
        Ok(Some(part))
    }

    /// Ends decoding and returns the trailer.
    ///
    /// # Errors
    /// The backup is truncated.
    pub fn finish(self) -> Result<End, Damage> {
        match self.ended {
            Some(end) => Ok(end),
            None => {
                let left = self.buffer.len();
                Err(self.damage(format!("the backup is truncated {left} bytes into this part")))
            }
        }
    }

    /// Returns the number of bytes verified so far.
    #[must_use]
    pub fn checked_bytes(&self) -> u64 {
        self.offset
    }

    fn read_magic(&mut self) -> Result<bool, Damage> {
        let available = self.buffer.len().min(MAGIC.len());
        if self.buffer[..available] != MAGIC[..available] {
            return Err(self.damage("not a backup file: the magic bytes are missing"));
        }
        if available < MAGIC.len() {
            return Ok(false);
        }
        self.hasher.update(MAGIC);
        self.advance(MAGIC.len());
        self.magic_seen = true;
        Ok(true)
    }

    /// Checks that the header comes first and that the trailer matches the data before it.
    fn check_order(&mut self, part: &Part, before: Hash) -> Result<(), Damage> {
        match (self.parts, part) {
            (0, Part::Header(_)) => Ok(()),
            (0, Part::Rows(_) | Part::End(_)) => Err(self.damage("the header is missing")),
            (_, Part::Header(_)) => Err(self.damage("a second header")),
            (_, Part::Rows(rows)) => {
                self.rows += rows.len() as u64;
                Ok(())
            }
            (_, Part::End(end)) => {
                let found = End {
                    rows: self.rows,
                    bytes: self.offset,
                    sha256: before,
                };
                if *end != found {
                    return Err(self.damage(format!(
                        "the trailer declares {} rows in {} bytes with SHA-256 {}; found {} rows in {} bytes with {}",
                        end.rows, end.bytes, end.sha256, found.rows, found.bytes, found.sha256
                    )));
                }
                self.ended = Some(found);
                Ok(())
            }
        }
    }

    fn advance(&mut self, bytes: usize) {
        self.buffer.drain(..bytes);
        self.offset += bytes as u64;
    }

    fn damage(&self, why: impl Into<String>) -> Damage {
        Damage {
            part: self.parts,
            offset: self.offset,
            why: why.into(),
            is_from_another_release: false,
        }
    }
}
