//! Key hashing. `api/vectors/keys.json` holds test vectors for other languages.

use sha2::{Digest, Sha256};

/// Returns the first eight bytes, big-endian, of SHA-256 over `domain`, a zero byte and `text`.
#[must_use]
pub fn seed(domain: &str, text: &[u8]) -> u64 {
    let hash = Sha256::new()
        .chain_update(domain.as_bytes())
        .chain_update([0])
        .chain_update(text)
        .finalize();
    hash.iter().take(8).fold(0, |seed, byte| seed << 8 | u64::from(*byte))
}

/// Returns the hash that decides a key's shard.
#[must_use]
pub fn key_hash(key: &[u8]) -> u64 {
    seed("meshkit.key", key)
}

/// Returns the shard of a key in a namespace of `shards` shards. The result depends on neither strategy nor peers.
///
/// The key's hash is scaled to the number of shards (Lemire, "Fast random integer generation in an interval", 2019).
#[must_use]
pub fn shard_of(key: &[u8], shards: u32) -> u32 {
    shard_of_hash(key_hash(key), shards)
}

/// Returns the shard of a key's hash in a namespace of `shards` shards.
#[must_use]
pub fn shard_of_hash(hash: u64, shards: u32) -> u32 {
    ((u128::from(hash) * u128::from(shards)) >> 64) as u32
}
