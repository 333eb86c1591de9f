//! The active cluster starts from old disks, while the passive one has the newer history.

use raft::testing::Disks;
use statemachine::cluster::FenceCause;
use tokio::time::sleep;

use super::emergency;
use crate::world::{World, id, secs};

impl World {
    async fn snapshot(&mut self) -> Disks {
        self.stop("a", 1).await;
        let disks = self.disks[&("a", 1)].fork();
        self.start("a", 1).await;
        self.until(10, "service", || self.serving() == ["a"]).await;
        disks
    }

    async fn roll_back(&mut self, disks: Disks) {
        self.stop("a", 1).await;
        self.disks.insert(("a", 1), disks);
        self.start("a", 1).await;
    }

    fn fence_cause(&self) -> Option<FenceCause> {
        self.state("a").cluster.fence().map(|fence| fence.cause.clone())
    }
}

#[tokio::test(start_paused = true)]
async fn rolled_back_cluster_never_serves_and_either_cluster_can_continue_the_newer_history() {
    for (has_lease, successor, other) in [(true, "b", "a"), (true, "a", "b"), (false, "b", "a")] {
        let mut world = if has_lease {
            World::witnessed(1).await
        } else {
            World::manual(1, &["b"]).await
        };
        let disks = world.snapshot().await;
        world.write("a", 5).await;
        world.level("a", "b").await;
        let newest = world.state("b").mesh.position();
        let seeds = world.seeds("b");

        // The witness, which knows no history, gives its promise before the passive cluster replies.
        world.wires.lock().extra_delay_to = Some((id("b"), secs(1)));
        world.roll_back(disks).await;
        world.checking(|serving| serving.is_empty(), sleep(secs(20))).await;
        world.wires.lock().extra_delay_to = None;
        sleep(secs(3)).await;
        assert_eq!(world.fence_cause(), Some(FenceCause::RolledBack));

        world.take_over(successor, emergency()).await.unwrap();
        world.level(successor, other).await;
        assert!(world.state(successor).mesh.contains(newest));
        assert_eq!(world.seeds("b"), seeds);
    }
}

#[tokio::test(start_paused = true)]
async fn passive_that_returns_after_a_rollback_keeps_its_history_and_stops_the_fork() {
    let mut world = World::witnessed(1).await;
    let disks = world.snapshot().await;
    world.write("a", 5).await;
    world.level("a", "b").await;
    let newest = world.state("b").mesh.digest();

    world.isolate("b");
    world.roll_back(disks).await;
    world.until(10, "service", || world.serving() == ["a"]).await;
    world.write("a", 10).await;
    world.heal();
    world.until(10, "the fence", || world.fence_cause().is_some()).await;
    world.checking(|serving| serving.is_empty(), sleep(secs(20))).await;
    assert_eq!(world.fence_cause(), Some(FenceCause::RolledBack));
    assert_eq!(world.state("b").mesh.digest(), newest);

    world.take_over("b", emergency()).await.unwrap();
    world.level("b", "a").await;
    assert_eq!(world.leader("a").raft.view().tails().len(), 1);
}
