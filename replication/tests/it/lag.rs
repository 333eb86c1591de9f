//! Lag and staleness against an oracle. The two clusters' wall clocks are an hour apart.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::world::{DELAY, World, secs};

#[track_caller]
fn assert_close(measured: f64, exact: Duration) {
    let exact = exact.as_secs_f64();
    assert!(
        (measured - exact).abs() <= (exact * 0.05).max(0.02),
        "measured {measured} s, exact {exact} s"
    );
}

#[tokio::test(start_paused = true)]
async fn streaming_lag_matches_a_probe_and_is_zero_when_idle() {
    let world = World::pair(1, 1).await;
    let tick = Duration::from_millis(10);
    let (mut commits, mut polled, mut largest) = (Vec::new(), vec![world.revision("b"); 10], 0.0_f64);
    for step in 0..300 {
        if step % 7 == 0 {
            world.write("a", 1).await;
            commits.push((world.revision("a"), Instant::now()));
        }
        sleep(tick).await;
        polled.push(world.revision("b"));
        // The acknowledgement takes the way back. Polling is exact to one tick.
        let back = polled.len() - 1 - (DELAY.as_millis() / tick.as_millis()) as usize;
        let row = world.row("a", "b");
        assert!(
            (polled[back - 1]..=polled[back + 1]).contains(&row.revision) && !row.lag_is_bound,
            "{row:?}"
        );
        let first = commits.iter().find(|(revision, _)| *revision > row.revision);
        assert_close(row.lag_seconds, first.map_or(Duration::ZERO, |(_, at)| at.elapsed()));
        assert!((0.0..0.4).contains(&world.row("b", "b").lag_seconds));
        largest = largest.max(row.lag_seconds);
    }
    assert!((0.1..0.4).contains(&largest), "{largest}");

    let before = world.revision("a");
    sleep(secs(610)).await;
    for row in [world.row("a", "b"), world.row("b", "b")] {
        assert_eq!((row.lag_seconds, row.lag_revisions, row.lag_is_bound), (0.0, 0, false));
    }
    assert_eq!(
        world.revision("a") - before,
        2,
        "the hold is renewed every five minutes"
    );
}

#[tokio::test(start_paused = true)]
async fn lag_of_a_cut_off_passive_is_a_bound_that_survives_leader_changes() {
    let mut world = World::pair(3, 3).await;
    world.write("a", 50).await;
    sleep(secs(10)).await;
    let staleness = |world: &World| [1, 2, 3].map(|node| world.nodes[&("b", node)].replication.staleness().unwrap());
    assert!(staleness(&world).iter().all(|age| *age < secs(2)));

    world.isolate("b");
    let cut = Instant::now();
    for _ in 0..100 {
        world.write("a", 2).await;
        sleep(Duration::from_millis(200)).await;
    }
    assert!(
        staleness(&world)
            .iter()
            .all(|age| (cut.elapsed()..cut.elapsed() + secs(1)).contains(age))
    );
    let from_follower = world.nodes[&("b", 2)].replication.status(crate::world::soon()).await;
    assert_eq!(
        from_follower.outage(),
        "the mesh takes no writes, because the active cluster a does not respond"
    );
    assert_eq!(world.leader("a").replication.local_status().outage, None);
    // Under manual fencing `a` still takes writes, so the promotion is only advised with a condition.
    assert_eq!(from_follower.next, "mesh replication watch");
    assert!(
        from_follower
            .advice()
            .ends_with("run `mesh clusters promote b --emergency --dry-run`.")
    );

    assert_eq!(
        world.leader("a").replication.local_status().next,
        "mesh replication watch"
    );

    for stopped in [None, Some("a"), Some("b")] {
        if let Some(name) = stopped {
            world.stop(name, world.leader(name).raft.node().0).await;
            world.elected(name).await;
        }
        let (upper, lower) = (world.row("a", "b"), world.row("b", "b"));
        assert_close(upper.lag_seconds, cut.elapsed());
        assert_eq!(
            (upper.lag_revisions, upper.lag_is_bound, &*upper.link),
            (200, true, "down")
        );
        assert_eq!(
            (lower.lag_seconds, lower.lag_is_bound, &*lower.link),
            (0.0, true, "down")
        );
        assert!(world.row("b", "a").why.starts_with("silent for 2"));
    }
    world.heal();
    world.level("a", "b").await;
}

#[tokio::test(start_paused = true)]
async fn hold_passes_a_change_of_settings_as_soon_as_the_passive_has_it() {
    let world = World::pair(1, 1).await;
    let has_passed = || {
        let view = world.leader("a").raft.view();
        let mesh = &view.state().mesh;
        mesh.oldest_hold(mesh.stamp().mesh_time_ms).unwrap().0 >= mesh.config().unwrap().meta.changed.revision
    };
    world.isolate("b");
    world.set("presence.lease", 30_000).await;
    sleep(secs(3)).await;
    assert!(!has_passed());
    world.heal();
    world.until(20, "a later hold", has_passed).await;
}
