//! A router on a scripted watch, with paused time.

use std::{
    future::{pending, ready},
    time::Duration,
};

use tokio::time::{Instant, sleep};

use super::{
    keeper::{RunningKeeper, orders},
    *,
};
use crate::{
    Error, Route, Router,
    shards::{Heard, shard_of},
};

const KEY: &str = "customer-17";

fn heard(update: Update) -> Heard {
    let token = String::new();
    Heard::Update { update, token }
}

fn moved_to(owner: &str, revision: u64) -> Heard {
    heard(is(
        shard("orders", shard_of(KEY.as_bytes(), 4), owner, revision, revision),
        revision,
    ))
}

async fn start() -> (RunningKeeper, Router) {
    let kept = RunningKeeper::empty();
    kept.deliver(heard(orders(20))).await;
    let router = Router::from_map(kept.map(), "orders");
    (kept, router)
}

#[tokio::test(start_paused = true)]
async fn routes_are_believed_after_a_suspend() {
    let (_running, router) = start().await;
    assert!(!router.owner(KEY).unwrap().believed());
    crate::clock::tests::suspend(Duration::from_secs(3));
    assert!(router.owner(KEY).unwrap().believed());
}

#[tokio::test(start_paused = true)]
async fn routes_are_believed_while_the_watch_is_silent_broken_or_catching_up() {
    let (kept, router) = start().await;
    let believed = || router.owner(KEY).unwrap().believed();
    assert!(!believed());
    sleep(Duration::from_secs(3)).await;
    assert!(believed());
    kept.deliver(moved_to("b", 21)).await;
    assert!(!believed());
    kept.deliver(Heard::Broken(Error::deadline("silent", ""))).await;
    assert!(believed());
    kept.deliver(moved_to("c", 22)).await;
    assert!(believed());
    kept.deliver(heard(Update::Reached { revision: 22 })).await;
    assert!(!believed());
}

#[tokio::test(start_paused = true)]
async fn call_backs_off_and_wakes_when_the_owner_changes() {
    let (kept, router) = start().await;
    let mut attempts = 0;
    let call = router.call(KEY, |route| {
        attempts += 1;
        ready((route.peer() == "b").then(Instant::now).ok_or("not the owner"))
    });
    let moves = async {
        sleep(Duration::from_secs(2)).await;
        kept.deliver(moved_to("", 21)).await;
        assert_eq!(router.owner(KEY).unwrap_err().code(), "unavailable");
        sleep(Duration::from_secs(2)).await;
        let moved_at = Instant::now();
        kept.deliver(moved_to("b", 22)).await;
        moved_at
    };
    let (served_at, moved_at) = tokio::join!(call, moves);
    assert_eq!(served_at.unwrap(), moved_at);
    assert_eq!(attempts, 10);
}

#[tokio::test(start_paused = true)]
async fn call_ends_at_its_deadline_or_when_the_namespace_is_deleted() {
    let (kept, router) = start().await;
    let refuse = |_: Route| ready(Err::<(), _>("connection refused"));
    let error = router.call(KEY, refuse).await.unwrap_err();
    assert!(error.detail().ends_with("30s: peer a: connection refused"), "{error}");
    let error = router.call(KEY, |_| pending::<Result<(), Error>>()).await.unwrap_err();
    assert_eq!(error.code(), "deadline_exceeded");
    kept.deliver(heard(Update::Whole {
        revision: 30,
        shards: Vec::new(),
    }))
    .await;
    let call = tokio::spawn(async move { router.call(KEY, refuse).await });
    assert_eq!(call.await.unwrap().unwrap_err().code(), "not_found");
}

#[test]
fn a_namespace_is_whole_only_with_its_count_and_every_shard() {
    let mut view = View::default();
    view.apply_update(is(shard("orders", 1, "a", 1, 11), 11));
    assert!(!view.is_complete("orders"));
    view.set_count("orders", ShardCount { shards: 2, created: 9 });
    assert!(!view.is_complete("orders"));
    view.apply_update(is(shard("orders", 0, "a", 1, 12), 12));
    assert!(view.is_complete("orders"));
}
