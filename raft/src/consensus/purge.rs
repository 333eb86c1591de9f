//! Removes the beginning of the log: entries that the state store has flushed and that no follower may still need.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, RaftMetrics, ServerState};
use statemachine::Role;
use tokio::time::{sleep, timeout};

use crate::consensus::config::Config;
use crate::consensus::raft::Raft;
use crate::log::store::LogProgress;
use crate::state::health::Health;
use crate::state::rebuild::ReceiverProgress;
use crate::state::shared::StateStore;
use crate::types::TypeConfig;

/// Minimum interval between purge checks.
const PERIOD_MIN: Duration = Duration::from_millis(100);
/// Maximum interval between purge checks.
const PERIOD_MAX: Duration = Duration::from_secs(1);

/// The log is no longer kept for a node that has installed a snapshot and then stays silent for this long.
const GONE_AFTER: Duration = Duration::from_secs(60);

/// Purges this node's log.
pub(crate) struct Purger {
    pub raft: Raft,
    pub log: LogProgress,
    pub state: Arc<StateStore>,
    pub health: Arc<Health>,
    pub config: Config,
}

impl Purger {
    /// Runs until the task is aborted.
    pub(crate) async fn run(self) {
        let mut metrics = self.raft.metrics();
        let mut next = 0;
        loop {
            let end_by_size = self.end_by_size();
            let snapshot_end = metrics.borrow_watched().snapshot.map_or(0, |id| id.index + 1);
            if end_by_size > Some(snapshot_end) && self.raft.trigger().snapshot().await.is_err() {
                return;
            }
            let upto = self.purge_target(&metrics.borrow_watched(), end_by_size);
            if let Some(upto) = upto.filter(|upto| *upto >= next) {
                next = upto + 1;
                if self.raft.trigger().purge_log(upto).await.is_err() {
                    return;
                }
            }
            sleep(PERIOD_MIN).await;
            if let Ok(Err(_)) = timeout(PERIOD_MAX, metrics.changed()).await {
                return;
            }
        }
    }

    /// Returns the first entry to keep if the log of a cluster that is not active has grown too large.
    ///
    /// Its entries hold seeds and batches of units, so limits on their number would allow tens of gigabytes.
    fn end_by_size(&self) -> Option<u64> {
        let (view, keep) = (self.state.publisher.view(), self.config.passive_keep_bytes);
        if view.state().role() == Role::Active || self.log.bytes_since(0) <= keep.saturating_mul(2) {
            return None;
        }
        Some(self.log.start_of_last(keep)?.min(view.applied_index()?))
    }

    /// Returns the last entry to purge now, or `None` if too few entries qualify.
    fn purge_target(&self, metrics: &RaftMetrics<TypeConfig>, end_by_size: Option<u64>) -> Option<u64> {
        // The snapshot of a node that has just started may be ahead of what is flushed.
        let flushed = metrics.snapshot?.index.min(self.state.durable()?.index);
        let end = (flushed + 1).saturating_sub(self.config.keep_entries);
        let (end, batch) = match end_by_size {
            Some(by_size) => (end.max(by_size.min(flushed + 1)), 1),
            None => (end, self.config.purge_batch),
        };
        self.state
            .rebuilds
            .update_receivers(|node| self.receiver_progress(metrics, node, end));
        let kept_after = self.state.rebuilds.kept_after(|after| self.release_reason(after));
        let purged = metrics.purged.map_or(0, |id| id.index + 1);
        purge_upto(end, purged, kept_after, batch)
    }

    /// Returns the progress of a node that has installed a snapshot. `end` is the first entry that would otherwise be
    /// kept.
    fn receiver_progress(&self, metrics: &RaftMetrics<TypeConfig>, node: u64, end: u64) -> ReceiverProgress {
        let last_ack = metrics.heartbeat.as_ref().and_then(|h| h.get(&node)).copied().flatten();
        let is_reachable = metrics.state == ServerState::Leader
            && metrics.membership_config.get_node(&node).is_some()
            && last_ack.is_some_and(|at| at.elapsed() < GONE_AFTER);
        let matched = metrics
            .replication
            .as_ref()
            .and_then(|r| r.get(&node))
            .copied()
            .flatten();
        let matched = matched.map_or(0, |id| id.index);
        let last = metrics.last_log_index.unwrap_or(0);
        let is_behind = matched + 1 < end || matched.saturating_add(self.config.append_entries) < last;
        if is_reachable && is_behind {
            ReceiverProgress::Behind(matched)
        } else {
            ReceiverProgress::Gone
        }
    }

    /// Returns the reason if the entries after `after` can no longer be kept.
    fn release_reason(&self, after: u64) -> Option<String> {
        let (bytes, limit) = (self.log.bytes_since(after + 1), self.config.rebuild_log_bytes);
        if bytes > limit {
            return Some(format!(
                "the kept log has {bytes} bytes, over raft.rebuild_log_bytes_max ({limit}): raise that limit or \
                 raft.snapshot_bytes_per_s, or reduce writes until the node has caught up"
            ));
        }
        let disk = self.health.disk()?;
        (disk.free_bytes < disk.min_free_bytes.saturating_mul(2)).then(|| {
            format!(
                "the disk has {} bytes left, and mutations are rejected below {}",
                disk.free_bytes, disk.min_free_bytes
            )
        })
    }
}

/// Returns the last entry to purge from `purged..end`, sparing those after `kept_after`. `None` if that is fewer than
/// `batch` entries.
fn purge_upto(end: u64, purged: u64, kept_after: Option<u64>, batch: u64) -> Option<u64> {
    let end = kept_after.map_or(end, |after| end.min(after + 1));
    (end >= purged.saturating_add(batch.max(1))).then(|| end - 1)
}

#[cfg(test)]
mod tests {
    use super::purge_upto;

    #[test]
    fn purge_removes_full_batches_and_spares_kept_entries() {
        assert_eq!(purge_upto(80, 0, None, 10), Some(79));
        assert_eq!(purge_upto(80, 70, None, 10), Some(79));
        assert_eq!(purge_upto(80, 71, None, 10), None, "less than a batch");
        assert_eq!(purge_upto(80, 0, Some(50), 10), Some(50));
        assert_eq!(purge_upto(80, 0, Some(90), 10), Some(79));
        assert_eq!(purge_upto(0, 0, None, 1), None);
        assert_eq!(purge_upto(6, 5, None, 0), Some(5));
        assert_eq!(purge_upto(6, 6, None, 0), None);
    }
}
