//! A sharded service of SDK peers in the test's process. The test sets each shard's load, and how many moves may finish.

use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::{Arc, Mutex},
};

use api_client::{
    Peer,
    peer::{ClientWire, Duty, ShardKey, Why, Wire},
    shards::{Heard, Known, Token},
};
use harness::{
    Mesh, SOON,
    api::{
        clients::{client, wait},
        credentials::as_peer,
        records::register,
        wire::runtime,
    },
    wait_until,
};
use proto::v1::{
    AcknowledgeMoveRequest, HeartbeatRequest, HeartbeatResponse, HotShard, ListPresenceRequest, ListShardsRequest,
    WatchShardsRequest, peer::Health,
};
use serde_json::Value;
use tokio::{
    sync::{Semaphore, mpsc},
    task::JoinSet,
};

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Owner and epoch of each shard.
pub type Owners = BTreeMap<u32, (String, u64)>;

const PEERS: usize = 6;
const SHARDS: usize = 96;
const UNLIMITED: usize = 1_000_000;

/// The namespace `orders` on the peers `edge-1` to `edge-6`.
pub struct Service {
    shared: Arc<Shared>,
    _peers: JoinSet<()>,
}

struct Shared {
    loads: Mutex<Vec<u64>>,
    servers: Mutex<BTreeMap<u32, String>>,
    overlaps: Mutex<Vec<String>>,
    /// Each `prepare` uses up one permit.
    moves: Semaphore,
}

impl Service {
    pub fn start(mesh: &Mesh) -> Self {
        let shared = Arc::new(Shared {
            loads: Mutex::new(vec![100; SHARDS]),
            servers: Mutex::default(),
            overlaps: Mutex::default(),
            moves: Semaphore::new(UNLIMITED),
        });
        let mut peers = JoinSet::new();
        for id in (1..=PEERS).map(|number| format!("edge-{number}")) {
            register(mesh, &id);
            let member = Arc::new(Member {
                id: id.clone(),
                wire: ClientWire::new(as_peer(mesh, &id)),
                shared: shared.clone(),
            });
            let peer = Peer::over(member.clone(), &id, member);
            peers.spawn_on(peer.run(std::future::pending()), runtime().handle());
        }
        let service = Self { shared, _peers: peers };
        service.wait_for_load_reports(mesh);
        run(
            mesh,
            "admin",
            &format!("namespaces create orders --shards {SHARDS} --wait"),
        );
        service.wait_for_load_reports(mesh);
        service
    }

    /// Makes every shard that a peer owns now three times as heavy as the others.
    pub fn heat(&self, mesh: &Mesh, peer: &str) {
        let loads = owners(mesh)
            .into_values()
            .map(|(owner, _)| if owner == peer { 300 } else { 100 });
        *self.shared.loads.lock().unwrap() = loads.collect();
        self.wait_for_load_reports(mesh);
    }

    /// Lets only so many more moves finish.
    pub fn allow_moves(&self, moves: usize) {
        self.shared.moves.forget_permits(UNLIMITED);
        self.shared.moves.add_permits(moves);
    }

    pub fn allow_all_moves(&self) {
        self.allow_moves(UNLIMITED);
    }

    /// Returns the load of the shards that a peer owns.
    pub fn load(&self, owners: &Owners, peer: &str) -> u64 {
        let loads = self.shared.loads.lock().unwrap();
        let owned = owners.iter().filter(|(_, (owner, _))| owner == peer);
        owned.map(|(shard, _)| loads[*shard as usize]).sum()
    }

    /// Waits until every peer is alive and has reported the load of the shards that it owns. Fails if a shard ever had two servers.
    pub fn wait_for_load_reports(&self, mesh: &Mesh) {
        let sdk = client(mesh, "read");
        wait_until(SOON, "current load reports of all peers", || {
            let owners = owners(mesh);
            wait(sdk.list_presence(ListPresenceRequest::default())).is_ok_and(|answer| {
                let mut peers = answer.message.items.iter();
                peers.all(|peer| peer.health() == Health::Alive && peer.load == self.load(&owners, &peer.peer))
            })
        })
        .unwrap();
        assert_eq!(*self.shared.overlaps.lock().unwrap(), [""; 0]);
    }
}

pub fn owners(mesh: &Mesh) -> Owners {
    let request = ListShardsRequest {
        limit: 1_000,
        ..ListShardsRequest::default()
    };
    let shards = wait(client(mesh, "read").list_shards(request)).unwrap().message.items;
    let entry = |shard: proto::v1::Shard| (shard.shard, (shard.owner, shard.token.unwrap().shard_epoch));
    shards.into_iter().map(entry).collect()
}

/// Returns the owners after the moves of a plan that are in this state: each shard at its target, one epoch later.
pub fn after(before: &Owners, plan: &Value, state: &str) -> Owners {
    let mut owners = before.clone();
    for planned in plan["moves"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|planned| planned["state"] == state)
    {
        let shard = u32::try_from(planned["shard"].as_u64().unwrap()).unwrap();
        let (owner, epoch) = owners.get_mut(&shard).unwrap();
        assert_eq!(planned["from"], *owner, "{planned}");
        (*owner, *epoch) = (planned["to"].as_str().unwrap().to_owned(), *epoch + 1);
    }
    owners
}

/// Runs `mesh` with arguments that are separated by spaces, and returns its JSON output.
#[track_caller]
pub fn run(mesh: &Mesh, who: &str, arguments: &str) -> Value {
    let output = mesh.mesh_as(who, arguments.split(' ').chain(["-o", "json"]));
    output.ok().unwrap().json().unwrap()
}

struct Member {
    id: String,
    wire: ClientWire,
    shared: Arc<Shared>,
}

impl Duty for Member {
    fn prepare(&self, _: &ShardKey) -> BoxFuture<Result<(), String>> {
        let shared = self.shared.clone();
        Box::pin(async move {
            shared.moves.acquire().await.unwrap().forget();
            Ok(())
        })
    }

    fn abandon(&self, _: &ShardKey) {}

    fn start(&self, shard: &ShardKey, _: Token) {
        if let Some(other) = self.shared.servers.lock().unwrap().insert(shard.shard, self.id.clone()) {
            let overlap = format!("{shard}: {other} and {}", self.id);
            self.shared.overlaps.lock().unwrap().push(overlap);
        }
    }

    fn stop(&self, shard: &ShardKey, _: Token, _: Why) -> BoxFuture<()> {
        self.shared.servers.lock().unwrap().remove(&shard.shard);
        Box::pin(async {})
    }
}

/// Puts exact figures into heartbeats, so that a plan's prediction can be compared with the result.
impl Wire for Member {
    fn heartbeat(&self, mut request: HeartbeatRequest) -> BoxFuture<api_client::Result<HeartbeatResponse>> {
        let (servers, loads) = (self.shared.servers.lock().unwrap(), self.shared.loads.lock().unwrap());
        let served = servers.iter().filter(|(_, server)| **server == self.id);
        let hot = served.map(|(shard, _)| HotShard {
            namespace: "orders".to_owned(),
            shard: *shard,
            load: loads[*shard as usize],
        });
        request.hottest = hot.collect();
        (request.capacity, request.load) = (10_000, request.hottest.iter().map(|hot| hot.load).sum());
        request.hottest.sort_by_key(|hot| std::cmp::Reverse(hot.load));
        request.hottest.truncate(16);
        self.wire.heartbeat(request)
    }

    fn acknowledge(&self, request: AcknowledgeMoveRequest) -> BoxFuture<api_client::Result<()>> {
        self.wire.acknowledge(request)
    }

    fn follow(&self, request: WatchShardsRequest, known: Known) -> mpsc::Receiver<Heard> {
        self.wire.follow(request, known)
    }
}
