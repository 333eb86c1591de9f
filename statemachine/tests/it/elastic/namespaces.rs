//! Creation, placement, reshapes and deletion of elastic namespaces, and their encodings.

use std::fmt::Write as _;

use statemachine::{
    BeginMoves, Command, DeleteNamespace, LimitedChange, ReshapeNamespace,
    codec::{self, Format},
    load::Loads,
    plan::{reshape, simulate::Scenario},
    record::StrategyKind,
};

use super::*;
use crate::{
    encodings::{golden, hex},
    shards::simulate,
};

/// Returns a mesh whose 12 shards have the numbers 0, 2, 4, and 8 to 16.
fn with_holes(peers: u8, replicas: u32) -> World {
    let mut world = running_with(peers, create(replicas));
    for left in [0, 2, 4, 6] {
        let command = merge(&world, left, left + 1);
        run(&mut world, command);
    }
    world
}

fn reshape_to_ring(world: &World) -> ReshapeNamespace {
    let mut spec = namespace(world).spec.clone();
    spec.strategy = StrategyKind::Ring;
    let target = reshape::target(&world.state.mesh, namespace(world), &spec, &Loads::default(), &|| true);
    ReshapeNamespace {
        id: orders(),
        spec,
        target: target.unwrap(),
        moved_permille_max: Some(1_000),
    }
}

#[test]
fn namespace_starts_with_16_equal_ranges() {
    let world = &running(1);
    let ranges = world.state.mesh.shards_by_range(&orders()).map(|shard| shard.range);
    assert!(ranges.eq((0..16).map(|index| HashRange::of_fixed(index, 16))));
    assert_eq!(world.reload().mesh.namespace(&orders()), Some(namespace(world)));
    assert_eq!(
        (namespace(world).spec.shards, namespace(world).elastic),
        (0, Some(create(0).elastic))
    );
}

#[test]
fn invalid_settings_are_refused() {
    let faults: [fn(&mut CreateElasticNamespace); 6] = [
        |create| create.create.service = None,
        |create| create.create.create.spec.shards = 16,
        |create| create.create.create.spec.replicas = 7,
        |create| create.elastic.cut_bits = 3,
        |create| create.elastic.cut_bits = 65,
        |create| create.elastic.readers_max = 17,
    ];
    for fault in faults {
        let mut command = create(0);
        fault(&mut command);
        assert_eq!(refusal(&mut World::new(), command), "invalid_argument");
    }
    assert_eq!(refusal(&mut running(1), limit_readers(17)), "invalid_argument");
}

#[test]
fn repair_and_simulation_place_only_the_numbers_that_exist() {
    let world = &mut with_holes(4, 1);
    settle(world);
    let mesh = &world.state.mesh;
    assert_eq!(
        (
            mesh.shard_count_of(namespace(world)),
            mesh.shard_number_end(namespace(world))
        ),
        (12, 17)
    );
    assert_eq!(mesh.under_replicated(namespace(world)).count(), 0);
    let scenario = Scenario {
        without: vec![peer_id(0)],
        ..Scenario::default()
    };
    let simulated = simulate(mesh, namespace(world), &scenario).unwrap();
    assert_eq!(
        (simulated.shards, simulated.moved.len(), simulated.unowned),
        (12, 12, 0)
    );
    run(world, leave(0, 1));
    settle(world);
    let mesh = &world.state.mesh;
    assert_eq!(mesh.involved_shard_count(&peer_id(0)), 0);
    assert!(mesh.shards_of(&orders()).all(|shard| shard.replicas.len() == 1));
}

#[test]
fn reshape_moves_shards_with_holes_and_excludes_resizes() {
    let world = &mut with_holes(3, 0);
    let command = reshape_to_ring(world);
    let target = command.target.clone();
    assert_eq!((0..17).filter_map(|number| target.owner(number)).count(), 12);
    run(world, command);
    assert_eq!(refusal(world, halve(world, 0)), "namespace_busy");
    for _ in 0..12 {
        let moves = reshape::remaining_work(&world.state.mesh, namespace(world), &target).begin;
        run(world, BeginMoves { moves, operation: None });
        finish_moves(world);
    }
    let mesh = &world.state.mesh;
    assert!(
        mesh.shards_of(&orders())
            .all(|shard| shard.owner.as_ref() == target.owner(shard.id.index))
    );
    assert!((0..3).all(|peer| mesh.owned_count(&peer_id(peer)) >= 2));
}

#[test]
fn reshape_is_refused_with_a_count_or_after_a_split() {
    let world = &mut with_holes(3, 0);
    let planned = reshape_to_ring(world);
    let mut with_count = planned.clone();
    with_count.spec.shards = 12;
    assert_eq!(refusal(world, with_count), "invalid_argument");
    // The children fill holes, so the highest number stays the same.
    run(world, halve(world, 8));
    assert_eq!(refusal(world, planned), "shards_changed");
}

#[test]
fn deletion_removes_every_shard_and_is_a_loss_for_the_owner() {
    let world = &mut with_holes(1, 0);
    let seen = world.state.mesh.position().revision;
    run(
        world,
        DeleteNamespace {
            id: orders(),
            forced: true,
        },
    );
    let operation = world.state.mesh.running_operations().next().unwrap().clone();
    assert_eq!(operation.total, 12);
    run(world, leave(0, 1));
    finish(world, 500);
    assert_eq!(
        (world.state.mesh.shard_count(), world.state.mesh.namespace_count()),
        (0, 0)
    );
    assert!(world.state.mesh.first_loss_after(&peer_id(0), seen).is_some());
    scrub(world);
}

#[test]
fn encodings_of_elastic_namespaces() {
    let (mut world, mut text) = (World::at_level(4), String::new());
    let mut record = |world: &mut World, command: &dyn Fn(&World) -> Command| {
        let command = command(world);
        assert_eq!(
            refusal(&mut World::at_level(3), command.clone()),
            "feature_level_too_low"
        );
        let encoded = hex(&codec::encode(Format::Entry, &command));
        let recorded = world.propose(world.proposal(command));
        writeln!(text, "{} {encoded} {}", recorded.unit.action, hex(&recorded.bytes)).unwrap();
    };
    let world = &mut world;
    record(world, &|_| create(0).into());
    record(world, &|_| join_with_ranges(0, 1).into());
    set_health(world, 0, Health::Alive);
    finish(world, 500);
    start(world, 1);
    record(world, &|_| limit_readers(1).into());
    record(world, &|world| halve(world, 0).into());
    record(world, &|world| merge(world, 16, 17).into());
    record(world, &|world| set_readers(world, 0, &[1]).into());
    record(world, &|world| LimitedChange::Split(halve(world, 0)).into());
    record(world, &|world| LimitedChange::Merge(merge(world, 16, 17)).into());
    for rejection in &crate::rejection_samples::of_level_4()[crate::rejection_samples::of_level_3().len()..] {
        let encoded = hex(&codec::encode(Format::Entry, rejection));
        writeln!(text, "{} {encoded} {}", rejection.code(), rejection.detail_at(4)).unwrap();
    }
    golden("level-4-elastic.txt", &text);
}
