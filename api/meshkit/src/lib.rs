#![doc = include_str!("../README.md")]

#[cfg(feature = "tower")]
pub use agent_relay::layer;
pub use api_client::{
    peer::{Claim, Duty, Hold, Join, Listener, Member, ReadClaim, ShardKey},
    shards::{Token, key_hash, shard_of},
    *,
};
pub use futures::future::BoxFuture;
pub use prost_types;
pub use proto::v1;
pub use secrecy::SecretString;

/// The types that a peer or a router needs. It leaves out `Error` and `Result`, which would shadow the application's own.
pub mod prelude {
    pub use crate::{
        BoxFuture, Claim, Client, Duty, Member, Peer, Route, Router, ShardKey, Token,
        peer::{Owner, Why},
    };
}
