//! The checksum at the end of every stored value and chunk: CRC-32 (ISO-HDLC), big-endian.

use bytes::Bytes;

const BYTES: usize = 4;

/// Appends the checksum to `value`.
pub(crate) fn append_checksum(mut value: Vec<u8>) -> Bytes {
    let sum = crc32fast::hash(&value);
    value.extend_from_slice(&sum.to_be_bytes());
    value.into()
}

/// Verifies and strips the checksum.
///
/// # Errors
/// A description of the mismatch or truncation.
pub(crate) fn verify_and_strip_checksum(sealed: &Bytes) -> Result<Bytes, String> {
    let Some((value, sum)) = sealed.split_last_chunk::<BYTES>() else {
        return Err(format!("truncated: {} bytes, at least {BYTES} expected", sealed.len()));
    };
    let (found, expected) = (u32::from_be_bytes(*sum), crc32fast::hash(value));
    if found != expected {
        return Err(format!(
            "checksum mismatch: stored {found:08x}, computed {expected:08x}"
        ));
    }
    Ok(sealed.slice(..value.len()))
}
