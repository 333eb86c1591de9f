//! Leases of peers whose view is outdated, and waits for leases after `presence.lease` has changed.

use std::{
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};

use api_client::{
    Client, Peer,
    peer::{ClientWire, Duty, Serving, ShardKey, Why, Wire},
    shards::{Heard, Known, Token},
};
use harness::{
    Mesh, SOON,
    api::{
        clients::{client, wait},
        credentials::as_peer,
        nodes::{admin, agreed},
        records::register,
        wire::runtime,
    },
    operator::{restarts::stop_node, shell::run},
    presets::mesh_of_one,
    wait_for, wait_until,
};
use proto::v1::{
    AcknowledgeMoveRequest, HeartbeatRequest, HeartbeatResponse, JoinPeerRequest, WatchShardsRequest,
    shard::r#move::Step,
};
use serde_json::json;
use tokio::sync::{mpsc, watch};
use tokio_util::task::AbortOnDropHandle;

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Starts one node. Peer `a` owns both shards of `orders`.
fn start() -> Mesh {
    let mesh = mesh_of_one();
    run(&mesh, "config set rebalance.newcomers=off --yes");
    register(&mesh, "a");
    run(&mesh, "namespaces create orders --shards 2 --yes --wait");
    mesh
}

/// Sends a heartbeat of peer `a`. Returns its lease, or `None` if the call fails.
fn lease(sdk: &Client, seen_revision: u64) -> Option<Duration> {
    let request = HeartbeatRequest {
        id: "a".to_owned(),
        seen_revision,
        ..HeartbeatRequest::default()
    };
    Duration::try_from(wait(sdk.heartbeat(request)).ok()?.message.lease?).ok()
}

/// Sends heartbeats until one returns a lease. Returns the time until which the peer may serve.
fn wait_for_lease(sdk: &Client, seen_revision: u64) -> Instant {
    let end = || Some(Instant::now() + lease(sdk, seen_revision).filter(|lease| !lease.is_zero())?);
    wait_for(SOON, "a lease", end).unwrap()
}

/// A transport whose watches deliver nothing while `is_stuck` is set. Heartbeats still pass.
struct StuckWire {
    wire: ClientWire,
    is_stuck: watch::Receiver<bool>,
}

impl Wire for StuckWire {
    fn heartbeat(&self, request: HeartbeatRequest) -> BoxFuture<Result<HeartbeatResponse, api_client::Error>> {
        self.wire.heartbeat(request)
    }

    fn acknowledge(&self, request: AcknowledgeMoveRequest) -> BoxFuture<Result<(), api_client::Error>> {
        self.wire.acknowledge(request)
    }

    fn follow(&self, request: WatchShardsRequest, known: Known) -> mpsc::Receiver<Heard> {
        let (mut events, mut is_stuck) = (self.wire.follow(request, known), self.is_stuck.clone());
        let (sender, passed) = mpsc::channel(1);
        tokio::spawn(async move {
            while let Some(event) = events.recv().await {
                let is_open = is_stuck.wait_for(|is_stuck| !is_stuck).await.is_ok();
                if !is_open || sender.send(event).await.is_err() {
                    return;
                }
            }
        });
        passed
    }
}

struct NoWork;

impl Duty for NoWork {
    fn prepare(&self, _: &ShardKey) -> BoxFuture<Result<(), String>> {
        Box::pin(async { Ok(()) })
    }

    fn abandon(&self, _: &ShardKey) {}

    fn start(&self, _: &ShardKey, _: Token) {}

    fn stop(&self, _: &ShardKey, _: Token, _: Why) -> BoxFuture<()> {
        Box::pin(async {})
    }
}

/// A running peer of the Rust SDK.
struct Process {
    serving: Serving,
    is_stuck: watch::Sender<bool>,
    _task: AbortOnDropHandle<()>,
}

impl Process {
    fn start(mesh: &Mesh, id: &str) -> Self {
        let is_stuck = watch::Sender::new(false);
        let wire = StuckWire {
            wire: ClientWire::new(as_peer(mesh, id)),
            is_stuck: is_stuck.subscribe(),
        };
        let peer = Peer::over(Arc::new(wire), id, Arc::new(NoWork));
        Self {
            serving: peer.serving(),
            is_stuck,
            _task: AbortOnDropHandle::new(runtime().spawn(peer.run(std::future::pending()))),
        }
    }

    fn wait_for_shards(&self, count: usize) {
        wait_until(SOON, &format!("{count} served shards"), || {
            self.serving.tokens().len() == count
        })
        .unwrap();
    }
}

#[test]
fn peer_with_a_stuck_watch_stops_before_its_namespace_is_created_again() {
    let mesh = start();
    let old = Process::start(&mesh, "a");
    old.wait_for_shards(2);
    register(&mesh, "b");
    let new = Process::start(&mesh, "b");
    run(&mesh, "peers cordon a --yes");

    old.is_stuck.send_replace(true);
    run(&mesh, "shards disable orders/0 --yes");
    run(&mesh, "shards disable orders/1 --yes");
    assert_eq!(old.serving.tokens().len(), 2, "the watch is not stuck");
    run(&mesh, "namespaces delete orders --yes --wait");
    assert_eq!(
        old.serving.tokens().len(),
        0,
        "the name is free while its shards are served"
    );
    run(&mesh, "namespaces create orders --shards 2 --yes --wait");
    new.wait_for_shards(2);
    assert_eq!(old.serving.tokens().len(), 0);
    let is_suspected = || admin(&mesh).call("GetPeer", json!({ "id": "a" })).ok().json["health"] != "ALIVE";
    wait_until(SOON, "a peer that counts as silent", is_suspected).unwrap();

    old.is_stuck.send_replace(false);
    wait_until(SOON, "a live peer", || !is_suspected()).unwrap();
}

#[test]
fn restarted_leader_renews_no_lease_for_a_view_that_lacks_an_earlier_loss() {
    let mut mesh = start();
    run(&mesh, "config set presence.lease=2s --yes");
    let (sdk, before) = (as_peer(&mesh, "a"), agreed(&mesh).0);
    wait_for_lease(&sdk, before);
    run(&mesh, "shards disable orders/0 --yes");
    stop_node(&mut mesh, 1);
    mesh.restart(1).unwrap();

    let current = agreed(&mesh).0;
    wait_for_lease(&sdk, current);
    let is_refused = || lease(&sdk, before) == Some(Duration::ZERO);
    wait_until(SOON, "no lease for the old view", is_refused).unwrap();
    wait_for_lease(&sdk, current);
}

#[test]
fn deletion_waits_for_a_lease_from_before_the_setting_was_lowered() {
    let mesh = start();
    let end = wait_for_lease(&as_peer(&mesh, "a"), agreed(&mesh).0);
    let output = run(&mesh, "config set presence.lease=1s presence.drift=100ms --yes");
    run(&mesh, "namespaces delete orders --force --confirm orders --yes --wait");
    let left = end.saturating_duration_since(Instant::now());
    assert!(left.is_zero(), "the name is free {left:?} before the lease ends");
    assert!(
        output.contains("the lease of 1 s takes full effect in 2 min"),
        "{output}"
    );

    let raised = admin(&mesh).call("PatchConfig", json!({ "settings": { "presence.lease": "20s" } }));
    let change = &raised.ok().json["leaseChange"];
    assert_eq!(change["takesEffectAfter"], "0s");
    assert_eq!(
        change["notes"][0],
        "the lease of 20 s takes effect at each peer's next heartbeat"
    );
}

#[test]
fn secret_of_another_service_cannot_acknowledge_a_move() {
    let mesh = start();
    run(
        &mesh,
        "namespaces create bills --shards 1 --service billing --yes --wait",
    );
    let sdk = client(&mesh, "admin");
    let join = JoinPeerRequest {
        service: "billing".to_owned(),
        endpoints: vec!["127.0.0.1:1".to_owned()],
        nonce: [1; 32].into(),
        ..JoinPeerRequest::default()
    };
    let stranger = sdk.with_token(&wait(sdk.join_peer(join)).unwrap().message.secret.into());
    let request = AcknowledgeMoveRequest {
        namespace: "orders".to_owned(),
        step: Step::Stopping.into(),
        token: Some(Default::default()),
        ..AcknowledgeMoveRequest::default()
    };
    let error = wait(stranger.unwrap().acknowledge_move(request)).unwrap_err();
    assert_eq!(error.code(), "scope_missing", "{error}");
}
