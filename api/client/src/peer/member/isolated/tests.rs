//! The thread budgets of an isolated duty.

use std::sync::{
    OnceLock,
    atomic::{AtomicUsize, Ordering},
};

use tokio::time::Instant;

use super::*;
use crate::peer::{Duty, Serving, Why, listener::DutyListener};

/// A duty whose `prepare` and `abandon` block until the gate is set.
#[derive(Default)]
struct GatedDuty {
    gate: OnceLock<()>,
    calls: AtomicUsize,
}

impl GatedDuty {
    fn block(&self) {
        self.calls.fetch_add(1, Ordering::SeqCst);
        self.gate.wait();
    }
}

impl Duty for GatedDuty {
    fn prepare(&self, _: &ShardKey) -> BoxFuture<'static, Result<(), String>> {
        self.block();
        Box::pin(async { Ok(()) })
    }

    fn abandon(&self, _: &ShardKey) {
        self.block();
    }

    fn start(&self, _: &ShardKey, _: Token) {}

    fn stop(&self, _: &ShardKey, _: Token, _: Why) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }
}

fn isolated_duty() -> (Arc<GatedDuty>, IsolatedDuty) {
    let duty = Arc::new(GatedDuty::default());
    let failure = watch::Sender::new(None);
    let listener = Arc::new(DutyListener(duty.clone()));
    let isolated = IsolatedDuty::new(
        ("Duty", listener),
        Duration::from_secs(60),
        Arc::new(spawn_thread),
        failure,
    );
    (duty, isolated)
}

fn key(shard: u32) -> Shard {
    let namespace = "demo".into();
    Shard::fixed(ShardKey { namespace, shard }, 1_024)
}

#[tokio::test(start_paused = true)]
async fn hung_preparations_use_bounded_threads_and_do_not_starve_start_or_stop() {
    let ((duty, isolated), shard) = (isolated_duty(), key(0));
    for _ in 0..THREADS_MAX / 2 {
        isolated.abandon(&shard);
        let refusal = isolated.prepare(&shard, None).await.unwrap_err();
        assert!(refusal.contains("did not finish"), "{refusal}");
    }
    let began = Instant::now();
    isolated.abandon(&shard);
    let refusal = isolated.prepare(&shard, None).await.unwrap_err();
    assert_eq!(refusal, "`Duty::prepare` got no thread: too many earlier calls hang");
    assert_eq!(began.elapsed(), Duration::ZERO);

    // Paused time would skip to the deadline before a thread could return.
    tokio::time::resume();
    isolated.start(&shard, Token::default(), Serving::default().readiness(&shard.key));
    assert!(
        isolated
            .stop(&shard, Token::default(), StopReason::Leaving)
            .await
            .is_ok()
    );
    assert!(isolated.failure.borrow().is_none());

    duty.gate.set(()).unwrap();
    let all_threads = isolated.preparation.threads.acquire_many(THREADS_MAX as u32);
    drop(all_threads.await.unwrap());
    assert_eq!(duty.calls.load(Ordering::SeqCst), THREADS_MAX);
    assert_eq!(isolated.prepare(&shard, None).await, Ok(()));
}

#[tokio::test]
async fn burst_of_abandons_waits_for_threads_and_loses_no_call() {
    let (duty, isolated) = isolated_duty();
    let shards: Vec<Shard> = (0..2 * THREADS_MAX as u32).map(key).collect();
    for shard in &shards {
        isolated.abandon(shard);
    }
    while duty.calls.load(Ordering::SeqCst) < CALLS_MAX {
        tokio::task::yield_now().await;
    }
    duty.gate.set(()).unwrap();
    for shard in &shards {
        // Each `stop` waits for its shard's `abandon`.
        assert!(
            isolated
                .stop(shard, Token::default(), StopReason::Leaving)
                .await
                .is_ok()
        );
    }
    assert_eq!(duty.calls.load(Ordering::SeqCst), shards.len());
}
