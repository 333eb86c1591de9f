//! Watches of many peers and routers: indexed snapshots and resumes, pacing, and the limit on snapshots.

use meshkit_api_server::Config;
use serde_json::Value;
use tokio::task::{JoinSet, yield_now};

use crate::{
    shards::{get, hold, namespace, populated},
    watches::Events,
    world::{OBSERVE, World},
};

const SHARDS: &str = "/meshkit/shards:watch";

type Selects = fn(&Value) -> bool;

fn name(shard: &Value) -> String {
    format!("{}/{}", shard["namespace"].as_str().unwrap(), shard["shard"])
}

/// Reads a watch's snapshot to its end, and returns the names of its shards.
async fn snapshot(events: &mut Events) -> Vec<String> {
    assert_eq!(events.next_non_progress().await.name, "begun");
    let mut names = Vec::new();
    loop {
        let chunk = events.next_non_progress().await.data["snapshot"].take();
        names.extend(
            chunk["items"]
                .as_array()
                .unwrap()
                .iter()
                .map(|item| name(&item["shard"])),
        );
        if chunk["last"] == true {
            return names;
        }
    }
}

#[tokio::test]
async fn snapshots_of_a_peer_or_namespace_equal_their_lists_across_chunks() {
    let world = populated().await;
    namespace(&world, "large", &["p1", "p2", "p3"], 900).await;
    // A list has no filter `peer`, so the test selects from all shards.
    let all = get(&world, "/meshkit/shards?limit=1000").await["items"].take();
    let has_p1 = |shard: &Value| shard["owner"] == "p1" || shard["replicas"][0] == "p1";
    let cases: [(&str, usize, Selects); 5] = [
        ("peer=p1", 612, has_p1),
        ("owner=p1", 306, |shard| shard["owner"] == "p1"),
        ("peer=p1&namespace=users", 6, |shard| shard["namespace"] == "users"),
        ("namespace=large", 900, |shard| shard["namespace"] == "large"),
        ("namespace=orders&shard=3", 1, |shard| name(shard) == "orders/3"),
    ];
    for (query, count, selects) in cases {
        let selected = all.as_array().unwrap().iter().filter(|shard| selects(shard));
        let listed: Vec<_> = selected.map(name).collect();
        let mut events = Events::of(&world, 1, &format!("{SHARDS}?snapshot=true&{query}")).await;
        assert_eq!(listed.len(), count, "{query}");
        assert_eq!(snapshot(&mut events).await, listed, "{query}");
    }
}

#[tokio::test]
async fn peer_resumes_with_its_own_changes_from_before_and_within_the_cache() {
    let world = populated().await;
    let path = format!("{SHARDS}?owner=p1&progressInterval=0.1s");
    let token = Events::of(&world, 1, &path).await.next().await.unwrap().id.unwrap();
    let (mut own, mut head) = (Vec::new(), 0);
    // More revisions than the hub caches, and more of the peer's own than one batch has.
    for _ in 0..140 {
        for verb in ["pause", "resume"] {
            own.push(
                hold(&world, "orders/0", verb).await["changedRevision"]
                    .as_u64()
                    .unwrap(),
            );
            head = hold(&world, "orders/1", verb).await["changedRevision"]
                .as_u64()
                .unwrap();
        }
    }
    let mut events = Events::of(&world, 1, &format!("{path}&token={token}")).await;
    assert_eq!(events.next().await.unwrap().name, "begun");
    assert_eq!(events.revisions_to(*own.last().unwrap()).await, own);
    let progress = events.next().await.unwrap();
    assert_eq!(
        (&*progress.name, &progress.data["revision"]),
        ("progress", &head.into())
    );
}

#[tokio::test]
async fn large_snapshots_are_refused_while_others_are_sent_but_small_ones_are_not() {
    let mut config = Config::default();
    (config.limits.watch_snapshots_max, config.limits.principal_share_percent) = (1, 100);
    config.deadlines.watch_stall_ms = 60_000;
    let world = World::new(1, config).await;
    for id in ["p1", "p2"] {
        world.register(id).await;
    }
    namespace(&world, "large", &["p1", "p2"], 8_000).await;
    namespace(&world, "small", &["p1", "p2"], 500).await;
    let large = format!("{SHARDS}?snapshot=true&namespace=large");
    // This snapshot is larger than the transport's buffers, so it holds its permit until it is read.
    let mut unread = Events::of(&world, 1, &large).await;
    let refused = world.call(OBSERVE, "GET", &large, None).await;
    let retry_after_ms = refused.refused(429, "rate_limited")["retryAfterMs"].as_u64().unwrap();
    assert!((500..=2_000).contains(&retry_after_ms), "{retry_after_ms}");
    let mut small = Events::of(&world, 1, &format!("{SHARDS}?snapshot=true&namespace=small")).await;
    assert_eq!(snapshot(&mut small).await.len(), 500);
    Events::of(&world, 1, &format!("{SHARDS}?namespace=large")).await;
    assert_eq!(snapshot(&mut unread).await.len(), 8_000);
    // The first watch is still open, but its snapshot is complete.
    Events::of(&world, 1, &large).await;
    let metrics = world.metrics(1).await;
    assert!(metrics.contains("meshkit_api_watch_snapshots_total 3\n"), "{metrics}");
}

#[tokio::test]
async fn other_tasks_run_while_a_change_reaches_many_routers() {
    const ROUTERS: usize = 1_024;
    let world = populated().await;
    let mut routers = JoinSet::new();
    for _ in 0..ROUTERS {
        let mut events = Events::of(&world, 1, &format!("{SHARDS}?progressInterval=10s")).await;
        assert_eq!(events.next_non_progress().await.name, "begun");
        routers.spawn(async move { assert_eq!(events.next_non_progress().await.name, "unit") });
    }
    // The test has one thread, so this task stands for consensus.
    let most_between_turns = tokio::spawn(async move {
        let mut most = 0;
        while !routers.is_empty() {
            let reached = std::iter::from_fn(|| routers.try_join_next());
            most = most.max(reached.map(Result::unwrap).count());
            yield_now().await;
        }
        most
    });
    hold(&world, "orders/0", "pause").await;
    let most = most_between_turns.await.unwrap();
    assert!(most <= ROUTERS / 2, "{most}");
}
