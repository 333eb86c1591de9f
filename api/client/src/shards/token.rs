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
