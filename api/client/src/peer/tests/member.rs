//! Joining, joining again, leaving, faulty duties and affinity, under paused time.

use std::{future::pending, sync::Arc};

use parking_lot::Mutex;
use tokio::time::{Instant, advance, sleep, timeout};

use super::{
    fake_mesh::{FakeMesh, error},
    *,
};
use crate::{
    Peer,
    context::Environment,
    peer::{Condition, Member, Report},
    shards::Heard,
};

const NOTHING: [&str; 0] = [];

fn numbered(number: u32, shard: v1::Shard) -> v1::Shard {
    v1::Shard { shard: number, ..shard }
}

/// Returns a `Member` that serves this shard.
async fn serving_member(shard: v1::Shard) -> (FakeMesh, Member) {
    let mesh = FakeMesh::with([shard]);
    let member = mesh.member().await.unwrap();
    assert_eq!(mesh.log_after(1).await, ["start 0"]);
    (mesh, member)
}

async fn assert_nothing_runs(mesh: &FakeMesh) {
    assert_eq!(mesh.log_after(1).await, NOTHING);
    assert_eq!(tokio::runtime::Handle::current().metrics().num_alive_tasks(), 0);
}

#[tokio::test(start_paused = true)]
async fn join_sends_its_options_and_prefers_the_given_name_to_the_variable() {
    let mesh = FakeMesh::default();
    let named = Environment::from_iter([("MESH_PEER_NAME".to_owned(), "pod-3".to_owned())]);
    let join = || Peer::join("demo", "a:1");
    let full = join().name("own").region("eu").zone("z").label("k", "v").weight(7);
    for (join, environment) in [(full, &named), (join(), &named), (join(), &Environment::default())] {
        assert_eq!(mesh.clone().join_with(join, environment).await.unwrap().id(), "a");
    }
    let [full, from_variable, unnamed] = mesh.state().joins.clone().try_into().unwrap();
    assert_eq!([&full.id, &from_variable.id, &unnamed.id], ["own", "pod-3", ""]);
    assert_eq!([&full.region, &full.zone, &full.labels["k"]], ["eu", "z", "v"]);
    assert_eq!((full.weight, full.nonce.len()), (7, 32));
    assert_ne!(full.nonce, unnamed.nonce);
}

#[tokio::test(start_paused = true)]
async fn placeable_waits_for_a_lease_for_at_most_ten_seconds() {
    let (mesh, began) = (FakeMesh::default(), Instant::now());
    mesh.state().withholds_lease = true;
    let member = mesh.member().await.unwrap();
    member.placeable().await;
    assert_eq!(began.elapsed().as_secs(), 10);
    mesh.state().withholds_lease = false;
    timeout(s(5), member.placeable()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn join_waits_until_its_timeout_only_for_transient_errors() {
    let transient = ["unavailable", "deadline_exceeded", "rate_limited", "name_in_use"];
    let permanent = [
        "service_unknown",
        "scope_missing",
        "invalid_argument",
        "unauthenticated",
        "join_limit",
    ];
    for code in transient.into_iter().chain(permanent) {
        let (mesh, began) = (FakeMesh::default(), Instant::now());
        mesh.state().join_error = Some(code);
        assert_eq!(mesh.member().await.unwrap_err().code(), code);
        let expected = if transient.contains(&code) { 30 } else { 0 };
        assert_eq!(began.elapsed().as_secs(), expected, "{code}");
        assert!(mesh.state().joins.len() < 40, "no backoff");
        assert_nothing_runs(&mesh).await;
    }
}

#[tokio::test(start_paused = true)]
async fn join_without_a_heartbeat_or_a_view_fails_and_leaves() {
    for (heartbeat, watch, missing) in [
        (Some("unavailable"), None, "heartbeat"),
        (Some("unauthenticated"), None, "heartbeat"),
        (None, Some("unauthenticated"), "view"),
    ] {
        let mesh = FakeMesh::with([shard("a", 1)]);
        mesh.state().heartbeat_error = heartbeat;
        mesh.state().watch_error = watch;
        let error = mesh.member().await.unwrap_err();
        assert_eq!(error.code(), "deadline_exceeded");
        assert!(error.detail().contains(missing), "{error}");
        assert!(error.detail().contains(heartbeat.or(watch).unwrap()), "{error}");
        assert_eq!(mesh.log_after(0).await, ["leave"]);
        assert!(mesh.state().has_crashed);
        assert_nothing_runs(&mesh).await;
    }
}

#[tokio::test(start_paused = true)]
async fn join_waits_for_a_new_view_if_the_first_one_was_voided() {
    let mesh = FakeMesh::with([shard("a", 1)]);
    mesh.state().heartbeat_error = Some("unavailable");
    let joining = tokio::spawn(mesh.member());
    sleep(s(1)).await;
    mesh.send(Heard::Broken(error("diverged")));
    sleep(s(1)).await;
    mesh.state().heartbeat_error = None;
    sleep(s(5)).await;
    assert!(!joining.is_finished());
    mesh.show(whole(2, vec![shard("a", 1)]));
    let _member = joining.await.unwrap().unwrap();
    assert_eq!(mesh.log_after(1).await, ["start 0"]);
}

#[tokio::test(start_paused = true)]
async fn last_history_mark_is_sent_with_every_heartbeat_and_rejoin() {
    let mesh = FakeMesh::default();
    mesh.state().history_marks.0 = vec![7];
    let _member = mesh.member().await.unwrap();
    for error in [None, Some("unauthenticated"), None] {
        mesh.state().heartbeat_error = error;
        sleep(s(8)).await;
        assert_eq!(mesh.state().history_marks.1, [7]);
    }
    assert_eq!(mesh.state().joins[1].history_mark, [7]);
}

#[tokio::test(start_paused = true)]
async fn cancelled_join_leaves_if_it_was_registered() {
    // During the backoff, during `JoinPeer`, and during the wait for the view.
    for (join_error, after_ms, log) in [
        (Some("unavailable"), 50, &NOTHING[..]),
        (None, 5, &["leave"]),
        (None, 5_000, &["leave"]),
    ] {
        let mesh = FakeMesh::default();
        mesh.state().join_error = join_error;
        mesh.state().watch_error = Some("unavailable");
        assert!(timeout(Duration::from_millis(after_ms), mesh.member()).await.is_err());
        assert_eq!(mesh.log_after(1).await, log);
        assert!(!mesh.state().has_crashed);
        assert_nothing_runs(&mesh).await;
    }
}

#[tokio::test(start_paused = true)]
async fn refused_member_stops_even_affinity_shards_and_joins_again_after_any_outage() {
    for code in ["unauthenticated", "not_found"] {
        let (mesh, member) = serving_member(with_affinity(shard("a", 1))).await;
        mesh.send(Heard::Broken(error(code)));
        assert_eq!(mesh.log_after(5).await, NOTHING, "a refused watch is only retried");
        mesh.show(is(6, numbered(1, moving("b", 1, "a", Step::Preparing, 6))));
        assert_eq!(mesh.log_after(1).await, ["prepare 1", "acknowledge 1"]);

        mesh.state().heartbeat_error = Some(code);
        mesh.state().join_error = Some("unavailable");
        assert_eq!(mesh.log_after(300).await, ["stop 0", "abandon 1"]);
        assert!(member.shards().is_empty());

        mesh.state().shards = vec![numbered(2, shard("a", 4))];
        mesh.state().heartbeat_error = None;
        mesh.state().join_error = None;
        assert_eq!(mesh.log_after(3).await, ["start 2"]);
        assert_eq!(Vec::from_iter(member.shards().into_values()), [token(4)]);
        let joins = mesh.state().joins.clone();
        assert!(
            joins[1..]
                .iter()
                .all(|join| join.id == "a" && join.nonce == joins[0].nonce)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn member_that_cannot_join_again_ends_with_the_refusal() {
    for (code, seconds) in [("name_in_use", 30..34), ("credential_expired", 0..4)] {
        let (mesh, member) = serving_member(shard("a", 1)).await;
        let began = Instant::now();
        mesh.state().heartbeat_error = Some("unauthenticated");
        mesh.state().join_error = Some(code);
        assert_eq!(member.wait().await.unwrap_err().code(), code);
        assert!(seconds.contains(&began.elapsed().as_secs()));
        assert_eq!(mesh.log_after(0).await, ["stop 0", "leave", &format!("failed {code}")]);
        assert_eq!(member.stop().await.unwrap_err().code(), code);
        assert_nothing_runs(&mesh).await;
    }
}

#[tokio::test(start_paused = true)]
async fn stop_serves_until_the_hand_over_and_then_leaves() {
    let (mesh, member) = serving_member(shard("a", 1)).await;
    mesh.state().can_hand_over = true;
    mesh.state().leave_error = Some("unauthenticated");
    assert!(timeout(s(5), member.stop()).await.is_err());
    assert_eq!(member.shards().len(), 1);
    mesh.show(is(6, moving("a", 1, "b", Step::Stopping, 6)));
    assert_eq!(mesh.log_after(1).await, ["stop 0", "acknowledge 0"]);
    mesh.show(is(7, shard("b", 2)));
    assert_eq!(mesh.log_after(1).await, ["leave"]);
    member.wait().await.unwrap();
    assert_nothing_runs(&mesh).await;
}

#[tokio::test(start_paused = true)]
async fn dropping_the_last_clone_stops_the_member() {
    let (mesh, member) = serving_member(shard("a", 1)).await;
    drop(member.clone());
    assert_eq!(mesh.log_after(1).await, NOTHING);
    drop(member);
    assert_eq!(mesh.log_after(1).await, ["stop 0", "leave"]);
    assert_nothing_runs(&mesh).await;
}

#[tokio::test(start_paused = true)]
async fn member_with_an_incomplete_stop_neither_leaves_nor_joins_again() {
    for (panics, hangs) in [("stop 0", ""), ("", "stop 0")] {
        for is_refused in [false, true] {
            let (mesh, member) = serving_member(shard("a", 1)).await;
            mesh.state().panics = panics;
            mesh.state().hangs = hangs;
            mesh.state().heartbeat_error = is_refused.then_some("not_found");
            let result = if is_refused {
                member.wait().await
            } else {
                member.stop().await
            };
            assert!(result.unwrap_err().detail().contains("`Duty::stop`"));
            assert_eq!(mesh.log_after(0).await, ["stop 0", "failed internal"]);
            assert_nothing_runs(&mesh).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn prepare_that_panics_or_hangs_refuses_only_its_move() {
    for (panics, hangs) in [("prepare 1", ""), ("abandon 1", "prepare 1")] {
        let (mesh, member) = serving_member(shard("a", 1)).await;
        mesh.state().panics = panics;
        mesh.state().hangs = hangs;
        mesh.show(is(6, numbered(1, moving("b", 1, "a", Step::Preparing, 6))));
        assert_eq!(mesh.log_after(31).await, ["prepare 1", "refuse 1"]);
        mesh.show(is(7, numbered(1, shard("b", 1))));
        mesh.show(is(8, numbered(1, shard("a", 2))));
        assert_eq!(mesh.log_after(1).await, ["abandon 1", "start 1"]);
        assert_eq!(member.shards().len(), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn faulty_stop_is_not_acknowledged_and_a_hung_one_ends_the_member() {
    let (mesh, member) = serving_member(shard("a", 1)).await;
    mesh.state().panics = "stop 0";
    mesh.show(is(6, moving("a", 1, "b", Step::Stopping, 6)));
    assert_eq!(mesh.log_after(60).await, ["stop 0"]);
    mesh.show(is(7, shard("a", 1)));
    assert_eq!(mesh.log_after(1).await, ["start 0"]);

    mesh.state().panics = "";
    mesh.state().hangs = "stop 0";
    mesh.show(is(8, moving("a", 1, "b", Step::Stopping, 8)));
    assert_eq!(mesh.log_after(20).await, ["stop 0"]);
    mesh.show(is(9, shard("a", 1)));
    assert_eq!(mesh.log_after(11).await, ["failed deadline_exceeded"]);
    assert!(member.shards().is_empty());
}

#[tokio::test(start_paused = true)]
async fn failed_stop_is_still_reported_after_an_outage_of_the_control_plane() {
    let (mesh, _member) = serving_member(shard("a", 1)).await;
    mesh.state().panics = "stop 0";
    mesh.show(is(6, moving("a", 1, "b", Step::Stopping, 6)));
    assert_eq!(mesh.log_after(1).await, ["stop 0"]);
    for (error, seconds, failures) in [(Some("unavailable"), 20, 1), (None, 2, 1), (None, 5, 0)] {
        mesh.state().heartbeat_error = error;
        mesh.log_after(seconds).await;
        assert_eq!(mesh.state().failures.len(), failures, "after {seconds} s");
    }
}

#[tokio::test(start_paused = true)]
async fn start_that_panics_is_reported_and_repeated_while_other_shards_are_served() {
    let (mesh, member) = serving_member(shard("a", 1)).await;
    mesh.state().panics = "start 1";
    mesh.show(is(6, numbered(1, shard("a", 1))));
    assert_eq!(mesh.log_after(10).await, ["start 1", "stop 1"].repeat(4));
    let [failure] = mesh.state().failures.clone().try_into().unwrap();
    assert_eq!((failure.shard, failure.call()), (1, v1::shard_failure::Call::Start));
    assert!(failure.error.contains("a scripted panic"), "{failure:?}");
    assert_eq!(member.shards().len(), 1);

    // The shard was cleaned up, so its move needs no further call.
    mesh.show(is(7, numbered(1, moving("a", 1, "b", Step::Stopping, 7))));
    assert_eq!(mesh.log_after(2).await, ["acknowledge 1"]);
    assert_eq!(mesh.state().failures, []);

    mesh.show(is(8, numbered(1, shard("a", 3))));
    assert_eq!(mesh.log_after(2).await.len(), 4);
    mesh.state().panics = "";
    assert_eq!(mesh.log_after(4).await, ["start 1"]);
    assert_eq!((member.shards().len(), mesh.state().failures.len()), (2, 0));
}

#[tokio::test(start_paused = true)]
async fn replica_follows_each_owner_until_it_starts_or_is_replaced() {
    let replica = |owner, epoch| v1::Shard {
        replicas: vec!["a".to_owned()],
        ..shard(owner, epoch)
    };
    let mesh = FakeMesh::with([replica("b", 1)]);
    let _member = mesh.member().await.unwrap();
    assert_eq!(mesh.log_after(1).await, ["follow b for 0"]);
    let steps: [(v1::Shard, &[&str]); 4] = [
        (replica("c", 2), &["follow c for 0"]),
        (shard("a", 3), &["start 0"]),
        (replica("b", 4), &["stop 0", "follow b for 0"]),
        (shard("b", 4), &["unfollow 0"]),
    ];
    for (revision, (shard, log)) in (6..).zip(steps) {
        mesh.show(is(revision, shard));
        assert_eq!(mesh.log_after(1).await, log);
    }
}

#[tokio::test(start_paused = true)]
async fn start_that_panics_ends_a_member_that_asks_for_it() {
    let mesh = FakeMesh::with([with_affinity(shard("a", 1))]);
    let join = Peer::join("demo", "a:1")
        .duty(Arc::new(mesh.clone()))
        .end_on_failed_start();
    let member = mesh.clone().join_with(join, &Environment::default()).await.unwrap();
    assert_eq!(mesh.log_after(1).await, ["start 0"]);
    mesh.state().panics = "start 1";
    mesh.show(is(6, numbered(1, shard("a", 1))));
    let error = member.wait().await.unwrap_err();
    assert!(
        error
            .detail()
            .starts_with("cannot start shard demo/1: `Duty::start` panicked"),
        "{error}"
    );
    let mut log = mesh.log_after(0).await;
    log[1..3].sort();
    assert_eq!(log, ["start 1", "stop 0", "stop 1", "leave", "failed internal"]);
    assert!(mesh.state().has_crashed);
    assert!(member.shards().is_empty());
}

/// Waits for other threads while paused time stands still.
async fn yield_until(condition: impl Fn() -> bool) {
    let deadline = std::time::Instant::now() + s(60);
    while !condition() {
        assert!(std::time::Instant::now() < deadline, "the condition never held");
        tokio::task::yield_now().await;
    }
}

async fn beat_for(mesh: &FakeMesh, beats: usize) {
    for _ in 0..beats {
        let before = mesh.state().heartbeats;
        advance(NEXT).await;
        yield_until(|| mesh.state().heartbeats > before).await;
    }
}

/// Returns a member that serves shard 1, and whose start of shard 0 has blocked for 40 s.
async fn member_with_slow_start() -> (FakeMesh, Member) {
    let mesh = FakeMesh::default();
    let member = mesh.member().await.unwrap();
    mesh.state().hangs = "start 0";
    mesh.show(is(6, shard("a", 1)));
    yield_until(|| mesh.state().hung_start.is_some()).await;
    mesh.show(is(7, numbered(1, shard("a", 1))));
    yield_until(|| member.shards().len() == 1).await;
    beat_for(&mesh, 40).await;
    assert_eq!(Vec::from_iter(member.shards().keys().map(|key| key.shard)), [1]);
    assert_eq!(
        mesh.state().failures[0].error,
        "`Duty::start` did not finish within 30s"
    );
    (mesh, member)
}

#[tokio::test(start_paused = true)]
async fn slow_start_is_reported_and_delays_nothing_else() {
    let (mesh, member) = member_with_slow_start().await;
    mesh.state().hung_start = None;
    yield_until(|| member.shards().len() == 2).await;
    beat_for(&mesh, 1).await;
    assert_eq!(mesh.state().failures, []);
    assert_eq!(mesh.log_after(1).await, ["start 0", "start 1"]);
}

#[tokio::test(start_paused = true)]
async fn hung_start_ends_the_member_after_ten_timeouts_or_once_its_stop_is_overdue() {
    for (is_lost, seconds) in [(false, 260), (true, 30)] {
        let (mesh, member) = member_with_slow_start().await;
        if is_lost {
            mesh.show(is(8, shard("b", 2)));
        }
        beat_for(&mesh, seconds - 2).await;
        assert_eq!(member.shards().len(), 1);
        advance(s(5)).await;
        yield_until(|| member.shards().is_empty()).await;
        mesh.state().hung_start = None;
        let log = mesh.log_after(1).await;
        assert_eq!(log, ["start 0", "start 1", "stop 1", "failed deadline_exceeded"]);
    }
}

#[tokio::test(start_paused = true)]
async fn claims_follow_the_key_and_outlast_an_outage_only_under_affinity() {
    let number = statemachine_rules::hash::shard_of(b"mine", 4096);
    let of = |namespace: &str| v1::Shard {
        namespace: namespace.to_owned(),
        shard_count: 4096,
        ..numbered(number, shard("a", 1))
    };
    let mesh = FakeMesh::with([of("demo"), with_affinity(of("cache"))]);
    let join = Peer::join("demo", "a:1");
    let member = mesh.clone().join_with(join, &Environment::default()).await.unwrap();
    let beliefs = || [member.claim("mine"), member.claim_in("cache", "mine")].map(|claim| Some(claim?.believed));
    assert_eq!(beliefs(), [Some(false), Some(false)]);
    assert_eq!([member.claim("other"), member.claim_in("other", "mine")], [None, None]);
    mesh.state().heartbeat_error = Some("unavailable");
    sleep(s(600)).await;
    assert_eq!(beliefs(), [None, Some(true)]);
    mesh.state().heartbeat_error = None;
    sleep(s(1)).await;
    assert_eq!(beliefs(), [Some(false), Some(false)]);
}

#[tokio::test(start_paused = true)]
async fn registered_peer_has_affinity_until_it_reports_leaving_or_its_task_is_dropped() {
    let mesh = Arc::new(FakeMesh::with([
        with_affinity(shard("a", 1)),
        numbered(1, shard("a", 1)),
    ]));
    let report = Arc::new(Mutex::new(Report::default()));
    let reported = Arc::clone(&report);
    let peer = Peer::over(mesh.clone(), "a", mesh).reports(move || reported.lock().clone());
    let serving = peer.serving();
    let mut running = Box::pin(peer.run(pending()));
    for (condition, shards) in [(Condition::Ready, 2), (Condition::Leaving, 0), (Condition::Ready, 2)] {
        report.lock().condition = condition;
        timeout(s(3), &mut running).await.unwrap_err();
        assert_eq!(serving.tokens().len(), shards);
    }
    // The peer's task stalls, so only the clock tells that the lease has expired.
    sleep(LEASE).await;
    assert_eq!(serving.tokens(), [(key(), token(1))].into());
    assert!(serving.claim(&key()).unwrap().believed);
    drop(running);
    assert_eq!(serving.token(&key()), None);
}
