//! Members and routers of the Rust SDK.
//!
//! The members have no `Duty`, because each of its calls starts a thread. One task samples their leases and shards.

use std::{
    collections::{HashMap, HashSet},
    path::PathBuf,
    sync::{
        Arc, Mutex, OnceLock, PoisonError, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use api_client::{
    Builder, Client, Context, Peer, Router,
    context::{Environment, Flags},
    peer::{self, Report, Serving},
    shards::shard_of,
};
use futures::{FutureExt as _, future::BoxFuture};
use tokio::time::{Instant, sleep};

use super::Clients;
use crate::{
    Result,
    fleet::terms::{PATIENCE, ROUTED_MEMBERS, SHARDS_PER_MEMBER, Tally, member_name, namespace},
    service::call_error,
};

/// The interval between two checks of all leases.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// Every so many samples also look for shards with two owners, which costs more.
const SAMPLES_PER_OVERLAP_CHECK: usize = 10;

pub(crate) struct MeshClients {
    context: Context,
    service: String,
    lease: Option<Duration>,
    run_dir: Option<PathBuf>,
    /// The running members, oldest first. All members of a large service are in one process.
    sampled: Arc<Mutex<Vec<SampledMember>>>,
    /// One key of each shard of the routed service.
    keys: Arc<[String]>,
}

#[derive(Default)]
pub(crate) struct Counters {
    heartbeats: AtomicU64,
    expired_leases: AtomicU64,
    overlaps: AtomicU64,
}

struct SampledMember {
    serving: Serving,
    counters: Weak<Counters>,
    /// The end of its lease at the last look, if it had one.
    lease_until: Option<Instant>,
}

/// Counts lost leases and shards with two owners. The members run on the same thread, so a sample sees one instant.
async fn sample(members: Arc<Mutex<Vec<SampledMember>>>) {
    for round in (0..SAMPLES_PER_OVERLAP_CHECK).cycle() {
        sleep(SAMPLE_INTERVAL).await;
        let (now, mut served) = (Instant::now(), HashSet::new());
        let mut members = members.lock().unwrap_or_else(PoisonError::into_inner);
        members.retain_mut(|member| {
            if round > 0 && member.lease_until.is_some_and(|until| until > now) {
                return true;
            }
            let until = member.serving.until().filter(|until| *until > now);
            let has_expired = std::mem::replace(&mut member.lease_until, until).is_some() && until.is_none();
            let Some(counters) = member.counters.upgrade() else {
                return false;
            };
            counters.expired_leases.fetch_add(has_expired.into(), Relaxed);
            if round == 0 {
                for shard in member.serving.tokens().into_keys() {
                    counters.overlaps.fetch_add(u64::from(!served.insert(shard)), Relaxed);
                }
            }
            true
        });
    }
}

impl MeshClients {
    /// Reads the context from the environment. Members keep an exit proof only if there is a `run_dir`.
    pub fn new(service: &str, lease_s: Option<u64>, run_dir: Option<PathBuf>) -> Result<Self> {
        let context = Context::load(&Flags::default(), &Environment::from_process());
        let shards = (ROUTED_MEMBERS * SHARDS_PER_MEMBER) as u32;
        let keys = (0..shards * 20).map(|number| format!("key-{number}"));
        let keys: HashMap<u32, String> = keys.map(|key| (shard_of(key.as_bytes(), shards), key)).collect();
        let sampled = Arc::default();
        tokio::spawn(sample(Arc::clone(&sampled)));
        Ok(Self {
            context: context.map_err(call_error("reading the context"))?,
            service: service.to_owned(),
            lease: lease_s.map(Duration::from_secs),
            run_dir,
            sampled,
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
        let beats = Arc::clone(&counters);
        let serving = Arc::new(OnceLock::<Serving>::new());
        let requests = Arc::clone(&serving);
        let mut join = Peer::join(&self.service, format!("127.0.0.1:{}", 10_000 + number))
            .client(self.client()?)
            .name(member_name(&self.service, number))
            .timeout(PATIENCE)
            .reports(move || {
                beats.heartbeats.fetch_add(1, Relaxed);
                // The counts of a real service rise with every heartbeat, and the leader sums them.
                if let Some(requests) = requests.get() {
                    requests.count_request(Duration::from_millis(2), false);
                }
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
        serving.set(member.serving()).ok();
        let mut sampled = self.sampled.lock().unwrap_or_else(PoisonError::into_inner);
        sampled.push(SampledMember {
            serving: member.serving(),
            counters: Arc::downgrade(&counters),
            lease_until: None,
        });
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
        // A member that leaves gives its lease up, which must not count as an expiry.
        let tally = Self::tally(&member);
        member.0.stop().await.map_err(call_error("stopping a member"))?;
        Ok(Tally { shards: 0, ..tally })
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
