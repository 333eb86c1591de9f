//! The line format of the audit files: a JSON object whose first field is `kind`. Field names match the API.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use api_server::ports::AuthFailure;
use serde::{Deserialize, Serialize};
use statemachine::{NodeId, RecordedUnit, Refusal, Revision, target_of};

use super::files::{LastRecord, read_position};
use super::time::TimeCache;

/// The prefix of every record line. It lets the reader skip other lines without parsing them.
const RECORD_PREFIX: &[u8] = br#"{"kind":"record","#;

#[derive(Serialize)]
#[serde(rename_all = "camelCase", tag = "kind")]
enum Line<'a> {
    #[serde(rename_all = "camelCase")]
    Record {
        revision: u64,
        timeline: &'a str,
        hash: String,
        at: String,
        mesh_time_ms: u64,
        actor: &'a str,
        action: &'a str,
        target: &'a str,
        outcome: &'a str,
        #[serde(skip_serializing_if = "str::is_empty")]
        code: &'a str,
        #[serde(skip_serializing_if = "str::is_empty")]
        detail: &'a str,
        #[serde(skip_serializing_if = "str::is_empty")]
        reason: &'a str,
        #[serde(skip_serializing_if = "str::is_empty")]
        ticket: &'a str,
        #[serde(skip_serializing_if = "str::is_empty")]
        approval: &'a str,
        #[serde(skip_serializing_if = "str::is_empty")]
        requester: &'a str,
        request_id: &'a str,
        transport: &'a str,
        node: &'a str,
        received_at: String,
        changed: Vec<String>,
    },
    #[serde(rename_all = "camelCase")]
    Refusal {
        at: String,
        actor: &'a str,
        action: &'a str,
        target: &'a str,
        code: &'a str,
        request_id: &'a str,
        transport: &'a str,
        node: String,
    },
    #[serde(rename_all = "camelCase")]
    AuthFailure {
        at: String,
        address: SocketAddr,
        action: &'a str,
        code: &'a str,
        detail: &'a str,
        request_id: &'a str,
        transport: &'a str,
        node: String,
    },
    AuthFailureSummary {
        at: String,
        since: String,
        source: String,
        failures: u64,
        codes: &'a BTreeMap<&'static str, u64>,
        node: String,
    },
    #[serde(rename_all = "camelCase")]
    Suppressed { refusals: u64 },
    #[serde(rename_all = "camelCase")]
    Gap { after_revision: u64, next_revision: u64 },
    #[serde(rename_all = "camelCase")]
    Fork { after_revision: u64, timeline: String },
}

fn write(line: &Line<'_>, out: &mut Vec<u8>) {
    let before = out.len();
    match serde_json::to_writer(&mut *out, line) {
        Ok(()) => out.push(b'\n'),
        // Serializing to memory cannot fail. If it does, remove the partial line.
        Err(_) => out.truncate(before),
    }
}

/// Writes a record without the values before and after each change. The replicated trail has those, under the same
/// hash.
pub(super) fn write_record(recorded: &RecordedUnit, times: &mut TimeCache, out: &mut Vec<u8>) {
    let unit = &recorded.unit;
    let audit = api_records::unit_record_without_changes(unit);
    let line = Line::Record {
        revision: audit.revision,
        timeline: &audit.timeline,
        hash: recorded.chain.to_string(),
        at: times.format(unit.stamp.wall_ms),
        mesh_time_ms: audit.mesh_time_ms,
        actor: &audit.actor,
        action: &audit.action,
        target: &audit.target,
        outcome: audit.outcome().as_str_name(),
        code: &audit.code,
        detail: &audit.detail,
        reason: &audit.reason,
        ticket: &audit.ticket,
        approval: &audit.approval,
        requester: &audit.requester,
        request_id: &audit.request_id,
        transport: &audit.transport,
        node: &audit.node,
        received_at: times.format(unit.origin.received_wall_ms),
        changed: unit
            .changes()
            .iter()
            .filter_map(|change| change.key())
            .map(|(kind, id)| target_of(kind, &id))
            .collect(),
    };
    write(&line, out);
}

/// Writes an authenticated request that was refused before it became a command.
pub(super) fn write_refusal(refusal: &Refusal, out: &mut Vec<u8>) {
    let Refusal {
        actor,
        action,
        target,
        code,
        request_id,
        transport,
        node,
        refused_wall_ms,
    } = refusal;
    let line = Line::Refusal {
        at: api_records::time(*refused_wall_ms).to_string(),
        actor,
        action,
        target,
        code,
        request_id,
        transport,
        node: node.to_string(),
    };
    write(&line, out);
}

/// Writes one failed authentication.
pub(super) fn write_auth_failure(failure: &AuthFailure, out: &mut Vec<u8>) {
    let line = Line::AuthFailure {
        at: api_records::time(failure.wall_ms).to_string(),
        address: failure.address,
        action: failure.action,
        code: failure.code,
        detail: &failure.detail,
        request_id: &failure.request_id,
        transport: failure.transport,
        node: failure.node.to_string(),
    };
    write(&line, out);
}

/// Failed authentications that got no line of their own.
#[derive(Debug)]
pub(super) struct FailureSummary {
    pub(super) node: NodeId,
    pub(super) first_wall_ms: u64,
    pub(super) last_wall_ms: u64,
    /// Counts by error code.
    pub(super) codes: BTreeMap<&'static str, u64>,
}

impl FailureSummary {
    pub(super) fn failures(&self) -> u64 {
        self.codes.values().sum()
    }
}

/// Writes the summary of one source, or of all unnamed sources if `source` is `None`.
pub(super) fn write_failure_summary(source: Option<IpAddr>, summary: &FailureSummary, out: &mut Vec<u8>) {
    let line = Line::AuthFailureSummary {
        at: api_records::time(summary.last_wall_ms).to_string(),
        since: api_records::time(summary.first_wall_ms).to_string(),
        source: source.map_or_else(|| "other".to_owned(), |source| source.to_string()),
        failures: summary.failures(),
        codes: &summary.codes,
        node: summary.node.to_string(),
    };
    write(&line, out);
}

/// Writes the number of refusals that were dropped before they reached the files.
pub(super) fn write_suppressed(refusals: u64, out: &mut Vec<u8>) {
    write(&Line::Suppressed { refusals }, out);
}

/// Writes a gap: revisions that are no longer in this node's history.
pub(super) fn write_gap(after: Revision, next: Revision, out: &mut Vec<u8>) {
    let line = Line::Gap {
        after_revision: after.0,
        next_revision: next.0,
    };
    write(&line, out);
}

/// Writes a fork: earlier lines with revisions above `after` belong to an abandoned timeline.
pub(super) fn write_fork(after: Revision, timeline: String, out: &mut Vec<u8>) {
    let line = Line::Fork {
        after_revision: after.0,
        timeline,
    };
    write(&line, out);
}

/// Returns the position of a record line, or `None` for any other line.
pub(super) fn parse_position(line: &[u8]) -> Option<LastRecord> {
    #[derive(Deserialize)]
    struct Read {
        revision: u64,
        timeline: String,
        hash: String,
    }
    if !line.starts_with(RECORD_PREFIX) {
        return None;
    }
    let Read {
        revision,
        timeline,
        hash,
    } = serde_json::from_slice(line).ok()?;
    read_position(&timeline, revision, &hash)
}
