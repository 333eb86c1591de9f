//! Members and routers of the Rust SDK.

use std::{
    collections::HashMap,
    path::PathBuf,
    sync::{
        Arc, Mutex, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use api_client::{
    Builder, Client, Context, Peer, Router,
    context::{Environment, Flags},
    peer::{self, Duty, Report, Serving, ShardKey, Why},
    shards::{Token, shard_of},
};
use futures::{FutureExt as _, future::BoxFuture};

use super::Clients;
use crate::{
    Result,
    fleet::terms::{PATIENCE, ROUTED_MEMBERS, SHARDS_PER_MEMBER, Tally, member_name, namespace},
    service::call_error,
};

/// The member that last started each shard. All members of a large service are in one process.
type LastOwners = Mutex<HashMap<ShardKey, Arc<Counters>>>;

pub(crate) struct MeshClients {
    context: Context,
    service: String,
    lease: Option<Duration>,
    run_dir: Option<PathBuf>,
    last_owners: Arc<LastOwners>,
    /// One key of each shard of the routed service.
    keys: Arc<[String]>,
}

#[derive(Default)]
pub(crate) struct Counters {
    serving: OnceLock<Serving>,
    heartbeats: AtomicU64,
    expired_leases: AtomicU64,
    /// True from the end of a lease until the next start, so that several shards count as one expiry.
    is_expired: AtomicBool,
    overlaps: AtomicU64,
}

/// A duty that only counts.
struct CountingDuty {
    counters: Arc<Counters>,
    last_owners: Arc<LastOwners>,
}

impl Duty for CountingDuty {
    fn prepare(&self, _: &ShardKey) -> BoxFuture<'static, std::result::Result<(), String>> {
        async { Ok(()) }.boxed()
    }

    fn abandon(&self, _: &ShardKey) {}

    fn start(&self, shard: &ShardKey, _: Token) {
        self.counters.is_expired.store(false, Relaxed);
        let mut last_owners = self.last_owners.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(previous) = last_owners.insert(shard.clone(), Arc::clone(&self.counters))
            && !Arc::ptr_eq(&previous, &self.counters)
            && previous
                .serving
                .get()
                .is_some_and(|serving| serving.claim(shard).is_some())
        {
            self.counters.overlaps.fetch_add(1, Relaxed);
        }
    }

    fn stop(&self, _: &ShardKey, _: Token, why: Why) -> BoxFuture<'static, ()> {
        if why == Why::Lease && !self.counters.is_expired.swap(true, Relaxed) {
            self.counters.expired_leases.fetch_add(1, Relaxed);
        }
        async {}.boxed()
    }
}

impl MeshClients {
    /// Reads the context from the environment. Members keep an exit proof only if there is a `run_dir`.
    pub fn new(service: &str, lease_s: Option<u64>, run_dir: Option<PathBuf>) -> Result<Self> {
        let context = Context::load(&Flags::default(), &Environment::from_process());
        let shards = (ROUTED_MEMBERS * SHARDS_PER_MEMBER) as u32;
        let keys = (0..shards * 20).map(|number| format!("key-{number}"));
        let keys: HashMap<u32, String> = keys.map(|key| (shard_of(key.as_bytes(), shards), key)).collect();
        Ok(Self {
            context: context.map_err(call_error("reading the context"))?,
            service: service.to_owned(),
            lease: lease_s.map(Duration::from_secs),
            run_dir,
            last_owners: Arc::default(),
            keys: keys.into_values().collect(),
        })
    }

    /// Returns a client that shares no connection, TLS session or routing file with any other.
    fn client(&self) -> Result<Client> {
        Builder::from_context(&self.context)
            .and_then(|builder| builder.routing_file(None).build())
            .map_err(call_error("creating a client"))
    }
}

impl Clients for MeshClients {
    type Member = (peer::Member, Arc<Counters>);
    type Router = (Router, Arc<[String]>);

    async fn join(&self, number: usize) -> Result<Self::Member> {
        let counters = Arc::new(Counters::default());
        let duty = CountingDuty {
            counters: Arc::clone(&counters),
            last_owners: Arc::clone(&self.last_owners),
        };
        let beats = Arc::clone(&counters);
        let mut join = Peer::join(&self.service, format!("127.0.0.1:{}", 10_000 + number))
            .client(self.client()?)
            .name(member_name(&self.service, number))
            .timeout(PATIENCE)
            .duty(Arc::new(duty))
            .reports(move || {
                beats.heartbeats.fetch_add(1, Relaxed);
                Report::default()
            });
        if let Some(lease) = self.lease {
            join = join.lease(lease);
        }
        let join = match &self.run_dir {
            Some(folder) => join.run_dir(folder),
            None => join.without_exit_proof(),
        };
        let member = join.await.map_err(call_error("joining"))?;
        counters.serving.get_or_init(|| member.serving());
        Ok((member, counters))
    }

    fn tally((member, counters): &Self::Member) -> Tally {
        Tally {
            // The namespace with the service's own name only lets members join.
            shards: member
                .shards()
                .keys()
                .filter(|shard| *shard.namespace != *member.service())
                .count() as u64,
            heartbeats: counters.heartbeats.load(Relaxed),
            expired_leases: counters.expired_leases.load(Relaxed),
            overlaps: counters.overlaps.load(Relaxed),
        }
    }

    async fn stop(member: Self::Member) -> Result<Tally> {
        member.0.stop().await.map_err(call_error("stopping a member"))?;
        Ok(Self::tally(&member))
    }

    async fn follow(&self, _: usize) -> Result<Self::Router> {
        let router = Router::connect(namespace(&self.service)).client(self.client()?);
        let router = router.timeout(PATIENCE).await.map_err(call_error("loading the map"))?;
        Ok((router, Arc::clone(&self.keys)))
    }

    fn expect_successors((router, keys): &Self::Router, victim: &str) -> Option<BoxFuture<'static, ()>> {
        let is_lost = |key: &&String| router.owner(key).is_ok_and(|route| route.peer() == victim);
        let lost: Vec<String> = keys.iter().filter(is_lost).cloned().collect();
        let (router, victim, has_shards) = (router.clone(), victim.to_owned(), !lost.is_empty());
        let wait = async move {
            for key in lost {
                loop {
                    match router.owner(&key).ok() {
                        Some(route) if route.peer() != victim => break,
                        route => router.route_changed(key.as_bytes(), route.as_ref()).await,
                    }
                }
            }
        };
        has_shards.then(|| wait.boxed())
    }
}
