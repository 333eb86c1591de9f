//! Lets a router follow the mesh for as long as a peer of its process does.
//!
//! A peer has two things that a router lacks: a secret that outlives the service's credential, and heartbeats that find
//! the leader and prove that the mesh is there. The peers and routers of one client are *companions*, and share both.
//! In return, each heartbeat reports a router that is stuck.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use secrecy::SecretString;
use tokio::time::Instant;

use super::{Client, Shared};
use crate::{
    Context, Endpoint, Result,
    context::{Environment, Flags},
    credentials::Header,
    responses::Responses,
    routing::Role,
};

/// A secret that lacked a scope is not sent again for this long, because the mesh audits each such refusal.
const SECRET_RETRY_DELAY: Duration = Duration::from_secs(30);

/// The companions that use the default context, with its endpoints.
static OF_DEFAULT_CONTEXT: Mutex<(Vec<Endpoint>, Weak<Companions>)> = Mutex::new((Vec::new(), Weak::new()));

/// A shard map, as its peer sees it.
pub(crate) trait Follower: Send + Sync {
    /// Returns the reason why the map cannot follow a mesh that is there.
    fn stuck(&self) -> Option<String>;
}

/// The facts that the peers and routers of one process share. It keeps none of them alive.
#[derive(Default)]
pub(crate) struct Companions {
    /// The service of each joined peer, and the client that has its secret.
    peers: Mutex<Vec<(String, Weak<Shared>)>>,
    maps: Mutex<Vec<Weak<dyn Follower>>>,
    pub(crate) heartbeats: Mutex<Responses>,
    /// The node that last served a peer's call to the leader. A redirect may have named it before any list of nodes did.
    pub(super) leader: Mutex<Option<Endpoint>>,
}

impl Companions {
    pub(crate) fn add_map(&self, map: Weak<dyn Follower>) {
        let mut maps = self.maps.lock();
        maps.retain(|known| known.strong_count() > 0 && !known.ptr_eq(&map));
        maps.push(map);
    }

    /// Returns the reason why one of the maps is stuck.
    pub(crate) fn stuck_map(&self) -> Option<String> {
        // A map takes other locks, so this one is released first.
        let maps = self.maps.lock().clone();
        maps.iter().find_map(|map| map.upgrade()?.stuck())
    }

    /// Returns the secret of the newest peer of `service`, or else of any peer: a namespace may have another name than
    /// its service.
    fn secret(&self, service: &str) -> Option<Header> {
        let peers = self.peers.lock();
        let running = peers.iter().filter(|(_, peer)| peer.strong_count() > 0);
        let (_, peer) = running.max_by_key(|(joined, _)| joined == service)?;
        peer.upgrade()?.token.clone()
    }
}

/// One client's tie to its companions, and a router's choice between its two credentials.
#[derive(Default)]
pub(super) struct Link {
    companions: Arc<Companions>,
    /// The service whose peer a router prefers.
    service: String,
    /// True from a refusal of the context's credential until a refusal of the secret.
    uses_secret: bool,
    /// The last time at which a node refused the secret for a missing scope.
    scope_missed_at: Option<Instant>,
}

impl Link {
    pub(super) fn to(companions: Arc<Companions>) -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Self {
            companions,
            ..Self::default()
        }))
    }

    fn usable_secret(&self) -> Option<Header> {
        if self.scope_missed_at.is_some_and(|at| at.elapsed() < SECRET_RETRY_DELAY) {
            return None;
        }
        self.companions.secret(&self.service)
    }
}

impl Client {
    /// Creates a client from the context file and the `MESH_*` variables. All such clients of a mesh are companions.
    pub(crate) fn of_default_context() -> Result<Self> {
        let client = Self::new(&Context::load(&Flags::default(), &Environment::from_process())?)?;

        let mut known = OF_DEFAULT_CONTEXT.lock();
        let (endpoints, companions) = &*known;
        // The environment may name another mesh by now, which must not get the secrets of the first.
        if endpoints == client.endpoints()
            && let Some(companions) = companions.upgrade()
        {
            client.shared.link.lock().companions = companions;
        }
        *known = (client.endpoints().to_vec(), Arc::downgrade(&client.companions()));
        Ok(client)
    }

    pub(crate) fn companions(&self) -> Arc<Companions> {
        self.shared.companions()
    }

    /// Returns the client of a peer that has joined `service`. Routers may use its secret until that client is dropped.
    pub(crate) fn for_joined_peer(&self, service: &str, secret: &SecretString) -> Result<Self> {
        let peer = self.with_token(secret)?;
        let companions = self.companions();
        peer.accompany(Arc::clone(&companions), service);

        let mut peers = companions.peers.lock();
        peers.retain(|(_, known)| known.strong_count() > 0);
        peers.push((service.to_owned(), Arc::downgrade(&peer.shared)));
        Ok(peer)
    }

    /// Makes this client one of `companions`. As a router's client, it prefers their peer of `service`.
    pub(crate) fn accompany(&self, companions: Arc<Companions>, service: &str) {
        let mut link = self.shared.link.lock();
        link.companions = companions;
        service.clone_into(&mut link.service);
    }
}

impl Shared {
    pub(super) fn companions(&self) -> Arc<Companions> {
        Arc::clone(&self.link.lock().companions)
    }

    /// Returns the peer's secret that a router sends in place of its own credential, if it has turned to one.
    pub(super) fn peer_secret(&self) -> Option<Header> {
        let link = self.link.lock();
        if link.uses_secret { link.usable_secret() } else { None }
    }

    /// Returns true if this is a router's client, and a peer's secret can stand in for its credential.
    pub(super) fn can_use_peer_secret(&self) -> bool {
        self.role == Some(Role::Router) && self.link.lock().usable_secret().is_some()
    }

    /// Makes a router whose own credential has failed send a peer's secret. Returns false if there is none.
    pub(super) fn turn_to_peer_secret(&self) -> bool {
        if !self.can_use_peer_secret() {
            return false;
        }
        self.link.lock().uses_secret = true;
        true
    }

    /// Makes a router send its own credential again, which may have been renewed meanwhile.
    pub(super) fn on_peer_secret_refused(&self, lacks_scope: bool) {
        let mut link = self.link.lock();
        link.uses_secret = false;
        if lacks_scope {
            link.scope_missed_at = Some(Instant::now());
        }
    }
}
