//! The additions of release 0.4.0. `tests/e2e/release/layer.rs` has those of the tower layer.

use std::{sync::Arc, time::Duration};

use api_client::{
    Answer, CallOptions, Client, Result, methods,
    peer::{
        Blocker, Claim, Drain, DrainGuard, Join, Lease, Member, ReadClaim, Serving, Shard, ShardKey, StopReason, Work,
        core::Core,
    },
    shards::Token,
};
use futures::future::BoxFuture;
use proto::v1;
use tokio::time::Instant;

use super::is;

async fn calls(client: &Client) -> Result<()> {
    calls! { client:
        list_services, ListServices: ListServicesRequest -> ListServicesResponse;
        get_service, GetService: GetServiceRequest -> Service;
        explain_key, ExplainKey: ExplainKeyRequest -> KeyTimeline;
    }
    Ok(())
}

/// Implements only the required methods.
struct Minimal;

impl Drain for Minimal {
    fn before_move(&self, shard: &Shard) -> BoxFuture<'static, std::result::Result<DrainGuard, String>> {
        Box::pin(async { Err(String::new()) })
    }

    fn before_stop(&self, shard: &Shard, reason: StopReason) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    fn on_hand_over(&self, deadline: Instant) {}

    fn before_leave(&self) -> BoxFuture<'static, DrainGuard> {
        let guard: DrainGuard = Box::new(());
        Box::pin(async { guard })
    }
}

fn callbacks(drain: &dyn Drain, shard: &Shard) {
    let blocker = Blocker {
        detail: String::new(),
        holding_since: None::<Instant>,
    };
    is::<[Option<Blocker>; 2]>([drain.blocker(shard), Some(blocker)]);
    is::<BoxFuture<'static, ()>>(drain.until_stopped());
}

async fn member(join: Join, failed: Join, claim: &Claim, read: &ReadClaim) -> Result<()> {
    is::<bool>(join.has_listener());
    let member: Member = join.drain(Arc::new(Minimal)).only_namespace("orders").await?;
    member.placeable().await;
    is::<[Work; 2]>([member.begin(claim, 1_u64), member.begin_read(read, 1_u64)]);
    member.mark_failed();
    failed.report_failed_start().await
}

fn requests(mut work: Work) {
    work.answered(false);
    work.abandoned();
    work.excuse();
    work.becomes_stream();
    is::<Box<dyn Fn() + Send + Sync>>(Box::new(work.message_counter()));
}

fn reports(serving: &Serving, shard: &ShardKey) {
    serving.count_request(Duration::ZERO, false);
    serving.count_undelivered();
    serving.report_unreachable("peer", "why");
    serving.report_reached("peer");
    serving.report_down(Some("why"));
    serving.report_stall(Some(shard), None::<Instant>);
    serving.report_starting(shard, true);
    is::<Box<dyn Send>>(Box::new(serving.pause_load()));
}

fn leases(serving: &Serving, token: Token, core: &Core) {
    is::<(Token, String, u64)>((serving.continued_token(token), token.fence(), core.lease_epoch()));
    match serving.lease() {
        Lease::Pending => {}
        Lease::Held { left, .. } => is::<Duration>(left),
        Lease::Lost { age, cause, .. } => is::<(Duration, String)>((age, cause)),
        #[allow(unreachable_patterns)]
        _ => {}
    }
}
