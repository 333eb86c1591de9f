//! A cluster that is restored from a backup. The other clusters have no descriptor of it.

use meshkit_replication::failover::TakeOver;
use raft::restore::Restore;
use raft::{Identity, testing};
use statemachine::backup::{Decoder, Part};
use statemachine::{Epoch, FEATURE_LEVEL, NodeId, Request, RestoreMesh, Role, TimelineId};
use tokio::time::sleep;

use super::{assert_refused, emergency, overriding};
use crate::world::{World, endpoint, id, secs};

impl World {
    /// Starts the cluster `r` from a backup of `a`.
    async fn restore(&mut self) {
        self.restore_as("r", Epoch(0)).await;
    }

    /// Starts a cluster from a backup of `a`, with the operator's floor for its epoch.
    async fn restore_as(&mut self, name: &'static str, floor: Epoch) {
        let own = Identity {
            cluster: id(name),
            ..testing::identity(1)
        };
        let mut backup = self.leader("a").raft.backup().await.unwrap();
        let disks = self.disks.entry((name, 1)).or_default();
        let mut restore = Restore::begin(disks.log.open(), disks.state.open(), &own).unwrap();
        let (mut decoder, mut header) = (Decoder::new(), None);
        while let Some(piece) = backup.next().await.unwrap() {
            decoder.push(&piece);
            while let Some(part) = decoder.next_part().unwrap() {
                match part {
                    Part::Header(found) => header = Some(found),
                    Part::Rows(rows) => restore.write_rows(rows).unwrap(),
                    Part::End(_) => {}
                }
            }
        }
        let command = RestoreMesh {
            mesh: own.mesh,
            cluster: own.cluster,
            timeline: TimelineId(8),
        };
        let request = Request {
            origin: emergency().origin,
            conditions: Default::default(),
            command: command.into(),
        };
        let (header, members) = (header.unwrap(), [(NodeId(1), endpoint(name, 1))]);
        restore
            .finish(&header, &members, request.stamp(header.stamp), floor)
            .unwrap();
        self.start(name, 1).await;
        self.elected(name).await;
        self.report_level(name, 1, FEATURE_LEVEL).await;
    }
}

#[tokio::test(start_paused = true)]
async fn restored_cluster_is_not_promoted_while_the_active_serves() {
    let mut world = World::manual(1, &["b"]).await;
    world.isolate("b");
    world.restore().await;
    for request in [overriding(), emergency()] {
        assert_refused(world.take_over("r", request).await, "active_still_alive", "`a`");
    }
    world.keeps_serving("a", 3).await;
}

#[tokio::test(start_paused = true)]
async fn restored_cluster_gets_no_vote_and_its_override_warns_of_a_second_promotion() {
    let mut world = World::witnessed(1).await;
    world.restore().await;
    sleep(secs(3)).await;
    world.isolate("a");
    sleep(secs(8)).await;
    assert_refused(
        world.take_over("r", emergency()).await,
        "no_takeover_quorum",
        "no descriptor",
    );
    assert_eq!(world.state("b").cluster.vote(), None);
    let dry_run = TakeOver {
        dry_run: true,
        ..overriding()
    };
    let notes = world.take_over("r", dry_run).await.unwrap().preview.notes;
    assert!(
        notes.iter().any(|note| note.contains("promote no other cluster")),
        "{notes:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn returning_clusters_follow_the_restored_one_and_store_their_tails() {
    for mut world in [World::manual(1, &["b"]).await, World::witnessed(1).await] {
        world.restore().await;
        world.write("a", 3).await;
        world.level("a", "b").await;
        world.isolate("a");
        world.isolate("b");
        sleep(secs(8)).await;
        world.take_over("r", overriding()).await.unwrap();
        world.retire("r", "a").await;
        world.heal();
        for name in ["a", "b"] {
            let follows = || {
                let state = world.state(name);
                state.role() == Role::Passive && state.mesh.active_cluster() == Some(&id("r"))
            };
            world.until(30, "a passive of the restored cluster", follows).await;
            assert_eq!(world.leader(name).raft.view().tails().len(), 1);
        }
        world.keeps_serving("r", 8).await;
    }
}

#[tokio::test(start_paused = true)]
async fn restored_cluster_exceeds_the_epochs_that_its_backup_does_not_know() {
    let mut world = World::witnessed(1).await;
    world.restore().await;
    world.isolate("r");
    for (lost, successor) in [("a", "b"), ("b", "a")] {
        world.keeps_serving(lost, 15).await;
        world.isolate(lost);
        world.take_over(successor, emergency()).await.unwrap();
        world.heal();
        world.isolate("r");
    }
    world.isolate("a");
    world.isolate("b");
    world.take_over("r", overriding()).await.unwrap();
    let (used, restored) = (world.state("a").mesh.epoch(), world.state("r").mesh.epoch());
    assert!(restored > used, "{restored} after {used}");
}

#[tokio::test(start_paused = true)]
async fn promotion_of_a_restored_cluster_exceeds_the_named_floor() {
    let (mut world, floor) = (World::manual(1, &["b"]).await, Epoch(1 << 50));
    world.restore_as("r", floor).await;
    world.isolate("a");
    world.isolate("b");
    world.take_over("r", overriding()).await.unwrap();
    assert!(world.state("r").mesh.epoch() > floor);
    world.write("r", 1).await;
}

#[tokio::test(start_paused = true)]
async fn promotion_of_a_restored_cluster_waits_for_the_longest_possible_lease() {
    let mut world = World::manual(1, &["b"]).await;
    world.restore().await;
    world.isolate("a");
    world.isolate("b");
    let notes = world.take_over("r", overriding()).await.unwrap().preview.notes;
    assert!(notes.iter().any(|note| note.contains("no shard for 67 s")), "{notes:?}");
    let timeline = world.state("r").mesh.position().timeline;
    assert_eq!(timeline.lost_lease_ms(), Some(60_000));
}
