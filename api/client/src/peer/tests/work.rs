//! Streams as load, and the errors, latency and backlog of requests, under paused time.

use tokio::time::sleep;

use super::{
    elastic::{HIGH_KEY, owner},
    fake_mesh::FakeMesh,
    ranges::split,
    s,
};
use crate::{
    peer::{Member, Work},
    shards::key_hash,
};

const HEALTHY: [Option<u64>; 3] = [Some(0), Some(50_000), Some(0)];

fn begin(member: &Member, key: &(impl ToString + ?Sized)) -> Work {
    member.begin(&member.claim(key.to_string()).unwrap(), 1)
}

fn telemetry(mesh: &FakeMesh) -> [Option<u64>; 3] {
    let figures = mesh.state().last_heartbeat.telemetry.clone();
    ["errors_permille", "latency_p99_us", "backlog"].map(|name| figures.get(name).copied())
}

async fn each_second(seconds: u32, mut work: impl FnMut()) {
    for _ in 0..seconds {
        work();
        sleep(s(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn open_streams_and_their_messages_are_load_that_follows_a_split() {
    let (mesh, member) = owner(None).await;
    let mut streams = Vec::from_iter((0..40).map(|_| begin(&member, HIGH_KEY)));
    streams.iter_mut().for_each(Work::becomes_stream);
    let count = streams[0].message_counter();
    mesh.show(split(6));
    sleep(s(20)).await;
    let heaviest = mesh.state().range_loads[0].clone();
    assert_eq!((heaviest.shard, heaviest.load), (2, 40));
    assert_eq!(heaviest.octiles, key_hash(HIGH_KEY.as_bytes()).to_be_bytes().repeat(7));
    assert_eq!(telemetry(&mesh), [None, None, Some(0)]);
    for _ in 0..1_200 {
        count();
        sleep(s(1) / 100).await;
    }
    assert_eq!(mesh.state().last_heartbeat.load, 140);
    drop(streams);
    sleep(s(15)).await;
    assert_eq!(mesh.state().last_heartbeat.load, 0);
}

#[tokio::test(start_paused = true)]
async fn errors_are_reported_while_they_last_and_expire_on_an_idle_peer() {
    let (mesh, member) = owner(None).await;
    for (has_failed, errors) in [(true, 1_000), (false, 0), (true, 1_000)] {
        each_second(12, || (0..5).for_each(|key| begin(&member, &key).answered(has_failed))).await;
        assert_eq!(telemetry(&mesh), [Some(errors), Some(50_000), Some(0)]);
    }
    sleep(s(70)).await;
    assert_eq!(telemetry(&mesh), [None, None, Some(0)]);
}

#[tokio::test(start_paused = true)]
async fn unanswered_requests_are_latency_even_if_their_clients_give_up() {
    let (mesh, member) = owner(None).await;
    let mut waiting = Vec::new();
    each_second(12, || waiting = Vec::from_iter((0..5).map(|key| begin(&member, &key)))).await;
    assert_eq!(telemetry(&mesh), [Some(0), Some(1 << 20), Some(5)]);
    sleep(s(100)).await;
    assert!(telemetry(&mesh)[1] > Some(90_000_000));
    drop(waiting);
}

#[tokio::test(start_paused = true)]
async fn two_bad_keys_with_most_requests_and_one_bad_moment_change_no_figure() {
    let (mesh, member) = owner(None).await;
    for second in 0..30 {
        (2..5).for_each(|key| begin(&member, &key).answered(second == 20));
        let bad = Vec::from_iter((0..100).map(|request| begin(&member, &(request % 2))));
        sleep(s(1)).await;
        bad.into_iter().for_each(|mut work| work.answered(true));
        assert!(second < 12 || telemetry(&mesh)[..2] == HEALTHY[..2], "at {second} s");
    }
}
