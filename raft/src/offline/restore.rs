//! Forms a new cluster from a backup.
//!
//! The restored state is placed at log index 0, like a new cluster's first membership. To Raft the cluster is newly
//! formed, and its other, empty nodes receive the state as a snapshot. `RestoreMesh` is applied first, outside the
//! log.
//!
//! If the mesh has several clusters, one of them may know a longer history. The new cluster then begins no timeline and
//! starts fenced.

use std::sync::Arc;

use statemachine::backup::{self, Header, Row};
use statemachine::codec::{self, Format};
use statemachine::{ApplyOutcome, ClusterId, Epoch, NodeId, Outcome, Position, Proposal, Rejection, State, rows};

use crate::consensus::recovery;
use crate::engine::checksum::append_checksum;
use crate::engine::{Batch, Durability, Engine, EngineError, Table};
use crate::log::meta;
use crate::net::Identity;
use crate::offline::{fence, format};
use crate::state::rows::{CURRENT, CurrentRow, engine_table, full_key};
use crate::state::{blocks, load};
use crate::types::{Endpoint, LogIdRow, MembershipRow, StoredMembershipRow};

/// The generation that is written: the first of a new store.
const GENERATION: u32 = 1;

/// The log id of a cluster's first membership.
const FIRST: LogIdRow = LogIdRow { term: 0, index: 0 };

/// Why a backup could not be restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The disk failed, or the written rows are inconsistent.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The state machine rejected the restore.
    #[error("{}", .0.detail())]
    Rejected(Rejection),
}

/// A restore in progress. The directory is unusable until [`Restore::finish`] has returned.
pub struct Restore {
    log: Arc<dyn Engine>,
    state: Arc<dyn Engine>,
    cluster: ClusterId,
}

/// The result of a restore.
#[derive(Debug)]
pub struct RestoreSummary {
    /// The backup's position, at which the restored history ends.
    pub from: Position,
    /// The position of `RestoreMesh`; equal to `from` if the cluster is fenced.
    pub to: Position,
    /// The state after the restore.
    pub state: State,
}

impl Restore {
    /// Starts a restore on two empty stores. All methods of this type block.
    ///
    /// # Errors
    /// The disk failed, or the stores are already in use.
    pub fn begin(log: Arc<dyn Engine>, state: Arc<dyn Engine>, own: &Identity) -> Result<Self, EngineError> {
        format::claim(&*log, &*state, own)?;
        if state.get(Table::StateMeta, CURRENT)?.is_some() {
            return Err(EngineError::Incompatible {
                place: "state store".to_owned(),
                detail: "holds a state already".to_owned(),
            });
        }
        Ok(Self {
            log,
            state,
            cluster: own.cluster.clone(),
        })
    }

    /// Writes some rows.
    ///
    /// # Errors
    /// The disk failed.
    pub fn write_rows(&mut self, rows: Vec<Row>) -> Result<(), EngineError> {
        let (mut batch, mut history) = (Batch::new(), Vec::new());
        for row in rows {
            let Some(table) = row.table() else {
                return Err(EngineError::corrupt("backup", "a row belongs to an unknown table"));
            };
            if table == rows::Table::History {
                let index = backup::index_rows(&row.value)
                    .map_err(|error| EngineError::undecodable("backup, history", &error))?;
                for key in index {
                    batch.put(Table::Index, full_key(GENERATION, &key), append_checksum(Vec::new()));
                }
                history.push((full_key(GENERATION, &row.key).into(), append_checksum(row.value)));
                continue;
            }
            batch.put(
                engine_table(table),
                full_key(GENERATION, &row.key),
                append_checksum(row.value),
            );
        }
        blocks::put(&mut batch, history);
        self.state.write(batch, Durability::Unlogged)
    }

    /// Reads all rows back, applies `proposal`, which must be `RestoreMesh`, and forms the cluster of `members`. If the
    /// mesh has several clusters, the new one is fenced instead of applying `proposal`. Its next epoch is above
    /// `epoch_floor` in both cases.
    ///
    /// # Errors
    /// The rows do not match the header, or the command is rejected.
    pub fn finish(
        self,
        header: &Header,
        members: &[(NodeId, Endpoint)],
        proposal: Proposal,
        epoch_floor: Epoch,
    ) -> Result<RestoreSummary, RestoreError> {
        let mut current = CurrentRow {
            generation: GENERATION,
            applied: Some(FIRST),
            installed: Some(FIRST),
            revision: header.position.revision.0,
            membership: StoredMembershipRow {
                log_id: Some(FIRST),
                membership: MembershipRow {
                    configs: vec![members.iter().map(|(node, _)| node.0).collect()],
                    nodes: members.iter().map(|(node, at)| (node.0, at.clone())).collect(),
                },
            },
            head: header.head.clone(),
        };
        let mut state = load::load_generation(&*self.state, &current)?;
        let mut batch = Batch::new();
        for row in apply_first(&mut state, &self.cluster, &proposal, epoch_floor)? {
            let (table, key) = (engine_table(row.table), full_key(GENERATION, &row.key));
            match row.value {
                Some(value) => batch.put(table, key, append_checksum(value)),
                None => batch.delete(table, key),
            }
        }
        current.revision = state.mesh.position().revision.0;
        current.head = state.head_row();
        batch.put(Table::StateMeta, CURRENT, current.encode());
        self.state.write(batch, Durability::Unlogged)?;
        self.state.flush()?;
        let mut batch = Batch::new();
        batch.put(
            Table::LogMeta,
            meta::PURGED,
            append_checksum(codec::encode(Format::Raft, &FIRST)),
        );
        // The founding node has nothing to recover.
        batch.delete(Table::LogMeta, recovery::KEY);
        self.log.write(batch, Durability::Synced)?;
        Ok(RestoreSummary {
            from: header.position,
            to: state.mesh.position(),
            state,
        })
    }
}

/// Applies the new cluster's first entries, and returns their rows.
fn apply_first(
    state: &mut State,
    own: &ClusterId,
    proposal: &Proposal,
    epoch_floor: Epoch,
) -> Result<Vec<rows::RowChange>, RestoreError> {
    if state.mesh.is_replicated() {
        let entries = fence::fencing_entries(proposal, own, state.mesh.term(), epoch_floor);
        return Ok(entries
            .iter()
            .flat_map(|entry| statemachine::apply(state, entry).rows)
            .collect());
    }
    let applied = statemachine::apply_offline(state, proposal, epoch_floor);
    match applied.outcome {
        ApplyOutcome::Recorded(unit) => match &unit.unit.outcome {
            Outcome::Rejected(rejection) => Err(RestoreError::Rejected(rejection.clone())),
            Outcome::Applied { .. } | Outcome::Staged { .. } | Outcome::Replayed { .. } => Ok(applied.rows),
        },
        ApplyOutcome::Refused(rejection) => Err(RestoreError::Rejected(rejection)),
        ApplyOutcome::AlreadyApplied
        | ApplyOutcome::ReplicationRefused(_)
        | ApplyOutcome::Cluster(_)
        | ApplyOutcome::Batch(_)
        | ApplyOutcome::Seed(_) => {
            Err(EngineError::corrupt("backup", "the restore command returned an unexpected result").into())
        }
    }
}
