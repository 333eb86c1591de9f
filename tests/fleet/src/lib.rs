//! Simulates thousands of data-plane peers in one process, over real connections to a running mesh. They do everything
//! except serve requests.
//!
//! Each peer is an SDK [`api_client::Peer`] with its own credential, and many peers share a connection. [`ownership`]
//! tracks which peer would serve each shard at any moment. It reports a shard with two servers, a fencing token that
//! does not increase, and a shard that stays unserved too long.
//!
//! [`peer`] can make a peer slow, mute, partitioned or dead. It can also plant a peer that keeps serving after it
//! acknowledged a stop, which the ownership checker must detect. [`load`] gives each shard a cost, which its owner
//! reports.
//!
//! Start reading at [`play`]. [`orders`] lists the commands for a running fleet.

pub mod load;
pub mod options;
pub mod orders;
pub mod peer;
pub mod play;
pub mod report;
pub mod setup;

pub use harness::ownership;
