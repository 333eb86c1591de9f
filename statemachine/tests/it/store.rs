//! The store that a namespace is bound to. `regions/lineage.rs` takes it through failovers and restores.

use statemachine::{
    BindStore, Command, CompactArchivedHistory, CompactHistory, FinalizeUpgrade, ForgetStore, RestartKey, Revision,
    StopKey,
    codec::{self, Format},
    preview,
    record::{Approvers, Health, Namespace},
};

use crate::{
    encodings::{golden, hex},
    joining::{create, join, join_service, leave, refusal, run, set, set_health, shop},
    leases::{create_with_lease, set_lease},
    request_rules::{declare, keys},
    shards::orders,
    world::World,
};

pub fn bind(store: &str) -> BindStore {
    BindStore {
        id: orders(),
        store: store.to_owned(),
    }
}

fn forget() -> ForgetStore {
    ForgetStore { id: orders() }
}

/// Returns the namespace as a node has it after a restart.
pub fn reloaded(world: &World) -> Namespace {
    world.reload().mesh.namespace(&orders()).unwrap().clone()
}

#[test]
fn first_store_stays_until_it_is_forgotten() {
    let mut world = shop(2, 0);
    assert_eq!(run(&mut world, bind("first")), 1);
    assert_eq!(run(&mut world, bind("second")), 0);
    assert_eq!(reloaded(&world).store.as_deref(), Some("first"));

    assert_eq!(run(&mut world, forget()), 1);
    assert_eq!(run(&mut world, forget()), 0);
    assert_eq!(reloaded(&world).store, None);

    run(&mut world, bind("second"));
    assert_eq!(reloaded(&world).store.as_deref(), Some("second"));
}

#[test]
fn store_and_the_other_fields_of_a_namespace_change_independently() {
    let mut world = World::new();
    run(&mut world, create_with_lease(60_000));
    run(&mut world, declare(keys("path:1")));
    let before = reloaded(&world);

    run(&mut world, bind("first"));
    let after = reloaded(&world);
    let expected = Namespace {
        store: Some("first".to_owned()),
        meta: after.meta,
        ..before
    };
    assert_eq!(after, expected);

    run(&mut world, set_lease(3_000));
    assert_eq!(reloaded(&world).store, expected.store);
}

#[test]
fn binding_needs_a_valid_id_and_feature_level_7() {
    let mut world = World::at_level(6);
    run(&mut world, create(2, 0));
    assert_eq!(refusal(&mut world, bind("first")), "feature_level_too_low");
    assert_eq!(refusal(&mut world, forget()), "feature_level_too_low");

    let mesh = "m1".parse().unwrap();
    run(&mut world, FinalizeUpgrade { mesh, to: 7 });
    for store in ["", "First", "a-b", "é", &"a".repeat(65)] {
        assert_eq!(refusal(&mut world, bind(store)), "invalid_argument", "{store}");
    }
    assert_eq!(run(&mut world, bind(&"a0".repeat(32))), 1);
}

#[test]
fn store_is_forgotten_only_when_every_peer_of_its_service_has_stopped_or_died() {
    let mut world = shop(2, 0);
    let mut other = create(2, 0);
    other.create.id = "bills".parse().unwrap();
    other.service = Some("bank".parse().unwrap());
    run(&mut world, other);
    run(&mut world, join_service(9, "bank"));
    run(&mut world, bind("first"));

    run(&mut world, join(0, 1));
    assert_eq!(refusal(&mut world, forget()), "store_in_use", "the peer is starting");
    for health in [Health::Alive, Health::Suspect] {
        set_health(&mut world, 0, health);
        assert_eq!(refusal(&mut world, forget()), "store_in_use", "{health:?}");
    }

    set_health(&mut world, 0, Health::Dead);
    run(&mut world, join(1, 1));
    run(&mut world, leave(1, 1));
    assert_eq!(run(&mut world, forget()), 1);
}

#[test]
fn forgetting_needs_the_approvals_of_a_deletion_and_binding_needs_none() {
    let mut world = shop(2, 0);
    run(&mut world, bind("first"));
    set(&mut world, "approvals.namespaces.delete", 2);

    let approvers = |command: Command| preview(&world.state, &world.proposal(command)).approvers;
    assert_eq!(approvers(forget().into()), Approvers::Admin);
    assert_eq!(approvers(bind("first").into()), Approvers::None);
}

#[test]
fn commands_and_records_of_level_7_have_stable_encodings() {
    let mut world = World::at_level(7);
    run(&mut world, create_with_lease(60_000));

    let (namespace, key_hash) = (orders(), 255);
    let restart = RestartKey {
        namespace: namespace.clone(),
        key_hash,
    };
    let stop = StopKey { namespace, key_hash };
    let compaction = CompactHistory {
        mesh: "m1".parse().unwrap(),
        to: Revision(2),
        to_mesh_time_ms: 1_000,
    };
    let commands: [Command; 5] = [
        bind("first").into(),
        forget().into(),
        restart.into(),
        stop.into(),
        CompactArchivedHistory { compaction }.into(),
    ];
    let lines = commands.map(|command| {
        let entry = codec::encode(Format::Entry, &command);
        let recorded = world.run(command).unwrap();
        format!("{} {} {}\n", recorded.unit.action, hex(&entry), hex(&recorded.bytes))
    });
    golden("level-7.txt", &lines.concat());
}
