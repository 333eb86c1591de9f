//! Tests that refused connections get the right code and have no effect.

use std::time::Duration;

use meshkit_raft::env::{Clock, IdentityStatus, PeerIdentity, Purpose, Target};
use meshkit_raft::testing::{Network, SystemClock, config, endpoint, identity};
use meshkit_raft::{Handle, RefusalCode};
use statemachine::NodeId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::world::{World, register, until};

/// Dials node 1 as `uri`, sends garbage, and reads until the node closes.
async fn knock(network: &Network, uri: Option<&str>) -> Vec<u8> {
    let target = Target {
        node: None,
        address: endpoint(1).raft,
        purpose: Purpose::Raft,
    };
    let (mut stream, _) = network.dialer(uri).dial(&target).await.unwrap();
    stream
        .write_all(&[0, 0, 0, 12, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0])
        .await
        .ok();
    let mut answer = Vec::new();
    tokio::time::timeout(Duration::from_secs(10), stream.read_to_end(&mut answer))
        .await
        .unwrap()
        .ok();
    answer
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strangers_are_refused_by_code_and_counted() {
    let world = World::start(1, config()).await;
    let node = &world.nodes[&1];
    let cases = [
        (None, RefusalCode::NoCertificate),
        (Some("spiffe://m1/client/alice"), RefusalCode::NotANode),
        (Some("spiffe://m1/peer/p1"), RefusalCode::NotANode),
        (Some("spiffe://m2/cluster/c1/node/2"), RefusalCode::ForeignMesh),
        (Some("spiffe://m1/cluster/c2/node/2"), RefusalCode::ForeignCluster),
    ];
    for (uri, code) in cases {
        let before = node.refusals().get(code);
        let answer = knock(&world.network, uri).await;
        assert!(!answer.is_empty(), "{code} is said");
        until("a counted refusal", || node.refusals().get(code) > before).await;
        assert_eq!(node.refusals().get(code), before + 1, "{uri:?}");
    }
    // With a node's certificate but an undecodable hello, the connection closes without a response.
    assert!(
        knock(&world.network, Some("spiffe://m1/cluster/c1/node/2"))
            .await
            .is_empty()
    );
    world.propose(register(1)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_anothers_certificate_is_refused() {
    let mut world = World::start(1, config()).await;
    // Node 3's process, with node 2's certificate.
    let liar = identity(2).uri_of(NodeId(2));
    world.disks.push(Default::default());
    world.disks.push(Default::default());
    let boot = meshkit_raft::Boot {
        identity: identity(3),
        config: config(),
        log: world.disks[2].log.open(),
        state: world.disks[2].state.open(),
        clock: std::sync::Arc::new(SystemClock::default()),
        dial: world.network.dialer(Some(&liar)),
        listen: world.network.listen(&endpoint(3).raft, &identity(3).uri_of(NodeId(3))),
        seed: 3,
        incarnation: Default::default(),
        pinned: None,
    };
    let three = meshkit_raft::start(boot).await.unwrap();
    let leader = world.leader().await;
    leader
        .add_learner(NodeId(3), endpoint(3), crate::world::soon())
        .await
        .unwrap();
    // It receives the log, because its listener has the right identity. Its own requests are refused.
    let deadline = tokio::time::Instant::now() + Duration::from_secs(2);
    let read = three.read(meshkit_raft::Consistency::Linearizable, deadline).await;
    assert!(read.is_err());
    let is_counted = || world.nodes[&1].refusals().get(RefusalCode::WrongNode) > 0;
    until("a counted refusal", is_counted).await;
    three.shutdown(Duration::from_secs(10)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_is_refused_by_everyone() {
    let world = World::start(3, config()).await;
    world.agree().await;
    let leader = world.leader().await;
    let gone = world.followers(&leader)[0].node();
    leader
        .remove_node(gone, "alice".into(), String::new(), false, crate::world::soon())
        .await
        .unwrap();
    let removed = world.nodes[&gone.0].clone();
    tokio::time::timeout(Duration::from_secs(20), removed.fatal())
        .await
        .unwrap();
    until("two counted refusals", || {
        let others = world.nodes.values().filter(|node| node.node() != gone);
        others
            .map(|node| node.refusals().get(RefusalCode::Removed))
            .sum::<u64>()
            >= 2
    })
    .await;
}

/// Starts node 2 as a learner of the one-node cluster of `world`.
async fn learner(world: &mut World) -> Handle {
    world.disks.push(Default::default());
    let uri = identity(2).uri_of(NodeId(2));
    let boot = meshkit_raft::Boot {
        identity: identity(2),
        config: config(),
        log: world.disks[1].log.open(),
        state: world.disks[1].state.open(),
        clock: std::sync::Arc::new(SystemClock::default()),
        dial: world.network.dialer(Some(&uri)),
        listen: world.network.listen(&endpoint(2).raft, &uri),
        seed: 2,
        incarnation: Default::default(),
        pinned: None,
    };
    let two = meshkit_raft::start(boot).await.unwrap();
    let leader = world.leader().await;
    leader
        .add_learner(NodeId(2), endpoint(2), crate::world::soon())
        .await
        .unwrap();
    two
}

async fn reads(node: &Handle) -> Result<(), meshkit_raft::Error> {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(5);
    node.read(meshkit_raft::Consistency::Linearizable, deadline)
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_of_an_untrusted_authority_are_replaced_and_nothing_fails() {
    let mut world = World::start(1, config()).await;
    let (one, two) = (identity(1).uri_of(NodeId(1)), identity(2).uri_of(NodeId(2)));
    let (withdraw, standing) = IdentityStatus::revocable();
    world.network.set_identity(PeerIdentity {
        status: standing,
        ..PeerIdentity::without_certificate(&*two)
    });
    let follower = learner(&mut world).await;
    reads(&follower).await.unwrap();
    let made = |world: &World| {
        let to_leader = world.network.dial_count(&two, &endpoint(1).raft);
        let by_leader = world.network.dial_count(&one, &endpoint(2).raft);
        (to_leader, by_leader)
    };
    let before = made(&world);

    // Node 2 has a certificate of the new authority, and the old one is dropped.
    world.network.set_identity(PeerIdentity::without_certificate(&*two));
    withdraw.revoke();
    let deadline = crate::world::soon();
    while made(&world).0 == before.0 || made(&world).1 == before.1 {
        assert!(
            tokio::time::Instant::now() < deadline,
            "the connections stayed: {before:?}"
        );
        world.propose(register(made(&world).0 as usize)).await;
        reads(&follower).await.unwrap();
    }
    follower.shutdown(Duration::from_secs(10)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_certificate_closes_its_connections() {
    let mut world = World::start(1, config()).await;
    let two = identity(2).uri_of(NodeId(2));
    let now_s = SystemClock::default().wall_ms() / 1000;
    world.network.set_identity(PeerIdentity {
        not_after_s: Some(now_s + 3),
        ..PeerIdentity::without_certificate(&*two)
    });
    let follower = learner(&mut world).await;
    reads(&follower).await.unwrap();
    let deadline = crate::world::soon();
    while world.nodes[&1].refusals().get(RefusalCode::Expired) == 0 {
        assert!(tokio::time::Instant::now() < deadline, "an expired node is still heard");
        reads(&follower).await.ok();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(SystemClock::default().wall_ms() / 1000 > now_s + 3, "refused too early");
    // New connections from node 2 are refused, and the leader rejects its certificate when dialling it.
    reads(&follower).await.unwrap_err();
    assert!(!knock(&world.network, Some(&two)).await.is_empty());
    follower.shutdown(Duration::from_secs(10)).await.unwrap();
}
