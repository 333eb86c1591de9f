use statemachine::record::Fencing;
use tokio::time::sleep;

use super::{assert_refused, emergency, overriding};
use crate::world::{World, secs};

#[tokio::test(start_paused = true)]
async fn voter_changes_and_a_wrong_witness_address_never_stop_the_mesh() {
    let world = World::single(1).await;
    world.describe("a").await;
    world.edit("a", |spec| spec.fencing = Fencing::Lease).await;
    let status = || world.leader("a").replication.local_status();
    let changes = async {
        world.set_witness("typo:1").await;
        sleep(secs(10)).await;
        assert!(
            status().fencing == "manual" && status().fencing_note.contains("typo:1 did not respond"),
            "{:?}",
            status()
        );
        for address in ["w:1", "w:2"] {
            world.start_witness(address).await;
            world.set_witness(address).await;
            world.settled("a").await;
            assert_eq!((&*status().fencing, &*status().fencing_note), ("lease", ""));
        }
        world.edit("a", |spec| spec.fencing = Fencing::Manual).await;
        world.settled("a").await;
        world.isolate("w");
        sleep(secs(10)).await;
    };
    world.checking(|serving| serving == ["a"], changes).await;
}

#[tokio::test(start_paused = true)]
async fn replaced_witness_abstains_while_a_cluster_is_away() {
    let world = World::witnessed(1).await;
    world.isolate("a");
    world.start_witness("w:1").await;
    sleep(secs(10)).await;
    assert_refused(
        world.take_over("b", emergency()).await,
        "no_takeover_quorum",
        "it is new",
    );
}

#[tokio::test(start_paused = true)]
async fn restart_under_manual_fencing_waits_for_contact_or_an_operator() {
    let mut world = World::manual(1, &["b"]).await;
    for has_contact in [true, false] {
        world.isolate("b");
        world.keeps_serving("a", 8).await;
        world.stop("a", 1).await;
        world.start("a", 1).await;
        world.elected("a").await;
        world.checking(|serving| serving.is_empty(), sleep(secs(8))).await;
        if has_contact {
            world.heal();
        } else {
            assert_refused(
                world.take_over("a", emergency()).await,
                "cluster_not_ready",
                "cannot confirm its role",
            );
            world.take_over("a", overriding()).await.unwrap();
        }
        world.until(4, "service", || world.serving() == ["a"]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn superseded_cluster_never_serves_after_a_restart_under_manual_fencing() {
    let mut world = World::manual(1, &["b"]).await;
    assert_refused(world.take_over("b", emergency()).await, "active_still_alive", "`a`");
    world.stop("a", 1).await;
    world.take_over("b", emergency()).await.unwrap();
    world.start("a", 1).await;
    world.checking(|serving| serving == ["b"], world.level("b", "a")).await;
}

#[tokio::test(start_paused = true)]
async fn restart_needs_no_reply_from_a_retired_region_but_still_probes_it() {
    let mut world = World::leased(1, &["b"]).await;
    world.retire("a", "b").await;
    world.settled("a").await;
    world.isolate("b");
    world.stop("a", 1).await;
    world.start("a", 1).await;
    world.until(8, "service", || world.serving() == ["a"]).await;

    world.stop("a", 1).await;
    sleep(secs(8)).await;
    world.take_over("b", overriding()).await.unwrap();
    world.heal();
    world.start("a", 1).await;
    world.keeps_serving("b", 8).await;
}

#[tokio::test(start_paused = true)]
async fn status_suggests_no_command_for_a_retired_region() {
    let world = World::manual(1, &["b"]).await;
    let next = || world.leader("a").replication.local_status().next;
    world.isolate("b");
    sleep(secs(5)).await;
    assert_eq!(next(), "mesh replication watch");
    world.retire("a", "b").await;
    assert_eq!(next(), "");
}

#[tokio::test(start_paused = true)]
async fn status_reports_an_active_cluster_without_a_lease() {
    let world = World::leased(1, &["b"]).await;
    let status = || world.leader("a").replication.local_status();
    assert_eq!(status().outage, None);
    world.isolate("a");
    sleep(secs(8)).await;
    assert!(status().outage().contains("a has no lease"), "{:?}", status());
    assert_eq!(status().next, "mesh replication watch");
    assert!(status().advice().contains("Only if you have stopped"), "{:?}", status());
}

#[tokio::test(start_paused = true)]
async fn passive_cluster_reports_that_the_active_one_has_no_lease() {
    let world = World::leased(1, &["b", "c", "d"]).await;
    let status = || world.leader("b").replication.local_status();
    assert_eq!(status().outage, None);
    world.isolate("c");
    world.isolate("d");
    sleep(secs(12)).await;
    assert!(status().outage().contains("a has no lease"), "{:?}", status());
    assert_eq!(status().next, "mesh replication status --in-cluster a");
    world.heal();
    world
        .until(10, "the end of the outage", || status().outage.is_none())
        .await;
}
