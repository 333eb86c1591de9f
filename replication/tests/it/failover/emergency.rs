use meshkit_replication::failover::TakeOver;
use statemachine::cluster::{self, FenceCause};
use statemachine::{Epoch, Role, next_epoch};
use tokio::time::{Instant, sleep};

use super::{assert_refused, at_most_one, emergency, overriding};
use crate::world::{World, secs, soon};

/// Returns true if an epoch has this slot, and is above the time at which the wall clocks start.
fn is_new_epoch_of(slot: u64, epoch: Epoch) -> bool {
    epoch.0 % 1024 == slot && epoch.0 > u64::from(b'a') * 3_600_000
}

#[tokio::test(start_paused = true)]
async fn promotion_waits_for_the_lease_and_the_old_active_returns_with_a_tail() {
    let world = World::witnessed(1).await;
    world.keeps_serving("a", 6).await;
    world.isolate("a");
    world.write("a", 3).await;
    let started = Instant::now();
    world
        .checking(at_most_one, world.take_over("b", emergency()))
        .await
        .unwrap();
    assert!(started.elapsed() < secs(7), "{:?}", started.elapsed());
    assert_eq!(world.serving(), ["b"]);
    assert!(is_new_epoch_of(2, world.state("b").mesh.epoch()));
    assert_refused(world.take_over("b", emergency()).await, "already_active", "`b`");

    world.heal();
    world.keeps_serving("b", 15).await;
    assert_eq!(
        (world.state("a").role(), world.leader("a").raft.view().tails().len()),
        (Role::Passive, 1)
    );
    world.isolate("w");
    world.keeps_serving("b", 10).await;
}

#[tokio::test(start_paused = true)]
async fn dry_run_states_the_loss_and_a_refusal_casts_no_vote() {
    let world = World::witnessed(1).await;
    world.isolate("a");
    sleep(secs(40)).await;
    let careful = TakeOver {
        allow_data_loss: false,
        ..emergency()
    };
    let preview = world
        .take_over(
            "b",
            TakeOver {
                dry_run: true,
                ..careful.clone()
            },
        )
        .await
        .unwrap()
        .preview;
    let lines = preview
        .checks
        .iter()
        .map(|check| &check.detail)
        .chain(&preview.loss)
        .chain(&preview.notes);
    assert_eq!(
        lines
            .map(|line| line.replace(char::is_numeric, "9"))
            .collect::<Vec<_>>(),
        [
            "a cannot acknowledge writes: its lease ended 99 s ago",
            "b: 9 of 9 voters, no alarms",
            "writes that a acknowledged after 99:99:99 UTC; it had 9 a second. They stay there, and are exported when it returns",
            "peers start no shard for 99 s; all browser sessions end",
        ]
    );
    assert_eq!(preview.revision, world.revision("b"));
    assert!(is_new_epoch_of(2, Epoch(preview.epoch.unwrap())));
    assert_eq!(world.row("b", "b").why, "may lose writes");
    assert_refused(
        world.take_over("b", careful).await,
        "data_loss_not_allowed",
        "may be lost",
    );

    world.heal();
    sleep(secs(15)).await;
    assert_eq!((world.serving(), world.state("a").mesh.epoch()), (vec!["a"], Epoch(1)));
}

#[tokio::test(start_paused = true)]
async fn status_states_the_known_loss_and_advises_a_promotion_only_if_none_is_automatic() {
    for (lost, state, next) in [
        (20, "armed", "mesh replication watch"),
        (120, "blocked", "mesh clusters promote b --emergency --dry-run"),
    ] {
        let world = World::witnessed(1).await;
        world.set("replication.auto_failover", 30_000).await;
        world.level("a", "b").await;
        world.cut("a", "b");
        world.cut("b", "a");
        world.write("a", lost).await;
        world.keeps_serving("a", 3).await;
        let (head, own) = (world.revision("a"), world.revision("b"));
        world.isolate("a");
        sleep(secs(15)).await;
        let status = world.leader("b").replication.local_status();
        assert_eq!((&*status.auto_failover.unwrap().state, &*status.next), (state, next));
        assert_eq!(
            (world.row("b", "a").revision, world.row("b", "b").lag_revisions),
            (head, head - own)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn promotion_is_refused_while_the_active_renews_or_a_majority_is_missing() {
    let world = World::witnessed(1).await;
    for _direct_then_through_the_witness in 0..2 {
        for request in [
            emergency(),
            overriding(),
            TakeOver {
                dry_run: true,
                ..emergency()
            },
        ] {
            assert_refused(world.take_over("b", request).await, "active_still_alive", "`a`");
        }
        world.cut("a", "b");
    }
    world.isolate("b");
    world.keeps_serving("a", 8).await;
    assert_refused(
        world.take_over("b", emergency()).await,
        "no_takeover_quorum",
        "1 of the 2 votes",
    );
    assert!(!world.row("b", "b").can_take_over);

    world.take_over("b", overriding()).await.unwrap();
    assert_eq!(world.serving(), ["a", "b"], "the override guarantees nothing");
    world.heal();
    world
        .until(4, "the lower epoch to fence itself", || world.serving() == ["b"])
        .await;
    world.level("b", "a").await;
    world.settled("b").await;
}

#[tokio::test(start_paused = true)]
async fn active_that_gets_no_replies_does_not_block_a_takeover() {
    let world = World::witnessed(1).await;
    world.cut("b", "a");
    world.cut("w", "a");
    sleep(secs(7)).await;
    world
        .checking(at_most_one, world.take_over("b", emergency()))
        .await
        .unwrap();
    world.keeps_serving("b", 10).await;
}

#[tokio::test(start_paused = true)]
async fn active_reclaims_the_epoch_of_an_abandoned_promotion() {
    let mut world = World::witnessed(1).await;
    world.isolate("a");
    let lose_the_witness_vote = async {
        world
            .until(10, "the candidate's own vote", || {
                world.state("b").cluster.vote().is_some()
            })
            .await;
        world.cut("w", "b");
    };
    let (result, ()) = tokio::join!(world.take_over("b", emergency()), lose_the_witness_vote);
    assert_refused(result, "no_takeover_quorum", "witness w:1");
    let abandoned = world.state("b").cluster.vote().unwrap().epoch;
    world.stop("b", 1).await;
    world.heal();
    world.until(12, "a reclaim", || world.serving() == ["a"]).await;
    let mesh = world.state("a").mesh;
    assert_eq!((mesh.epoch(), mesh.last_cut()), (next_epoch(abandoned, 1), None));
    assert_eq!(mesh.topology().unwrap().voters.version.0, mesh.term());
}

#[tokio::test(start_paused = true)]
async fn restarted_candidate_of_a_pair_waits_for_its_forgotten_promise() {
    let mut world = World::leased(1, &["b"]).await;
    world.isolate("a");
    world.stop("b", 1).await;
    world.start("b", 1).await;
    world.elected("b").await;
    world
        .checking(at_most_one, world.take_over("b", emergency()))
        .await
        .unwrap();
    world.keeps_serving("b", 10).await;
    world.heal();
    world.level("b", "a").await;
    world.settled("b").await;
    assert_eq!(world.leader("b").replication.local_status().fencing, "lease");
}

#[tokio::test(start_paused = true)]
async fn candidate_gets_the_vote_and_the_units_of_a_passive_that_is_ahead() {
    let world = World::leased(1, &["b", "c"]).await;
    world.isolate("b");
    world.write("a", 5).await;
    world.level("a", "c").await;
    world.heal();
    world.isolate("a");
    world
        .checking(at_most_one, world.take_over("b", emergency()))
        .await
        .unwrap();
    world.keeps_serving("b", 10).await;
    assert_eq!((world.state("b").mesh.peer_count(), world.seeds("c")), (5, 1));
}

#[tokio::test(start_paused = true)]
async fn recovered_cluster_votes_only_after_hearing_all_other_voters() {
    let mut world = World::witnessed(1).await;
    let term = world.state("a").mesh.term();
    let fence = cluster::Command::Fence {
        stamp: Default::default(),
        term,
        cause: FenceCause::Recovered,
    };
    world.leader("a").raft.propose_cluster(fence, soon()).await.unwrap();
    world.stop("a", 1).await;
    world.isolate("b");
    world.start("a", 1).await;
    sleep(secs(10)).await;
    assert_refused(
        world.take_over("a", emergency()).await,
        "no_takeover_quorum",
        "was recovered",
    );
    world.heal();
    world.take_over("a", emergency()).await.unwrap();
    assert_eq!(world.serving(), ["a"]);
}

/// Returns the lease that a cluster's promotion waits for in place of its own leases, in ms.
fn lost_lease_ms(world: &World, name: &str) -> Option<u64> {
    world.state(name).mesh.position().timeline.lost_lease_ms()
}

#[tokio::test(start_paused = true)]
async fn promotion_by_the_voters_waits_for_the_longest_possible_lease_only_after_the_hold_has_expired() {
    for (away_s, expected_ms) in [(10, None), (70, Some(60_000))] {
        let world = World::witnessed(1).await;
        world.set("replication.hold", 60_000).await;
        sleep(secs(3)).await;
        world.isolate("a");
        sleep(secs(away_s)).await;
        world.take_over("b", emergency()).await.unwrap();
        assert_eq!(lost_lease_ms(&world, "b"), expected_ms, "after {away_s} s");
    }
}

#[tokio::test(start_paused = true)]
async fn former_active_that_may_have_missed_an_epoch_waits_for_the_longest_possible_lease() {
    for reaches_witness in [true, false] {
        let world = World::witnessed(1).await;
        world.isolate("a");
        world.take_over("b", emergency()).await.unwrap();
        world.keeps_serving("b", 3).await;

        world.heal();
        world.isolate("b");
        if !reaches_witness {
            world.isolate("w");
        }
        sleep(secs(10)).await;
        world.take_over("a", overriding()).await.unwrap();
        assert_eq!(lost_lease_ms(&world, "a"), Some(60_000), "{reaches_witness}");
    }
}

#[tokio::test(start_paused = true)]
async fn promotion_without_voters_waits_for_the_longest_possible_lease() {
    let world = World::manual(1, &["b", "c"]).await;
    world.isolate("a");
    world.isolate("b");
    sleep(secs(10)).await;
    for name in ["b", "c"] {
        world.take_over(name, emergency()).await.unwrap();
        assert_eq!(lost_lease_ms(&world, name), Some(60_000), "{name}");
    }
}
