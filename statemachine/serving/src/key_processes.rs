//! Sums the processes of the peers that run one for each key, for each service. Of the keys themselves, the leader
//! learns only a few that have failed. It keeps them in memory, and replicates none.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use statemachine::{
    AWAKE_KEYS, FAILED_KEYS, FAILED_SYNCS, PeerId, REFUSED_DELETIONS, SYNC_MS,
    presence::{HeartbeatState, KeyFailure},
    record::Peer,
};

/// A failed key that a heartbeat has named.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailedKey {
    /// The peer that ran its process.
    pub peer: PeerId,
    /// The time of the failure.
    pub at_ms: u64,
    /// The peer's report.
    pub failure: Arc<KeyFailure>,
}

/// The keys of one service that have, or have had, a process of their own.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct KeyProcesses {
    /// The keys that have a process now.
    pub awake: u64,
    /// The number of keys whose process has failed lately, for each peer that has any.
    pub failed: BTreeMap<PeerId, u64>,
    /// The part of those keys that the heartbeats name.
    pub named: Vec<FailedKey>,
    /// The number of recent failures to store or fetch a key's folder, for each peer that has any.
    pub failed_syncs: BTreeMap<PeerId, u64>,
    /// The mean time of a sync in ms, and the name, of the peer whose syncs are slowest.
    pub slowest_syncs: Option<(u64, PeerId)>,
    /// The peers whose store refuses to delete objects.
    pub refused_deletions: BTreeSet<PeerId>,
}

/// `heard_ms` is the time of the heartbeat.
pub(crate) fn read(
    peer: &Peer,
    heartbeat: &HeartbeatState,
    heard_ms: u64,
    services: &mut BTreeMap<String, KeyProcesses>,
) {
    let figures = &heartbeat.report.telemetry;
    let Some((awake, service)) = figures.get(AWAKE_KEYS).zip(peer.service()) else {
        return;
    };

    let processes = services.entry(service.to_string()).or_default();
    processes.awake = processes.awake.saturating_add(*awake);
    if let Some(&failed @ 1..) = figures.get(FAILED_KEYS) {
        processes.failed.insert(peer.id.clone(), failed);
    }
    let named = heartbeat.report.failed_keys.iter().map(|failure| FailedKey {
        peer: peer.id.clone(),
        at_ms: heard_ms.saturating_sub(failure.age_ms),
        failure: Arc::clone(failure),
    });
    processes.named.extend(named);

    if let Some(&failed @ 1..) = figures.get(FAILED_SYNCS) {
        processes.failed_syncs.insert(peer.id.clone(), failed);
    }
    if let Some(1..) = figures.get(REFUSED_DELETIONS) {
        processes.refused_deletions.insert(peer.id.clone());
    }
    let syncs = figures.get(SYNC_MS).map(|time_ms| (*time_ms, peer.id.clone()));
    processes.slowest_syncs = processes.slowest_syncs.take().max(syncs);
}
