//! Encodes a backup.

use sha2::{Digest as _, Sha256};

use super::{CHECKSUM_BYTES, End, Header, LENGTH_BYTES, MAGIC, Part, Row};
use crate::{
    Hash,
    codec::{self, Format},
};

/// Streaming encoder for backups. It buffers no rows.
#[derive(Debug)]
pub struct Encoder {
    level: u32,
    hasher: Sha256,
    rows: u64,
    bytes: u64,
}

impl Encoder {
    /// Begins a backup and returns its first bytes.
    #[must_use]
    pub fn begin(header: Header) -> (Self, Vec<u8>) {
        let mut encoder = Self {
            level: header.feature_level,
            hasher: Sha256::new(),
            rows: 0,
            bytes: 0,
        };
        let mut bytes = MAGIC.to_vec();
        encoder.hash_and_count(&bytes);
        let part = encoder.encode_part(&Part::Header(Box::new(header)));
        bytes.extend_from_slice(&part);
        (encoder, bytes)
    }

    /// Encodes rows. They must follow the previous rows in order of table and key.
    #[must_use]
    pub fn encode_rows(&mut self, rows: Vec<Row>) -> Vec<u8> {
        self.rows += rows.len() as u64;
        self.encode_part(&Part::Rows(rows))
    }

    /// Returns the trailer and its bytes.
    #[must_use]
    pub fn finish(mut self) -> (End, Vec<u8>) {
        let end = End {
            rows: self.rows,
            bytes: self.bytes,
            sha256: Hash(self.hasher.clone().finalize().into()),
        };
        (end, self.encode_part(&Part::End(end)))
    }

    fn encode_part(&mut self, part: &Part) -> Vec<u8> {
        let mut bytes = vec![0; LENGTH_BYTES];
        codec::encode_into(self.level, Format::Backup, part, &mut bytes);
        let length = u32::try_from(bytes.len() - LENGTH_BYTES).unwrap_or(u32::MAX);
        bytes[..LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
        self.hash_and_count(&bytes);
        let sum = self.hasher.clone().finalize();
        let checksum = &sum[..CHECKSUM_BYTES];
        self.hash_and_count(checksum);
        bytes.extend_from_slice(checksum);
        bytes
    }

    fn hash_and_count(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
        self.bytes += bytes.len() as u64;
    }
}
