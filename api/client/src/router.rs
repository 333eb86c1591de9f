//! Routes keys to the peers that own them.
//!
//! A [`Router`] follows the shard map of one namespace and looks keys up in memory. It keeps routing from its last map
//! while the control plane is unreachable. It does not connect to owners: the application brings its own protocol.

mod call;
mod connect;

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use tonic::Code;

pub use self::connect::RouterBuilder;
use crate::{
    Client, Error, Result, ShardMap,
    peer::Member,
    rng::scramble,
    shards::{HashRange, Located, Miss, Reader, Standing, Token},
};

/// Finds the owner of a key. Clones share one map, and dropping the last clone ends its watch.
#[derive(Clone)]
pub struct Router {
    map: ShardMap,
    namespace: Arc<str>,
    /// The number of choices among readers so far.
    choices: Arc<AtomicU64>,
}

impl Router {
    /// Creates a router on an existing map, such as a map of all namespaces or a [`ShardMap::fixed`] in a test.
    pub fn from_map(map: ShardMap, namespace: &str) -> Self {
        Self {
            map,
            namespace: namespace.into(),
            choices: Arc::default(),
        }
    }

    /// Returns the router's map.
    pub fn map(&self) -> &ShardMap {
        &self.map
    }

    /// Returns the route to the owner of `key`. It never waits for the mesh, and a hit takes no lock.
    ///
    /// # Errors
    /// `unavailable` (retryable) if the key's shard has no owner or is disabled. `not_found` if the namespace was deleted.
    pub fn owner(&self, key: impl AsRef<[u8]>) -> Result<Route> {
        // Read before the map, so that a later confirmation is never applied to an earlier map.
        let believed = self.believed();
        let namespace = &self.namespace;
        let reason = match self.map.locate(namespace, key.as_ref()) {
            Ok(located) if located.owner().is_some() => {
                return Ok(Route {
                    located,
                    believed,
                    reader: None,
                });
            }
            Ok(located) if located.cell().owner.is_some() => format!("shard {} is disabled", located.shard()),
            Ok(located) => format!("shard {} has no owner", located.shard()),
            // The map may have been dropped since `believed` was read.
            Err(Miss::Namespace) if !believed && !self.believed() => return Err(unknown_namespace(namespace)),
            Err(miss @ Miss::Namespace) => self.standing().trouble.unwrap_or_else(|| miss.to_string()),
            Err(miss) => miss.to_string(),
        };
        let detail = format!("cannot route a key of namespace {namespace:?}: {reason}");
        let hint = format!("check that a member runs, and see `mesh shards list --namespace {namespace}`");
        Err(Error::local("unavailable", Code::Unavailable, detail, hint).into_retryable())
    }

    /// Returns the route to a peer that serves reads of `key`: its owner or one of its readers, each with the same chance.
    ///
    /// # Errors
    /// As [`Router::owner`].
    pub fn reader(&self, key: impl AsRef<[u8]>) -> Result<Route> {
        let mut route = self.owner(key)?;
        let readers = route.readers().len() as u64;
        if readers > 0 {
            // The choice needs no entropy, so a simulation stays deterministic.
            let choice = scramble(self.choices.fetch_add(1, Ordering::Relaxed)) % (readers + 1);
            route.reader = (choice < readers).then_some(choice as usize);
        }
        Ok(route)
    }

    /// Returns true if the map may be out of date: its watch is broken, still catching up, or silent for 3 s.
    pub fn believed(&self) -> bool {
        !self.map.is_current()
    }

    /// Returns the reason why the router cannot follow a mesh that is there. A server should then report that it is not ready.
    ///
    /// That is the case once the map has been unconfirmed for 10 s, in which a peer's heartbeats were answered or the mesh
    /// refused the router's credential. A router is not stuck while the whole control plane is away. The call is cheap.
    pub fn stuck(&self) -> Option<String> {
        self.map.stuck()
    }

    /// Follows the mesh for as long as `member` does, which must have joined the same mesh.
    ///
    /// The router then uses the peer's secret if the mesh refuses its own credential, and the peer's heartbeats report it
    /// if it is [stuck](Router::stuck). That needs no call if both were made from one [`Client`], or from the default context.
    pub fn follow_with(&self, member: &Member) {
        if let Some(peer) = member.client() {
            self.map.follow_with(&peer, member.service());
        }
    }

    /// Returns the client with which the router follows the mesh; `None` for a [fixed](ShardMap::fixed) map.
    ///
    /// Use it to read or watch the router's namespace. It may send a peer's secret, which allows little else.
    pub fn client(&self) -> Option<Client> {
        self.map.client()
    }

    /// Returns the map's revision and age, and the latest errors of its watch and its cache file.
    pub fn standing(&self) -> Standing {
        self.map.standing()
    }

    /// Ends the watch for all clones, and writes the cache file a last time.
    pub async fn close(self) {
        self.map.close().await;
    }
}

impl fmt::Debug for Router {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Router")
            .field("namespace", &self.namespace)
            .finish_non_exhaustive()
    }
}

/// The owner of a key, or one of its readers, at the time of a lookup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    located: Located,
    believed: bool,
    /// The chosen reader's index; `None` for the owner.
    reader: Option<usize>,
}

impl Route {
    /// Returns the id of the peer to send the request to.
    pub fn peer(&self) -> &str {
        let owner = || self.located.owner().unwrap_or_default();
        self.reader().map_or_else(owner, Reader::id)
    }

    /// Returns that peer's endpoints as `host:port`, in order of preference.
    pub fn endpoints(&self) -> &[String] {
        self.reader().map_or(self.located.endpoints(), Reader::endpoints)
    }

    /// Returns true if the peer is a reader, whose data may be stale. False for the owner.
    pub fn is_reader(&self) -> bool {
        self.reader.is_some()
    }

    fn reader(&self) -> Option<&Reader> {
        self.readers().get(self.reader?)
    }

    /// Returns all readers of the key's shard.
    pub fn readers(&self) -> &[Reader] {
        self.located.readers()
    }

    /// Returns the route to the shard's owner, from the same lookup.
    #[must_use]
    pub fn to_owner(&self) -> Self {
        Self {
            reader: None,
            ..self.clone()
        }
    }

    /// Returns the key hashes of the key's shard, if its namespace is elastic.
    pub fn range(&self) -> Option<HashRange> {
        self.located.range()
    }

    /// Returns the number of the key's shard.
    pub fn shard(&self) -> u32 {
        self.located.shard()
    }

    /// Returns the shard's fencing token, which only its owner holds.
    pub fn token(&self) -> Token {
        self.located.token()
    }

    /// Returns true if the route comes from a map that may be out of date: see [`Router::believed`].
    pub fn believed(&self) -> bool {
        self.believed
    }
}

fn unknown_namespace(namespace: &str) -> Error {
    let detail = format!("cannot route keys: namespace {namespace:?} does not exist");
    let hint = format!("create it with `mesh namespaces create {namespace} --shards 64 --service {namespace}`");
    Error::local("not_found", Code::NotFound, detail, hint)
}
