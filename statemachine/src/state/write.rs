//! Commits a unit to the state. Local and replicated units take the same path.

use super::{MeshState, RECENT_MAX, RevisionHashes};
use crate::{
    Change, Hash, Outcome, RecordedUnit, Rejection, Unit, audit,
    digest::row_hash,
    record::Record,
    rows::{self, RowChange, Table},
    state::idempotency::{KeyLookup, RowUpdate},
};

impl MeshState {
    /// Commits a unit: updates records, idempotency keys, chain, version vector and digest. The caller has checked its
    /// position.
    pub(crate) fn commit(&mut self, unit: Unit, bytes: Vec<u8>, rows: &mut Vec<RowChange>) -> RecordedUnit {
        self.update_idempotency(&unit, rows);
        // The unit that raises the level is still encoded at the previous level.
        let level = self.feature_level();
        self.index_repairs(&unit);
        for change in unit.changes() {
            self.index_loss(change, &unit);
            self.commit_change(change, &unit, level, rows);
        }
        self.position = unit.position;
        self.stamp = unit.stamp;
        if !(statemachine_rules::is_planted("unchained-rejection") && matches!(unit.outcome, Outcome::Rejected(_))) {
            self.chain = audit::extend(self.chain, &bytes);
        }
        self.update_version_vector();
        let digest = self.digest();
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(RevisionHashes {
            revision: unit.position.revision,
            chain: self.chain,
            digest,
        });
        let recorded = RecordedUnit {
            unit,
            bytes: bytes.into(),
            chain: self.chain,
            digest,
        };
        let key = rows::history_key(recorded.unit.position.revision).to_vec();
        rows.push(RowChange {
            table: Table::History,
            key,
            value: Some(recorded.encode()),
        });
        recorded
    }

    /// Expires old idempotency keys, and stores this unit's key.
    fn update_idempotency(&mut self, unit: &Unit, rows: &mut Vec<RowChange>) {
        let now_ms = unit.stamp.mesh_time_ms;
        let mut updates = self.idempotency.expire(now_ms);
        if let Some(given) = unit
            .origin
            .idempotency
            .as_ref()
            .filter(|_| is_remembered(&unit.outcome))
        {
            let actor = &unit.origin.actor;
            if let KeyLookup::New { expires_ms } = self.idempotency.classify(actor, given, now_ms, self.settings()) {
                updates.extend(
                    self.idempotency
                        .insert(actor, given, unit.position.revision, expires_ms),
                );
            }
        }
        for RowUpdate { key, value, hash } in updates {
            match value {
                Some(_) => self.digest.add(hash),
                None => self.digest.remove(hash),
            }
            rows.push(RowChange {
                table: Table::Records,
                key,
                value,
            });
        }
    }

    fn commit_change(&mut self, change: &Change, unit: &Unit, level: u32, rows: &mut Vec<RowChange>) {
        let Some((kind, id)) = change.key() else { return };
        let key = rows::record_key(kind, &id);
        let (replaced, value) = match &change.after {
            Some(after) => {
                let value = after.encode(level);
                let hash = row_hash(&key, &value);
                self.digest.add(hash);
                (self.insert(after.clone(), hash), Some(value))
            }
            None => (self.delete(kind, &id), None),
        };
        if let Some(hash) = replaced {
            self.digest.remove(hash);
        }
        let index = rows::index_key(kind, &id, unit.position.revision);
        rows.push(RowChange {
            table: Table::Index,
            key: index,
            value: Some(Vec::new()),
        });
        rows.push(RowChange {
            table: Table::Records,
            key,
            value,
        });
    }

    /// Counts the unit as originated by the cluster that is active on its timeline. A hand-over counts for the predecessor.
    fn update_version_vector(&mut self) {
        let timeline = match self.timelines() {
            [.., parent, last] if last.epoch == parent.epoch && last.fork.next() == self.position.revision => parent,
            [.., last] => last,
            [] => return,
        };
        let (cluster, epoch) = (timeline.cluster.clone(), timeline.epoch);
        self.vector.insert(cluster, (epoch, self.position.revision.0));
    }

    /// Loads a stored record at startup.
    pub(super) fn load_record(&mut self, record: Record, hash: Hash) {
        self.digest.add(hash);
        self.insert(record, hash);
    }

    /// Adds a stored idempotency row to the digest at startup.
    pub(super) fn load_hash(&mut self, hash: Hash) {
        self.digest.add(hash);
    }
}

/// Returns true if a retry must get this same outcome.
fn is_remembered(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Applied { .. } | Outcome::Staged { .. } => true,
        Outcome::Rejected(Rejection::IdempotencyKeyReused { .. } | Rejection::IdempotencyKeyExpired { .. }) => false,
        Outcome::Rejected(rejection) => !rejection.is_retryable(),
        Outcome::Replayed { .. } => false,
    }
}
