//! The shard map: an in-memory map from keys to peers, kept current by a watch.
//!
//! Routers hold a [`ShardMap`]. [`ShardMap::locate`] reads from memory in well under a microsecond, and each revision
//! is applied atomically. The map keeps routing while no node is reachable, and [`Standing`] reports its age. It can
//! start from the cache file of an earlier process. It never takes an older [`Token`] or mesh epoch from a lagging
//! node. If the mesh does not continue the map's history, as after a restore, the map and its file are dropped.
//!
//! In an elastic namespace, a split or merge is one revision, so every key always has a shard.
//!
//! This module must not contain a peer's handling of its own shards; see [`crate::peer`].

mod cache;
mod feed;
mod follow;
mod freshness;
mod keep;
mod keeper;
mod located;
mod resume;
mod table;
mod token;

use std::{path::PathBuf, sync::Arc, time::Duration};

use proto::v1;
use tokio::time::Instant;

use crate::{Client, Result, client::Follower as _, routing::Role};

pub use feed::{Change, Known, Update};
pub(crate) use follow::follow;
pub use located::{Cell, Located, Miss, Reader};
pub use resume::Heard;
pub(crate) use resume::{Start, is_diverged};
pub use statemachine_rules::{
    hash::{key_hash, shard_of},
    range::HashRange,
};
pub use token::Token;

use keep::MapHandle;
use table::View;

/// The freshness and health of a map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Standing {
    /// The revision up to which the map is complete; 0 if it is empty.
    pub revision: u64,
    /// The mesh's latest known epoch.
    pub epoch: u64,
    /// True once the mesh has confirmed the map. False while it comes only from the cache file.
    pub confirmed: bool,
    /// The time since which the map may be stale, in ms since the Unix epoch. `None` while a node keeps confirming it.
    pub stale_since_ms: Option<u64>,
    /// The time since the last confirmation. It comes from the cache file until a node responds.
    pub age: Duration,
    /// The latest error while the mesh is unreachable.
    pub trouble: Option<String>,
    /// The reason why an existing cache file was not used.
    pub cache_refused: Option<String>,
    /// The error of the last write of the cache file, if it failed.
    pub cache_unwritten: Option<String>,
    /// The number of rejections of outdated tokens or lagging nodes.
    pub refused_older: u64,
}

/// Options of a shard map.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The namespace to watch; all namespaces if absent.
    pub namespace: Option<String>,
    /// The cache file for the next process, if any. It is replaced by rename at most once a second, or once a minute
    /// while no shard changes.
    pub cache: Option<PathBuf>,
}

/// A map from keys to the peers that serve them. Cheap to clone; dropping the last clone ends the watch.
///
/// ```no_run
/// # extern crate meshkit_api_client as api_client;
/// # async fn example(client: api_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use api_client::shards::{Options, ShardMap};
///
/// let map = ShardMap::start(&client, Options { namespace: Some("orders".into()), ..Options::default() }).await;
/// map.wait(Duration::from_secs(10)).await?;
/// let located = map.locate("orders", b"customer-17")?;
/// println!("shard {} is served by {:?} under {}", located.shard(), located.owner(), located.token());
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct ShardMap {
    handle: Arc<MapHandle>,
}

impl ShardMap {
    /// Starts a map from the cache file, if that is intact, and updates it as soon as a node is reachable. The
    /// credential needs `mesh.observe`.
    pub async fn start(client: &Client, options: Options) -> Self {
        Self {
            handle: MapHandle::start(client.with_role(Role::Router), options).await,
        }
    }

    /// Creates a static map, for simulations and tests. Each namespace has exactly the given shards.
    pub fn fixed(revision: u64, shards: Vec<v1::Shard>) -> Self {
        let mut view = View::default();
        view.apply_update(Update::Whole { revision, shards });
        view.infer_counts();
        Self {
            handle: MapHandle::fixed(view),
        }
    }

    /// Returns the shard and owner of a key, from the current map. Makes no call and never waits.
    ///
    /// # Errors
    /// A [`Miss`] if the map lacks the namespace, its shard count or the shard.
    pub fn locate(&self, namespace: &str, key: &[u8]) -> std::result::Result<Located, Miss> {
        self.handle.view().locate(namespace, key)
    }

    /// Returns one shard by its number.
    ///
    /// # Errors
    /// As [`ShardMap::locate`].
    pub fn shard(&self, namespace: &str, shard: u32) -> std::result::Result<Located, Miss> {
        self.handle.view().shard(namespace, shard)
    }

    /// Returns the map's revision and all of its shards, in order of namespace and number.
    pub fn shards(&self) -> (u64, Vec<Arc<Cell>>) {
        let view = self.handle.view();
        (view.revision(), view.cells())
    }

    /// Returns the shards of an elastic namespace at one revision, in order of hash. Empty for any other namespace.
    pub fn ranges(&self, namespace: &str) -> Vec<Located> {
        self.handle.view().ranges(namespace)
    }

    /// Returns the map's freshness and health.
    pub fn standing(&self) -> Standing {
        self.handle.standing()
    }

    /// Waits until the mesh has confirmed a complete map.
    ///
    /// # Errors
    /// `deadline_exceeded` after `within`, with the latest error.
    pub async fn wait(&self, within: Duration) -> Result<()> {
        self.handle.wait(0, Instant::now() + within).await
    }

    /// Waits until the map is complete up to a revision.
    ///
    /// # Errors
    /// As [`ShardMap::wait`].
    pub async fn reach(&self, revision: u64, within: Duration) -> Result<()> {
        self.handle.wait(revision, Instant::now() + within).await
    }

    /// Returns true if a node has recently confirmed that the map is complete.
    pub(crate) fn is_current(&self) -> bool {
        self.handle.shared.freshness.is_current()
    }

    /// See [`Router::stuck`](crate::Router::stuck).
    pub(crate) fn stuck(&self) -> Option<String> {
        self.handle.stuck()
    }

    /// See [`Router::client`](crate::Router::client).
    pub(crate) fn client(&self) -> Option<Client> {
        self.handle.client.clone()
    }

    /// Follows the mesh together with the peer of `service` that has this client.
    pub(crate) fn follow_with(&self, peer: &Client, service: &str) {
        self.handle.follow_with(peer, service);
    }

    /// Calls `check` now and after every change, until it returns a value. The caller sets the deadline.
    pub(crate) async fn wait_for<T>(&self, check: impl Fn() -> Option<T>) -> T {
        loop {
            let changed = self.handle.shared.changed.notified();
            if let Some(value) = check() {
                return value;
            }
            changed.await;
        }
    }

    /// Waits until the map has every shard of a namespace, or the mesh refuses the credential.
    pub(crate) async fn wait_complete(&self, namespace: &str) -> Result<()> {
        self.wait_for(|| match self.handle.view().is_complete(namespace) {
            true => Some(Ok(())),
            false => self.handle.shared.status.lock().refusal.clone().map(Err),
        })
        .await
    }

    /// Ends the watch, and writes the cache file a last time.
    pub async fn close(self) {
        self.handle.close().await;
    }
}

#[cfg(test)]
mod tests;
