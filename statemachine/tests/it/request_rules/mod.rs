//! A namespace's request rules: no change of them gives a key two owners.

pub mod generator;
mod one_owner;
mod undeclared;

use statemachine::{
    Command, CreateNamespaceWithRules, DeleteNamespace, DeregisterPeer, JoinPeerWithRules, Rejection, RulesChange,
    SetNamespaceRules, preview,
    record::{Approvers, Elastic, Health, PeerRules, RebalancePolicy},
    requests::Rules,
};

use crate::{
    joining::{create, join, leave, refusal, run, set, set_health, shop, start},
    shards::{finish, orders},
    world::{World, peer_id, register},
};

fn texts(list: &str) -> Vec<String> {
    list.split_whitespace().map(str::to_owned).collect()
}

/// Returns rules with these keys, which spaces separate.
pub fn keys(list: &str) -> Rules {
    Rules::new(&texts(list), &[], &[]).unwrap()
}

fn with_reads(list: &str, reads: &str) -> Rules {
    Rules::new(&texts(list), &texts(reads), &[]).unwrap()
}

pub fn declare(rules: Rules) -> SetNamespaceRules {
    SetNamespaceRules {
        id: orders(),
        policy: None,
        rebalance: None,
        readers_max: None,
        requests: Some(RulesChange {
            rules,
            is_confirmed: false,
        }),
        lease_ms: None,
    }
}

pub fn confirmed(mut command: SetNamespaceRules) -> SetNamespaceRules {
    command.requests.as_mut().unwrap().is_confirmed = true;
    command
}

pub fn create_with(rules: Rules) -> CreateNamespaceWithRules {
    CreateNamespaceWithRules {
        create: create(2, 0),
        elastic: None,
        requests: RulesChange {
            rules,
            is_confirmed: false,
        },
        lease_ms: None,
    }
}

pub fn join_with(peer: u8, process: u8, rules: Rules) -> JoinPeerWithRules {
    JoinPeerWithRules {
        join: join(peer, process),
        lease_ms: None,
        accepts_ranges: true,
        requests: PeerRules {
            namespace: orders(),
            rules,
        },
        last_heartbeat: None,
    }
}

fn start_with(world: &mut World, peer: u8, rules: Rules) {
    run(world, join_with(peer, 1, rules));
    set_health(world, peer, Health::Alive);
}

fn declared(world: &World) -> &Rules {
    &world.state.mesh.namespace(&orders()).unwrap().requests.rules
}

fn health(world: &World, peer: u8) -> Health {
    world.state.mesh.peer(&peer_id(peer)).unwrap().health
}

fn accepts_secret(world: &World, peer: u8, process: u8) -> bool {
    world
        .state
        .mesh
        .accepts_peer_secret(&peer_id(peer), join(peer, process).secret_hash)
}

#[test]
fn first_declaration_works_on_a_running_service_with_those_keys() {
    let mut world = shop(2, 0);
    start_with(&mut world, 0, keys("path:2"));
    start_with(&mut world, 1, keys("path:2 header:a"));

    assert_eq!(refusal(&mut world, declare(keys("path:1"))), "key_rules_in_use");
    assert_eq!(
        refusal(&mut world, confirmed(declare(keys("path:2")))),
        "key_rules_in_use"
    );
    assert_eq!(run(&mut world, declare(keys("path:2 header:a"))), 1);
    assert_eq!(run(&mut world, declare(keys("path:2 header:a"))), 0);

    // A peer that was only away may return, because nothing was replaced.
    set_health(&mut world, 0, Health::Dead);
    set_health(&mut world, 0, Health::Alive);
    assert_eq!(health(&world, 0), Health::Alive);
    assert_eq!(
        world.reload().mesh.namespace(&orders()),
        world.state.mesh.namespace(&orders())
    );
    assert_eq!(
        world.reload().mesh.peer(&peer_id(1)),
        world.state.mesh.peer(&peer_id(1))
    );
}

#[test]
fn appended_keys_and_other_reads_are_always_allowed() {
    let mut world = shop(2, 0);
    run(&mut world, declare(with_reads("path:2", "GET")));
    start_with(&mut world, 0, with_reads("path:2", "GET"));
    start(&mut world, 1);

    for rules in [
        with_reads("path:2 header:a", "GET"),
        with_reads("path:2 header:a", "HEAD"),
        keys("path:2 header:a"),
    ] {
        run(&mut world, declare(rules.clone()));
        assert_eq!(*declared(&world), rules);
    }
}

#[test]
fn live_peer_may_have_taken_appended_keys_so_they_stay() {
    let mut world = shop(2, 0);
    run(&mut world, declare(keys("path:2")));
    start_with(&mut world, 0, keys("path:2"));
    run(&mut world, declare(keys("path:2 header:a")));

    for health in [Health::Alive, Health::Suspect] {
        set_health(&mut world, 0, health);
        for new in ["path:2 header:b", "path:2", ""] {
            assert_eq!(
                refusal(&mut world, confirmed(declare(keys(new)))),
                "key_rules_in_use",
                "{new}"
            );
        }
    }
    run(&mut world, leave(0, 1));
    run(&mut world, declare(keys("path:2 header:b")));
}

#[test]
fn join_that_contradicts_its_namespace_is_refused_with_both_lists() {
    let mut world = shop(2, 0);
    run(&mut world, declare(with_reads("path:2 header:a", "GET HEAD")));

    let rejection = world.run(join_with(0, 1, keys("path:1")).into()).unwrap_err();
    assert_eq!(
        rejection.detail(),
        "cannot join: the process has `--key path:1`, but namespace `orders` declares `--key path:2 --key header:a`"
    );
    assert_eq!(
        refusal(&mut world, join_with(0, 1, with_reads("path:2", "POST"))),
        "request_rules_differ"
    );
    let mut stranger = join_with(0, 1, keys("path:2"));
    stranger.requests.namespace = "carts".parse().unwrap();
    assert_eq!(refusal(&mut world, stranger), "invalid_argument");

    run(&mut world, join_with(0, 1, with_reads("path:2", "HEAD")));
    run(&mut world, join(1, 1));
}

#[test]
fn frozen_peer_with_replaced_keys_never_serves_again() {
    let mut world = shop(2, 0);
    run(&mut world, declare(keys("path:2")));
    start_with(&mut world, 0, keys("path:2"));
    run(&mut world, declare(keys("path:2 header:a")));
    let last_heartbeat = Some(world.state.mesh.position().revision);
    set_health(&mut world, 0, Health::Dead);
    run(&mut world, declare(keys("path:2 header:b")));

    assert!(!accepts_secret(&world, 0, 1));
    set_health(&mut world, 0, Health::Alive);
    assert_eq!(health(&world, 0), Health::Dead);

    // Its first join's rules are still a prefix, but it has taken `header:a` since.
    let again = join_with(0, 1, keys("path:2"));
    let outdated = Rejection::KeyRulesOutdated { namespace: orders() };
    assert_eq!(world.run(again.clone().into()).unwrap_err(), outdated);
    run(&mut world, DeregisterPeer { id: peer_id(0) });
    let after_it_was_forgotten = JoinPeerWithRules {
        last_heartbeat,
        ..again
    };
    assert_eq!(world.run(after_it_was_forgotten.into()).unwrap_err(), outdated);

    run(&mut world, join_with(0, 2, keys("path:2 header:b")));
    set_health(&mut world, 0, Health::Alive);
    assert!(accepts_secret(&world, 0, 2));
}

#[test]
fn frozen_peer_that_contradicts_the_first_declaration_never_serves_again() {
    let mut world = shop(2, 0);
    start_with(&mut world, 0, keys("path:1"));
    set_health(&mut world, 0, Health::Dead);
    run(&mut world, declare(keys("path:2")));

    assert!(!accepts_secret(&world, 0, 1));
    assert_eq!(
        refusal(&mut world, join_with(0, 1, keys("path:1"))),
        "request_rules_differ"
    );
    run(&mut world, declare(Rules::default()));
    assert!(!accepts_secret(&world, 0, 1));
}

#[test]
fn live_peer_without_reported_keys_needs_a_confirmation() {
    let mut world = shop(2, 0);
    let mut elsewhere = join(1, 1);
    elsewhere.spec.labels.insert("meshkit.namespace", "carts");
    run(&mut world, elsewhere);
    run(&mut world, register(2));
    run(&mut world, declare(keys("path:1")));

    start(&mut world, 0);
    assert_eq!(refusal(&mut world, declare(keys("path:2"))), "confirmation_required");
    run(&mut world, confirmed(declare(Rules::default())));
    assert_eq!(refusal(&mut world, declare(keys("path:2"))), "confirmation_required");
    run(&mut world, confirmed(declare(keys("path:2"))));

    set_health(&mut world, 0, Health::Dead);
    run(&mut world, declare(keys("path:3")));
    assert!(accepts_secret(&world, 0, 1));
}

#[test]
fn deleting_and_creating_the_namespace_does_not_get_around_the_checks() {
    let mut world = shop(2, 0);
    run(&mut world, declare(keys("path:2")));
    start_with(&mut world, 0, keys("path:2"));
    run(&mut world, declare(keys("path:2 header:a")));
    run(
        &mut world,
        DeleteNamespace {
            id: orders(),
            forced: true,
        },
    );
    finish(&mut world, 500);

    assert_eq!(refusal(&mut world, create_with(keys("path:1"))), "key_rules_in_use");
    let extended = create_with(keys("path:2 header:b"));
    assert_eq!(refusal(&mut world, extended.clone()), "confirmation_required");
    set_health(&mut world, 0, Health::Dead);
    run(&mut world, extended);
    assert!(!accepts_secret(&world, 0, 1));
}

#[test]
fn rules_change_together_with_other_policies_and_under_their_approvals() {
    let mut world = World::new();
    let mut command = create_with(keys("path:2"));
    command.create.create.spec.shards = 0;
    command.create.rebalance.approvals = Approvers::Admin;
    command.elastic = Some(Elastic::default());
    run(&mut world, command);
    run(
        &mut world,
        SetNamespaceRules {
            readers_max: Some(3),
            ..declare(keys("path:1"))
        },
    );
    let reloaded = world.reload();
    let namespace = reloaded.mesh.namespace(&orders()).unwrap();
    assert_eq!(Some(namespace), world.state.mesh.namespace(&orders()));
    assert_eq!(namespace.elastic.unwrap().readers_max, 3);

    let approvers =
        |world: &World, command: SetNamespaceRules| preview(&world.state, &world.proposal(command.into())).approvers;
    let weakening = SetNamespaceRules {
        rebalance: Some(RebalancePolicy::default()),
        ..declare(keys("path:1"))
    };
    assert_eq!(approvers(&world, weakening), Approvers::Admin);
    assert_eq!(approvers(&world, declare(keys("path:3"))), Approvers::None);
    set(&mut world, "approvals.namespaces.reshape", 2);
    assert_eq!(approvers(&world, declare(keys("path:3"))), Approvers::Admin);
}

#[test]
fn rules_need_feature_level_6() {
    let mut world = World::at_level(5);
    run(&mut world, create(2, 0));
    let commands: [Command; 3] = [
        create_with(keys("path:2")).into(),
        declare(keys("path:2")).into(),
        join_with(0, 1, keys("path:2")).into(),
    ];
    for command in commands {
        assert_eq!(refusal(&mut world, command), "feature_level_too_low");
    }
}

#[test]
fn whole_hosts_and_patterns_of_hosts_need_feature_level_7() {
    for rule in ["host", "host:{key}.example.com"] {
        let mut old = World::at_level(6);
        assert_eq!(refusal(&mut old, create_with(keys(rule))), "feature_level_too_low");
        run(&mut old, create_with(keys("host:1")));
        assert_eq!(refusal(&mut old, declare(keys(rule))), "feature_level_too_low");
        assert_eq!(refusal(&mut old, join_with(0, 1, keys(rule))), "feature_level_too_low");

        let mut world = World::new();
        run(&mut world, create_with(keys(rule)));
        run(&mut world, join_with(0, 1, keys(rule)));
    }
}
