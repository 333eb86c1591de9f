//! Watch events, one line per record. Columns never shrink, because later events are not known yet.

use prost::{Message, Name};
use proto::v1::{
    Approval, AuditRecord, Operation, WatchMessage,
    audit_record::{self, record::Record},
    watch_message::{Change, Message as Part, Unit, change},
};

use super::{
    DisplayOptions, Show as _,
    audit::outcome,
    config, diff, operations,
    rebalance::{self, controller, events},
    shards, style,
    table::{PagedTable, Text},
    time::{rfc3339, time_of_day},
};
use crate::failure::Failure;

/// A table of watch events, aligned as far as the events so far allow.
pub struct EventTable {
    columns: &'static [&'static str],
    pages: PagedTable,
}

const RECORD_COLUMNS: &[&str] = &["revision", "time", "change", "record", "actor", "action", "what"];
const AUDIT_COLUMNS: &[&str] = &[
    "revision", "time", "actor", "action", "target", "outcome", "ticket", "reason",
];

impl EventTable {
    /// Creates the table for record changes.
    pub fn for_records() -> Self {
        Self::new(RECORD_COLUMNS, &[8, 8, 8, 16, 12, 16, 0])
    }

    /// Creates the table for audit records.
    pub fn for_audit() -> Self {
        Self::new(AUDIT_COLUMNS, &[8, 8, 12, 16, 16, 8, 8, 0])
    }

    fn new(columns: &'static [&'static str], widths: &[usize]) -> Self {
        Self {
            columns,
            pages: PagedTable::with_widths(widths),
        }
    }

    /// Returns the lines for one message of a record watch.
    pub fn render_changes(&mut self, message: &WatchMessage, display: DisplayOptions) -> Result<String, Failure> {
        let revision = message.revision;
        let rows = match &message.message {
            Some(Part::Snapshot(snapshot)) => {
                let items = snapshot.items.iter().filter_map(|item| item.record.as_ref());
                items.map(|item| snapshot_row(revision, item, display)).collect()
            }
            Some(Part::Unit(unit)) => {
                let changes = unit.changes.iter();
                changes.map(|change| row(revision, unit, change, display)).collect()
            }
            Some(Part::Begun(_) | Part::Progress(_)) | None => Ok(Vec::new()),
        };
        Ok(self.lines(rows?, display))
    }

    /// Returns the line for one audit record.
    pub fn render_audit_record(&mut self, record: &AuditRecord, display: DisplayOptions) -> String {
        let cells = [
            record.revision.into(),
            time_cell(record.proposed_at.as_ref(), display),
            Text::new(&record.actor),
            Text::new(&record.action),
            Text::new(&record.target),
            outcome(record),
            Text::new(&record.ticket),
            Text::new(&record.reason),
        ];
        self.lines(vec![cells], display)
    }

    /// Lays out rows together, so that they align with the header.
    fn lines<const N: usize>(&mut self, rows: Vec<[Text; N]>, display: DisplayOptions) -> String {
        if rows.is_empty() {
            return String::new();
        }
        self.pages.next(self.columns, rows.into_iter().map(Vec::from), display)
    }
}

/// Returns the row for a record of the initial snapshot.
fn snapshot_row(revision: u64, item: &Record, display: DisplayOptions) -> Result<[Text; 7], Failure> {
    Ok([
        revision.into(),
        Text::new(""),
        Text::from("existing").styled(style::CYAN),
        Text::new(&name_of(item)),
        Text::new(""),
        Text::new(""),
        Text::new(&describe_change(None, Some(item), display)?),
    ])
}

fn row(revision: u64, unit: &Unit, change: &Change, display: DisplayOptions) -> Result<[Text; 7], Failure> {
    let (before, after) = (
        inner_record(change.before.as_ref()),
        inner_record(change.after.as_ref()),
    );
    let word = match change.r#type() {
        change::Type::Added => Text::from("added").styled(style::GREEN),
        change::Type::Changed => Text::from("changed").styled(style::YELLOW),
        change::Type::Removed => Text::from("removed").styled(style::RED),
        change::Type::Unspecified => Text::new(""),
    };
    Ok([
        revision.into(),
        time_cell(unit.proposed_at.as_ref(), display),
        word,
        Text::new(&format!("{}/{}", change.kind, change.id)),
        Text::new(&unit.actor),
        Text::new(&unit.action),
        Text::new(&describe_change(before, after, display)?),
    ])
}

fn time_cell(time: Option<&prost_types::Timestamp>, display: DisplayOptions) -> Text {
    if display.wide {
        rfc3339(time).into()
    } else {
        time_of_day(time, display.now).into()
    }
}

fn inner_record(record: Option<&audit_record::Record>) -> Option<&Record> {
    record.and_then(|record| record.record.as_ref())
}

/// `peer/p1`
pub fn name_of(record: &Record) -> String {
    match record {
        Record::Peer(peer) => format!("peer/{}", peer.id),
        Record::Operation(operation) => format!("operation/{}", operation.id),
        Record::Cluster(cluster) => format!("cluster/{}", cluster.id),
        Record::Config(_) => "config/mesh".to_owned(),
        Record::Approval(approval) => format!("approval/{}", approval.id),
        Record::Namespace(namespace) => format!("namespace/{}", namespace.id),
        Record::Shard(shard) => format!("shard/{}/{}", shard.namespace, shard.shard),
        Record::RebalancePlan(plan) => plan.name(),
        Record::Rebalancer(_) => controller::NAME.to_owned(),
        Record::Topology(_) => "topology/mesh".to_owned(),
    }
}

/// Describes a change on one line. For an added or removed record it gives only the status.
fn describe_change(
    before: Option<&Record>,
    after: Option<&Record>,
    display: DisplayOptions,
) -> Result<String, Failure> {
    match (before, after) {
        (Some(Record::Peer(before)), Some(Record::Peer(after))) => differences(before, after),
        (Some(Record::Operation(before)), Some(Record::Operation(after))) => Ok(progress(before, after)),
        (Some(Record::Cluster(before)), Some(Record::Cluster(after))) => differences(before, after),
        (Some(Record::Namespace(before)), Some(Record::Namespace(after))) => differences(before, after),
        (Some(Record::Shard(before)), Some(Record::Shard(after))) => Ok(shards::describe_change(before, after)),
        (Some(Record::Approval(before)), Some(Record::Approval(after))) => {
            let word = |approval: &Approval| super::enum_label(approval.status().as_str_name());
            let agreed = format!("{} of {} agreed", after.agreed, after.needed);
            Ok(match before.status == after.status {
                true => agreed,
                false => format!("{} -> {}, {agreed}", word(before), word(after)),
            })
        }
        (Some(Record::Config(before)), Some(Record::Config(after))) => {
            let changed = after.items.iter().filter_map(|after| {
                let before = before.items.iter().find(|before| before.name == after.name)?;
                (config::format_setting(before) != config::format_setting(after)).then(|| {
                    format!(
                        "{} {} -> {}",
                        after.name,
                        config::format_setting(before),
                        config::format_setting(after)
                    )
                })
            });
            Ok(changed.collect::<Vec<_>>().join(", "))
        }
        (Some(Record::Rebalancer(before)), Some(Record::Rebalancer(after))) => {
            Ok(events::controller_changes(Some(before), after, display).join("; "))
        }
        (_, Some(record)) | (Some(record), None) => Ok(describe_state(record, display)),
        (None, None) => Ok(String::new()),
    }
}

/// Describes an operation's progress: its state change, its step, and what it waits for.
fn progress(before: &Operation, after: &Operation) -> String {
    let mut parts = Vec::new();
    if before.state != after.state {
        let word = |operation: &Operation| super::enum_label(operation.state().as_str_name());
        parts.push(format!("{} -> {}", word(before), word(after)));
    }
    parts.extend(operations::summary(after));
    parts.join(", ")
}

fn describe_state(record: &Record, display: DisplayOptions) -> String {
    let word = match record {
        Record::Peer(peer) => peer.status().as_str_name(),
        Record::Operation(operation) => operation.state().as_str_name(),
        Record::Cluster(cluster) => cluster.state().as_str_name(),
        Record::Approval(approval) => approval.status().as_str_name(),
        Record::Namespace(namespace) => namespace.phase().as_str_name(),
        Record::Shard(shard) => return shards::describe_state(shard),
        Record::Topology(topology) => return super::replication::topology(topology),
        Record::Config(config) => return format!("version {}", config.version),
        Record::RebalancePlan(plan) => return rebalance::progress::summary(plan, display),
        Record::Rebalancer(rebalancer) => return events::controller_changes(None, rebalancer, display).join("; "),
    };
    super::enum_label(word)
}

fn differences<M: Message + Name>(before: &M, after: &M) -> Result<String, Failure> {
    let differences = diff::between(Some(before), Some(after))?;
    let parts = differences.iter().filter(|one| one.field != "version").map(|one| {
        let field = &one.field;
        match (&one.before, &one.after) {
            (Some(before), Some(after)) => format!("{field} {before} -> {after}"),
            (None, Some(after)) => format!("+{field} {after}"),
            (Some(before), None) => format!("-{field} {before}"),
            (None, None) => String::new(),
        }
    });
    Ok(parts.collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use proto::v1::{operation, watch_message::Snapshot};

    use super::*;

    /// The rows of one message align with the header, however long an id is.
    #[test]
    fn header_aligns_with_the_first_rows() {
        let item = |id: &str| audit_record::Record {
            record: Some(Record::Operation(Operation {
                id: id.to_owned(),
                state: operation::State::Running.into(),
                ..Operation::default()
            })),
        };
        let message = WatchMessage {
            revision: 7,
            message: Some(Part::Snapshot(Snapshot {
                items: vec![item("op-000000000041-0123ab"), item("op-1")],
                ..Snapshot::default()
            })),
            ..WatchMessage::default()
        };
        let display = DisplayOptions {
            wide: false,
            colour: false,
            now: jiff::Timestamp::UNIX_EPOCH,
            width: None,
        };
        let text = EventTable::for_records().render_changes(&message, display).unwrap();
        let at = text.lines().next().unwrap().find("WHAT").unwrap();
        assert_eq!(text.lines().count(), 3);
        for line in text.lines().skip(1) {
            assert_eq!(&line[at..], "running", "{text}");
        }
    }
}
