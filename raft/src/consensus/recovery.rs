//! Keeps a restarted or wiped node from voting until that is safe.
//!
//! A vote promises that the voter's log holds everything it ever acknowledged. A node with a new log store cannot know
//! if it acknowledged entries before losing its disk. A synced row therefore marks it as recovering, and it neither
//! votes nor campaigns. Recovery ends once it has applied everything that the cluster had acknowledged at its start.
//! Forming a new cluster is the only exception, because nothing was acknowledged before.
//!
//! A follower also promises not to elect another leader while the current leader's lease may depend on it. A restart
//! loses the time of the last contact. So a node with a log does not vote for one full lease after its start.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use statemachine::NodeId;
use statemachine::cluster::Incarnation;
use tokio::time::{Instant, sleep};

use crate::consensus::raft::Raft;
use crate::consensus::reads::Reads;
use crate::engine::checksum::append_checksum;
use crate::engine::fatal::FatalLatch;
use crate::engine::{Batch, Durability, Engine, EngineError, Table};
use crate::net::incarnation::OwnIncarnation;
use crate::runtime::blocking::Threads;
use crate::state::publish::Publisher;

/// Key in [`Table::LogMeta`] of the row that exists until the node has recovered.
pub(crate) const KEY: &[u8] = b"recovering";

/// Retry interval for requesting the read index.
const PAUSE: Duration = Duration::from_millis(200);

/// Returns the row stored under [`KEY`].
pub(crate) fn marker() -> Bytes {
    append_checksum(vec![1])
}

/// Decides if this node may vote and campaign.
pub(crate) struct Recovery {
    log: Arc<dyn Engine>,
    threads: Threads,
    fatal: FatalLatch,
    recovering: AtomicBool,
    /// True if the node was recovering at this process's start. No earlier process can then have promised a lease.
    started_new: bool,
    own: NodeId,
    incarnation: Arc<OwnIncarnation>,
    /// The time at which all leases granted before this process started have expired.
    leases_expire_at: Instant,
}

impl Recovery {
    /// Reads the recovery marker. `lease` is the time for which a leader may rely on a follower.
    pub(crate) fn new(
        log: Arc<dyn Engine>,
        threads: Threads,
        fatal: FatalLatch,
        lease: Duration,
        (own, incarnation): (NodeId, Incarnation),
    ) -> Result<Self, EngineError> {
        let recovering = log.get(Table::LogMeta, KEY)?.is_some();
        let leases_over = Instant::now() + lease;
        Ok(Self {
            log,
            threads,
            fatal,
            recovering: AtomicBool::new(recovering),
            started_new: recovering,
            own,
            incarnation: Arc::new(OwnIncarnation::new(incarnation, recovering)),
            leases_expire_at: leases_over,
        })
    }

    pub(crate) fn is_recovering(&self) -> bool {
        self.recovering.load(Ordering::Acquire)
    }

    /// Returns the data directory's incarnation, which this node reports to others.
    pub(crate) fn own_incarnation(&self) -> &Arc<OwnIncarnation> {
        &self.incarnation
    }

    /// Returns true if the cluster's record accepts this incarnation, so that the next start is not mistaken for a
    /// stale copy.
    fn is_incarnation_accepted(&self, publisher: &Publisher) -> bool {
        let view = publisher.view();
        let facts = view.state().cluster.node(self.own);
        facts.is_none_or(|facts| {
            facts
                .incarnation
                .check_successor(self.incarnation.incarnation(), false)
                .is_ok()
        })
    }

    /// Returns true if this node's copy of the cluster state records this process. Always true if the node reports no
    /// incarnation.
    pub(crate) fn is_start_recorded(&self, publisher: &Publisher) -> bool {
        let own = self.incarnation.incarnation();
        let view = publisher.view();
        let facts = view.state().cluster.node(self.own);
        own.directory == 0 || facts.is_some_and(|facts| facts.incarnation == *own)
    }

    /// Returns the reason if this node must deny a vote regardless of Raft's rules. `own_last` and `candidate_last` are
    /// the last log indexes. `is_transfer` is true if the leader asked the candidate to campaign.
    ///
    /// # Errors
    /// The disk failed.
    pub(crate) async fn vote_denial_reason(
        &self,
        pre: bool,
        own_last: Option<u64>,
        candidate_last: Option<u64>,
        is_transfer: bool,
    ) -> Result<Option<&'static str>, String> {
        if self.is_recovering() {
            // A log with only the first membership entry means that the cluster is being formed.
            let forming = own_last.is_none_or(|index| index == 0) && candidate_last == Some(0);
            if forming && !pre {
                // The node's history starts with this vote, so there is nothing to recover.
                self.finish().await?;
            }
            return Ok((!forming).then_some("its log is new and still lacks acknowledged entries"));
        }
        // `own_last` alone proves nothing: openraft reports no log until its first round after a start.
        let is_forming = self.started_new && own_last.is_none_or(|index| index == 0);
        let may_vote = is_forming || is_transfer || Instant::now() >= self.leases_expire_at;
        Ok((!may_vote).then_some("it has just started, and a leader's lease may still depend on it"))
    }

    /// Durably marks the node as recovered. Call it before acting as a recovered node.
    ///
    /// # Errors
    /// The disk failed.
    pub(crate) async fn finish(&self) -> Result<(), String> {
        if !self.is_recovering() {
            return Ok(());
        }
        let log = self.log.clone();
        let mut batch = Batch::new();
        batch.delete(Table::LogMeta, KEY);
        let written = self.threads.run(move || log.write(batch, Durability::Synced)).await;
        written.map_err(|e| e.to_string())?.map_err(|e| {
            self.fatal.set_engine_error(&e);
            e.to_string()
        })?;
        self.recovering.store(false, Ordering::Release);
        Ok(())
    }

    /// Runs until the node has recovered.
    pub(crate) async fn run(self: Arc<Self>, raft: Raft, reads: Reads, publisher: Publisher) {
        let mut metrics = raft.metrics();
        while self.is_recovering() {
            // Starts as soon as a leader is known, because the cluster lacks this node's vote until it has recovered.
            while metrics.borrow_watched().current_leader.is_none() {
                if metrics.changed().await.is_err() {
                    return;
                }
            }
            // The read index covers everything that was acknowledged before this request.
            let index = reads.index(Instant::now() + Duration::from_secs(5)).await;
            if let Ok(index) = index {
                let mut applied = publisher.watch_applied();
                if applied
                    .wait_for(|applied| applied.is_some_and(|applied| applied >= index))
                    .await
                    .is_err()
                {
                    return;
                }
                if self.is_incarnation_accepted(&publisher) {
                    if self.finish().await.is_err() {
                        return;
                    }
                    tracing::info!(index, "this node has recovered, and votes");
                }
            }
            sleep(PAUSE).await;
        }
    }
}
