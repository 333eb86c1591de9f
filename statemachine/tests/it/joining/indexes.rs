//! The indexes of peers give the same results as a scan of all peers.

use std::collections::BTreeMap;

use proptest::prelude::*;
use statemachine::{
    DeregisterPeer, DrainPeer, ForgetPeers, MeshState, PeerId, ReportCrash, ServiceId,
    plan::shards::{PlacementPeers, PlacementStatus, placement_status},
    presence::{HealthFeed, ReplicatedHealth},
};

use super::*;

/// Enough peers for a tree of three levels, in which a comparison of two states skips shared nodes.
const PEERS: u8 = 250;

type Mirror = BTreeMap<PeerId, (Option<ServiceId>, ReplicatedHealth)>;

fn add(peer: u8, has_registered: bool) -> Command {
    match peer % 5 {
        0 if has_registered => register(peer),
        1 | 2 => join_service(peer, "carts").into(),
        _ => join(peer, 1).into(),
    }
}

fn act(world: &mut World, action: u8, number: u8, has_registered: bool) {
    let id = peer_id(number);
    let health = world.state.mesh.peer(&id).map_or(Health::Unknown, |peer| peer.health);
    let command = match action {
        0..3 => add(number, has_registered),
        3..6 => observe(&id, health, Health::Alive),
        6..9 => observe(&id, health, Health::Suspect),
        9 => observe(&id, health, Health::Dead),
        10 => leave(number, 1).into(),
        11 => {
            let (leave, keep_for_ms) = (leave(number, 1), 5_000);
            ReportCrash { leave, keep_for_ms }.into()
        }
        12 => DrainPeer { id }.into(),
        13 => DeregisterPeer { id }.into(),
        14 => ForgetPeers {}.into(),
        15 => return set(world, "presence.suspect_after", 1_000 + u64::from(number) * 20),
        _ => return repair(world),
    };
    _ = world.run(command);
}

fn check_indexes(mesh: &MeshState) {
    let peers = || mesh.peers_after(None);
    let must_evacuate = |peer: &Peer| placement_status(peer) == PlacementStatus::MustEvacuate;
    let holds = |id: &PeerId| {
        let mut shards = mesh.shards_after(None);
        shards.any(|shard| shard.owner.as_ref() == Some(id) || shard.replicas.contains(id))
    };
    let evacuating = peers().filter(|peer| must_evacuate(peer) && holds(&peer.id));
    assert!(evacuating.map(|peer| &peer.id).eq(mesh.peers_to_evacuate()));
    for namespace in mesh.namespaces_after(None) {
        let members = peers().filter(|peer| namespace.allows_service_of(peer) && !must_evacuate(peer));
        let members: Vec<PeerId> = members.map(|peer| peer.id.clone()).collect();
        assert_eq!(PlacementPeers::of(mesh, namespace).ids, members);
    }
}

fn check_feed(feed: &mut HealthFeed, mirror: &mut Mirror, mesh: &MeshState) {
    let owned = |(id, service, stored): (&PeerId, Option<&ServiceId>, ReplicatedHealth)| {
        (id.clone(), (service.cloned(), stored))
    };
    let changes = feed.advance(mesh);
    mirror.retain(|id, _| !changes.removed.contains(id));
    mirror.extend(changes.changed.into_iter().map(owned));
    assert_eq!(*mirror, ReplicatedHealth::all(mesh).map(owned).collect::<Mirror>());
    assert!(
        feed.advance(mesh).changed.is_empty(),
        "an unchanged state names no peer"
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn indexes_and_health_feed_equal_a_scan(
        has_registered: bool,
        steps in prop::collection::vec((0..18_u8, 0..PEERS, 0..3_u8), 400),
    ) {
        let world = &mut shop(96, 1);
        create_carts(world);
        set(world, "join.forget_after", 1_000);
        for number in 0..PEERS {
            act(world, 0, number, has_registered);
            act(world, 3, number, has_registered);
        }
        let (mut feed, mut mirror) = (HealthFeed::default(), Mirror::new());
        for (action, number, pause) in steps {
            world.now_ms += 700;
            act(world, action, number, has_registered);
            if pause == 0 {
                check_indexes(&world.state.mesh);
                check_feed(&mut feed, &mut mirror, &world.state.mesh);
            }
        }
        world.state.mesh.scrub_memory(&mut |_| true).unwrap();
        check_indexes(&world.reload().mesh);
    }
}
