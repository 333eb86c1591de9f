//! The facts that a server adds to its peer's heartbeats.

use std::time::Duration;

use proto::v1::{Obstacle, obstacle::Kind};
use tokio::time::Instant;

use super::Serving;
use crate::peer::{
    RequestEnd, ShardKey,
    core::Core,
    obstacles::{Obstacles, Subject},
};

impl Serving {
    /// Counts a request that has no [`Work`](super::Work). It adds no load.
    pub fn count_request(&self, latency: Duration, has_failed: bool) {
        let end = RequestEnd::of_answer(has_failed);
        self.table.read().ledger.lock().counts.add(end, Some(latency));
    }

    /// Counts a request that reached no owner as failed.
    pub fn count_undelivered(&self) {
        self.count_end(RequestEnd::Undelivered);
    }

    /// Counts a request that has ended before it had a [`Work`](super::Work), such as one that was refused.
    pub fn count_end(&self, end: RequestEnd) {
        self.table.read().ledger.lock().counts.add(end, None);
    }

    /// Counts a request that was refused because its key's own process has failed, as a server's error.
    ///
    /// Such failures can make the key an obstacle, but never its whole shard, whose other keys have other processes.
    pub fn count_key_failure(&self, shard: &ShardKey, key_hash: u64, began: Instant) {
        self.count_end(RequestEnd::ServerError);
        self.with_obstacles(|obstacles| obstacles.on_key_failed(shard, key_hash, began, Instant::now()));
    }

    /// Records a failed attempt to connect to another peer. `why` must contain no key.
    ///
    /// The mesh learns of failures that span a second. They end with [`Serving::report_reached`], or 10 s after the last.
    pub fn report_unreachable(&self, peer: &str, why: &str) {
        self.with_obstacles(|obstacles| obstacles.on_peer_unreachable(peer, why));
    }

    /// Records a response of another peer. It is cheap enough for every request.
    pub fn report_reached(&self, peer: &str) {
        self.with_obstacles(|obstacles| obstacles.on_peer_reached(peer));
    }

    /// Reports why no request can be served, or with `None` that requests are served again. No shard moves because of it.
    pub fn report_down(&self, why: Option<&str>) {
        self.with_obstacles(|obstacles| match why {
            Some(why) => obstacles.begin(Subject::Service(Kind::Failing), Instant::now(), why),
            None => obstacles.end(&Subject::Service(Kind::Failing), Instant::now()),
        });
    }

    /// Reports since when the service of one shard or of all has answered nothing, or with `None` that it answers again.
    ///
    /// It may only be busy, so this causes a warning, and moves no shard.
    pub fn report_stall(&self, shard: Option<&ShardKey>, since: Option<Instant>) {
        let subject = match shard {
            Some(shard) => Subject::Shard(Kind::Stalled, shard.clone()),
            None => Subject::Service(Kind::Stalled),
        };
        self.with_obstacles(|obstacles| match since {
            Some(since) => obstacles.begin(subject, since, "its service answers no health check and no request"),
            None => obstacles.end(&subject, Instant::now()),
        });
    }

    /// Reports whether a shard is still starting, although its start callback has returned. Its stop ends the report.
    pub fn report_starting(&self, shard: &ShardKey, is_starting: bool) {
        let mut table = self.table.write();
        if let Some(entry) = table.shards.get_mut(shard) {
            entry.is_warming_up = is_starting;
            table.update_starting(shard);
        }
    }

    /// Records why the last heartbeat brought no lease, or with `None` that it brought one.
    pub(in crate::peer) fn set_renewal_failure(&self, failure: Option<String>) {
        self.table.write().renewal_failure = failure;
    }

    /// Returns a heartbeat's obstacles. They cover every shard that the peer should serve and does not.
    pub(super) fn report_obstacles(&self, core: &Core) -> Vec<Obstacle> {
        let detail = match core.may_start() {
            true => "an earlier request, stop or preparation is still running",
            false => "it waits for a lease or a current view",
        };
        self.with_obstacles(|obstacles| {
            let (is_lease_lost, now) = (obstacles.since(&Subject::Lease).is_some(), Instant::now());
            let waiting = core
                .unstarted()
                .filter(|shard| !is_lease_lost || core.is_affinity_shard(shard));
            if core.is_confirmed() || is_lease_lost {
                obstacles.set_waiting(&waiting.collect(), detail, now);
            } else if !core.has_view() || waiting.count() > 0 {
                // It has never served. One obstacle of all shards also outlasts their splits.
                obstacles.begin(Subject::Service(Kind::Starting), now, detail);
            }
            obstacles.report(now)
        })
    }

    pub(in crate::peer) fn with_obstacles<T>(&self, change: impl FnOnce(&mut Obstacles) -> T) -> T {
        change(&mut self.table.read().obstacles.lock())
    }
}
