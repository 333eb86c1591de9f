//! Joining, limits, revocation, forgetting and storage.

use std::fmt::Write as _;

use statemachine::{
    DrainPeer, FenceShards, ForgetPeers, ImportVerdict, RevokeCredentials,
    codec::{self, Format},
};

use super::*;
use crate::{
    backup,
    encodings::{golden, hex},
    regions::pair_from,
};

#[test]
fn bad_joins_are_rejected() {
    let world = &mut shop(1, 0);
    assert_eq!(refusal(world, join_service(0, "orders")), "service_unknown");
    for endpoint in [
        "0.0.0.0:80",
        "[::]:80",
        "[::ffff:0.0.0.0]:80",
        "host:0",
        "http://host:80",
    ] {
        let mut command = join(0, 1);
        command.spec.endpoints.push(endpoint.to_owned());
        assert_eq!(refusal(world, command), "invalid_argument", "{endpoint}");
    }
    create_carts(world);
    run(world, register(0));
    run(world, join_service(1, "carts"));
    for name in [0, 1] {
        set_health(world, name, Health::Dead);
        assert_eq!(refusal(world, join(name, 1)), "already_exists");
    }
    assert_eq!(refusal(world, leave(0, 1)), "invalid_argument");
}

#[test]
fn repeated_join_of_one_process_changes_nothing() {
    let world = &mut shop(1, 0);
    run(world, join(0, 1));
    for health in [Health::Unknown, Health::Alive, Health::Suspect, Health::Dead] {
        set_health(world, 0, health);
        assert_eq!(run(world, join(0, 1)), 0);
    }
}

#[test]
fn join_at_the_limit_replaces_only_an_empty_dead_peer() {
    for (setting, code) in [("join.peers_max", "join_limit"), ("limits.peers", "resource_exhausted")] {
        let world = &mut shop(1, 0);
        set(world, setting, 2);
        start(world, 0);
        repair(world);
        start(world, 1);
        run(world, leave(0, 1));
        assert_eq!(refusal(world, join(2, 1)), code);
        run(world, leave(1, 1));
        run(world, join(2, 1));
        assert_eq!(world.state.mesh.peer(&peer_id(1)), None);
        assert_eq!(world.state.mesh.joined_count("shop"), 2);
    }
}

#[test]
fn replacements_may_exceed_the_limits_by_the_surge_from_level_4() {
    for (setting, code) in [("join.peers_max", "join_limit"), ("limits.peers", "resource_exhausted")] {
        for (level, surge, admitted) in [(3, None, 8), (4, None, 10), (4, Some(0), 8)] {
            let world = &mut World::at_level(level);
            run(world, create(1, 0));
            set(world, setting, 8);
            if let Some(percent) = surge {
                set(world, "join.surge", percent);
            }
            (0..admitted).for_each(|peer| start(world, peer));
            assert_eq!(refusal(world, join(admitted, 1)), code);
            // Once a predecessor has left, its record makes room for the next replacement.
            run(world, leave(0, 1));
            run(world, join(admitted, 1));
            assert_eq!(world.state.mesh.peer_count(), u64::from(admitted));
        }
    }
}

#[test]
fn only_empty_dead_joined_peers_are_forgotten() {
    let world = &mut shop(1, 0);
    start(world, 0);
    repair(world);
    (1..4).for_each(|peer| start(world, peer));
    run(world, DrainPeer { id: peer_id(2) });
    run(world, register(4));
    (0..5).for_each(|peer| set_health(world, peer, Health::Dead));
    set_health(world, 3, Health::Alive);
    world.now_ms += 599_999;
    assert_eq!(run(world, ForgetPeers {}), 0);
    world.now_ms += 1;
    assert_eq!(run(world, ForgetPeers {}), 1);
    assert!(!accepts(world, 1, 1));
    world.state.mesh.scrub_memory(&mut |_| true).unwrap();
}

#[test]
fn forgetting_the_largest_peers_fits_into_a_unit() {
    let world = &mut shop(1, 0);
    for number in 0..40 {
        let mut command = join(number, 1);
        command.spec.labels = (0..64).map(|key| (format!("{key:0256}"), "v".repeat(256))).collect();
        command.spec.metadata = command.spec.labels.clone();
        command.spec.endpoints = vec![format!("{}:65535", "h".repeat(255)); 16];
        run(world, command);
        run(world, leave(number, 1));
    }
    world.now_ms += 600_000;
    while run(world, ForgetPeers {}) > 0 {}
    assert_eq!(world.state.mesh.peer_count(), 0);
}

#[test]
fn revoking_either_subject_invalidates_the_secret() {
    let revoke = |subject: &str| RevokeCredentials {
        subject: subject.to_owned(),
        not_before_s: None,
    };
    let world = &mut shop(1, 0);
    (0..2).for_each(|peer| start(world, peer));
    run(world, revoke("spiffe://m1/peer/p0"));
    assert!(!accepts(world, 0, 1) && accepts(world, 1, 1));
    assert_eq!(refusal(world, join(0, 1)), "invalid_argument");
    set_health(world, 0, Health::Dead);
    run(world, join(0, 2));
    assert!(accepts(world, 0, 2));

    run(world, revoke("alice"));
    assert!(!accepts(world, 0, 2) && !accepts(world, 1, 1));
    let credential_issued_s = Some(world.now_ms / 1_000 + 1);
    run(
        world,
        JoinPeer {
            credential_issued_s,
            ..join(1, 1)
        },
    );
    assert!(accepts(world, 1, 1));
}

#[test]
fn joins_survive_restart_backup_and_replication() {
    let mut world = shop(250, 0);
    start(&mut world, 0);
    repair(&mut world);
    for command in [leave(0, 1).into(), join(0, 2).into()] {
        let recorded = world.run(command).unwrap();
        assert_eq!(
            ImportVerdict::without_state(&recorded.unit),
            Some(ImportVerdict::NoWrite)
        );
    }
    let restored = backup::check(&backup::save(&world)).unwrap().state;
    for copy in [world.reload(), restored, pair_from(world.clone()).1.state] {
        assert_eq!(copy.mesh.peer(&peer_id(0)), Some(peer(&world, 0)));
        assert_eq!(copy.mesh.namespace(&orders()), world.state.mesh.namespace(&orders()));
        assert_eq!(
            (copy.mesh.joined_count("shop"), copy.mesh.peers_to_fence().count()),
            (1, 1)
        );
    }
}

#[test]
fn encodings_of_joining() {
    let commands: [Command; 7] = [
        join(0, 1).into(),
        create(1, 0).into(),
        join(0, 1).into(),
        join(0, 2).into(),
        FenceShards { id: peer_id(0) }.into(),
        leave(0, 1).into(),
        ForgetPeers {}.into(),
    ];
    let (mut world, mut text) = (World::at_level(3), String::new());
    for command in commands {
        assert_eq!(
            refusal(&mut World::at_level(2), command.clone()),
            "feature_level_too_low"
        );
        world.now_ms += 600_000;
        let encoded = hex(&codec::encode(Format::Entry, &command));
        let recorded = world.propose(world.proposal(command));
        writeln!(text, "{} {encoded} {}", recorded.unit.action, hex(&recorded.bytes)).unwrap();
    }
    golden("level-3-joining.txt", &text);
}
