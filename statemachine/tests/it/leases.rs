//! The lease that a namespace declares.

use statemachine::{
    Command, CreateNamespaceWithRules, SetNamespaceRules, presence::Terms, preview, record::Approvers, requests::Rules,
};

use crate::{
    joining::{create, join, refusal, run, set},
    request_rules::{create_with, declare, keys},
    shards::orders,
    world::{World, peer_id},
};

pub fn create_with_lease(lease_ms: u64) -> CreateNamespaceWithRules {
    CreateNamespaceWithRules {
        lease_ms: Some(lease_ms),
        ..create_with(Rules::default())
    }
}

pub fn set_lease(lease_ms: u64) -> SetNamespaceRules {
    SetNamespaceRules {
        requests: None,
        lease_ms: Some(lease_ms),
        ..declare(Rules::default())
    }
}

fn lease_of_peer_ms(world: &World) -> u64 {
    let mesh = &world.state.mesh;
    Terms::of_peer(mesh, mesh.peer(&peer_id(0)).unwrap()).lease_ms
}

#[test]
fn lease_and_request_rules_change_independently_and_survive_a_reload() {
    let mut world = World::at_level(6);
    run(&mut world, create_with_lease(60_000));
    run(&mut world, declare(keys("path:1")));
    assert_eq!(world.state.mesh.namespace(&orders()).unwrap().lease_ms(), Some(60_000));

    assert_eq!(run(&mut world, set_lease(60_000)), 0, "the same lease changes nothing");
    for (given_ms, expected_ms) in [(3_000, Some(3_000)), (0, None)] {
        run(&mut world, set_lease(given_ms));
        let reloaded = world.reload();
        let namespace = reloaded.mesh.namespace(&orders()).unwrap();
        assert_eq!(namespace.lease_ms(), expected_ms);
        assert_eq!(namespace.requests.rules, keys("path:1"));
        assert_eq!(
            reloaded.mesh.last_lease_change(),
            Some(world.state.mesh.position().revision)
        );
    }
}

#[test]
fn peer_gets_the_shortest_lease_of_its_services_namespaces() {
    let mut world = World::at_level(6);
    run(&mut world, create_with_lease(60_000));
    run(&mut world, join(0, 1));
    assert_eq!(lease_of_peer_ms(&world), 60_000);

    let mut sibling = create(2, 0);
    sibling.create.id = "carts".parse().unwrap();
    run(&mut world, sibling);
    assert_eq!(lease_of_peer_ms(&world), 10_000);
    run(&mut world, set_lease(3_000));
    assert_eq!(lease_of_peer_ms(&world), 3_000);
}

#[test]
fn lease_needs_a_service_a_valid_length_and_feature_level_6() {
    let mut world = World::at_level(6);
    for lease_ms in [999, 60_001] {
        assert_eq!(refusal(&mut world, create_with_lease(lease_ms)), "invalid_argument");
    }
    let mut without_service = create_with_lease(60_000);
    without_service.create.service = None;
    assert_eq!(refusal(&mut world, without_service), "invalid_argument");

    let mut world = World::at_level(5);
    run(&mut world, create(2, 0));
    assert_eq!(refusal(&mut world, set_lease(60_000)), "feature_level_too_low");
}

#[test]
fn shorter_lease_needs_the_approvals_of_a_forced_drain() {
    let mut world = World::at_level(6);
    run(&mut world, create_with_lease(30_000));
    set(&mut world, "approvals.peers.drain_forced", 2);
    let approvers = |command: Command| preview(&world.state, &world.proposal(command)).approvers;

    for (lease_ms, expected) in [(60_000, Approvers::None), (3_000, Approvers::Admin)] {
        let mut sibling = create_with_lease(lease_ms);
        sibling.create.create.id = "carts".parse().unwrap();
        assert_eq!(approvers(sibling.into()), expected);
        assert_eq!(approvers(set_lease(lease_ms).into()), expected);
    }
    assert_eq!(approvers(set_lease(0).into()), Approvers::Admin);
}
