//! Tests that a lagging node catches up by snapshot, and that an interrupted snapshot has no effect.

use std::time::Duration;

use meshkit_raft::engine::Table;
use meshkit_raft::testing::{self, config};
use meshkit_raft::{Config, Consistency, Threads};
use statemachine::{NodeId, Revision};

use crate::world::{World, peer, register, soon};

/// Returns a configuration that purges the log every few entries.
pub fn short_log() -> Config {
    let mut config = Config {
        snapshot_after_entries: 50,
        keep_entries: 5,
        purge_batch: 1,
        ..config()
    };
    config.state.chunk_bytes = 2000;
    config
}

pub async fn purged(world: &World) {
    let leader = world.leader().await;
    let mut status = leader.watch_status();
    let cut = status.wait_for(|s| s.purged_index.is_some_and(|index| index > 50));
    tokio::time::timeout(Duration::from_secs(20), cut)
        .await
        .unwrap()
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_node_catches_up_by_snapshot_with_all_history() {
    let mut world = World::start(3, short_log()).await;
    for n in 0..200 {
        world.propose(register(n)).await;
    }
    purged(&world).await;
    let added = world.boot_new().await;
    let leader = world.leader().await;
    leader
        .add_learner(NodeId(added), testing::endpoint(added), soon())
        .await
        .unwrap();
    let new = world.nodes[&added].clone();
    let view = new.read(Consistency::Linearizable, soon()).await.unwrap();
    assert_eq!(view.state().mesh.peer_count(), 200);
    world.agree().await;
    // It serves revisions that it never applied itself.
    let units = view.units(Revision(1)..=Revision(201), 1000).unwrap();
    assert_eq!(units.len(), 201);
    assert_eq!(
        view.unit(Revision(17)).unwrap().unwrap().unit.target,
        format!("peer/{}", peer(15))
    );

    // Everything survives a restart.
    world.stop(added).await;
    world.boot(added).await;
    assert_eq!(world.nodes[&added].view().state().mesh.peer_count(), 200);
    world.propose(register(500)).await;
    world.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_behind_purged_log_catches_up_by_snapshot() {
    let mut world = World::start(3, short_log()).await;
    world.propose(register(0)).await;
    let leader = world.leader().await;
    let away = world.followers(&leader)[0].node().0;
    world.stop(away).await;
    for n in 1..200 {
        world.propose(register(n)).await;
    }
    purged(&world).await;
    world.boot(away).await;
    world.agree().await;
    let view = world.nodes[&away].view();
    assert_eq!(view.units(Revision(1)..=Revision(200), 1000).unwrap().len(), 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_power_cut_in_the_middle_of_an_install_leaves_the_old_state() {
    let mut world = World::start(3, short_log()).await;
    for n in 0..200 {
        world.propose(register(n)).await;
    }
    purged(&world).await;
    let added = world.boot_new().await;
    let leader = world.leader().await;
    leader
        .add_learner(NodeId(added), testing::endpoint(added), soon())
        .await
        .unwrap();
    // Snapshot rows arrive, and power is lost before or after the switch.
    let disks = world.disks[added as usize - 1].clone();
    while disks.state.keys(Table::Records).is_empty() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let handle = world.nodes.remove(&added).unwrap();
    disks.log.power_loss(|_| 0);
    disks.state.power_loss(|_| 0);
    handle.shutdown(Duration::from_secs(5)).await.ok();
    world.boot(added).await;
    let count = world.nodes[&added].view().state().mesh.peer_count();
    assert!(count == 0 || count == 200, "{count} peers: half a snapshot");
    world.agree().await;
    assert_eq!(world.nodes[&added].view().state().mesh.peer_count(), 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_voter_does_not_vote_until_rebuilt() {
    let mut world = World::start(3, config()).await;
    let leader = world.leader().await;
    let others = world.followers(&leader);
    let (wiped, behind) = (others[0].node().0, others[1].node().0);
    // One follower misses entries that the other acknowledges. Then the other loses its disks.
    world.stop(behind).await;
    for n in 0..20 {
        world.propose(register(n)).await;
    }
    let old = leader.node().0;
    drop((leader, others));
    world.stop(wiped).await;
    world.stop(old).await;
    world.disks[wiped as usize - 1] = testing::Disks::default();
    world.boot(wiped).await;
    world.boot(behind).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    for node in [wiped, behind] {
        assert!(
            !world.nodes[&node].status().is_leader(),
            "node {node} leads without what was acknowledged"
        );
    }
    // The cluster recovers once the node with all entries returns.
    world.boot(old).await;
    world.propose(register(100)).await;
    world.agree().await;
    assert_eq!(world.leader().await.view().state().mesh.peer_count(), 21);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_voter_is_rebuilt_under_same_leader() {
    let mut world = World::start(3, config()).await;
    for n in 0..20 {
        world.propose(register(n)).await;
    }
    let leader = world.leader().await;
    let wiped = world.followers(&leader)[0].node().0;
    world.stop(wiped).await;
    world.disks[wiped as usize - 1] = testing::Disks::default();
    world.boot(wiped).await;
    world.agree().await;
    assert_eq!(world.nodes[&wiped].view().state().mesh.peer_count(), 20);
}

/// Keeps writing until node `node`, whose disks are empty, has recovered or was sent `attempts` snapshots.
async fn rebuild_under_writes(world: &World, node: u64, attempts: usize) -> bool {
    let mut snapshots = 0;
    let mut sent = u64::MAX;
    for n in 1000.. {
        world.propose(register(n)).await;
        let leader = world.leader().await.status();
        let member = leader.members.iter().find(|member| member.node.0 == node).unwrap();
        if let Some(rebuild) = member.rebuild.filter(|r| !r.installed && r.total_bytes > 0) {
            snapshots += usize::from(rebuild.sent_bytes < sent);
            sent = rebuild.sent_bytes;
        }
        let status = world.nodes[&node].status();
        if !status.recovering {
            return true;
        }
        if snapshots > attempts {
            return false;
        }
        tokio::time::sleep(Duration::from_millis(25)).await;
    }
    false
}

#[tokio::test(start_paused = true)]
async fn log_is_kept_for_a_node_that_is_rebuilt_while_more_is_written_than_the_log_keeps() {
    let mut slow = short_log();
    slow.threads = Threads::Inline;
    slow.net.snapshot_bytes_per_s = 50_000;
    let mut world = World::start(3, slow).await;
    for n in 0..200 {
        world.propose(register(n)).await;
    }
    purged(&world).await;
    let leader = world.leader().await;
    let wiped = world.followers(&leader)[0].node().0;
    world.stop(wiped).await;
    world.disks[wiped as usize - 1] = testing::Disks::default();
    world.boot(wiped).await;
    assert!(
        rebuild_under_writes(&world, wiped, 2).await,
        "it needed more than two snapshots"
    );
    world.agree().await;
    // It is an ordinary follower again, and the log is purged as before.
    let mut status = leader.watch_status();
    let cut = status.wait_for(|s| s.purged_index.unwrap_or(0) + 100 > s.last_log_index.unwrap_or(0));
    tokio::time::timeout(Duration::from_secs(20), cut)
        .await
        .unwrap()
        .unwrap();
    let done = status.wait_for(|s| s.members.iter().all(|member| member.rebuild.is_none()));
    tokio::time::timeout(Duration::from_secs(20), done)
        .await
        .unwrap()
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn log_is_cut_on_a_node_that_restarts_before_every_snapshot() {
    for loses_power in [false, true] {
        let mut config = short_log();
        config.threads = Threads::Inline;
        config.state.flush_bytes = 8 << 10;
        let mut world = World::start(1, config).await;
        for n in 1..=200 {
            world.propose(register(n)).await;
            if n % 20 != 0 {
                continue;
            }
            if loses_power {
                world.disks[0].log.power_loss(|_| 0);
                world.disks[0].state.power_loss(|_| 0);
            }
            world.nodes[&1].shutdown(Duration::from_secs(5)).await.ok();
            world.boot(1).await;
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
        world.agree().await;
        let entries = world.disks[0].log.keys(Table::Log).len();
        assert!(entries < 55, "{entries} entries; power loss: {loses_power}");
        assert_eq!(world.nodes[&1].view().state().mesh.peer_count(), 200);
    }
}

#[tokio::test(start_paused = true)]
async fn leader_reports_a_stall_while_its_quorum_depends_on_a_rebuild() {
    let mut slow = short_log();
    slow.threads = Threads::Inline;
    slow.net.snapshot_bytes_per_s = 3_000;
    let mut world = World::start(3, slow).await;
    for n in 0..120 {
        world.propose(register(n)).await;
    }
    purged(&world).await;
    let leader = world.leader().await;
    let [wiped, down] = [0, 1].map(|at| world.followers(&leader)[at].node().0);
    world.stop(wiped).await;
    world.disks[wiped as usize - 1] = testing::Disks::default();
    world.boot(wiped).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(leader.status().stall, None);

    world.stop(down).await;
    let deadline = tokio::time::Instant::now() + Duration::from_secs(3);
    leader.propose(register(500), deadline).await.unwrap_err();
    let status = leader.status();
    assert_eq!(status.quorum.reachable, 2);
    let stall = status.stall.unwrap();
    let cause = format!("node {wiped} cannot count before catching up (no answer from node {down})");
    assert!(stall.reason.contains(&cause), "{stall:?}");
    assert!(stall.hint.contains(&format!("start node {down}")), "{stall:?}");

    let mut status = leader.watch_status();
    let caught_up = status.wait_for(|status| status.stall.is_none());
    tokio::time::timeout(Duration::from_secs(300), caught_up)
        .await
        .unwrap()
        .unwrap();
    let deadline = tokio::time::Instant::now() + Duration::from_secs(1);
    leader.propose(register(501), deadline).await.unwrap();
}
