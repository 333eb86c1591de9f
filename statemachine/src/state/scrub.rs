//! Scrubs the state while it is in use, to detect silent corruption. Rows on disk are verified without loading them,
//! and records in memory without reading the disk.

use std::sync::Arc;

use imbl::OrdSet;

use super::{MeshState, Row};
use crate::{
    ClusterState, Hash, Record, RecordedUnit, Revision, audit,
    codec::{self, Format},
    digest::{Digest, row_hash},
    record::OperationState,
    rows::{self, HeadRow, Table},
};

/// A one-line description of an inconsistency. It names the table and, if known, the row.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Mismatch(pub String);

/// Verifies stored rows from one consistent snapshot. Tables may come in any order, but the rows of each must be
/// ordered by key.
#[derive(Debug, Default)]
pub struct RowScrubber {
    digest: Digest,
    cluster: ClusterState,
    replayed: ClusterState,
    newest: Option<(Revision, Hash, Hash)>,
}

impl RowScrubber {
    /// Adds one row.
    ///
    /// # Errors
    /// The row does not decode, or does not follow the previous one.
    pub fn add_row(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), Mismatch> {
        let damaged = |error: codec::Error| Mismatch(format!("table {table:?}, row {}: {error}", hex(key)));
        match table {
            Table::Records => self.digest.add(row_hash(key, value)),
            Table::History => {
                let recorded = RecordedUnit::decode(value).map_err(damaged)?;
                self.check_history_row(&recorded)?;
            }
            Table::Index => {}
            Table::Cluster => self.cluster.load(value, &mut self.replayed).map_err(damaged)?,
        }
        Ok(())
    }

    fn check_history_row(&mut self, recorded: &RecordedUnit) -> Result<(), Mismatch> {
        let revision = recorded.unit.position.revision;
        let before = self.newest.map(|(before, ..)| before);
        if let Some(before) = before.filter(|before| before.next() != revision) {
            return Err(Mismatch(format!("table History: revision {revision} follows {before}")));
        }
        // The chain begins with zeros. After a compaction, the hash before the oldest revision is unknown.
        let initial = (revision == Revision(1)).then(Hash::default);
        let chain = self.newest.map(|(_, chain, _)| chain).or(initial);
        if chain.is_some_and(|chain| recorded.chain != audit::extend(chain, &recorded.bytes)) {
            return Err(Mismatch(format!(
                "table History, revision {revision}: it does not extend the audit chain"
            )));
        }
        self.newest = Some((revision, recorded.chain, recorded.digest));
        Ok(())
    }

    /// Compares the rows with the head row of the same snapshot. Also compares the in-memory cluster partition with its
    /// rows, unless it has advanced since. Returns the revision that was checked.
    ///
    /// # Errors
    /// The rows do not match the head row, or memory does not match the rows.
    pub fn finish(mut self, head: &[u8], in_memory: &ClusterState) -> Result<Revision, Mismatch> {
        let head: HeadRow =
            codec::decode(Format::Head, head).map_err(|error| Mismatch(format!("the head row: {error}")))?;
        let computed = self.digest.finish(head.position, head.chain);
        if computed != head.digest {
            return Err(Mismatch(format!(
                "table Records adds up to {computed}, not {}, at revision {}",
                head.digest, head.position.revision
            )));
        }
        let newest = (head.position.revision, head.chain, head.digest);
        if head.position.revision.0 > 0 && self.newest != Some(newest) {
            return Err(Mismatch(format!(
                "table History does not end in revision {} as the head row states",
                head.position.revision
            )));
        }
        (self.cluster.chain, self.cluster.sequence) = (head.cluster_chain, head.cluster_sequence);
        if !self.cluster.matches_replay(&self.replayed) {
            return Err(Mismatch("table Cluster does not match its audit chain".to_owned()));
        }
        if in_memory.sequence == self.cluster.sequence && !in_memory.matches_replay(&self.cluster) {
            return Err(Mismatch(
                "the cluster partition in memory does not match table Cluster".to_owned(),
            ));
        }
        Ok(head.position.revision)
    }
}

impl MeshState {
    /// Re-encodes every record and compares it with the hash from its insertion, and compares all hashes with the
    /// digest. `pace` receives the size of each record, and stops the check by returning false.
    ///
    /// # Errors
    /// A record in memory is corrupt.
    pub fn scrub_memory(&self, pace: &mut dyn FnMut(usize) -> bool) -> Result<(), Mismatch> {
        let mut count = RecordScrubber {
            digest: Digest::default(),
            pace,
        };
        let records = self.mesh.iter().map(|row| row.with_hash(Record::Mesh));
        let records = records.chain(self.config.iter().map(|row| row.with_hash(Record::Config)));
        let records = records.chain(self.clusters.values().map(|row| row.with_hash(Record::Cluster)));
        let records = records.chain(self.topology.iter().map(|row| row.with_hash(Record::Topology)));
        let records = records.chain(self.certificates.values().map(|row| row.with_hash(Record::Certificate)));
        let records = records.chain(self.peers.values().map(|row| row.with_hash(Record::Peer)));
        let records = records.chain(self.operations.values().map(|row| row.with_hash(Record::Operation)));
        let records = records.chain(self.approvals.all.values().map(|row| row.with_hash(Record::Approval)));
        let records = records.chain(
            self.shards
                .namespaces
                .values()
                .map(|row| row.with_hash(Record::Namespace)),
        );
        let records = records.chain(self.shards.all.values().map(|row| row.with_hash(Record::Shard)));
        let records = records.chain(self.plans.heads.values().map(|row| row.with_hash(Record::Plan)));
        let records = records.chain(self.plans.bodies.values().map(|row| row.with_hash(Record::PlanBody)));
        let records = records.chain(
            self.plans
                .rebalancer
                .iter()
                .map(|row| row.with_hash(Record::Rebalancer)),
        );
        let observations = self.shards.observations.values();
        let records = records.chain(observations.map(|row| row.with_hash(Record::Observations)));
        let records = records.chain(self.shards.unsaved.values().map(|row| row.with_hash(Record::Unsaved)));
        let records = records.chain(self.shards.unwatched.iter().map(|row| row.with_hash(Record::Unwatched)));
        let records = records.chain(self.sessions.values().map(|row| row.with_hash(Record::Session)));
        let records = records.chain(self.revocations.values().map(|row| row.with_hash(Record::Revocation)));
        let mut records = records.chain(self.checkpoints.values().map(|row| row.with_hash(Record::Checkpoint)));
        let proceed = records.try_fold(true, |proceed, (record, hash)| {
            let (kind, id) = (record.kind(), record.id());
            let proceed = proceed && count.add(&rows::record_key(kind, &id), &record, hash)?;
            // The map key may be corrupt even if the record is intact.
            if self.record(kind, &id).is_none_or(|found| found != record) {
                return Err(Mismatch(format!(
                    "{kind:?} {id} is in memory, but is not found by its id"
                )));
            }
            Ok(proceed)
        })?;
        if !proceed || !self.idempotency.visit_rows(|key, value| count.add_unhashed(key, value)) {
            return Ok(());
        }
        if count.digest != self.digest {
            return Err(Mismatch("the records in memory do not add up to the digest".to_owned()));
        }
        self.check_derived()
    }

    /// Checks that the indexes and derived values match the records.
    fn check_derived(&self) -> Result<(), Mismatch> {
        let settings = self
            .config
            .as_ref()
            .map(|row| row.record.settings())
            .unwrap_or_default();
        let running = self.operations.values().map(|row| &row.record);
        let running = running.filter(|operation| operation.state == OperationState::Running);
        let running: OrdSet<_> = running.map(|operation| operation.id.clone()).collect();
        let newest = (self.position.revision, self.chain, self.digest());
        let recent = self.recent.back();
        let recent = recent.is_none_or(|recent| (recent.revision, recent.chain, recent.digest) == newest);
        for (is_intact, what) in [
            (self.settings == settings, "the settings"),
            (self.running == running, "the list of running operations"),
            (
                self.approvals.index_matches(),
                "the list of requests that wait for approval",
            ),
            (self.shards.indexes_match(), "a list of shards"),
            (self.ranges_cover_all_hashes(), "the list of a namespace's ranges"),
            (self.services_index_matches(), "the list of joined peers"),
            (self.evacuation_index_matches(), "the list of peers to evacuate"),
            (recent, "position, chain or digest"),
        ] {
            if !is_intact {
                return Err(Mismatch(format!("{what} in memory is corrupt")));
            }
        }
        Ok(())
    }
}

struct RecordScrubber<'a> {
    digest: Digest,
    pace: &'a mut dyn FnMut(usize) -> bool,
}

impl RecordScrubber<'_> {
    /// Adds a record. Its row was encoded at the feature level of its last change.
    fn add(&mut self, key: &[u8], record: &Record, hash: Hash) -> Result<bool, Mismatch> {
        let mut rows = Format::Record.levels().map(|level| record.encode(level));
        let Some(value) = rows.find(|value| row_hash(key, value) == hash) else {
            return Err(Mismatch(format!("the record of row {} in memory is corrupt", hex(key))));
        };
        self.digest.add(hash);
        Ok((self.pace)(key.len() + value.len()))
    }

    /// Adds a row that has no stored hash. Corruption shows only in the total digest.
    fn add_unhashed(&mut self, key: &[u8], value: &[u8]) -> bool {
        self.digest.add(row_hash(key, value));
        (self.pace)(key.len() + value.len())
    }
}

impl<T> Row<T> {
    fn with_hash(&self, record: fn(Arc<T>) -> Record) -> (Record, Hash) {
        (record(self.record.clone()), self.hash)
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().take(64).map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        ClusterId, Conditions, Entry, Idempotency, InitMesh, MeshId, Origin, PeerId, RegisterPeer, Request, Stamp,
        State, TimelineId, apply,
        record::{Overrides, PeerSpec},
        rows::RowChange,
    };

    fn applied() -> (State, Vec<RowChange>) {
        applied_at(crate::FEATURE_LEVEL)
    }

    fn applied_at(feature_level: u32) -> (State, Vec<RowChange>) {
        let cluster = ClusterId::new("c1").unwrap();
        let init = InitMesh {
            mesh: MeshId::new("m1").unwrap(),
            cluster: cluster.clone(),
            timeline: TimelineId(7),
            settings: Overrides::new(),
            feature_level,
        };
        let spec = PeerSpec {
            cluster,
            role: "worker".into(),
            region: "eu".into(),
            zone: "a".into(),
            endpoints: vec!["127.0.0.1:9000".into()],
            labels: Default::default(),
            metadata: Default::default(),
            weight: 100,
        };
        let id = PeerId::new("p1").unwrap();
        let (mut state, mut rows) = (State::default(), Vec::new());
        for command in [init.into(), RegisterPeer { id, spec }.into()] {
            let request = Request {
                origin: Origin {
                    actor: "alice".into(),
                    idempotency: Some(Idempotency {
                        key: format!("key-{}", rows.len()),
                        request: Hash([3; 32]),
                    }),
                    ..Origin::default()
                },
                conditions: Conditions::default(),
                command,
            };
            let stamp = Stamp {
                mesh_time_ms: 1_000,
                wall_ms: 1_000,
            };
            rows.extend(apply(&mut state, &Entry::Command(Box::new(request.stamp(stamp)))).rows);
        }
        (state, rows)
    }

    fn tally(rows: &[RowChange], state: &State) -> Result<Revision, Mismatch> {
        let mut tally = RowScrubber::default();
        let mut last = std::collections::BTreeMap::new();
        for row in rows {
            last.insert((row.table, row.key.clone()), row.value.clone());
        }
        for ((table, key), value) in last {
            if let Some(value) = value {
                tally.add_row(table, &key, &value)?;
            }
        }
        tally.finish(&state.head_row(), &state.cluster)
    }

    #[test]
    fn intact_rows_and_records_pass_the_scrub() {
        let (state, rows) = applied();
        assert_eq!(tally(&rows, &state), Ok(Revision(2)));
        let mut bytes = 0;
        state
            .mesh
            .scrub_memory(&mut |more| {
                bytes += more;
                true
            })
            .unwrap();
        assert!(bytes > 200, "only {bytes} bytes were looked at");
    }

    /// Records have a second version from level 3 on, in unit tests of this crate.
    #[test]
    fn rows_of_two_versions_pass_the_scrub_after_a_level_raise() {
        let (mut state, mut rows) = applied_at(2);
        let raise = crate::FinalizeUpgrade {
            mesh: MeshId::new("m1").unwrap(),
            to: 3,
        };
        let cordon = crate::CordonPeer {
            id: PeerId::new("p1").unwrap(),
        };
        for command in [raise.into(), cordon.into()] {
            let request = Request {
                origin: Origin::default(),
                conditions: Conditions::default(),
                command,
            };
            let entry = Entry::Command(Box::new(request.stamp(Stamp::default())));
            rows.extend(apply(&mut state, &entry).rows);
        }
        assert_eq!(tally(&rows, &state), Ok(Revision(4)));
        state.mesh.scrub_memory(&mut |_| true).unwrap();
        let mut stored = std::collections::BTreeMap::new();
        for row in rows {
            stored.insert((row.table, row.key), row.value);
        }
        let mut versions = std::collections::BTreeSet::new();
        let mut loader = crate::Loader::new();
        for ((table, key), value) in &stored {
            let Some(value) = value else { continue };
            if *table == Table::Records && key[0] < rows::IDEMPOTENCY {
                versions.insert(value[1]);
            }
            loader.load_row(*table, key, value).unwrap();
        }
        assert_eq!(versions.into_iter().collect::<Vec<_>>(), [1, 2]);
        let again = loader.finish(Some(&state.head_row())).unwrap();
        assert_eq!(again.mesh.digest(), state.mesh.digest());
    }

    #[test]
    fn bit_flip_in_any_row_is_detected() {
        let (state, rows) = applied();
        let counted = rows.iter().enumerate().filter(|(_, row)| row.table != Table::Index);
        for (at, row) in counted {
            let overwritten = rows[at + 1..]
                .iter()
                .any(|later| (later.table, &later.key) == (row.table, &row.key));
            let Some(length) = row.value.as_ref().map(Vec::len) else {
                continue;
            };
            for byte in [0, length / 2, length - 1] {
                let mut flipped = rows.clone();
                if let Some(value) = &mut flipped[at].value {
                    value[byte] ^= 1;
                }
                assert_eq!(tally(&flipped, &state).is_ok(), overwritten, "row {at}, byte {byte}");
            }
        }
    }

    #[test]
    fn corrupt_record_in_memory_is_detected() {
        let (mut state, _) = applied();
        let id = PeerId::new("p1").unwrap();
        let row = state.mesh.peers.get_mut(&id).unwrap();
        Arc::make_mut(&mut row.record).spec.weight ^= 4;
        let found = state.mesh.scrub_memory(&mut |_| true).unwrap_err();
        assert!(found.0.contains("in memory is corrupt"), "{found}");

        let (mut state, _) = applied();
        state.mesh.peers.remove(&id);
        let found = state.mesh.scrub_memory(&mut |_| true).unwrap_err();
        assert!(found.0.contains("do not add up"), "{found}");
    }
    #[test]
    fn corrupt_index_or_head_in_memory_is_detected() {
        let whole = |state: &State| state.mesh.scrub_memory(&mut |_| true);
        let (state, rows) = applied();
        whole(&state).unwrap();

        let mut moved = state.clone();
        let row = moved.mesh.peers.remove("p1").unwrap();
        moved.mesh.peers.insert(PeerId::new("p3").unwrap(), row);
        let found = whole(&moved).unwrap_err();
        assert!(found.0.contains("not found"), "{found}");

        let mut moved = state.clone();
        moved.mesh.position.revision = Revision(3);
        whole(&moved).unwrap_err();
        let mut moved = state.clone();
        moved.mesh.chain.0[7] ^= 1;
        whole(&moved).unwrap_err();
        let mut moved = state.clone();
        moved.mesh.running.insert(crate::OperationId::new("op-9").unwrap());
        whole(&moved).unwrap_err();

        // The cluster partition has no digest. It is compared with its rows if both are at the same sequence number.
        let mut moved = state.clone();
        moved.cluster.removed.insert(crate::NodeId(4));
        assert!(tally(&rows, &moved).unwrap_err().0.contains("in memory"));
        moved.cluster.sequence += 1;
        let mut counted = RowScrubber::default();
        for row in rows
            .iter()
            .filter_map(|row| Some((row.table, &row.key, row.value.as_ref()?)))
        {
            counted.add_row(row.0, row.1, row.2).unwrap();
        }
        assert_eq!(counted.finish(&state.head_row(), &moved.cluster), Ok(Revision(2)));
    }
}
