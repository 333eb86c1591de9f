//! The Rust SDK of MeshKit, used by the `mesh` command line, by tests and by automation.
//!
//! It implements the client side of the contract:
//!
//! - endpoints and credentials ([`Context`]);
//! - HTTP/3 with fallback to HTTP/2 ([`Transport`]);
//! - finding a live node, and following the leader and the active cluster ([`Client`]);
//! - retries that never apply a mutation twice, because all attempts share one idempotency key;
//! - typed errors ([`Error`]);
//! - offline verification of the audit trail (`audit`);
//! - routing keys to peers ([`Router`]);
//! - the data-plane side of exclusive shard ownership ([`Peer`]).
//!
//! Applications add the crate `meshkit`, which re-exports this one without the default feature `audit`.
//!
//! It must not contain output formatting (see `cli/`) or the mesh's rules (see `statemachine/`). It caches only the
//! shard map and the clusters' endpoints.
//!
//! A program that follows the manual of one release compiles with the next one. Messages and options may gain fields, so build
//! them with `..Default::default()`. Enums may gain variants, so match them with a wildcard.
//!
//! ```no_run
//! # extern crate meshkit_api_client as api_client;
//! # async fn example() -> Result<(), api_client::Error> {
//! use api_client::{Client, Context};
//! use proto::v1::{DrainPeerRequest, ListPeersRequest};
//!
//! let context = Context::load(&Default::default(), &api_client::context::Environment::from_process())?;
//! let client = Client::new(&context)?;
//! let peers = client.list_peers(ListPeersRequest::default()).await?;
//! println!("{} peers at revision {}", peers.message.items.len(), peers.message.revision);
//! client.drain_peer(DrainPeerRequest { id: "p1".into(), reason: "new kernel".into(), ..Default::default() }).await?;
//! # Ok(())
//! # }
//! ```

#[cfg(feature = "audit")]
pub mod audit;
#[cfg(feature = "audit")]
pub mod backup;
mod client;
mod clock;
mod code;
mod connect;
mod consistency;
pub mod context;
mod credentials;
mod downgrade;
pub mod duration;
mod endpoint;
mod error;
mod exchange;
pub mod exit_proof;
pub mod methods;
pub mod peer;
mod pool;
mod responses;
mod rng;
pub mod router;
mod routing;
pub mod selector;
pub mod shards;
#[cfg(feature = "audit")]
pub mod tail;
mod tls;
pub mod watch;

pub use client::{Builder, CallOptions, Client, Stream};
#[cfg(feature = "simulation")]
pub use clock::set_suspended;
pub use code::exit_code;
pub use connect::{BoxStream, ByteStream, Connect, ConnectError, QuicError, Stage};
pub use consistency::Consistency;
pub use context::{Context, Transport};
pub use credentials::TokenSource;
pub use downgrade::Downgrade;
pub use endpoint::Endpoint;
pub use error::{Attempt, Error};
pub use exchange::{Answer, Meta};
pub use methods::{Method, Mutation};
pub use peer::Peer;
pub use rng::{Entropy, SystemEntropy};
pub use router::{Route, Router};
pub use shards::ShardMap;
pub use tls::TlsConnect;
pub use watch::Watch;

/// The result of a call.
pub type Result<T> = std::result::Result<T, Error>;
