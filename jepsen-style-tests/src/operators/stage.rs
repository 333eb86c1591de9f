//! The state that the operators share: the records that they work on, and the pending requests.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Instant,
};

use api_client::Client;
use futures::{StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use prost_types::value::Kind;
use proto::v1::{ApplyClusterRequest, Cluster, PatchConfigRequest, Peer, RegisterPeerRequest, peer};

use crate::{Result, error::Doing as _};

/// Number of peers that one mass drain selects.
const BATCH: usize = 25;

/// Number of concurrent calls while the mesh is populated.
const CONCURRENCY: usize = 32;

/// The setting that operators edit: it has no effect on a cluster whose members stay as they are.
pub const EDITED_SETTING: &str = "policy.learner_lag";

/// The last known state of a peer.
#[derive(Debug, Clone)]
pub struct KnownPeer {
    /// Its id.
    pub id: String,
    /// The batch whose mass drains select it. Peers without a batch are drained individually.
    pub batch: Option<usize>,
    /// Its ETag.
    pub etag: String,
    /// Its status.
    pub status: peer::Status,
    /// The label `count`.
    pub count: u64,
    /// The revision of this state.
    pub revision: u64,
}

impl KnownPeer {
    fn of(peer: &Peer, batch: Option<usize>) -> Self {
        Self {
            id: peer.id.clone(),
            batch,
            etag: peer.etag.clone(),
            status: peer.status(),
            count: count(peer),
            revision: peer.changed_revision,
        }
    }

    /// Updates the state if `peer` is newer.
    pub fn update(&mut self, peer: &Peer) {
        if peer.id == self.id && peer.changed_revision > self.revision {
            *self = Self::of(peer, self.batch);
        }
    }
}

/// Returns the counter label, which conditional (`If-Match`) changes increment.
pub fn count(peer: &Peer) -> u64 {
    peer.labels
        .get("count")
        .and_then(|count| count.parse().ok())
        .unwrap_or(0)
}

/// The drain state of the peers that one selector selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchState {
    /// No drain is requested or running.
    Free,
    /// An operator has requested their drain.
    Requested,
    /// Their drain was approved at this time.
    Running(Instant),
}

/// A request that waits for approval.
#[derive(Debug, Clone)]
pub struct PendingApproval {
    /// Its id.
    pub id: String,
    /// The requesting operator.
    pub requester: std::sync::Arc<str>,
    /// True if an admin must decide.
    pub admin: bool,
    /// The batch that it would drain.
    pub batch: Option<usize>,
    /// Number of operators that have yet to decide on it.
    pub deciders: u32,
}

/// The operators' shared state.
pub struct SharedState {
    /// The peers.
    pub peers: Vec<Mutex<KnownPeer>>,
    /// The clusters' descriptors, and their ETags.
    pub clusters: Vec<Mutex<Cluster>>,
    /// The batches.
    pub batches: Mutex<Vec<BatchState>>,
    /// Maximum number of batches drained at once.
    pub batches_at_once: usize,
    /// The requests that wait for approval.
    pub pending: Mutex<VecDeque<PendingApproval>>,
    /// True during a full phase, which has approvals and mass drains.
    pub full: AtomicBool,
    /// Set to make all operators stop.
    pub stop: AtomicBool,
    /// Number of acknowledged changes since the start.
    pub acknowledged: AtomicU64,
    next: AtomicU64,
    edits: AtomicU64,
}

impl SharedState {
    /// Populates a mesh with clusters and peers, then sets the approval rules.
    ///
    /// # Errors
    /// The mesh rejects a request.
    pub async fn populate(root: &Client, peers: usize, clusters: usize, batches_at_once: usize) -> Result<Self> {
        apply_settings(root, &[("limits.clusters", "1000"), ("approvals.ttl", "1m")]).await?;
        let requests = (0..clusters).map(|index| async move {
            let request = ApplyClusterRequest {
                id: format!("region-{index}"),
                region: format!("r{}", index % 6),
                owners: vec!["sre".into()],
                ..ApplyClusterRequest::default()
            };
            let applied = root.apply_cluster(request).await;
            applied
                .doing("adding a cluster")
                .map(|response| Mutex::new(response.message))
        });
        let clusters: Vec<_> = futures::stream::iter(requests)
            .buffered(CONCURRENCY)
            .try_collect()
            .await?;
        // Two fifths of the peers belong to batches.
        let batches = (peers * 2 / 5 / BATCH).max(1);
        let cluster_count = clusters.len().max(1);
        let requests = (0..peers).map(|index| async move {
            let batch = Some(index / BATCH).filter(|batch| *batch < batches);
            let mut labels = BTreeMap::from([("count".to_owned(), "0".to_owned())]);
            if let Some(batch) = batch {
                labels.insert("batch".to_owned(), batch.to_string());
            }
            let request = RegisterPeerRequest {
                id: format!("p{index}"),
                cluster: format!("region-{}", index % cluster_count),
                endpoints: vec!["127.0.0.1:9000".into()],
                weight: u32::try_from(1 + index % 10_000).unwrap_or(100),
                labels,
                ..RegisterPeerRequest::default()
            };
            let registered = root.register_peer(request).await.doing("registering a peer")?;
            Ok::<_, crate::Error>(Mutex::new(KnownPeer::of(&registered.message, batch)))
        });
        let peers = futures::stream::iter(requests)
            .buffered(CONCURRENCY)
            .try_collect()
            .await?;
        let rules = [
            ("approvals.peers.drain_many", "operator"),
            ("approvals.clusters.apply", "admin"),
            ("approvals.config.set", "admin"),
        ];
        apply_settings(root, &rules).await?;
        Ok(Self {
            peers,
            clusters,
            batches: Mutex::new(vec![BatchState::Free; batches]),
            batches_at_once,
            pending: Mutex::default(),
            full: AtomicBool::new(false),
            stop: AtomicBool::new(false),
            acknowledged: AtomicU64::new(0),
            next: AtomicU64::new(1),
            edits: AtomicU64::new(1),
        })
    }

    /// Returns a new request number.
    pub fn next_number(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns a new value for [`EDITED_SETTING`].
    pub fn next_setting_value(&self) -> u64 {
        self.edits.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns true if the operators must stop.
    pub fn should_stop(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Updates the known state of a shared peer. Ignores other peers.
    pub fn update_peer(&self, peer: &Peer) {
        let index = peer.id.strip_prefix('p').and_then(|index| index.parse::<usize>().ok());
        if let Some(known) = index.and_then(|index| self.peers.get(index)) {
            known.lock().update(peer);
        }
    }

    /// Claims the first free batch at or after index `from`. Returns `None` if the maximum number of batches is busy.
    pub fn claim_batch(&self, from: usize) -> Option<usize> {
        let mut batches = self.batches.lock();
        let busy = batches.iter().filter(|batch| **batch != BatchState::Free).count();
        let all = batches.len();
        let mut turns = (0..all).map(|turn| (from + turn) % all);
        let free = turns.find(|index| batches.get(*index) == Some(&BatchState::Free))?;
        if busy >= self.batches_at_once {
            return None;
        }
        *batches.get_mut(free)? = BatchState::Requested;
        Some(free)
    }

    /// Returns true if the peer has no batch, or its batch is free.
    pub fn is_free(&self, known: &KnownPeer) -> bool {
        let batches = self.batches.lock();
        known
            .batch
            .is_none_or(|batch| batches.get(batch) == Some(&BatchState::Free))
    }

    /// Sets the state of a batch.
    pub fn set_batch(&self, index: usize, state: BatchState) {
        if let Some(batch) = self.batches.lock().get_mut(index) {
            *batch = state;
        }
    }
}

/// Returns the selector of a batch.
pub fn selector(batch: usize) -> String {
    format!("batch={batch}")
}

/// Wraps text as a setting's value.
pub fn value(text: &str) -> prost_types::Value {
    prost_types::Value {
        kind: Some(Kind::StringValue(text.to_owned())),
    }
}

async fn apply_settings(root: &Client, wanted: &[(&str, &str)]) -> Result<()> {
    let settings = wanted
        .iter()
        .map(|(name, to)| ((*name).to_owned(), value(to)))
        .collect();
    let request = PatchConfigRequest {
        settings,
        ..PatchConfigRequest::default()
    };
    root.patch_config(request).await.doing("configuring the mesh").map(drop)
}
