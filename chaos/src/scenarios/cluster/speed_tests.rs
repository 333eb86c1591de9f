//! The speed of a healthy cluster. Simulated time does not depend on free processor time.

use std::{sync::Arc, time::Duration};

use api_client::{CallOptions, Client, peer::ShardKey, watch::WatchPeers};
use fleet::{load::Traffic, ownership::OwnershipChecker, peer::SimulatedPeer};
use proto::v1;
use statemachine::{
    FEATURE_LEVEL, MeshState,
    record::{Health, PeerStatus},
};

use super::{
    TICK, World,
    topology::{SDK_HOST, Topology, host},
};
use crate::world::{
    clock,
    layout::{Region::East, peer_uri},
};

const SOON: Duration = Duration::from_secs(60);

/// Starts three nodes, and returns an operator's client.
fn start() -> (World, Client) {
    let mut world = World::start(1, Topology::SMALL, 0, TICK).unwrap();
    until(&mut world, "the set-up", |mesh| mesh.feature_level() == FEATURE_LEVEL);
    let operator = world.client(SDK_HOST, SDK_HOST.uri(), East).unwrap();
    (world, operator)
}

/// Advances time until the condition holds on every node.
fn until(world: &mut World, what: &str, holds: impl Fn(&MeshState) -> bool) {
    let holds = |node: &raft::Handle| holds(&node.view().state().mesh);
    let everywhere = |world: &World| world.machines.iter().all(|one| one.inspect(holds) == Some(true));
    world.run_until(SOON, what, everywhere).unwrap();
}

fn run<T: Send + 'static>(world: &mut World, calls: impl Future<Output = api_client::Result<T>> + Send + 'static) -> T {
    let task = world.clients.spawn(calls);
    world.join(task).unwrap().unwrap()
}

/// Registers a peer, and returns the revision.
async fn register(operator: Client, id: String) -> api_client::Result<u64> {
    let request = v1::RegisterPeerRequest {
        id,
        endpoints: vec!["peer:443".to_owned()],
        ..Default::default()
    };
    Ok(operator.register_peer(request).await?.message.changed_revision)
}

#[test]
fn drain_takes_less_than_30_s_for_a_hundred_shards() {
    const SHARDS: u32 = 300;
    let ((mut world, operator), ids) = (start(), ["drained", "second", "third"]);
    let key = |shard| ShardKey {
        namespace: "demo".into(),
        shard,
    };
    let checker = Arc::new(
        world
            .clients
            .enter(|| OwnershipChecker::new((0..SHARDS).map(key), SOON)),
    );
    let traffic = Arc::new(
        world
            .clients
            .enter(|| Traffic::new(None, ids.map(Into::into).into(), SHARDS)),
    );
    for id in ids {
        run(&mut world, register(operator.clone(), id.to_owned()));
        let client = world.client(SDK_HOST, peer_uri(id), East).unwrap();
        let (checker, traffic) = (Arc::clone(&checker), Arc::clone(&traffic));
        world.clients.spawn(async move {
            let mut peer = SimulatedPeer::new(id, client, checker, traffic);
            peer.start();
            std::future::pending::<()>().await;
        });
    }
    until(&mut world, "live peers", |mesh| {
        mesh.peers_after(None).all(|peer| peer.health == Health::Alive)
    });
    let request = v1::CreateNamespaceRequest {
        id: "demo".to_owned(),
        shards: SHARDS,
        ..Default::default()
    };
    let (owned, began) = run(&mut world, async move {
        operator.create_namespace(request).await?;
        while checker.serving().len() < SHARDS as usize {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let owned = checker.serving().values().filter(|peer| ***peer == *ids[0]).count();
        let request = v1::DrainPeerRequest {
            id: ids[0].to_owned(),
            ..Default::default()
        };
        let began = clock::now();
        operator.drain_peer(request).await?;
        Ok((u32::try_from(owned).unwrap(), began))
    });
    until(&mut world, "the drain", |mesh| {
        mesh.peers_after(None).any(|peer| peer.status == PeerStatus::Drained)
    });
    let took = clock::now().saturating_sub(began);
    assert!(
        (80..=120).contains(&owned) && took < Duration::from_secs(30) * owned / 100,
        "{owned} shards took {took:?}"
    );
}

#[test]
fn changes_reach_a_watcher_at_a_follower_at_once() {
    let (mut world, operator) = start();
    let leader = world.leading_node().unwrap();
    let follower = world.members().into_iter().find(|node| *node != leader).unwrap();
    let options = CallOptions {
        only: Some(host(follower).endpoint().unwrap()),
        stay: true,
        ..CallOptions::default()
    };
    let mut delays = run(&mut world, async move {
        let request = v1::WatchPeersRequest::default();
        let (mut watch, mut delays) = (operator.open::<WatchPeers>(request, options).await?, Vec::new());
        for number in 0..40 {
            let revision = register(operator.clone(), format!("peer-{number}")).await?;
            let acknowledged = clock::now();
            while watch.next().await?.unwrap().revision < revision {}
            delays.push(clock::now().saturating_sub(acknowledged));
        }
        Ok(delays)
    });
    delays.sort_unstable();
    // Two links lie between the leader and the watcher. The median leaves out the times of a slow disk.
    assert!(delays[20] <= 2 * Topology::SMALL.latency_max, "{delays:?}");
}
