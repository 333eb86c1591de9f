//! Reads, inserts and deletes records of any kind.

use std::sync::Arc;

use super::{MeshState, Row};
use crate::{
    Effects, Hash, Record, Revision, Unit,
    record::{Config, Kind, Meta, OperationState, Rebalancer, ShardId, Topology, Unwatched},
};

impl MeshState {
    /// Returns a record's version and times.
    #[must_use]
    pub fn meta(&self, kind: Kind, id: &str) -> Option<Meta> {
        self.record(kind, id).map(|record| *record.meta())
    }

    /// Returns a record of any kind.
    #[must_use]
    pub fn record(&self, kind: Kind, id: &str) -> Option<Record> {
        match kind {
            Kind::Mesh => {
                let row = self.mesh.as_ref().filter(|row| row.record.id.as_str() == id)?;
                Some(Record::Mesh(row.record.clone()))
            }
            Kind::Peer => self.peers.get(id).map(|row| Record::Peer(row.record.clone())),
            Kind::Operation => self.operations.get(id).map(|row| Record::Operation(row.record.clone())),
            Kind::Checkpoint => {
                let revision = Revision(id.parse().ok()?);
                self.checkpoints
                    .get(&revision)
                    .map(|row| Record::Checkpoint(row.record.clone()))
            }
            Kind::Cluster => self.clusters.get(id).map(|row| Record::Cluster(row.record.clone())),
            Kind::Config => {
                let row = self.config.as_ref().filter(|_| id == Config::ID)?;
                Some(Record::Config(row.record.clone()))
            }
            Kind::Certificate => self
                .certificates
                .get(&Hash::parse(id)?)
                .map(|row| Record::Certificate(row.record.clone())),
            Kind::Approval => self
                .approvals
                .all
                .get(id)
                .map(|row| Record::Approval(row.record.clone())),
            Kind::Session => self
                .sessions
                .get(&Hash::parse(id)?)
                .map(|row| Record::Session(row.record.clone())),
            Kind::Revocation => Some(Record::Revocation(self.revocations.get(id)?.record.clone())),
            Kind::Observations => Some(Record::Observations(self.shards.observations.get(id)?.record.clone())),
            Kind::Unsaved => Some(Record::Unsaved(self.shards.unsaved.get(id)?.record.clone())),
            Kind::Unwatched => {
                let row = self.shards.unwatched.as_ref().filter(|_| id == Unwatched::ID)?;
                Some(Record::Unwatched(row.record.clone()))
            }
            Kind::Namespace => {
                let row = self.shards.namespaces.get(id);
                row.map(|row| Record::Namespace(row.record.clone()))
            }
            Kind::Shard => {
                let row = self.shards.all.get(&id.parse::<ShardId>().ok()?);
                row.map(|row| Record::Shard(row.record.clone()))
            }
            Kind::Plan => self.plans.heads.get(id).map(|row| Record::Plan(row.record.clone())),
            Kind::PlanBody => Some(Record::PlanBody(self.plans.bodies.get(id)?.record.clone())),
            Kind::Topology => {
                let row = self.topology.as_ref().filter(|_| id == Topology::ID)?;
                Some(Record::Topology(row.record.clone()))
            }
            Kind::Rebalancer => {
                let row = self.plans.rebalancer.as_ref().filter(|_| id == Rebalancer::ID)?;
                Some(Record::Rebalancer(row.record.clone()))
            }
        }
    }

    /// Reverts a unit's changes, to view an earlier state. Only records and position are reverted. Digest, chain and
    /// idempotency keys are not, so the result must only be read.
    pub fn revert(&mut self, unit: &Unit) {
        for change in unit.changes() {
            match (&change.before, &change.after) {
                // The result is read-only, so it needs no row hash.
                (Some(before), _) => drop(self.insert(before.clone(), Hash::default())),
                (None, Some(after)) => drop(self.delete(after.kind(), &after.id())),
                (None, None) => {}
            }
        }
        self.position = unit.parent;
    }

    /// Applies effects to the records of a scratch copy, so that a handler can validate several commands in a row.
    pub(crate) fn apply_draft(&mut self, effects: &Effects) {
        for record in &effects.puts {
            self.insert(record.clone(), Hash::default());
        }
        for (kind, id) in &effects.deletes {
            self.delete(*kind, id);
        }
    }

    pub(super) fn delete(&mut self, kind: Kind, id: &str) -> Option<Hash> {
        match kind {
            Kind::Mesh => self.mesh.take().map(|row| row.hash),
            Kind::Peer => self.remove_peer(id),
            Kind::Operation => {
                self.running.remove(id);
                self.operations.remove(id).map(|row| row.hash)
            }
            Kind::Checkpoint => {
                let revision = Revision(id.parse().ok()?);
                self.checkpoints.remove(&revision).map(|row| row.hash)
            }
            Kind::Cluster => self.clusters.remove(id).map(|row| row.hash),
            Kind::Config => {
                self.settings = Arc::default();
                self.config.take().map(|row| row.hash)
            }
            Kind::Certificate => self.certificates.remove(&Hash::parse(id)?).map(|row| row.hash),
            Kind::Approval => self.approvals.remove(id),
            Kind::Session => self.sessions.remove(&Hash::parse(id)?).map(|row| row.hash),
            Kind::Revocation => self.revocations.remove(id).map(|row| row.hash),
            Kind::Observations => self.shards.observations.remove(id).map(|row| row.hash),
            Kind::Unsaved => self.shards.unsaved.remove(id).map(|row| row.hash),
            Kind::Unwatched => self.shards.unwatched.take().map(|row| row.hash),
            Kind::Namespace => self.shards.namespaces.remove(id).map(|row| row.hash),
            Kind::Shard => {
                let id = id.parse().ok()?;
                self.write_shard(&id, |mesh| mesh.shards.remove(&id))
            }
            Kind::Plan => self.plans.heads.remove(id).map(|row| row.hash),
            Kind::PlanBody => self.plans.bodies.remove(id).map(|row| row.hash),
            Kind::Rebalancer => self.plans.rebalancer.take().map(|row| row.hash),
            Kind::Topology => self.topology.take().map(|row| row.hash),
        }
    }

    /// Puts a record into its map. Returns the hash of the row that it replaces.
    pub(super) fn insert(&mut self, record: Record, hash: Hash) -> Option<Hash> {
        match record {
            Record::Mesh(record) => self.mesh.replace(Row { record, hash }).map(|row| row.hash),
            Record::Peer(record) => self.insert_peer(Row { record, hash }),
            Record::Operation(record) => {
                match record.state {
                    OperationState::Running => self.running.insert(record.id.clone()),
                    OperationState::Succeeded | OperationState::Cancelled | OperationState::Failed => {
                        self.running.remove(&record.id)
                    }
                };
                self.operations
                    .insert(record.id.clone(), Row { record, hash })
                    .map(|row| row.hash)
            }
            Record::Checkpoint(record) => self
                .checkpoints
                .insert(record.revision, Row { record, hash })
                .map(|row| row.hash),
            Record::Cluster(record) => self
                .clusters
                .insert(record.id.clone(), Row { record, hash })
                .map(|row| row.hash),
            Record::Config(record) => {
                self.settings = record.settings();
                self.config.replace(Row { record, hash }).map(|row| row.hash)
            }
            Record::Certificate(record) => self
                .certificates
                .insert(record.id, Row { record, hash })
                .map(|row| row.hash),
            Record::Approval(record) => self.approvals.insert(record, hash),
            Record::Session(record) => self
                .sessions
                .insert(record.id, Row { record, hash })
                .map(|row| row.hash),
            Record::Revocation(record) => self
                .revocations
                .insert(record.subject.clone(), Row { record, hash })
                .map(|row| row.hash),
            Record::Observations(record) => {
                let all = &mut self.shards.observations;
                Some(all.insert(record.namespace.clone(), Row { record, hash })?.hash)
            }
            Record::Unsaved(record) => {
                let all = &mut self.shards.unsaved;
                Some(all.insert(record.namespace.clone(), Row { record, hash })?.hash)
            }
            Record::Unwatched(record) => self.shards.unwatched.replace(Row { record, hash }).map(|row| row.hash),
            Record::Namespace(record) => {
                let namespaces = &mut self.shards.namespaces;
                namespaces
                    .insert(record.id.clone(), Row { record, hash })
                    .map(|row| row.hash)
            }
            Record::Shard(record) => self.write_shard(&record.id.clone(), |mesh| mesh.shards.insert(record, hash)),
            Record::Plan(record) => Some(self.plans.heads.insert(record.id.clone(), Row { record, hash })?.hash),
            Record::PlanBody(record) => Some(self.plans.bodies.insert(record.id.clone(), Row { record, hash })?.hash),
            Record::Rebalancer(record) => self.plans.rebalancer.replace(Row { record, hash }).map(|row| row.hash),
            Record::Topology(record) => self.topology.replace(Row { record, hash }).map(|row| row.hash),
        }
    }
}
