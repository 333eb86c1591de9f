//! An index of the whole audit trail, in the form that the checks compare.
//!
//! Reading also checks the trail's own consistency. No revision may be missing, and the hash chain must be intact. Each
//! change must start from the record's previous version, and mass drains must respect their limits.

use std::collections::{BTreeMap, BTreeSet};

use api_client::Client;
use proto::v1::{
    self, AuditRecord, ListAuditRecordsRequest, approval, audit_record,
    audit_record::{Outcome, record::Record as Form},
    watch_message,
    watch_message::{Unit, change::Type},
};

use super::{
    drains::Drains,
    journal,
    stage::{self, EDITED_SETTING},
};
use crate::{Result, error::Doing as _};

/// Maximum number of recorded violations of the trail's own consistency.
const VIOLATIONS_MAX: usize = 50;

/// One record of the trail.
#[derive(Debug, Clone)]
pub struct Row {
    /// Its revision.
    pub revision: u64,
    /// The principal.
    pub actor: String,
    /// The action.
    pub action: String,
    /// The target.
    pub target: String,
    /// The outcome.
    pub outcome: Outcome,
    /// The rejection code.
    pub code: String,
    /// The related approval request.
    pub approval: String,
}

/// A record as a revision left it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Version {
    /// The revision.
    pub revision: u64,
    /// A digest of its content, or `None` if it was removed.
    pub content: Option<u64>,
    /// Its version number.
    pub version: u64,
    /// Its ETag, or empty if it was removed.
    pub etag: String,
}

/// The indexed audit trail.
#[derive(Debug, Clone, Default)]
pub struct TrailIndex {
    /// The newest revision.
    pub last: u64,
    /// The records of the operators' own commands, by their numbers.
    pub rows: BTreeMap<u64, Vec<Row>>,
    /// The expected events of a watch of all records: revision and digest.
    pub units: Vec<(u64, u64)>,
    /// The expected events of a watch of the trail.
    pub trail: Vec<(u64, u64)>,
    /// The unique mark of each change, with the revisions at which it appeared.
    pub marks: BTreeMap<String, Vec<u64>>,
    /// Number of increments of each peer's counter label.
    pub counts: BTreeMap<String, u64>,
    /// Every record's versions, by kind and id.
    pub versions: BTreeMap<(String, String), Vec<Version>>,
    /// The states of each request for approval, in order.
    pub approvals: BTreeMap<String, Vec<(u64, approval::Status)>>,
    /// The numbers of requests whose ticket a repetition has replaced.
    pub joined: BTreeSet<u64>,
    /// Number of recorded refusals for a missing scope, by `actor action target`.
    pub refusals: BTreeMap<String, u32>,
    /// Number of refusals that were only counted.
    pub suppressed: u64,
    /// Drains, including the parts of mass drains.
    pub drains: Drains,
    /// Violations of the trail's own consistency.
    pub violations: Vec<String>,
    /// The pending requests for approval, by id.
    pending: BTreeMap<String, v1::Approval>,
    hash: String,
}

/// Returns the digest of a watch message, as in [`TrailIndex::units`].
pub fn unit_digest(message: &v1::WatchMessage) -> u64 {
    match &message.message {
        Some(watch_message::Message::Unit(unit)) => journal::digest(unit),
        _ => 0,
    }
}

/// Returns the unit that a watch of all records sends for an audit record. Returns `None` if no watched record changed.
fn unit_of(record: &AuditRecord) -> Option<Unit> {
    let changes = record.changes.iter().filter_map(|change| {
        // A watch sends these kinds only if it names them.
        if matches!(change.kind.as_str(), "rebalance-plan" | "rebalancer" | "topology") {
            return None;
        }
        let form = match (&change.before, &change.after) {
            (None, None) => return None,
            (None, Some(_)) => Type::Added,
            (Some(_), Some(_)) => Type::Changed,
            (Some(_), None) => Type::Removed,
        };
        Some(watch_message::Change {
            r#type: form.into(),
            kind: change.kind.clone(),
            id: change.id.clone(),
            before: change.before.clone(),
            after: change.after.clone(),
        })
    });
    let changes: Vec<_> = changes.collect();
    (!changes.is_empty()).then(|| Unit {
        timeline: record.timeline.clone(),
        action: record.action.clone(),
        target: record.target.clone(),
        actor: record.actor.clone(),
        reason: record.reason.clone(),
        ticket: record.ticket.clone(),
        request_id: record.request_id.clone(),
        proposed_at: record.proposed_at,
        mesh_time_ms: record.mesh_time_ms,
        changes,
        endpoint_changes: Vec::new(),
    })
}

/// Reads the whole trail page by page, and passes each record to `visit`.
///
/// # Errors
/// The trail cannot be read.
pub async fn read(client: &Client, mut visit: impl FnMut(AuditRecord)) -> Result<()> {
    let mut cursor = String::new();
    loop {
        let request = ListAuditRecordsRequest {
            limit: 1_000,
            cursor,
            ..ListAuditRecordsRequest::default()
        };
        let page = client.list_audit_records(request).await;
        let page = page.doing("reading the audit trail")?.message;
        page.items.into_iter().for_each(&mut visit);
        if page.next_cursor.is_empty() {
            return Ok(());
        }
        cursor = page.next_cursor;
    }
}

impl TrailIndex {
    /// Adds the next record.
    pub fn add(&mut self, record: &AuditRecord) {
        let revision = record.revision;
        if revision != self.last + 1 {
            self.add_violation(format!("revision {revision} follows {} in the trail", self.last));
        }
        if record.previous_hash != self.hash && self.last > 0 {
            self.add_violation(format!("revision {revision} does not continue the chain"));
        }
        (self.last, self.hash) = (revision, record.hash.clone());
        self.trail.push((revision, journal::digest(record)));
        if let Some(unit) = unit_of(record) {
            self.units.push((revision, journal::digest(&unit)));
        }
        if let Some(number) = journal::parse_ticket(&record.ticket) {
            self.rows.entry(number).or_default().push(Row {
                revision,
                actor: record.actor.clone(),
                action: record.action.clone(),
                target: record.target.clone(),
                outcome: record.outcome(),
                code: record.code.clone(),
                approval: record.approval.clone(),
            });
        }
        if record.action == "audit.refusals" {
            self.count_refusals(&record.detail);
        }
        let quiet = matches!(record.outcome(), Outcome::Rejected | Outcome::Replayed);
        if quiet && !record.changes.is_empty() {
            self.add_violation(format!(
                "revision {revision} is {:?}, and changed something",
                record.outcome()
            ));
        }
        if record.outcome() == Outcome::Staged && self.pending.contains_key(&record.approval) {
            self.add_joined(record);
        }
        for change in &record.changes {
            self.add_change(revision, change);
        }
        for violation in self.drains.check_revision(revision) {
            self.add_violation(violation);
        }
    }

    /// Adds the repetition of a pending request. The same person must have made the same request.
    fn add_joined(&mut self, record: &AuditRecord) {
        let first = &self.pending[&record.approval];
        self.joined.extend(journal::parse_ticket(&first.ticket));
        let is_same =
            (&first.requester, &first.action, &first.target) == (&record.actor, &record.action, &record.target);
        if !is_same {
            let (revision, approval) = (record.revision, &record.approval);
            self.add_violation(format!(
                "revision {revision} joins {approval}, which is not an identical pending request"
            ));
        }
    }

    fn add_violation(&mut self, violation: String) {
        if self.violations.len() < VIOLATIONS_MAX {
            self.violations.push(violation);
        }
    }

    /// Counts the refusals in a detail such as `reader peers.cordon peer/p1: scope_missing; and 3 more`.
    fn count_refusals(&mut self, detail: &str) {
        for line in detail.split("; ") {
            let more = line.strip_prefix("and ").and_then(|line| line.strip_suffix(" more"));
            match (
                more.and_then(|more| more.parse::<u64>().ok()),
                line.strip_suffix(": scope_missing"),
            ) {
                (Some(more), _) => self.suppressed += more,
                (None, Some(who)) => *self.refusals.entry(who.to_owned()).or_default() += 1,
                (None, None) => {}
            }
        }
    }

    fn add_change(&mut self, revision: u64, change: &audit_record::Change) {
        let form = |record: &Option<audit_record::Record>| record.as_ref().and_then(|record| record.record.clone());
        let (before, after) = (form(&change.before), form(&change.after));
        if before.is_none() && after.is_none() {
            return;
        }
        let next = version(revision, after.as_ref());
        let versions = self
            .versions
            .entry((change.kind.clone(), change.id.clone()))
            .or_default();
        let last = versions.last().cloned();
        versions.push(next.clone());
        let previous = version(revision, before.as_ref());
        let broken = match (&last, &previous.content) {
            (None, None) => next.version != 1,
            (Some(last), Some(_)) => {
                (last.content, last.version, &last.etag) != (previous.content, previous.version, &previous.etag)
                    || (next.content.is_some() && next.version != previous.version + 1)
            }
            (Some(last), None) => last.content.is_some(),
            (None, Some(_)) => true,
        };
        if broken {
            let (kind, id) = (&change.kind, &change.id);
            self.add_violation(format!(
                "revision {revision} does not start from the last version of {kind}/{id}"
            ));
        }
        if let (Some(Form::Peer(before)), Some(Form::Peer(after))) = (&before, &after)
            && new_mark(&before.labels, &after.labels).is_some()
            && stage::count(after) != stage::count(before) + 1
        {
            self.add_violation(format!(
                "revision {revision} does not increment the counter of {} by one",
                after.id
            ));
        }
        self.record_marks(revision, before.as_ref(), after.as_ref());
        match after {
            Some(Form::Approval(approval)) => {
                let states = self.approvals.entry(approval.id.clone()).or_default();
                states.push((revision, approval.status()));
                if approval.status() == approval::Status::PendingApproval {
                    self.pending.insert(approval.id.clone(), approval);
                } else {
                    self.pending.remove(&approval.id);
                }
            }
            Some(Form::Operation(operation)) => self.drains.record(revision, &operation),
            _ => {}
        }
    }

    /// Records the unique marks that a change left.
    fn record_marks(&mut self, revision: u64, before: Option<&Form>, after: Option<&Form>) {
        let mut mark = |mark: String| self.marks.entry(mark).or_default().push(revision);
        match (before, after) {
            (before, Some(Form::Peer(after))) => {
                let before = match before {
                    Some(Form::Peer(peer)) => peer,
                    _ => &v1::Peer::default(),
                };
                if let Some(by) = new_mark(&before.labels, &after.labels) {
                    mark(format!("label/{by}"));
                    *self.counts.entry(after.id.clone()).or_default() += 1;
                }
                if let Some(by) = new_mark(&before.metadata, &after.metadata) {
                    mark(format!("metadata/{by}"));
                }
            }
            (before, Some(Form::Cluster(after))) => {
                let before = match before {
                    Some(Form::Cluster(cluster)) => cluster,
                    _ => &v1::Cluster::default(),
                };
                if let Some(by) = new_mark(&before.annotations, &after.annotations) {
                    mark(format!("cluster/{by}"));
                }
            }
            (Some(Form::Config(before)), Some(Form::Config(after))) => {
                let value = |config: &v1::Config| {
                    config
                        .items
                        .iter()
                        .find(|item| item.name == EDITED_SETTING)
                        .map(|item| item.value)
                };
                if value(before) != value(after) {
                    mark(format!("config/{}", value(after).unwrap_or(0)));
                }
            }
            (None, Some(Form::Operation(after))) => {
                if after.kind() == v1::operation::Kind::DrainPeers
                    && let Some(number) = journal::parse_ticket(&after.ticket)
                {
                    mark(format!("drain/{number}"));
                }
            }
            _ => {}
        }
    }
}

fn new_mark<'m>(before: &BTreeMap<String, String>, after: &'m BTreeMap<String, String>) -> Option<&'m String> {
    let by = after.get("by")?;
    (before.get("by") != Some(by)).then_some(by)
}

fn version(revision: u64, form: Option<&Form>) -> Version {
    let (version, etag, content) = match form {
        Some(Form::Peer(peer)) => (peer.version, peer.etag.clone(), Some(journal::digest(peer))),
        Some(Form::Operation(one)) => (one.version, one.etag.clone(), Some(journal::digest(one))),
        Some(Form::Cluster(one)) => (one.version, one.etag.clone(), Some(journal::digest(one))),
        Some(Form::Config(one)) => (one.version, one.etag.clone(), Some(journal::digest(one))),
        Some(Form::Approval(one)) => (one.version, one.etag.clone(), Some(journal::digest(one))),
        Some(Form::Namespace(one)) => (one.version, one.etag.clone(), Some(journal::digest(one))),
        Some(Form::Shard(one)) => (one.version, one.etag.clone(), Some(journal::digest(one))),
        Some(Form::RebalancePlan(one)) => (one.version, one.etag.clone(), Some(journal::digest(one))),
        Some(Form::Rebalancer(one)) => (one.version, one.etag.clone(), Some(journal::digest(one))),
        Some(Form::Topology(one)) => (one.version, one.etag.clone(), Some(journal::digest(one))),
        None => (0, String::new(), None),
    };
    Version {
        revision,
        content,
        version,
        etag,
    }
}
