//! Clusters that respond, and whose leader still cannot use a lease.

use std::time::Duration;

use raft::engine::memory::Fault;
use tokio::time::sleep;

use super::{assert_refused, at_most_one, emergency};
use crate::world::{World, id, secs};

impl World {
    fn cut_leader(&self, name: &str) {
        let leader = self.leader(name).raft.node();
        self.wires.lock().cut_nodes.insert((id(name), leader));
    }

    fn raft_term(&self, name: &str) -> u64 {
        self.leader(name).raft.status().term
    }

    fn set_write_time(&self, nodes: &[u64], time: Duration) {
        for node in nodes {
            let log = &self.disks[&("a", *node)].log;
            log.inject(Fault::Slow, u64::MAX);
            log.set_delay(time);
        }
    }

    fn followers(&self) -> Vec<u64> {
        let leader = self.leader("a").raft.node().0;
        (1..=3).filter(|node| *node != leader).collect()
    }

    /// Waits until another node leads the cluster.
    async fn replaced(&self, name: &'static str, old: statemachine::NodeId) {
        let others = || self.nodes.iter().filter(|(key, _)| key.0 == name && key.1 != old.0);
        self.until(5, "another leader", || {
            others().any(|(_, node)| node.raft.status().is_leader())
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn leader_that_is_cut_from_the_voters_gives_way_to_the_one_follower_that_reaches_them() {
    let world = World::witnessed(3).await;
    let old = world.leader("a").raft.node();
    let followers = world.followers();
    world.cut_leader("a");
    let also_cut = (id("a"), statemachine::NodeId(followers[0]));
    world.wires.lock().cut_nodes.insert(also_cut);

    world.replaced("a", old).await;
    world.until(1, "a lease", || world.serving() == ["a"]).await;
    world.keeps_serving("a", 30).await;
    assert_eq!(world.leader("a").raft.node().0, followers[1]);
}

#[tokio::test(start_paused = true)]
async fn passive_leader_gives_way_if_the_lease_depends_on_its_promise() {
    let world = World::leased(3, &["b"]).await;
    let old = world.leader("b").raft.node();
    let term = world.raft_term("a");
    world.cut_leader("b");

    world.replaced("b", old).await;
    world.until(3, "a lease", || world.serving() == ["a"]).await;
    world.keeps_serving("a", 30).await;
    assert_eq!(world.raft_term("a"), term);
}

#[tokio::test(start_paused = true)]
async fn cluster_that_is_cut_off_as_a_whole_or_still_has_a_majority_keeps_its_leader() {
    let world = World::witnessed(3).await;
    let terms = || [world.raft_term("a"), world.raft_term("b")];
    let before = terms();
    for cut_off in ["a", "b", "w"] {
        world.isolate(cut_off);
        sleep(secs(30)).await;
        world.heal();
        world.until(5, "a lease", || world.serving() == ["a"]).await;
        sleep(secs(5)).await;
        assert_eq!(terms(), before, "{cut_off} was cut off");
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_whose_disks_hang_stops_renewing_and_can_be_replaced() {
    for hangs_on_leader in [true, false] {
        let world = World::witnessed(3).await;
        let hung = if hangs_on_leader {
            vec![1, 2, 3]
        } else {
            world.followers()
        };
        world.set_write_time(&hung, Duration::MAX);
        assert_refused(world.take_over("b", emergency()).await, "active_still_alive", "`a`");

        sleep(secs(15)).await;
        assert_eq!(world.serving(), [""; 0]);
        let next = world.leader("b").replication.local_status().next;
        assert_eq!(next, "mesh clusters promote b --emergency --dry-run");
        world.take_over("b", emergency()).await.unwrap();

        world.set_write_time(&hung, Duration::ZERO);
        world.checking(at_most_one, sleep(secs(10))).await;
        world.level("b", "a").await;
    }
}

#[tokio::test(start_paused = true)]
async fn one_hung_follower_or_a_short_stall_of_all_disks_costs_no_lease() {
    let world = World::witnessed(3).await;
    world.set_write_time(&[1, 2, 3], Duration::MAX);
    world.keeps_serving("a", 7).await;
    world.set_write_time(&[1, 2, 3], Duration::ZERO);
    world.keeps_serving("a", 10).await;

    world.set_write_time(&world.followers()[..1], Duration::MAX);
    world.keeps_serving("a", 30).await;
}
