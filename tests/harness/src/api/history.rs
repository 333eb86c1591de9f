//! Checks a watcher's events against the history: no gap, duplicate, reordering or torn revision, across all its
//! streams. The watcher's final state must equal the lists.
//!
//! [`History::finds_plants`] tests the checker. It plants bugs in a watcher's events, and each must be found.

mod plants;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, fmt};

use proto::v1::{
    self, AuditRecord,
    watch_message::{self, change::Type},
};

use super::{
    audit::audit,
    clients::{client, wait},
};
use crate::Mesh;

/// A record of the contract.
pub type Record = v1::audit_record::Record;
/// Kind and id of a record.
pub type Key = (String, String);
/// A set of records by key.
pub type RecordSet = BTreeMap<Key, Record>;

/// The change of one record.
#[derive(Debug, Clone, PartialEq)]
pub struct Change {
    pub key: Key,
    /// The change relative to the watch's filter.
    pub form: Type,
    pub before: Option<Record>,
    pub after: Option<Record>,
}

impl Change {
    /// Returns the change as a watch with this filter sends it, or `None` if the filter selects neither version.
    fn selected(
        key: &Key,
        before: &Option<Record>,
        after: &Option<Record>,
        selects: impl Fn(&Record) -> bool,
    ) -> Option<Self> {
        let form = match [before, after].map(|record| record.as_ref().is_some_and(&selects)) {
            [false, false] => return None,
            [false, true] => Type::Added,
            [true, true] => Type::Changed,
            [true, false] => Type::Removed,
        };
        Some(Self {
            key: key.clone(),
            form,
            before: before.clone(),
            after: after.clone(),
        })
    }
}

/// All changes of one revision to records of the contract.
#[derive(Debug, Clone, PartialEq)]
pub struct Unit {
    pub revision: u64,
    pub timeline: String,
    pub action: String,
    pub target: String,
    pub actor: String,
    pub reason: String,
    pub ticket: String,
    pub request_id: String,
    pub mesh_time_ms: u64,
    pub changes: Vec<Change>,
}

impl Unit {
    /// Converts an audit record. Returns `None` if it changed no record of the contract.
    fn of_audit(record: &AuditRecord) -> Option<Self> {
        let changes = record
            .changes
            .iter()
            // A watch sends these kinds only if it names them.
            .filter(|change| !matches!(change.kind.as_str(), "rebalance-plan" | "rebalancer" | "topology"));
        let changes = changes.filter_map(|change| {
            let key = (change.kind.clone(), change.id.clone());
            Change::selected(&key, &change.before, &change.after, |_| true)
        });
        let changes: Vec<_> = changes.collect();
        (!changes.is_empty()).then(|| Self {
            revision: record.revision,
            timeline: record.timeline.clone(),
            action: record.action.clone(),
            target: record.target.clone(),
            actor: record.actor.clone(),
            reason: record.reason.clone(),
            ticket: record.ticket.clone(),
            request_id: record.request_id.clone(),
            mesh_time_ms: record.mesh_time_ms,
            changes,
        })
    }

    /// Converts a unit of a watch.
    pub fn of_watch(revision: u64, unit: &watch_message::Unit) -> Self {
        let changes = unit.changes.iter().map(|change| Change {
            key: (change.kind.clone(), change.id.clone()),
            form: change.r#type(),
            before: change.before.clone(),
            after: change.after.clone(),
        });
        Self {
            revision,
            timeline: unit.timeline.clone(),
            action: unit.action.clone(),
            target: unit.target.clone(),
            actor: unit.actor.clone(),
            reason: unit.reason.clone(),
            ticket: unit.ticket.clone(),
            request_id: unit.request_id.clone(),
            mesh_time_ms: unit.mesh_time_ms,
            changes: changes.collect(),
        }
    }
}

/// An event that a watcher received.
#[derive(Debug, Clone, PartialEq)]
pub enum WatchEvent {
    /// A stream was opened, and continues after this revision.
    Begun(u64),
    /// A complete snapshot at a revision.
    Snapshot(u64, Vec<Record>),
    Unit(Unit),
    /// All changes up to this revision were delivered.
    Progress(u64),
    /// A stream was refused or ended with this code.
    Refused(String),
}

/// The first difference between a watcher's events and the history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mismatch {
    /// The broken guarantee: `ordered`, `unique`, `reliable`, `atomic`, `resumable`, `bookmarkable` or `exact`.
    pub guarantee: &'static str,
    pub problem: String,
    /// The index of the event that shows it. It is past the checked events if they end too early.
    pub event: usize,
    /// The revision that was due before that event, if one was.
    pub missed: Option<u64>,
}

impl Mismatch {
    fn new(guarantee: &'static str, problem: String) -> Self {
        Self {
            guarantee,
            problem,
            event: 0,
            missed: None,
        }
    }

    fn missing(self, missed: Option<&Unit>) -> Self {
        let missed = missed.map(|unit| unit.revision);
        Self { missed, ..self }
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "not {}: {}", self.guarantee, self.problem)
    }
}

/// Refusals after which a watcher must restart with a snapshot, because the next changes are unavailable.
const BEGIN_ANEW: [&str; 2] = ["compacted", "diverged"];

/// The changes to records of the contract, from a mesh's first revision on.
#[derive(Debug, Clone, Default)]
pub struct History {
    units: BTreeMap<u64, Unit>,
    /// The last known revision, even if it changed no record.
    head: u64,
}

impl History {
    /// Reads the history from the audit trail.
    pub fn read(mesh: &Mesh) -> Self {
        let mut history = Self::default();
        history.extend(mesh);
        history
    }

    /// Appends the newer revisions. Use it if the mesh may compact the older ones.
    pub fn extend(&mut self, mesh: &Mesh) {
        for record in audit(mesh) {
            assert!(
                record.revision <= self.head + 1,
                "the trail does not go on after {}",
                self.head
            );
            if record.revision > self.head {
                self.push(&record);
            }
        }
    }

    /// Appends the next record of the trail.
    pub fn push(&mut self, record: &AuditRecord) {
        self.head = record.revision;
        self.units
            .extend(Unit::of_audit(record).map(|unit| (unit.revision, unit)));
    }

    /// Returns the last known revision.
    pub fn head(&self) -> u64 {
        self.head
    }

    /// Returns the history as a watch must see it whose filter selects these records.
    pub fn filtered(&self, selects: impl Fn(&Record) -> bool) -> Self {
        let units = self.units.iter().filter_map(|(revision, unit)| {
            let changes = unit.changes.iter();
            let changes: Vec<_> = changes
                .filter_map(|change| Change::selected(&change.key, &change.before, &change.after, &selects))
                .collect();
            (!changes.is_empty()).then(|| {
                (
                    *revision,
                    Unit {
                        changes,
                        ..unit.clone()
                    },
                )
            })
        });
        Self {
            units: units.collect(),
            ..*self
        }
    }

    /// Returns all units after a revision.
    fn after(&self, revision: u64) -> impl Iterator<Item = &Unit> {
        self.units.range(revision + 1..).map(|(_, unit)| unit)
    }

    /// Returns true if any record changed after `after` and up to `upto`.
    fn changes(&self, after: u64, upto: u64) -> bool {
        self.units.range(after + 1..=upto).next().is_some()
    }

    /// Returns the records at a revision.
    pub fn at(&self, revision: u64) -> RecordSet {
        let mut held = RecordSet::new();
        for (_, unit) in self.units.range(..=revision) {
            apply(&mut held, unit).unwrap_or_else(|error| panic!("the history contradicts itself: {error}"));
        }
        held
    }

    /// Checks a watcher's events against the history up to a revision. Returns the watcher's records at that revision.
    ///
    /// # Errors
    /// Describes the first mismatch.
    pub fn check(&self, told: &[WatchEvent], upto: u64) -> Result<RecordSet, Mismatch> {
        self.until(upto).whole(until(told, upto))
    }

    /// Plants each kind of bug in a watcher's events, and asserts that the checker finds it.
    pub fn finds_plants(&self, told: &[WatchEvent], upto: u64) {
        let history = self.until(upto);
        for (words, planted) in plants::plants(until(told, upto)) {
            let found = history.whole(&planted).expect_err(words).problem;
            assert!(words.split('|').any(|word| found.contains(word)), "{words}: {found}");
        }
    }

    fn until(&self, upto: u64) -> Self {
        Self {
            units: self
                .units
                .range(..=upto)
                .map(|(at, unit)| (*at, unit.clone()))
                .collect(),
            head: self.head.min(upto),
        }
    }

    /// Checks that a watcher received the whole history from its starting point.
    fn whole(&self, told: &[WatchEvent]) -> Result<RecordSet, Mismatch> {
        let mut reader = Reader {
            history: self,
            at: None,
            refused: false,
            held: RecordSet::new(),
        };
        for (event, message) in told.iter().enumerate() {
            reader.take(message).map_err(|mismatch| {
                let is_missed =
                    |later: &WatchEvent| matches!(later, WatchEvent::Unit(unit) if Some(unit.revision) == mismatch.missed);
                let guarantee = match mismatch.guarantee {
                    "reliable" if told[event..].iter().any(is_missed) => "ordered",
                    guarantee => guarantee,
                };
                Mismatch {
                    guarantee,
                    event,
                    ..mismatch
                }
            })?;
        }
        let mismatch = match reader.at.map(|at| self.after(at).next()) {
            Some(None) => return Ok(reader.held),
            Some(Some(unit)) => {
                Mismatch::new("reliable", format!("revision {} was never delivered", unit.revision)).missing(Some(unit))
            }
            None => Mismatch::new("reliable", "nothing was delivered".to_owned()),
        };
        let event = told.len();
        Err(Mismatch { event, ..mismatch })
    }
}

/// Returns the events before the first one of a revision after `upto`.
fn until(told: &[WatchEvent], upto: u64) -> &[WatchEvent] {
    let beyond = |message: &WatchEvent| match message {
        WatchEvent::Unit(unit) => unit.revision > upto,
        WatchEvent::Begun(revision) | WatchEvent::Snapshot(revision, _) | WatchEvent::Progress(revision) => {
            *revision > upto
        }
        WatchEvent::Refused(_) => false,
    };
    &told[..told.iter().position(beyond).unwrap_or(told.len())]
}

/// Applies a revision's changes to a set of records.
fn apply(held: &mut RecordSet, unit: &Unit) -> Result<(), String> {
    for change in &unit.changes {
        let before = match &change.after {
            Some(after) if change.form != Type::Removed => held.insert(change.key.clone(), after.clone()),
            Some(_) | None => held.remove(&change.key),
        };
        if before.as_ref() != change.before.as_ref().filter(|_| change.form != Type::Added) {
            return Err(format!(
                "revision {} changes {:?} from {:?}, and it was {before:?}",
                unit.revision, change.key, change.before
            ));
        }
    }
    Ok(())
}

/// Replays a watcher's events.
struct Reader<'h> {
    history: &'h History,
    /// All changes up to this revision were delivered. `None` before the start, and if the watcher must restart.
    at: Option<u64>,
    /// True if the last stream ended with a refusal. Its token may be ahead of the last message if nothing changed in
    /// between.
    refused: bool,
    held: RecordSet,
}

impl Reader<'_> {
    fn take(&mut self, message: &WatchEvent) -> Result<(), Mismatch> {
        let refused = std::mem::replace(&mut self.refused, matches!(message, WatchEvent::Refused(_)));
        match message {
            WatchEvent::Begun(revision) => match self.at {
                None => {
                    self.at = Some(*revision);
                    self.held = self.history.at(*revision);
                    Ok(())
                }
                Some(at) if at == *revision => Ok(()),
                Some(at) if refused && at < *revision && !self.history.changes(at, *revision) => {
                    self.at = Some(*revision);
                    Ok(())
                }
                Some(at) => {
                    let problem = format!("delivered up to {at}, but it resumes from {revision}");
                    let missed = self.history.after(at).next().filter(|next| next.revision <= *revision);
                    Err(Mismatch::new("resumable", problem).missing(missed))
                }
            },
            WatchEvent::Snapshot(revision, records) => self.snapshot(*revision, records),
            WatchEvent::Unit(unit) => self.unit(unit),
            WatchEvent::Progress(revision) => self.progress(*revision),
            WatchEvent::Refused(code) => {
                if BEGIN_ANEW.contains(&code.as_str()) {
                    self.at = None;
                }
                Ok(())
            }
        }
    }

    fn begun(&self, what: &str) -> Result<u64, Mismatch> {
        self.at
            .ok_or_else(|| Mismatch::new("ordered", format!("{what} before a watch has begun")))
    }

    fn snapshot(&mut self, revision: u64, records: &[Record]) -> Result<(), Mismatch> {
        if self.begun("a snapshot")? != revision {
            return Err(Mismatch::new(
                "exact",
                format!("a snapshot of {revision}, where the watch begins elsewhere"),
            ));
        }
        let mut shown = RecordSet::new();
        for record in records {
            if shown.insert(key(record), record.clone()).is_some() {
                return Err(Mismatch::new(
                    "unique",
                    format!("the snapshot has {:?} twice", key(record)),
                ));
            }
        }
        // The history has the mesh epoch of each shard's last change. A snapshot has the current one in all shards.
        let mut due = self.held.clone();
        let epoch = tokens(&mut shown)
            .chain(tokens(&mut due))
            .map(|token| token.mesh_epoch)
            .max();
        tokens(&mut due).for_each(|token| token.mesh_epoch = epoch.unwrap_or_default());
        if shown != due {
            let differs = |key: &&Key| shown.get(*key) != due.get(*key);
            let wrong: Vec<_> = shown.keys().chain(due.keys()).filter(differs).take(5).collect();
            return Err(Mismatch::new(
                "exact",
                format!("the snapshot of {revision} is wrong in {wrong:?}"),
            ));
        }
        Ok(())
    }

    fn unit(&mut self, unit: &Unit) -> Result<(), Mismatch> {
        let at = self.begun("a revision")?;
        let revision = unit.revision;
        if revision <= at {
            return Err(Mismatch::new("unique", format!("revision {revision} after {at}")));
        }
        let next = self.history.after(at).next();
        match next {
            Some(next) if next.revision < revision => {
                let problem = format!("revision {} is missing before {revision}", next.revision);
                return Err(Mismatch::new("reliable", problem).missing(Some(next)));
            }
            Some(next) if next == unit => {}
            Some(next) if next.revision == revision && next.changes.len() > unit.changes.len() => {
                let (sent, all) = (unit.changes.len(), next.changes.len());
                let problem = format!("revision {revision} is torn: it has {sent} of {all} changes");
                return Err(Mismatch::new("atomic", problem));
            }
            Some(next) if next.revision == revision => {
                let problem = format!("revision {revision} is not what happened: {unit:?}, not {next:?}");
                return Err(Mismatch::new("exact", problem));
            }
            Some(_) | None => return Err(Mismatch::new("exact", format!("revision {revision} never happened"))),
        }
        self.at = Some(revision);
        apply(&mut self.held, unit).map_err(|problem| Mismatch::new("exact", problem))
    }

    fn progress(&mut self, revision: u64) -> Result<(), Mismatch> {
        let at = self.begun("progress")?;
        if revision < at {
            return Err(Mismatch::new(
                "bookmarkable",
                format!("progress to {revision} after {at}"),
            ));
        }
        match self.history.after(at).next() {
            Some(next) if next.revision <= revision => {
                let problem = format!("progress to {revision} overtook revision {}", next.revision);
                Err(Mismatch::new("bookmarkable", problem).missing(Some(next)))
            }
            Some(_) | None => {
                self.at = Some(revision);
                Ok(())
            }
        }
    }
}

/// Returns the fencing tokens of the shards in a set.
fn tokens(records: &mut RecordSet) -> impl Iterator<Item = &mut v1::FencingToken> {
    records.values_mut().filter_map(|record| match &mut record.record {
        Some(v1::audit_record::record::Record::Shard(shard)) => shard.token.as_mut(),
        _ => None,
    })
}

fn key(record: &Record) -> Key {
    use v1::audit_record::record::Record;
    let (kind, id) = match record.record.as_ref().expect("a record of a known kind") {
        Record::Peer(peer) => ("peer", peer.id.as_str()),
        Record::Operation(operation) => ("operation", operation.id.as_str()),
        Record::Cluster(cluster) => ("cluster", cluster.id.as_str()),
        Record::Config(_) => ("config", CONFIG),
        Record::Approval(approval) => ("approval", approval.id.as_str()),
        Record::Namespace(namespace) => ("namespace", namespace.id.as_str()),
        Record::RebalancePlan(_) | Record::Rebalancer(_) | Record::Topology(_) => {
            panic!("a kind that the watch did not ask for")
        }
        Record::Shard(shard) => return ("shard".to_owned(), format!("{}/{}", shard.namespace, shard.shard)),
    };
    (kind.to_owned(), id.to_owned())
}

/// The id of the one record that holds the settings.
const CONFIG: &str = "mesh";

/// Returns the kind, revision and records of every list of the mesh.
pub fn lists(mesh: &Mesh) -> Vec<(&'static str, u64, RecordSet)> {
    use v1::audit_record::record::Record;
    let sdk = client(mesh, "read");
    let held = |records: Vec<Record>| {
        let records = records
            .into_iter()
            .map(|record| v1::audit_record::Record { record: Some(record) });
        records.map(|record| (key(&record), record)).collect::<RecordSet>()
    };
    macro_rules! list {
        ($kind:literal, $list:ident, $request:ident, $record:path) => {{
            let (mut records, mut request) = (
                Vec::new(),
                v1::$request {
                    limit: 1_000,
                    ..Default::default()
                },
            );
            let revision = loop {
                let page = wait(sdk.$list(request.clone())).unwrap().message;
                records.extend(page.items.into_iter().map($record));
                request.cursor = page.next_cursor;
                if request.cursor.is_empty() {
                    break page.revision;
                }
            };
            ($kind, revision, held(records))
        }};
    }
    let settings = wait(sdk.get_config(v1::GetConfigRequest {})).unwrap();
    let at = settings.meta.revision.expect("mesh-revision");
    vec![
        ("config", at, held(vec![Record::Config(settings.message)])),
        list!("peer", list_peers, ListPeersRequest, Record::Peer),
        list!("operation", list_operations, ListOperationsRequest, Record::Operation),
        list!("cluster", list_clusters, ListClustersRequest, Record::Cluster),
        list!("approval", list_approvals, ListApprovalsRequest, Record::Approval),
    ]
}
