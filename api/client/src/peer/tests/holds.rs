//! Held claims and suspends, under paused time.

use std::{future::pending, sync::Arc};

use tokio::time::{Instant, timeout};

use super::{fake_mesh::FakeMesh, *};
use crate::{Peer, clock::tests::suspend, peer::Member};

const NOTHING: [&str; 0] = [];

fn only_shard() -> v1::Shard {
    v1::Shard {
        shard_count: 1,
        ..shard("a", 1)
    }
}

async fn serving_member() -> (FakeMesh, Member) {
    let mesh = FakeMesh::with([only_shard()]);
    let member = mesh.member().await.unwrap();
    assert_eq!(mesh.log_after(1).await, ["start 0"]);
    (mesh, member)
}

#[tokio::test(start_paused = true)]
async fn every_stop_waits_for_held_claims_and_grants_no_new_one() {
    let disabled = v1::Shard {
        status: Status::Disabled.into(),
        ..shard("a", 1)
    };
    for (change, log) in [
        (
            Some(is(6, moving("a", 1, "b", Step::Stopping, 6))),
            &["stop 0", "acknowledge 0"][..],
        ),
        (Some(is(6, disabled)), &["stop 0"]),
        (Some(whole(6, Vec::new())), &["stop 0"]),
        (None, &["stop 0", "leave"]),
    ] {
        let (mesh, member) = serving_member().await;
        let holds = [member.hold("x").unwrap(), member.hold_in("demo", "y").unwrap()];
        assert_eq!((&holds[0].shard, holds[0].token), (&key(), token(1)));
        match change {
            Some(change) => mesh.show(change),
            None => drop(timeout(s(1), member.stop()).await.unwrap_err()),
        }
        for hold in holds {
            assert_eq!(mesh.log_after(4).await, NOTHING);
            assert!(member.hold("x").is_none());
            drop(hold);
        }
        assert_eq!(mesh.log_after(1).await, log);
    }
}

#[tokio::test(start_paused = true)]
async fn held_claim_does_not_extend_the_lease_and_delays_the_restart() {
    let (mesh, member) = serving_member().await;
    let hold = member.hold("x").unwrap();
    mesh.state().heartbeat_error = Some("unavailable");
    assert_eq!(mesh.log_after(11).await, NOTHING);
    assert!(member.hold("x").is_none());
    mesh.state().heartbeat_error = None;
    assert_eq!(mesh.log_after(5).await, NOTHING);
    drop(hold);
    assert_eq!(mesh.log_after(1).await, ["stop 0", "start 0"]);
}

#[tokio::test(start_paused = true)]
async fn claim_that_is_never_released_ends_the_member_without_giving_the_shard_up() {
    let (mesh, member) = serving_member().await;
    let _hold = member.hold("x").unwrap();
    mesh.show(is(6, moving("a", 1, "b", Step::Stopping, 6)));
    let error = timeout(s(60), member.wait()).await.unwrap().unwrap_err();
    assert_eq!(
        error.detail(),
        "cannot stop shard demo/0: a claim is still held after 30s"
    );
    assert_eq!(mesh.log_after(1).await, ["failed deadline_exceeded"]);
}

#[tokio::test(start_paused = true)]
async fn stop_inside_a_hold_fails_at_its_deadline() {
    let (mesh, member) = serving_member().await;
    let (_hold, began) = (member.hold("x").unwrap(), Instant::now());
    assert!(
        member
            .stop()
            .await
            .unwrap_err()
            .detail()
            .contains("a claim is still held")
    );
    assert_eq!(began.elapsed(), s(25));
    assert_eq!(mesh.log_after(1).await, ["failed internal"]);
}

#[tokio::test(start_paused = true)]
async fn registered_peer_waits_for_a_held_claim_and_then_ends() {
    let mesh = Arc::new(FakeMesh::with([only_shard()]));
    let peer = Peer::over(mesh.clone(), "a", mesh.clone());
    let serving = peer.serving();
    let running = tokio::spawn(peer.run(pending()));
    assert_eq!(mesh.log_after(1).await, ["start 0"]);
    let _hold = serving.hold(&key()).unwrap();
    mesh.show(is(6, moving("a", 1, "b", Step::Stopping, 6)));
    timeout(s(60), running).await.unwrap().unwrap();
    assert_eq!(mesh.log_after(1).await, NOTHING);
}

#[tokio::test(start_paused = true)]
async fn suspend_counts_against_the_lease_before_any_timer_fires() {
    let (mesh, member) = serving_member().await;
    mesh.state().heartbeat_error = Some("unavailable");
    suspend(LEASE - s(2));
    assert!(member.hold("x").is_some());
    suspend(s(2));
    assert!(member.hold("x").is_none() && member.shards().is_empty());
    assert!(member.serving().until().unwrap() <= Instant::now());
    assert_eq!(mesh.log_after(2).await, ["stop 0"]);

    // Heartbeats and the next lease keep their length.
    mesh.state().heartbeat_error = None;
    assert_eq!(mesh.log_after(2).await, ["start 0"]);
    assert_eq!(mesh.log_after(60).await, NOTHING);
}
