//! Copies the leader's measurements to the other nodes of its cluster.
//!
//! They need them for the staleness of local reads, and to report the right lag after a leader change.

use std::time::Duration;

use statemachine::Role;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::Stream;
use super::downstream::Follower;
use super::upstream::LastTip;
use crate::wire;
use crate::wire::stream::{AckSummary, Request, Response, Summary, TipSummary};

const PERIOD: Duration = Duration::from_secs(1);

impl Stream {
    /// Returns this leader's measurements.
    pub fn summary(&self) -> Summary {
        let now = self.now();
        let tip = self.last_tip().map(|tip| TipSummary {
            cluster: tip.cluster,
            term: tip.term,
            head: tip.head,
            age: now.since(tip.received),
            lag: now.since(tip.behind_since),
            staleness: tip.complete_as_of.map(|complete| now.since(complete)),
            writes_per_second: tip.writes_per_second,
        });
        // Read the view after the tip, so that its revision covers every write that the tip reports as replicated.
        let view = self.ctx.raft.view();
        let topology = view
            .state()
            .mesh
            .topology()
            .filter(|_| view.state().role() == Role::Active);
        let acks = topology
            .into_iter()
            .flat_map(|topology| topology.clusters.keys())
            .filter_map(|id| {
                self.follower(id).acknowledged?;
                self.progress(id).map(|progress| AckSummary {
                    cluster: id.clone(),
                    revision: progress.revision,
                    age: progress.age,
                    lag: (progress.lag.revisions > 0).then_some(progress.lag.time),
                    tails: progress.tails,
                })
            });
        Summary {
            term: view.state().mesh.term(),
            revision: view.position().revision,
            acks: acks.collect(),
            tip,
        }
    }

    /// Copies the leader's measurements once a second.
    pub(super) async fn mirror_leader(&self) {
        loop {
            let deadline = Instant::now() + PERIOD;
            self.copy_summary(deadline).await;
            sleep_until(deadline).await;
        }
    }

    async fn copy_summary(&self, deadline: Instant) {
        let sent = self.now();
        let response = self
            .ctx
            .call(self.ctx.cluster_id(), wire::Request::Stream(Request::Summary), deadline)
            .await;
        let Ok(wire::Response::Stream(Response::Summary(summary))) = response else {
            return;
        };
        let mut applied = self.ctx.raft.watch_applied();
        let caught_up = applied.wait_for(|_| {
            let view = self.ctx.raft.view();
            view.state().mesh.term() == summary.term && view.position().revision >= summary.revision
        });
        if !matches!(timeout_at(deadline, caught_up).await, Ok(Ok(_))) {
            return;
        }
        for ack in summary.acks {
            *self.follower(&ack.cluster) = Follower {
                acknowledged: Some(ack.revision),
                last_contact: Some(sent.minus(ack.age)),
                behind_since: ack.lag.map(|lag| sent.minus(lag)),
                inherited: true,
                tails: ack.tails,
                ..Follower::default()
            };
        }
        if let Some(tip) = summary.tip {
            self.upstream.lock().tip = Some(LastTip {
                cluster: tip.cluster,
                term: tip.term,
                head: tip.head,
                received: sent.minus(tip.age),
                behind_since: sent.minus(tip.lag),
                complete_as_of: tip.staleness.map(|staleness| sent.minus(staleness)),
                writes_per_second: tip.writes_per_second,
            });
        }
    }
}
