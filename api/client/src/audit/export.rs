//! Exports the audit trail, or a time range of it, to a file that can be verified offline.
//!
//! The file has JSON lines. Each is an object with one field that names its kind:
//!
//! - `export`: once, first.
//! - `record`: one per revision, in order and without gaps, with its canonical bytes.
//! - `checkpoint`: one per signed checkpoint in the range. Of very many, some are left out.
//! - `end`: once, last, so that a truncated file is detected.

use std::io::{self, BufRead, Read as _};

use prost_types::Timestamp;
use proto::v1::{AuditCheckpoint, AuditRecord, ListAuditRecordsRequest};
use serde::{Deserialize, Serialize};
use statemachine::codec::Format;

use super::{
    CHECKPOINTS_MAX, PAGE, Report, Signers, Verification, broken_trail, chain::Chain, fault_error, list_checkpoints,
};
use crate::{Client, Error, Result};

/// Maximum length of a line. A revision is at most 1 MiB, and its JSON a small multiple of that.
const LINE_BYTES_MAX: u64 = 64 * 1024 * 1024;

pub(super) const RECORD: &str = r#"{"record":"#;
pub(super) const CHECKPOINT: &str = r#"{"checkpoint":"#;

/// The first and the last line. A later release may add fields to them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Frame {
    Export {
        /// The version of the lines ([`Format::AuditExport`]).
        format: u64,
        mesh: String,
    },
    #[serde(rename_all = "camelCase")]
    End {
        records: u64,
        first_revision: u64,
        last_revision: u64,
        head: String,
    },
}

/// The part of the trail to export. The default is all retained records.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Range {
    /// Only records proposed at or after this time, by the mesh's clock.
    pub from: Option<Timestamp>,
    /// Only records proposed before this time.
    pub to: Option<Timestamp>,
    /// Only revisions after this one.
    pub after_revision: u64,
}

/// A running export. It verifies the hash chain as it goes.
pub struct Export {
    client: Client,
    range: Range,
    cursor: String,
    mesh: String,
    checkpoints: Vec<AuditCheckpoint>,
    chain: Chain,
    final_revision: u64,
    next: ExportStep,
}

enum ExportStep {
    Head,
    Records,
    Checkpoints,
    Done,
}

impl Export {
    /// Starts an export.
    ///
    /// # Errors
    /// The error of a call.
    pub async fn begin(client: &Client, range: Range) -> Result<Self> {
        let oldest = range.after_revision;
        let select = move |listed: &mut Vec<AuditCheckpoint>| {
            listed.retain(|checkpoint| checkpoint.revision >= oldest);
            thin_out(listed);
        };

        Ok(Self {
            mesh: client.get_status(Default::default()).await?.message.mesh,
            // List the checkpoints first, so that the records include all of them.
            checkpoints: list_checkpoints(client, select).await?,
            client: client.clone(),
            range,
            cursor: String::new(),
            chain: Chain::default(),
            final_revision: 0,
            next: ExportStep::Head,
        })
    }

    /// Returns the last exported revision and the expected final one.
    pub fn progress(&self) -> (u64, u64) {
        (self.chain.last_revision(), self.final_revision)
    }

    /// Returns the number of records exported so far.
    pub fn records(&self) -> u64 {
        self.chain.len()
    }

    /// Returns the first and the last exported revision, or zeros if there is none.
    pub fn revisions(&self) -> (u64, u64) {
        (self.chain.first_revision(), self.chain.last_revision())
    }

    /// Returns the next complete lines of the file, or `None` at the end.
    ///
    /// # Errors
    /// `not_found` if the range has no record. `compacted` if it starts before the retained trail. `audit_broken` if
    /// the node's records do not form a chain. Otherwise the error of a call.
    pub async fn next(&mut self) -> Result<Option<String>> {
        match self.next {
            ExportStep::Head => {
                self.next = ExportStep::Records;
                first_line(&self.mesh).map(Some)
            }
            ExportStep::Records => self.next_page().await.map(Some),
            ExportStep::Checkpoints => {
                self.next = ExportStep::Done;
                final_lines(&self.chain, &self.checkpoints).map(Some)
            }
            ExportStep::Done => Ok(None),
        }
    }

    async fn next_page(&mut self) -> Result<String> {
        let request = ListAuditRecordsRequest {
            limit: PAGE,
            cursor: std::mem::take(&mut self.cursor),
            after_revision: self.range.after_revision,
            from: self.range.from,
            to: self.range.to,
            include_canonical: true,
            ..Default::default()
        };
        let page = self.client.list_audit_records(request).await?.message;
        let mut lines = String::new();
        for record in &page.items {
            let linked = self.chain.extend(record);
            linked.map_err(|fault| fault_error(record.revision, fault))?;
            write_line(RECORD, record, &mut lines)?;
        }
        self.final_revision = page.revision;
        self.cursor = page.next_cursor;
        if self.cursor.is_empty() {
            self.next = ExportStep::Checkpoints;
        } else if page.items.is_empty() {
            return Err(broken_trail(
                self.chain.last_revision(),
                "the listing has a next page, but returned no records",
            ));
        }
        Ok(lines)
    }
}

/// Drops every second checkpoint if there are too many. The first and the last one stay, so the records are still
/// anchored and signed: each signature covers the whole chain before it.
pub(super) fn thin_out(checkpoints: &mut Vec<AuditCheckpoint>) {
    if checkpoints.len() > CHECKPOINTS_MAX {
        let last = checkpoints.pop();
        *checkpoints = std::mem::take(checkpoints).into_iter().step_by(2).chain(last).collect();
    }
}

pub(super) fn first_line(mesh: &str) -> Result<String> {
    encode_frame(&Frame::Export {
        format: Format::AuditExport.version(1).into(),
        mesh: mesh.to_owned(),
    })
}

/// Returns the lines that follow the records of `chain`.
pub(super) fn final_lines(chain: &Chain, checkpoints: &[AuditCheckpoint]) -> Result<String> {
    if chain.is_empty() {
        return Err(Error::local(
            "not_found",
            tonic::Code::NotFound,
            "the trail has no record in this range",
            "`mesh audit list --oldest-first --limit 1` shows where it begins",
        ));
    }

    let (first, last) = (chain.first_revision(), chain.last_revision());
    let mut lines = String::new();
    for checkpoint in checkpoints {
        // A checkpoint directly before the first record anchors the chain.
        if (first.saturating_sub(1)..=last).contains(&checkpoint.revision) {
            write_line(CHECKPOINT, checkpoint, &mut lines)?;
        }
    }

    let end = Frame::End {
        records: chain.len(),
        first_revision: first,
        last_revision: last,
        head: chain.head(),
    };
    lines.push_str(&encode_frame(&end)?);
    Ok(lines)
}

/// Refuses an export whose lines only a later release can read.
pub(super) fn check_format(format: u64) -> Result<()> {
    match Format::AuditExport.check(format) {
        Ok(_) => Ok(()),
        Err(error) => Err(Error::invalid(
            error.to_string(),
            "verify with the `mesh` of that release",
        )),
    }
}

/// Verifies an export as [`super::verify`] verifies a mesh. The file is read twice, so `open` must reopen it.
///
/// # Errors
/// `audit_broken`; `invalid_argument` if the file is unreadable or not an export, or if the CA is unusable.
pub fn verify_export<R: BufRead>(
    open: impl Fn() -> io::Result<R>,
    ca: Option<&[u8]>,
    exported: &[AuditCheckpoint],
    mut progress: impl FnMut(u64, u64),
) -> Result<Report> {
    let (mut mesh, mut listed, mut end) = (None, Vec::new(), None);
    for_each_line(&open, |line| {
        if end.is_some() {
            return Err(not_an_export("it has lines after its end marker"));
        }
        match line {
            Line::Frame(Frame::Export { format, mesh: found }) if mesh.is_none() => {
                check_format(format)?;
                mesh = Some(found);
            }
            Line::Frame(Frame::Export { .. }) => return Err(not_an_export("it has two headers")),
            Line::Frame(found) => end = Some(found),
            Line::Checkpoint(text) => listed.push(parse_message(text)?),
            Line::Record(_) => {}
        }
        if mesh.is_none() {
            return Err(not_an_export("it has no header"));
        }
        Ok(())
    })?;
    let mesh = mesh.ok_or_else(|| not_an_export("it is empty"))?;
    let Some(Frame::End {
        records,
        first_revision,
        last_revision,
        head,
    }) = end
    else {
        return Err(broken_trail(0, "the file has no end marker: it was cut off"));
    };
    let signers = ca.map(|ca| Signers::new(ca, &mesh)).transpose()?;
    let mut verification = Verification::new(mesh, signers, listed, exported)?;
    for_each_line(&open, |line| {
        if let Line::Record(text) = line {
            let record: AuditRecord = parse_message(text)?;
            verification.verify_record(&record)?;
            progress(record.revision, last_revision);
        }
        Ok(())
    })?;
    let report = verification.finish_file(last_revision)?;
    let found = (report.records, report.first_revision, report.head.as_str());
    if found != (records, first_revision, head.as_str()) {
        return Err(broken_trail(
            last_revision,
            "the file's records do not match its end marker",
        ));
    }
    Ok(report)
}

/// A line of an export.
pub(super) enum Line<'a> {
    Frame(Frame),
    Record(&'a str),
    Checkpoint(&'a str),
}

fn for_each_line<R: BufRead>(
    open: impl Fn() -> io::Result<R>,
    mut visit: impl FnMut(Line<'_>) -> Result<()>,
) -> Result<()> {
    let mut file = open().map_err(|error| unreadable(&error))?;
    let mut text = String::new();
    while let Some(line) = read_line(&mut file, &mut text)? {
        visit(line)?;
    }
    Ok(())
}

/// Reads the next line that is not empty into `text`. Returns `None` at the end of the file.
pub(super) fn read_line<'a>(file: &mut impl BufRead, text: &'a mut String) -> Result<Option<Line<'a>>> {
    text.clear();
    while trim(text).is_empty() {
        text.clear();
        let read = file.by_ref().take(LINE_BYTES_MAX).read_line(text);
        if read.map_err(|error| unreadable(&error))? == 0 {
            return Ok(None);
        }
    }
    if !text.ends_with('\n') {
        return Err(broken_trail(0, "the file ends in the middle of a line: it was cut off"));
    }

    let trimmed = trim(text);
    let inside = |head: &str| trimmed.strip_prefix(head)?.strip_suffix('}');
    Ok(Some(match (inside(RECORD), inside(CHECKPOINT)) {
        (Some(record), _) => Line::Record(record),
        (None, Some(checkpoint)) => Line::Checkpoint(checkpoint),
        (None, None) => {
            let frame = serde_json::from_str(trimmed);
            Line::Frame(frame.map_err(|error| not_an_export(&error.to_string()))?)
        }
    }))
}

/// Removes the byte order mark, carriage returns and trailing blanks that editors add.
fn trim(line: &str) -> &str {
    line.strip_prefix('\u{feff}').unwrap_or(line).trim_ascii_end()
}

fn unreadable(error: &io::Error) -> Error {
    not_an_export(&format!("it cannot be read: {error}"))
}

pub(super) fn parse_message<M: prost::Message + prost::Name + Default>(text: &str) -> Result<M> {
    proto::json::from_slice(text.as_bytes()).map_err(|error| not_an_export(&error.to_string()))
}

pub(super) fn write_line<M: prost::Message + prost::Name>(head: &str, message: &M, lines: &mut String) -> Result<()> {
    let text = proto::json::to_string(message).map_err(|error| write_error(&error.to_string()))?;
    lines.push_str(head);
    lines.push_str(&text);
    lines.push_str("}\n");
    Ok(())
}

pub(super) fn encode_frame(frame: &Frame) -> Result<String> {
    let text = serde_json::to_string(frame).map_err(|error| write_error(&error.to_string()))?;
    Ok(text + "\n")
}

fn write_error(why: &str) -> Error {
    Error::local(
        "internal",
        tonic::Code::Internal,
        format!("cannot write a line: {why}"),
        "",
    )
}

pub(super) fn not_an_export(why: &str) -> Error {
    Error::invalid(
        format!("the file is not an audit trail export: {why}"),
        "give a file that `mesh audit export` wrote; an export from a newer release needs the `mesh` of that release",
    )
}
