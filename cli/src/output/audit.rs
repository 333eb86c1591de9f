//! The audit trail.

use api_input::milliseconds::humanize_durations;
use proto::v1::{AuditCheckpoint, AuditRecord, audit_record};

use super::{
    DisplayOptions, Show, enum_label, style,
    table::Text,
    time::{relative, rfc3339},
};

/// The requests of such a record are only in its detail.
fn is_batch_of_refusals(record: &AuditRecord) -> bool {
    record.action == "audit.refusals"
}

/// Returns the record's outcome, coloured.
pub fn outcome(record: &AuditRecord) -> Text {
    let word = enum_label(record.outcome().as_str_name());
    match record.outcome() {
        audit_record::Outcome::Applied if is_batch_of_refusals(record) => Text::new("refused").styled(style::RED),
        audit_record::Outcome::Applied => Text::from(word).styled(style::GREEN),
        audit_record::Outcome::Rejected => Text::from(word).styled(style::RED),
        audit_record::Outcome::Replayed => Text::from(word).styled(style::YELLOW),
        audit_record::Outcome::Staged => Text::from(word).styled(style::CYAN),
        audit_record::Outcome::Unspecified => Text::from(word),
    }
}

impl Show for AuditRecord {
    fn name(&self) -> String {
        format!("audit/{}", self.revision)
    }

    fn header(wide: bool) -> Vec<&'static str> {
        let mut header = vec![
            "revision",
            "time",
            "actor",
            "action",
            "target",
            "outcome",
            "requester",
            "ticket",
            "reason",
        ];
        if wide {
            header.extend(["code", "detail", "approval", "request", "transport", "node", "hash"]);
        }
        header
    }

    fn row(&self, display: DisplayOptions) -> Vec<Text> {
        let at = self.proposed_at.as_ref();
        let mut row = vec![
            self.revision.into(),
            if display.wide {
                rfc3339(at).into()
            } else {
                relative(at, display.now).into()
            },
            Text::new(&self.actor),
            Text::new(&self.action),
            Text::new(&self.target),
            outcome(self),
            Text::new(&self.requester),
            Text::new(&self.ticket),
            match is_batch_of_refusals(self) && !display.wide {
                true => Text::new(&self.detail),
                false => Text::new(&self.reason),
            },
        ];
        if display.wide {
            row.extend([
                Text::new(&self.code),
                Text::new(&humanize_durations(&self.detail)),
                Text::new(&self.approval),
                Text::new(&self.request_id),
                Text::new(&self.transport),
                Text::new(&self.node),
                Text::new(&self.hash),
            ]);
        }
        row
    }

    fn details(&self, display: DisplayOptions) -> Vec<(&'static str, Text)> {
        Self::header(true)
            .into_iter()
            .zip(self.row(DisplayOptions { wide: true, ..display }))
            .collect()
    }
}

impl Show for AuditCheckpoint {
    fn name(&self) -> String {
        format!("checkpoint/{}", self.revision)
    }

    fn header(_: bool) -> Vec<&'static str> {
        vec!["revision", "recorded", "node", "hash"]
    }

    fn row(&self, _: DisplayOptions) -> Vec<Text> {
        vec![
            self.revision.into(),
            self.recorded_revision.into(),
            Text::new(&self.node),
            Text::new(&self.hash),
        ]
    }

    fn details(&self, display: DisplayOptions) -> Vec<(&'static str, Text)> {
        Self::header(true).into_iter().zip(self.row(display)).collect()
    }
}
