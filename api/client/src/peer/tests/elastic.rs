//! A whole `Member` in an elastic namespace, under paused time: listeners, claims in flight, readers and load.

use std::sync::Arc;

use futures::{FutureExt as _, future::BoxFuture};
use tokio::time::sleep;

use super::{
    fake_mesh::FakeMesh,
    ranges::{HIGH, LOW, ranged, split, unit},
    *,
};
use crate::{
    Peer,
    context::Environment,
    peer::{Duty, Listener, Member, Owner, Resizing, Shard, StopReason},
    shards::{HashRange, key_hash},
};

const NOTHING: [&str; 0] = [];
/// `api/vectors/keys.json` has the hashes of these keys.
const LOW_KEY: &str = "ключ";
pub(super) const HIGH_KEY: &str = "customer-17";

/// Logs its calls in the mesh. A `resize` takes 3 s.
struct Logger(FakeMesh, Resizing);

impl Listener for Logger {
    fn start(&self, shard: &Shard, token: Token) -> Result<(), String> {
        Duty::try_start(&self.0, &shard.key, token)
    }

    fn stop(&self, shard: &Shard, _: Token, reason: StopReason) -> BoxFuture<'static, ()> {
        self.0.enter(&format!("stop {}", reason.as_str()), &shard.key);
        async {}.boxed()
    }

    fn follow(&self, shard: &Shard, _: &Owner, is_reader: bool) {
        self.0.enter(if is_reader { "read" } else { "follow" }, &shard.key);
    }

    fn unfollow(&self, shard: &Shard) {
        self.0.enter("unfollow", &shard.key);
    }

    fn resizing(&self) -> Resizing {
        self.1
    }

    fn resize(&self, old: &[(Shard, Token)], new: &[(Shard, Token)]) -> BoxFuture<'static, Result<(), String>> {
        let numbers = Vec::from_iter(new.iter().map(|(shard, _)| shard.key.shard));
        self.0.enter(&format!("resize to {numbers:?} from"), &old[0].0.key);
        async { sleep(s(3)).await }.map(Ok).boxed()
    }
}

async fn join(mesh: &FakeMesh, resizing: Option<Resizing>) -> Member {
    let mut join = Peer::join("demo", "a:1");
    if let Some(resizing) = resizing {
        join = join.listener(Arc::new(Logger(mesh.clone(), resizing)));
    }
    mesh.clone().join_with(join, &Environment::default()).await.unwrap()
}

/// Returns a peer that serves all keys as shard 0.
pub(super) async fn owner(resizing: Option<Resizing>) -> (FakeMesh, Member) {
    let mesh = FakeMesh::with([ranged(0, HashRange::ALL, shard("a", 1))]);
    let member = join(&mesh, resizing).await;
    assert_eq!(mesh.log_after(1).await.len(), usize::from(resizing.is_some()));
    assert!(mesh.state().joins[0].accepts_ranges);
    (mesh, member)
}

fn claims(member: &Member) -> [Option<(u32, u64)>; 2] {
    [LOW_KEY, HIGH_KEY].map(|key| {
        member
            .claim(key)
            .map(|claim| (claim.shard.shard, claim.token.shard_epoch))
    })
}

fn high_child_leaves(revision: u64) -> Event {
    is(revision, ranged(2, HIGH, moving("a", 6, "b", Step::Stopping, revision)))
}

fn read_by_a(number: u32, range: HashRange) -> v1::Shard {
    v1::Shard {
        readers: vec!["a".to_owned()],
        ..ranged(number, range, shard("b", 4))
    }
}

#[tokio::test(start_paused = true)]
async fn swap_grants_new_claims_at_once_and_a_later_stop_waits_for_the_parents_holds() {
    for resizing in [None, Some(Resizing::Swap)] {
        let (mesh, member) = owner(resizing).await;
        let mut hold = member.hold(HIGH_KEY).unwrap();
        mesh.show(split(6));
        assert_eq!(mesh.log_after(1).await, NOTHING);
        assert_eq!(claims(&member), [Some((1, 6)), Some((2, 6))]);
        assert_eq!(member.claim(HIGH_KEY).unwrap().range, Some(HIGH));
        assert!(hold.revoked().now_or_never().is_none());

        mesh.show(high_child_leaves(7));
        assert_eq!(mesh.log_after(4).await, NOTHING);
        assert!(hold.revoked().now_or_never().is_some());
        drop(hold);
        assert_eq!(mesh.log_after(1).await.last().unwrap(), "acknowledge 2");
    }
}

#[tokio::test(start_paused = true)]
async fn listener_without_resize_stops_the_parent_before_it_starts_the_children() {
    let (mesh, member) = owner(Some(Resizing::Restart)).await;
    let hold = member.hold(LOW_KEY).unwrap();
    mesh.show(split(6));
    assert_eq!(mesh.log_after(2).await, NOTHING);
    assert_eq!(claims(&member), [None, None]);
    drop(hold);
    let mut log = mesh.log_after(1).await;
    log[1..].sort();
    assert_eq!(log, ["stop resized 0", "start 1", "start 2"]);
    assert_eq!(claims(&member), [Some((1, 6)), Some((2, 6))]);
}

#[tokio::test(start_paused = true)]
async fn resize_waits_for_holds_and_delays_claims_and_the_stop_of_a_child() {
    let (mesh, member) = owner(Some(Resizing::Call)).await;
    let hold = member.hold_read(LOW_KEY).unwrap();
    mesh.show(split(6));
    mesh.show(high_child_leaves(7));
    assert_eq!(mesh.log_after(2).await, NOTHING);
    drop(hold);
    assert_eq!(mesh.log_after(2).await, ["resize to [1, 2] from 0"]);
    assert_eq!(claims(&member), [None, None]);
    assert_eq!(mesh.log_after(2).await, ["stop moving 2", "acknowledge 2"]);
    assert_eq!(claims(&member), [Some((1, 6)), None]);
}

#[tokio::test(start_paused = true)]
async fn resizes_queue_and_an_earlier_one_does_not_open_a_reused_number() {
    let (mesh, member) = owner(Some(Resizing::Call)).await;
    mesh.show(split(6));
    mesh.show(unit(7, [ranged(0, HashRange::ALL, shard("a", 7))], &[1, 2]));
    mesh.show(split(8));
    assert_eq!(mesh.log_after(1).await, ["resize to [1, 2] from 0"]);
    for call in ["resize to [0] from 1", "resize to [1, 2] from 0"] {
        assert_eq!(mesh.log_after(3).await, [call]);
        assert_eq!(claims(&member), [None, None]);
    }
    assert_eq!(mesh.log_after(3).await, NOTHING);
    assert_eq!(claims(&member), [Some((1, 8)), Some((2, 8))]);
}

#[tokio::test(start_paused = true)]
async fn failed_resize_ends_the_member_and_keeps_its_name() {
    let (mesh, member) = owner(Some(Resizing::Call)).await;
    mesh.state().panics = "resize to [1, 2] from 0";
    mesh.show(split(6));
    mesh.show(high_child_leaves(7));
    let error = member.wait().await.unwrap_err();
    assert!(error.detail().contains("`Listener::resize` panicked"), "{error}");
    assert_eq!(mesh.log_after(1).await, ["resize to [1, 2] from 0"]);
    assert_eq!(claims(&member), [None, None]);
}

#[tokio::test(start_paused = true)]
async fn merge_with_a_parent_that_failed_to_start_restarts_instead_of_resizing() {
    for resizing in [Resizing::Call, Resizing::Swap] {
        let mesh = FakeMesh::with([ranged(1, LOW, shard("a", 1)), ranged(2, HIGH, shard("a", 1))]);
        mesh.state().panics = "start 2";
        let member = join(&mesh, Some(resizing)).await;
        sleep(Duration::from_millis(100)).await;
        assert_eq!(mesh.log_after(0).await.len(), 3);
        mesh.show(unit(6, [ranged(0, HashRange::ALL, shard("a", 6))], &[1, 2]));
        assert_eq!(mesh.log_after(3).await, ["stop resized 1", "start 0"]);
        assert_eq!(claims(&member), [Some((0, 6)); 2]);
        assert_eq!(mesh.state().failures, []);
    }
}

#[tokio::test(start_paused = true)]
async fn reader_grants_read_claims_and_never_a_token() {
    let mesh = FakeMesh::with([read_by_a(2, HIGH)]);
    let member = join(&mesh, Some(Resizing::Restart)).await;
    assert_eq!(mesh.log_after(1).await, ["read 2"]);
    assert!(member.claim_read(HIGH_KEY).unwrap().is_reader);
    assert!(member.claim_read(LOW_KEY).is_none());
    assert!(member.hold_read_as("a", "demo", HIGH_KEY).is_some());
    assert!(member.hold_read_as("b", "demo", HIGH_KEY).is_none());
    assert!(member.claim(HIGH_KEY).is_none() && member.hold(HIGH_KEY).is_none());
    assert!(member.shards().is_empty());
    assert_eq!(member.serving().read(), [Shard::elastic(key_of(2), HIGH)]);

    mesh.state().heartbeat_error = Some("unavailable");
    assert_eq!(mesh.log_after(11).await, NOTHING);
    assert!(member.claim_read(HIGH_KEY).is_none(), "the lease has expired");
}

#[tokio::test(start_paused = true)]
async fn reader_unfollows_a_parent_after_its_reads_and_before_it_follows_a_child() {
    let mesh = FakeMesh::with([read_by_a(3, HashRange::ALL)]);
    let member = join(&mesh, Some(Resizing::Call)).await;
    assert_eq!(mesh.log_after(1).await, ["read 3"]);
    let hold = member.hold_read(HIGH_KEY).unwrap();
    mesh.show(unit(6, [read_by_a(2, HIGH)], &[3]));
    assert_eq!(mesh.log_after(2).await, NOTHING);
    assert!(member.claim_read(HIGH_KEY).is_none());
    drop(hold);
    assert_eq!(mesh.log_after(1).await, ["unfollow 3", "read 2"]);

    mesh.show(is(7, ranged(2, HIGH, shard("a", 5))));
    assert_eq!(mesh.log_after(1).await, ["start 2"]);
    assert!(!member.claim_read(HIGH_KEY).unwrap().is_reader);
}

#[tokio::test(start_paused = true)]
async fn cost_of_a_claim_from_before_a_split_goes_to_the_child_with_its_key() {
    let (mesh, member) = owner(None).await;
    let (write, read) = (member.claim(HIGH_KEY).unwrap(), member.claim_read(HIGH_KEY).unwrap());
    mesh.show(split(6));
    for _ in 0..800 {
        sleep(Duration::from_millis(10)).await;
        member.record(&write, 10);
        member.record_read(&read, 30);
    }
    let loads = mesh.state().range_loads.clone();
    assert_eq!(
        Vec::from_iter(loads.iter().map(|one| (one.shard, one.epoch))),
        [(2, 6), (1, 6)]
    );
    assert!(
        loads[0].load.abs_diff(4_000) < 50 && loads[0].read_load.abs_diff(3_000) < 50,
        "{loads:?}"
    );
    assert_eq!(loads[0].octiles, key_hash(HIGH_KEY.as_bytes()).to_be_bytes().repeat(7));
    assert_eq!((loads[1].load, loads[1].octiles.len()), (0, 0));
}
