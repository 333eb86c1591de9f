//! Hand-over: first the core's rules, then `Peer::run` against scripted leaders.

use std::sync::Arc;

use futures::{FutureExt as _, future::BoxFuture};
use parking_lot::Mutex;
use proto::v1::presence::Condition::{self, HandingOver, Leaving, Ready};
use tokio::{sync::mpsc, time::Instant};

use super::*;
use crate::{
    Error, Peer, Result,
    peer::{Duty, Owner, Report, Wire},
    shards::{Heard, Known},
};

/// Returns a serving peer whose hand-over the leader accepted at second 2 and at this revision.
fn accepted(revision: u64) -> Core {
    let mut core = serving();
    let actions = core.on(s(2), Event::HandOver);
    std::assert_matches!(actions[..], [Action::Beat { leaving: false, .. }]);
    assert_eq!(core.condition(), Some(HandingOver));
    assert_eq!(core.on(s(2), answered(s(2), LEASE, revision)), []);
    core
}

#[test]
fn peer_serves_until_its_last_shard_has_switched() {
    let mut core = accepted(5);
    assert_eq!(core.lease_until(), Some(s(12)));
    assert_eq!(core.on(s(2), is(6, moving("a", 1, "b", Step::Preparing, 6))), []);
    let actions = core.on(s(2), is(7, moving("a", 1, "b", Step::Stopping, 6)));
    std::assert_matches!(actions[..], [Action::Stop { why: Why::Moving, .. }]);
    let actions = core.on(s(2), Event::Stopped { shard: key() });
    std::assert_matches!(actions[..], [Action::Acknowledge(_)]);
    let actions = core.on(s(2), is(8, shard("b", 2)));
    std::assert_matches!(actions[..], [Action::Beat { leaving: true, .. }]);
}

#[test]
fn an_empty_view_ends_the_hand_over_only_if_it_is_current() {
    let mut core = accepted(9);
    core.on(s(2), whole(8, vec![]));
    assert!(!core.is_leaving());
    core.on(s(2), Event::View(Update::Reached { revision: 9 }));
    assert!(core.is_leaving());
}

#[test]
fn response_to_an_earlier_heartbeat_does_not_accept_the_hand_over() {
    let mut core = serving();
    core.on(s(2), whole(6, vec![]));
    core.on(s(2), Event::HandOver);
    core.on(s(2), answered(s(1), LEASE, 6));
    assert!(!core.is_leaving());
}

#[test]
fn an_incoming_move_delays_the_end_of_the_hand_over() {
    let mut core = accepted(5);
    core.on(s(2), is(6, moving("b", 2, "a", Step::Stopping, 6)));
    assert!(!core.is_leaving());
}

#[test]
fn a_refused_peer_leaves_at_once() {
    let mut core = accepted(5);
    core.on(s(3), Event::Refused);
    assert!(core.is_leaving() && core.serving().is_empty());
}

#[test]
fn target_of_a_move_learns_the_owner_unless_it_is_dead() {
    let mut core = serving();
    let mut coming = moving("b", 2, "a", Step::Preparing, 6);
    coming.owner_endpoints = vec!["b:1".to_owned()];
    core.on(s(2), is(6, coming.clone()));
    let (id, endpoints) = ("b".to_owned(), coming.owner_endpoints.clone());
    assert_eq!(core.source(&key()), Some(&Owner { id, endpoints }));
    let cause = v1::shard::r#move::Cause::Died;
    coming.moving.as_mut().unwrap().set_cause(cause);
    core.on(s(2), is(7, coming));
    assert_eq!(core.source(&key()), None);
}

/// Decides from a heartbeat's condition if the hand-over has ended, or fails the heartbeat.
type Script = fn(Condition) -> Result<bool>;

/// A leader that never moves the peer's one shard, and the program that serves the shard.
struct Scripted {
    script: Script,
    /// The time that `Duty::stop` takes.
    flush: Duration,
    conditions: Mutex<Vec<Condition>>,
    stopped: Mutex<Option<(Instant, Why)>>,
}

impl Wire for Scripted {
    fn heartbeat(&self, request: v1::HeartbeatRequest) -> BoxFuture<'static, Result<v1::HeartbeatResponse>> {
        self.conditions.lock().push(request.condition());
        let response = (self.script)(request.condition()).map(|hand_over_ended| v1::HeartbeatResponse {
            lease: LEASE.try_into().ok(),
            next: s(2).try_into().ok(),
            epoch: 1,
            hand_over_ended,
            ..Default::default()
        });
        async { response }.boxed()
    }

    fn acknowledge(&self, _: v1::AcknowledgeMoveRequest) -> BoxFuture<'static, Result<()>> {
        unreachable!("no shard moves")
    }

    fn follow(&self, _: v1::WatchShardsRequest, _: Known) -> mpsc::Receiver<Heard> {
        let (sender, receiver) = mpsc::channel(1);
        let (token, shards) = (String::new(), vec![shard("a", 1)]);
        let update = Update::Whole { revision: 5, shards };
        sender.try_send(Heard::Update { update, token }).unwrap();
        receiver
    }
}

impl Duty for Scripted {
    fn prepare(&self, _: &ShardKey) -> BoxFuture<'static, std::result::Result<(), String>> {
        unreachable!("no shard moves")
    }

    fn abandon(&self, _: &ShardKey) {}

    fn start(&self, _: &ShardKey, _: Token) {}

    fn stop(&self, _: &ShardKey, _: Token, why: Why) -> BoxFuture<'static, ()> {
        *self.stopped.lock() = Some((Instant::now(), why));
        tokio::time::sleep(self.flush).boxed()
    }
}

fn scripted_peer(script: Script, flush: Duration) -> (Arc<Scripted>, Peer) {
    let scripted = Arc::new(Scripted {
        script,
        flush,
        conditions: Mutex::default(),
        stopped: Mutex::default(),
    });
    let peer = Peer::over(Arc::clone(&scripted) as _, "a", Arc::clone(&scripted) as _);
    (scripted, peer)
}

/// Stops a peer after one second. Returns its distinct conditions, for how many more milliseconds it served, and why it stopped.
async fn stop(script: Script, configure: fn(Peer) -> Peer) -> (Vec<Condition>, u128, Why) {
    let (scripted, peer) = scripted_peer(script, Duration::ZERO);
    let signalled = Instant::now() + s(1);
    configure(peer).run(tokio::time::sleep_until(signalled)).await;
    let (stopped, why) = scripted.stopped.lock().unwrap();
    assert!(stopped.elapsed() < s(3), "the peer lingered after its work had ended");
    let mut conditions = scripted.conditions.lock().clone();
    conditions.dedup();
    (conditions, (stopped - signalled).as_millis(), why)
}

#[tokio::test(start_paused = true)]
async fn a_stalled_hand_over_ends_after_nine_tenths_of_stop_within() {
    let outcome = stop(|_| Ok(false), |peer| peer).await;
    assert_eq!(outcome, (vec![Ready, HandingOver, Leaving], 22_500, Why::Leaving));
    let outcome = stop(|_| Ok(false), |peer| peer.stop_within(Duration::ZERO)).await;
    assert_eq!((outcome.1, outcome.2), (0, Why::Leaving));
}

#[tokio::test(start_paused = true)]
async fn only_a_slow_stop_overruns_stop_within_and_by_a_bounded_time() {
    let (stalled, ended): (Script, Script) = (|_| Ok(false), |_| Ok(true));
    let misses_leaving: Script = |condition| match condition {
        Leaving => Err(Error::deadline("no response", "")),
        _ => Ok(false),
    };
    for (script, within, flush, expected_ms) in [
        (stalled, 25, 1, 23_500),
        (stalled, 25, 9, 31_500),
        (stalled, 25, 99, 32_500),
        (stalled, 5, 99, 9_500),
        (ended, 25, 99, 25_000),
        // With 25 s, a heartbeat would be due at the instant at which the hand-over ends.
        (misses_leaving, 26, 2, 26_000),
    ] {
        let peer = scripted_peer(script, s(flush)).1.stop_within(s(within));
        let signalled = Instant::now() + s(1);
        peer.run(tokio::time::sleep_until(signalled)).await;
        assert_eq!(
            signalled.elapsed().as_millis(),
            expected_ms,
            "within {within} s, flush {flush} s"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn peer_leaves_at_once_if_no_other_can_take_its_shards() {
    let outcome = stop(|_| Ok(true), |peer| peer.stop_within(Duration::MAX)).await;
    assert_eq!(outcome, (vec![Ready, HandingOver, Leaving], 0, Why::Leaving));
}

#[tokio::test(start_paused = true)]
async fn peer_waits_for_an_unreachable_leader_until_its_lease_ends() {
    let unreachable: Script = |condition| match condition {
        Ready => Ok(false),
        _ => Err(Error::deadline("no response", "")),
    };
    let outcome = stop(unreachable, |peer| peer).await;
    assert_eq!(outcome, (vec![Ready, HandingOver, Leaving], 9_000, Why::Lease));
}

#[tokio::test(start_paused = true)]
async fn hand_over_is_skipped_if_disabled_or_if_the_program_reports_leaving() {
    let outcome = stop(|_| Ok(false), Peer::without_hand_over).await;
    assert_eq!(outcome, (vec![Ready, Leaving], 0, Why::Leaving));
    let reports_leaving = |peer: Peer| {
        peer.reports(|| Report {
            condition: crate::peer::Condition::Leaving,
            ..Report::default()
        })
    };
    let outcome = stop(|_| Ok(false), reports_leaving).await;
    assert_eq!(outcome, (vec![Leaving], 0, Why::Leaving));
}
