//! SDK peers that were configured with region 0 only and hold only `mesh.peer`. Records every start and stop of a shard.

use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use api_client::{
    Peer,
    peer::{ClientWire, Duty, ShardKey, Why},
    shards::Token,
};
use harness::{
    Regions, SOON,
    api::{clients::client, credentials::own_shards_token, wire::runtime},
    ownership::{IgnoresLease, OwnershipChecker},
    wait_until,
};
use tokio::task::JoinSet;

use super::operator::run;

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

const PEERS: [&str; 2] = ["edge-1", "edge-2"];
const SHARDS: usize = 8;

pub struct RegionPeers {
    log: Arc<ShardLog>,
    _peers: JoinSet<()>,
}

#[derive(Default)]
struct ShardLog {
    serving: Mutex<BTreeMap<u32, Token>>,
    stops: AtomicUsize,
    checker: OwnershipChecker,
}

struct LoggingDuty {
    peer: Arc<str>,
    log: Arc<ShardLog>,
}

impl RegionPeers {
    pub fn start(regions: &Regions) -> Self {
        let log = Arc::<ShardLog>::default();
        let mut peers = JoinSet::new();
        for id in PEERS {
            run(
                regions,
                0,
                &format!("peers register {id} --endpoint 127.0.0.1:1 --label tier=edge"),
            );
            let token = own_shards_token(regions.region(0), id).into();
            let client = client(regions.region(0), "read").with_token(&token).unwrap();
            let wire = Arc::new(ClientWire::new(client));
            let (peer, log) = (id.into(), Arc::clone(&log));
            let peer = Peer::over(wire, id, Arc::new(LoggingDuty { peer, log }));
            peers.spawn_on(peer.run(std::future::pending()), runtime().handle());
        }
        // A shard that the rebalancer moves would count as stopped.
        run(regions, 0, "config set rebalance.mode=off rebalance.newcomers=off");
        run(
            regions,
            0,
            &format!("namespaces create orders --shards {SHARDS} --selector tier=edge --wait"),
        );
        let fleet = Self { log, _peers: peers };
        fleet.wait_until_serving_above(0);
        fleet
    }

    /// Waits until every shard is served above a mesh epoch. Fails if a shard had two servers or its token went back.
    pub fn wait_until_serving_above(&self, epoch: u64) {
        wait_until(2 * SOON, "all shards to be served", || {
            let serving = self.log.serving.lock().unwrap();
            serving.values().filter(|token| token.mesh_epoch > epoch).count() == SHARDS
        })
        .unwrap();
        assert_eq!(self.log.checker.observations().told, []);
    }

    pub fn stops(&self) -> usize {
        self.log.stops.load(Ordering::SeqCst)
    }
}

impl Duty for LoggingDuty {
    fn prepare(&self, _: &ShardKey) -> BoxFuture<Result<(), String>> {
        Box::pin(async { Ok(()) })
    }

    fn abandon(&self, _: &ShardKey) {}

    fn start(&self, shard: &ShardKey, token: Token) {
        let probe = Arc::new(IgnoresLease(token));
        self.log.checker.record_start(&self.peer, shard, token, probe);
        self.log.serving.lock().unwrap().insert(shard.shard, token);
    }

    fn stop(&self, shard: &ShardKey, _: Token, _: Why) -> BoxFuture<()> {
        self.log.checker.record_stop(&self.peer, shard);
        self.log.serving.lock().unwrap().remove(&shard.shard);
        self.log.stops.fetch_add(1, Ordering::SeqCst);
        Box::pin(async {})
    }
}
