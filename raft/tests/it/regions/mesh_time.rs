//! Mesh time keeps running through quiet periods and elections.

use meshkit_raft::testing::config;

use super::*;

const QUIET: Duration = Duration::from_secs(61);

/// Returns the time by which the stamp of a new write is behind the wall clock, in ms.
async fn lag_of_next_write_ms(region: &Region) -> u64 {
    region.world.propose(register(9)).await;
    let stamp = region.leader().await.view().state().mesh.stamp();
    assert!(stamp.mesh_time_ms <= stamp.wall_ms, "{stamp:?}");
    stamp.wall_ms - stamp.mesh_time_ms
}

#[tokio::test(start_paused = true)]
async fn idle_mesh_keeps_its_quiet_time_when_its_leader_dies() {
    let mut region = Region::active(3, config()).await;
    sleep(QUIET).await;

    let first = region.leader().await.node().0;
    region.cut_power(first).await;
    region.leader().await.mesh_lease().mark_cleared_to_serve();

    let lag_ms = lag_of_next_write_ms(&region).await;
    assert!(lag_ms < 500, "mesh time lags by {lag_ms} ms");
}

#[tokio::test(start_paused = true)]
async fn idle_mesh_keeps_its_quiet_time_through_a_rolling_restart() {
    let mut region = Region::active(3, config()).await;
    sleep(QUIET).await;

    for node in 1..=3 {
        region.cut_power(node).await;
        region.leader().await;
        region.boot(node).await;
        // Each node describes itself when it starts.
        describe(&region.leader().await, FEATURE_LEVEL).await;
        region.leader().await.mesh_lease().mark_cleared_to_serve();
        sleep(QUIET).await;
    }

    let lag_ms = lag_of_next_write_ms(&region).await;
    assert!(lag_ms < 500, "mesh time lags by {lag_ms} ms");
}
