//! Fencing tokens.

use std::{fmt, str::FromStr};

use proto::v1;

use crate::Error;

/// A fencing token: the right to serve a shard. A shard's tokens only increase, and the mesh epoch is compared first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Token {
    /// The mesh's epoch. An emergency failover, a restore or a recovery raises it.
    pub mesh_epoch: u64,
    /// The shard's epoch: counts its owners.
    pub shard_epoch: u64,
}

impl Token {
    /// Returns 40 digits that sort as the tokens do, as text or as an exact number: 20 for each epoch.
    ///
    /// A 64-bit integer or a float cannot hold them. `docs/services/fencing.md` has recipes for stores.
    pub fn fence(&self) -> String {
        format!("{:020}{:020}", self.mesh_epoch, self.shard_epoch)
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.mesh_epoch, self.shard_epoch)
    }
}

impl From<Option<v1::FencingToken>> for Token {
    fn from(token: Option<v1::FencingToken>) -> Self {
        let token = token.unwrap_or_default();
        Self {
            mesh_epoch: token.mesh_epoch,
            shard_epoch: token.shard_epoch,
        }
    }
}

impl From<Token> for v1::FencingToken {
    fn from(token: Token) -> Self {
        Self {
            mesh_epoch: token.mesh_epoch,
            shard_epoch: token.shard_epoch,
        }
    }
}

impl FromStr for Token {
    type Err = Error;

    /// Parses the form that `Display` writes, such as `1.42`.
    fn from_str(text: &str) -> Result<Self, Error> {
        let number = |digits: &str| digits.parse().ok().filter(|_| !digits.starts_with('+'));
        let epochs = text
            .split_once('.')
            .and_then(|(mesh, shard)| number(mesh).zip(number(shard)));
        let (mesh_epoch, shard_epoch) =
            epochs.ok_or_else(|| Error::invalid("cannot parse a fencing token", "write two integers, as in 1.42"))?;
        Ok(Self {
            mesh_epoch,
            shard_epoch,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fences_sort_as_their_tokens_do() {
        let fence = |mesh, shard| format!("{mesh}.{shard}").parse::<Token>().unwrap().fence();
        let epochs = [0, 9, 10, 1 << 53, u64::MAX];
        let fences = epochs.map(|mesh| epochs.map(|shard| fence(mesh, shard))).concat();
        assert!(fences.is_sorted_by(|one, next| one < next && one.len() == next.len()));
        assert_eq!(fence(1, 42), "0000000000000000000100000000000000000042");
    }
}
