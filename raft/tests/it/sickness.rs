//! Tests nodes whose disk or apply loop hangs or crawls.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use meshkit_raft::engine::memory::{Disk, Fault};
use meshkit_raft::testing::{self, Engines, Network, WriteHooks, config};
use meshkit_raft::{Bottleneck, Config, Handle, Threads};
use tokio::time::{Instant, sleep};

use crate::world::{World, register, soon, until};

const REPLACED_WITHIN: Duration = Duration::from_secs(5);
const HANG: Duration = Duration::MAX;

async fn start(nodes: u64) -> (World, Handle) {
    let threads = Threads::Inline;
    let world = World::start_on(Network::with_wires(), nodes, Config { threads, ..config() }).await;
    sleep(Duration::from_secs(3)).await;
    let leader = world.leader().await;
    (world, leader)
}

fn disk<'a>(world: &'a World, node: &Handle) -> &'a Disk {
    let disk = &world.disks[node.node().0 as usize - 1].log;
    disk.inject(Fault::Slow, u64::MAX);
    disk
}

/// Proposes to every node that believes to lead, five times a second.
fn keep_writing(world: &World) {
    let nodes = Vec::from_iter(world.nodes.values().cloned());
    tokio::spawn(async move {
        for number in 0..1_000 {
            for node in nodes.iter().filter(|node| node.status().is_leader()) {
                let node = node.clone();
                tokio::spawn(async move { node.propose(register(number), soon()).await });
            }
            sleep(Duration::from_millis(200)).await;
        }
    });
}

/// Waits until another node than `old` leads, and commits a write there.
async fn write_without(world: &World, old: &Handle) -> Handle {
    let others = world.followers(old);
    let successor = || others.iter().find(|node| node.status().is_leader());
    until("another leader", || successor().is_some()).await;
    let successor = successor().unwrap().clone();
    let confirmed = || successor.status().quorum.ok;
    until("its confirmation", confirmed).await;
    successor.propose(register(5_000), soon()).await.unwrap();
    successor
}

async fn wait_until_named(witness: &Handle, sick: &Handle, bottleneck: Bottleneck) {
    let named = || Vec::from_iter(witness.sick_nodes().iter().map(|(node, pace)| (*node, pace.bottleneck)));
    until("the report", || named() == [(sick.node(), bottleneck)]).await;
}

fn term(world: &World) -> u64 {
    world.nodes.values().map(|node| node.status().term).max().unwrap()
}

#[tokio::test(start_paused = true)]
async fn leader_whose_disk_hangs_or_crawls_is_replaced_and_named_until_it_recovers() {
    let crawl = Duration::from_millis(700);
    for (nodes, delay, is_loaded) in [(3, HANG, false), (3, HANG, true), (5, HANG, true), (3, crawl, true)] {
        let (world, old) = start(nodes).await;
        if is_loaded {
            keep_writing(&world);
        }
        let began = Instant::now();
        disk(&world, &old).set_delay(delay);
        let new = write_without(&world, &old).await;
        assert!(began.elapsed() < REPLACED_WITHIN, "{:?} at {delay:?}", began.elapsed());
        assert!(old.pace().is_outpaced && !old.pace().is_stuck());

        sleep(Duration::from_secs(15)).await;
        wait_until_named(&new, &old, Bottleneck::Disk).await;
        assert_eq!(old.pace().is_stuck(), delay == HANG);
        let refusal = new.transfer_leadership(Some(old.node()), soon()).await.unwrap_err();
        assert!(refusal.to_string().contains("its disk"), "{refusal}");

        disk(&world, &old).set_delay(Duration::ZERO);
        until("the recovery", || new.sick_nodes().is_empty()).await;
        let head = new.view().applied_index();
        until("the catch-up", || old.view().applied_index() >= head).await;
        assert!(new.status().is_leader());
    }
}

#[tokio::test(start_paused = true)]
async fn leader_whose_api_threads_are_blocked_gives_way() {
    let (world, old) = start(3).await;
    old.health().set_api_stall(Duration::from_secs(2));
    let new = write_without(&world, &old).await;
    wait_until_named(&new, &old, Bottleneck::Api).await;
}

#[tokio::test(start_paused = true)]
async fn follower_whose_disk_hangs_is_named_and_changes_nothing() {
    let (world, leader) = start(3).await;
    let (follower, before) = (&world.followers(&leader)[0], term(&world));
    keep_writing(&world);
    disk(&world, follower).set_delay(HANG);
    sleep(Duration::from_secs(30)).await;
    wait_until_named(&leader, follower, Bottleneck::Disk).await;
    leader.propose(register(5_000), soon()).await.unwrap();
    assert_eq!(term(&world), before);
}

#[tokio::test(start_paused = true)]
async fn equally_slow_disks_keep_their_leader() {
    for (delay_ms, is_loaded) in [(300, true), (900, true), (1_500, true), (3_000, true), (3_000, false)] {
        let (world, leader) = start(3).await;
        let (before, revision) = (term(&world), leader.view().position().revision);
        if is_loaded {
            keep_writing(&world);
        }
        for node in world.nodes.values() {
            disk(&world, node).set_delay(Duration::from_millis(delay_ms));
        }
        for _ in 0..600 {
            sleep(Duration::from_millis(100)).await;
            assert_eq!((leader.sick_nodes(), term(&world)), (vec![], before), "{delay_ms} ms");
        }
        assert_eq!(leader.view().position().revision > revision, is_loaded, "{delay_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn disks_that_are_slower_than_a_request_timeout_still_elect_a_leader() {
    let (mut world, old) = start(3).await;
    for node in world.nodes.values() {
        disk(&world, node).set_delay(world.config.net.request_timeout * 3 / 2);
    }
    sleep(Duration::from_secs(5)).await;
    world.stop(old.node().0).await;
    write_without(&world, &old).await;
}

#[tokio::test(start_paused = true)]
async fn crawl_that_follows_the_leader_moves_it_once_to_each_node() {
    let (world, _) = start(3).await;
    let before = term(&world);
    keep_writing(&world);
    for _ in 0..600 {
        for node in world.nodes.values() {
            let delay_ms = if node.status().is_leader() { 700 } else { 0 };
            disk(&world, node).set_delay(Duration::from_millis(delay_ms));
        }
        sleep(Duration::from_millis(100)).await;
    }
    let last = world.leader().await.pace();
    assert_eq!(term(&world), before + 2);
    assert!(last.is_slow && !last.is_outpaced, "{last:?}");
}

#[tokio::test(start_paused = true)]
async fn slow_leader_stays_if_the_others_are_no_majority() {
    let (mut world, leader) = start(3).await;
    world.stop(world.followers(&leader)[0].node().0).await;
    let before = term(&world);
    keep_writing(&world);
    disk(&world, &leader).set_delay(Duration::from_millis(700));
    sleep(Duration::from_secs(20)).await;
    assert!(leader.pace().is_slow && !leader.pace().is_sick());
    leader.propose(register(5_000), soon()).await.unwrap();
    assert_eq!(term(&world), before);
}

/// Blocks the state's writes while it is locked.
#[derive(Default)]
struct Gate(Mutex<()>);

impl WriteHooks for Gate {
    fn before_write(&self) {
        drop(self.0.lock());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[allow(clippy::await_holding_lock)]
async fn leader_whose_apply_loop_hangs_is_replaced_and_named() {
    let mut world = World::start(3, config()).await;
    let (node, gate) = (
        world.followers(&world.leader().await)[0].node(),
        Arc::new(Gate::default()),
    );
    world.stop(node.0).await;
    let Engines { log, state } = world.disks[node.0 as usize - 1].open();
    let state = testing::with_write_hooks(state, gate.clone());
    let old = testing::start_node(&world.network, node.0, Engines { log, state }, config());
    let old = old.await.unwrap();
    world.nodes.insert(node.0, old.clone());
    world.agree().await;
    let leader = world.leader().await;
    leader.transfer_leadership(Some(node), soon()).await.unwrap();
    world.agree().await;

    let hang = gate.0.lock().unwrap();
    keep_writing(&world);
    let new = write_without(&world, &old).await;
    wait_until_named(&new, &old, Bottleneck::Apply).await;
    drop(hang);
    until("the recovery", || new.sick_nodes().is_empty()).await;
}
