//! In a namespace that declares no key rules, those of the live peers decide who may join or return.

use statemachine::{DeregisterPeer, ObservePeers, record::Health};

use super::{accepts_secret, health, join_with, keys, start_with, with_reads};
use crate::{
    joining::{create, leave, refusal, run, set_health, shop},
    world::{World, peer_id},
};

const DIFFER: &str = "request_rules_differ";

#[test]
fn join_that_contradicts_a_live_peer_is_refused_with_both_lists_and_that_peer() {
    let mut world = shop(2, 0);
    // It has sent no heartbeat yet, as if both joined at once.
    run(&mut world, join_with(0, 1, keys("path:2")));

    let rejection = world.run(join_with(1, 1, keys("path:1")).into()).unwrap_err();
    let expected = format!(
        "cannot join: the process has `--key path:1`, but live peer `{}` of namespace `orders` has `--key path:2`, \
         so a key would get two owners",
        peer_id(0)
    );
    assert_eq!(rejection.detail(), expected);

    for health in [Health::Alive, Health::Suspect] {
        set_health(&mut world, 0, health);
        assert_eq!(refusal(&mut world, join_with(1, 1, keys("path:1"))), DIFFER);
    }
    run(&mut world, leave(0, 1));
    run(&mut world, join_with(1, 1, keys("path:1")));
}

#[test]
fn deploy_may_append_a_key_rule_roll_that_back_and_change_the_reads() {
    let mut world = shop(2, 0);
    start_with(&mut world, 0, with_reads("path:2", "GET"));
    start_with(&mut world, 1, with_reads("path:2 header:a", "HEAD"));
    start_with(&mut world, 2, keys("path:2"));

    // It agrees with two of the three.
    assert_eq!(refusal(&mut world, join_with(3, 1, keys("path:2 header:b"))), DIFFER);
}

#[test]
fn only_peer_may_restart_under_its_name_with_other_keys() {
    let mut world = shop(2, 0);
    start_with(&mut world, 0, keys("path:2"));

    // A process waits after this refusal, until its predecessor's lease has ended.
    assert_eq!(refusal(&mut world, join_with(0, 2, keys("path:1"))), "name_in_use");
    set_health(&mut world, 0, Health::Dead);
    run(&mut world, join_with(0, 2, keys("path:1")));
}

#[test]
fn frozen_peer_does_not_return_beside_one_with_other_keys() {
    let mut world = shop(2, 0);
    start_with(&mut world, 0, keys("path:2"));
    set_health(&mut world, 0, Health::Dead);
    assert!(accepts_secret(&world, 0, 1));
    start_with(&mut world, 1, keys("path:1"));

    assert!(!accepts_secret(&world, 0, 1));
    set_health(&mut world, 0, Health::Alive);
    assert_eq!(health(&world, 0), Health::Dead);
    assert_eq!(refusal(&mut world, join_with(0, 1, keys("path:2"))), DIFFER);
    run(&mut world, DeregisterPeer { id: peer_id(0) });
    assert_eq!(refusal(&mut world, join_with(0, 1, keys("path:2"))), DIFFER);
}

#[test]
fn of_peers_that_return_at_once_only_those_that_agree_become_alive() {
    let mut world = shop(2, 0);
    for (peer, rules) in [(0, "path:2"), (1, "path:1"), (2, "path:2 header:a")] {
        start_with(&mut world, peer, keys(rules));
        set_health(&mut world, peer, Health::Dead);
    }

    let seen = Vec::from_iter((0..3).map(|peer| (peer_id(peer), Health::Dead, Health::Alive)));
    run(&mut world, ObservePeers { seen });
    let found = [0, 1, 2].map(|peer| health(&world, peer));
    assert_eq!(found, [Health::Alive, Health::Dead, Health::Alive]);
}

#[test]
fn level_6_admits_peers_that_contradict_each_other() {
    let mut world = World::at_level(6);
    run(&mut world, create(2, 0));
    start_with(&mut world, 0, keys("path:2"));
    start_with(&mut world, 1, keys("path:1"));
    set_health(&mut world, 0, Health::Dead);
    set_health(&mut world, 1, Health::Dead);

    let seen = Vec::from_iter((0..2).map(|peer| (peer_id(peer), Health::Dead, Health::Alive)));
    run(&mut world, ObservePeers { seen });
    assert_eq!([0, 1].map(|peer| health(&world, peer)), [Health::Alive; 2]);
}
