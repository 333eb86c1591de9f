//! Recovers a cluster as a single node after the permanent loss of its majority.
//!
//! Works on the stores of a stopped node. The whole log is kept, and a membership of only this node is appended in a
//! new term. Writes that the lost nodes acknowledged but this node never received are lost. So `RecoverMesh` begins a
//! new timeline, and the lost nodes may not rejoin. If the mesh has other clusters, they may still have those writes.
//! The cluster then begins no timeline and starts fenced.

use std::collections::{BTreeMap, BTreeSet};

use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use statemachine::codec::{self, Format};
use statemachine::{
    ApplyOutcome, Entry, Epoch, MeshState, NodeId, Origin, Position, Proposal, Reclaim, RecoverMesh, Replicated, Role,
    Stamp, State, TimelineId, cluster, next_epoch,
};

use crate::consensus::recovery;
use crate::engine::checksum::append_checksum;
use crate::engine::{Durability, Engine, EngineError, Table};
use crate::log::offline::{self, LogEnd};
use crate::log::reader::decode;
use crate::log::tail::index_after;
use crate::log::{key, meta, open};
use crate::net::Identity;
use crate::offline::{fence, format};
use crate::state;
use crate::types::{Command, Endpoint, LogId, Membership, Payload, StoredMembership, VoteRow};

/// Rows read in one call to the engine.
const SCAN_ROWS: usize = 64;

/// The membership and log position of a stopped node.
#[derive(Debug)]
pub struct OfflineNode {
    /// The voters.
    pub voters: BTreeSet<NodeId>,
    /// Every member, learners included.
    pub members: BTreeMap<NodeId, Endpoint>,
    /// The last entry known to be committed. Nothing up to it is lost.
    pub committed: u64,
    /// The last entry in this node's log. Later acknowledged entries are lost.
    pub last: u64,
    /// True if this node was being rebuilt, and so may lack entries that it once had.
    pub recovering: bool,
    /// The position of the state on disk; entries after it are applied at the next start.
    pub position: Position,
    /// True if the mesh has other clusters, so that the recovered cluster starts fenced.
    pub has_other_clusters: bool,
    end: LogEnd,
    vote_term: u64,
    /// The state after the whole log, except for seeds.
    state: State,
}

/// The operator, time and reason of a recovery.
#[derive(Debug, Clone)]
pub struct RecoveryRequest {
    /// Recorded in both audit trails.
    pub origin: Origin,
    /// The random id of the new timeline.
    pub timeline: TimelineId,
    /// This node's wall clock, ms since 1970.
    pub wall_ms: u64,
    /// The cluster's next epoch is above this one.
    pub epoch_floor: Epoch,
}

impl OfflineNode {
    /// Reads both stores of a stopped node in full. Blocks, and changes neither log entries nor state.
    ///
    /// # Errors
    /// The stores are damaged, or belong to another node.
    pub fn read(log: &dyn Engine, state_store: &dyn Engine, own: &Identity) -> Result<Self, EngineError> {
        format::claim(log, state_store, own)?;
        let (current, mut state) = state::load::open(state_store)?;
        let membership = StoredMembership::try_from(current.membership.clone())
            .map_err(|e| EngineError::corrupt("table state_meta, row current", e))?;
        let tail = open::load(log, 0)?;
        let applied = current.applied.map(LogId::from);
        offline::check(&tail, applied, current.installed.map(LogId::from))?;
        let (position, mut membership) = (state.mesh.position(), membership.membership().clone());
        let mut is_seeded = false;
        // The state on disk can be behind the log, which may enroll another cluster.
        each_payload(log, index_after(applied), |payload| {
            match payload {
                EntryPayload::Blank => {}
                EntryPayload::Membership(later) => membership = later.clone(),
                EntryPayload::Normal(command) => {
                    let entry = codec::decode(Format::Entry, &command.0)
                        .map_err(|error| EngineError::undecodable("table log", &error))?;
                    is_seeded |= matches!(
                        statemachine::apply(&mut state, &entry).outcome,
                        ApplyOutcome::Seed(Ok(_))
                    );
                }
            }
            Ok(())
        })?;
        let end = LogEnd::of(&tail, applied);
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
        Ok(Self {
            voters: membership.voter_ids().map(NodeId).collect(),
            members: membership.nodes().map(|(id, at)| (NodeId(*id), at.clone())).collect(),
            committed: index(tail.committed).max(index(applied)),
            last: index(end.last),
            recovering: log.get(Table::LogMeta, recovery::KEY)?.is_some(),
            position,
            has_other_clusters: is_seeded || state.mesh.is_replicated(),
            end,
            vote_term: tail.vote.as_ref().map_or(0, |vote| VoteRow::from(vote).term),
            state,
        })
    }

    /// Returns the mesh state after the whole log.
    pub fn mesh(&self) -> &MeshState {
        &self.state.mesh
    }

    /// Makes `own` the only member, in one synced write. Returns the epoch after the next start. Blocks.
    ///
    /// # Errors
    /// The disk failed, or `own` is not a member, in which case nothing was changed.
    pub fn force_single(
        &self,
        log: &dyn Engine,
        own: &Identity,
        request: RecoveryRequest,
    ) -> Result<Epoch, EngineError> {
        let Some(endpoint) = self.members.get(&own.node) else {
            return Err(EngineError::Incompatible {
                place: "log store".to_owned(),
                detail: format!("node {} is not a member of its own cluster", own.node),
            });
        };
        let term = 1 + self.vote_term.max(self.end.last.map_or(0, |id| *id.leader_id));
        let nodes = BTreeMap::from([(own.node.0, endpoint.clone())]);
        let alone = Membership::new(vec![BTreeSet::from([own.node.0])], nodes)
            .map_err(|e| EngineError::corrupt("membership", e.to_string()))?;
        let mut payloads: Vec<Payload> = vec![EntryPayload::Membership(alone)];
        let mut after = self.state.clone();
        payloads.extend(self.entries(own, &request).iter().map(|entry| {
            statemachine::apply(&mut after, entry);
            let bytes = codec::encode(Format::Entry, entry);
            EntryPayload::Normal(Command(bytes.into()))
        }));
        let mut batch = self.end.append(term, payloads);
        let vote = VoteRow {
            term,
            node: own.node.0,
            committed: false,
        };
        batch.put(
            Table::LogMeta,
            meta::VOTE,
            append_checksum(codec::encode(Format::Raft, &vote)),
        );
        batch.delete(Table::LogMeta, recovery::KEY);
        log.write(batch, Durability::Synced)?;
        Ok(after.mesh.epoch())
    }

    /// Returns the entries that record the recovery in both trails, and list the lost nodes as removed.
    fn entries(&self, own: &Identity, request: &RecoveryRequest) -> Vec<Entry> {
        let RecoveryRequest {
            origin,
            timeline,
            wall_ms,
            epoch_floor,
        } = request;
        // Apply takes the later of this and its own time.
        let stamp = Stamp {
            mesh_time_ms: self.state.mesh.stamp().mesh_time_ms,
            wall_ms: *wall_ms,
        };
        let recover = Proposal {
            stamp,
            origin: origin.clone(),
            conditions: statemachine::Conditions::default(),
            command: RecoverMesh {
                mesh: own.mesh.clone(),
                cluster: own.cluster.clone(),
                timeline: *timeline,
            }
            .into(),
        };
        let others = self.members.keys().filter(|node| **node != own.node);
        let removals = others.map(|node| {
            Entry::Cluster(cluster::Command::RemoveNode {
                stamp,
                node: *node,
                actor: origin.actor.clone(),
                reason: origin.reason.clone(),
            })
        });
        let first = match self.has_other_clusters {
            true => fence::fencing_entries(&recover, &own.cluster, self.state.mesh.term(), *epoch_floor),
            false => self.fork_entries(own, recover, request),
        };
        first.into_iter().chain(removals).collect()
    }

    /// Returns entries that apply `recover` above the floor, and that nodes of every release apply alike.
    fn fork_entries(&self, own: &Identity, recover: Proposal, request: &RecoveryRequest) -> Vec<Entry> {
        let (state, mesh) = (&self.state, &self.state.mesh);
        if mesh.topology().is_none() || state.role() != Role::Active {
            let applied = statemachine::apply_offline(&mut state.clone(), &recover, request.epoch_floor);
            let units = applied.outcome.units().map(|recorded| Replicated {
                unit: recorded.bytes.to_vec(),
                chain: recorded.chain,
            });
            return units.map(Entry::Replicated).collect();
        }
        // An active cluster with a witness accepts no finished unit, so a command of its own raises the epoch first.
        let voted = state.cluster.vote().map_or(Epoch(0), |vote| vote.epoch);
        let above = request.epoch_floor.max(mesh.epoch()).max(voted);
        let reclaim = Reclaim {
            epoch: next_epoch(above, mesh.slot_of(&own.cluster)),
            timeline: TimelineId(!request.timeline.0),
            from: mesh.term(),
        };
        let raise = Proposal {
            command: reclaim.into(),
            ..recover.clone()
        };
        vec![Entry::Command(Box::new(raise)), Entry::Command(Box::new(recover))]
    }
}

/// Visits the log from entry `from` on.
fn each_payload(
    log: &dyn Engine,
    mut from: u64,
    mut visit: impl FnMut(&Payload) -> Result<(), EngineError>,
) -> Result<(), EngineError> {
    loop {
        let rows = log.scan(Table::Log, &key(from), &key(u64::MAX), SCAN_ROWS)?;
        if rows.is_empty() {
            return Ok(());
        }
        for row in rows {
            let entry = decode(row)?;
            from = entry.index() + 1;
            visit(entry.payload())?;
        }
    }
}
