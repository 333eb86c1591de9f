//! Reports that a process was killed before it had saved.

use statemachine::{
    DeleteNamespace, DeregisterPeer, ReportUnsaved, UNSAVED_RANGES_MAX,
    record::{HashRange, Unsaved},
};

use crate::{
    joining::{create, join, leave, refusal, run, shop},
    shards::{finish, orders},
    world::{World, peer_id},
};

const SHARDS: u32 = 64;

pub fn report(peer: u8, ranges: &[(u64, u64)]) -> ReportUnsaved {
    ReportUnsaved {
        id: peer_id(peer),
        secret_hash: join(peer, 1).secret_hash,
        namespace: orders(),
        ranges: ranges.to_vec(),
        detail: "it did not exit".to_owned(),
    }
}

fn of_shard(peer: u8, shard: u32) -> ReportUnsaved {
    let range = HashRange::of_fixed(shard, SHARDS).unwrap();
    report(peer, &[(range.first, range.last)])
}

/// Describes each recent entry.
fn recent(world: &World) -> Vec<String> {
    let entries = world.state.mesh.unsaved(&orders()).unwrap().recent(world.now_ms);
    entries
        .map(|entry| format!("{} {:?} {}", entry.peer, entry.shards, entry.has_more_shards))
        .collect()
}

#[test]
fn report_outlasts_its_peer_for_an_hour_and_goes_with_its_namespace() {
    let mut world = shop(SHARDS, 0);
    run(&mut world, join(0, 1));
    run(&mut world, of_shard(0, 7));
    run(&mut world, of_shard(0, 3));
    run(&mut world, leave(0, 1));
    run(&mut world, DeregisterPeer { id: peer_id(0) });

    world.state = world.reload();
    assert_eq!(world.state.mesh.scrub_memory(&mut |_| true), Ok(()));
    world.now_ms += Unsaved::RECENT_MS - 1;
    assert_eq!(recent(&world), ["p0 [3, 7] false"]);
    world.now_ms += 1;
    assert!(recent(&world).is_empty());

    run(
        &mut world,
        DeleteNamespace {
            id: orders(),
            forced: true,
        },
    );
    finish(&mut world, 500);
    assert_eq!(world.state.mesh.unsaved(&orders()), None);
}

#[test]
fn retry_changes_nothing_but_a_later_loss_is_recorded() {
    let mut world = shop(SHARDS, 0);
    run(&mut world, join(0, 1));
    assert_eq!(run(&mut world, of_shard(0, 7)), 1);
    world.now_ms += 3_000;
    assert_eq!(run(&mut world, of_shard(0, 7)), 0);
    world.now_ms += 10_000;
    assert_eq!(run(&mut world, of_shard(0, 7)), 1);
}

#[test]
fn record_stays_small_however_many_peers_and_shards_are_reported() {
    let mut world = shop(SHARDS, 0);
    for peer in 0..50 {
        run(&mut world, join(peer, 1));
        run(&mut world, report(peer, &[(0, u64::MAX); UNSAVED_RANGES_MAX]));
    }

    let entries = recent(&world);
    assert_eq!(entries.len(), Unsaved::PEERS_MAX);
    assert_eq!(
        entries.last().unwrap(),
        &format!("p49 {:?} true", Vec::from_iter(0..16))
    );
}

#[test]
fn report_needs_the_current_secret_a_namespace_of_the_service_and_valid_fields() {
    let mut world = shop(SHARDS, 0);
    let mut foreign = create(1, 0);
    foreign.create.id = "bills".parse().unwrap();
    foreign.service = Some("billing".parse().unwrap());
    run(&mut world, foreign);
    run(&mut world, join(0, 1));

    for invalid in [
        ReportUnsaved {
            namespace: "bills".parse().unwrap(),
            ..of_shard(0, 1)
        },
        ReportUnsaved {
            detail: "x".repeat(201),
            ..of_shard(0, 1)
        },
        report(0, &[]),
        report(0, &[(2, 1)]),
        report(0, &[(1, 2); UNSAVED_RANGES_MAX + 1]),
    ] {
        assert_eq!(refusal(&mut world, invalid), "invalid_argument");
    }
    run(&mut world, leave(0, 1));
    assert_eq!(refusal(&mut world, of_shard(0, 1)), "unauthenticated");
    assert_eq!(
        refusal(&mut World::at_level(5), of_shard(0, 1)),
        "feature_level_too_low"
    );
}
