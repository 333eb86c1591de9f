//! `mesh audit verify`

use std::path::{Path, PathBuf};

use api_client::audit::{self, Report};
use proto::v1::{AuditCheckpoint, ListAuditCheckpointsResponse};
use serde::Serialize;

use crate::{
    app::App,
    destination::{Content, Destination, is_pipe},
    document::Document as InputDocument,
    failure::Failure,
    output::{Format, json, sanitize, style, table},
    progress,
};

/// Maximum size of a checkpoint file. One checkpoint takes a few KiB.
const FILE_MEBIBYTES_MAX: u64 = 16;

/// Arguments of `mesh audit verify`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Also verify against checkpoints kept outside the mesh: a JSON file from --export, or the response of GET
    /// /meshkit/audit/checkpoints (repeatable)
    #[arg(long = "checkpoint", value_name = "FILE", value_parser = crate::values::input_file())]
    checkpoints: Vec<PathBuf>,
    /// Write the newest verified checkpoint to a file, to verify against later; `-` is standard output
    #[arg(long, value_name = "FILE", value_parser = crate::values::path())]
    export: Option<PathBuf>,
    /// Verify this export offline instead of the mesh. Signatures are checked against the CA from --ca or the context
    #[arg(long, value_name = "FILE", value_parser = crate::values::input_file())]
    file: Option<PathBuf>,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    if let Some(path) = args.export.as_deref().filter(|path| !is_pipe(path)) {
        check_replaceable(path)?;
    }
    let mut exported = Vec::new();
    for path in &args.checkpoints {
        let checkpoints = read_checkpoints(path)?;
        if checkpoints.is_empty() {
            let name = path.display().to_string();
            let shown = sanitize(&name);
            app.streams.eprint(&format!(
                "warning: {shown} holds no checkpoint, so the trail is not compared with it"
            ));
        }
        exported.extend(checkpoints);
    }
    let ca = match (&args.file, app.context()) {
        (_, Ok(context)) => context.read_ca()?,
        // Without a context there is no CA. `show` warns about that.
        (Some(_), Err(_)) => None,
        (None, Err(failure)) => return Err(failure),
    };
    let bar = progress::start_bar(app);
    let show_progress = |checked, last| bar.set_message(format!("checked {checked} of {last}"));
    let result = match &args.file {
        None => audit::verify(&app.client()?, ca.as_deref(), &exported, show_progress).await,
        Some(file) => {
            let open = || api_input::text::open(file);
            audit::verify_export(open, ca.as_deref(), &exported, show_progress).map_err(with_file_hint)
        }
    };
    bar.finish_and_clear();
    let report = result?;
    if let Some(path) = &args.export {
        export(app, path, &report).await?;
    }
    show(app, &report)
}

/// Replaces the hint of `audit_broken` with one that applies to an exported file.
fn with_file_hint(error: api_client::Error) -> api_client::Error {
    match error.code() {
        "audit_broken" => api_client::Error::local(
            "audit_broken",
            tonic::Code::DataLoss,
            error.detail(),
            "keep the file; verify the mesh itself (`mesh audit verify`), then export the same time range again and compare",
        ),
        _ => error,
    }
}

/// Reads a file that holds one checkpoint or a page of checkpoints.
fn read_checkpoints(path: &Path) -> Result<Vec<AuditCheckpoint>, Failure> {
    let shown = path.display();
    let invalid = |why: String| {
        Failure::usage(
            format!("checkpoint file {shown}: {why}"),
            "give a file that `mesh audit verify --export` wrote",
        )
    };
    let document = InputDocument::read(path, FILE_MEBIBYTES_MAX).map_err(invalid)?;
    if document.is_empty() {
        return Err(invalid("it is empty".to_owned()));
    }
    match document.decode::<ListAuditCheckpointsResponse>() {
        Ok(page) => Ok(page.items),
        Err(why) if document.member("items").is_array() => Err(invalid(why)),
        Err(_) => Ok(vec![document.decode().map_err(invalid)?]),
    }
}

async fn export(app: &mut App<'_>, path: &Path, report: &Report) -> Result<(), Failure> {
    let Some(checkpoint) = &report.newest_checkpoint else {
        return Err(Failure::new(
            "not_found",
            "the audit trail is valid, but has no checkpoint to export yet",
            "try again later: the leader signs checkpoints periodically",
        ));
    };
    let mut file = Destination::open(app, path, true, Content::Text).await?;
    file.write(app, json::pretty(checkpoint)?.as_bytes())?;
    file.finish(app)
}

/// Fails if the file exists and is not a checkpoint. Overwriting a checkpoint is the normal way to keep the newest one.
fn check_replaceable(path: &Path) -> Result<(), Failure> {
    if path.symlink_metadata().is_err() || read_checkpoints(path).is_ok() {
        return Ok(());
    }
    Err(Failure::new(
        "already_exists",
        format!("{} already exists and is not a checkpoint", path.display()),
        "name another file",
    ))
}

/// Machine-readable form of the report.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Document<'a> {
    verified: bool,
    mesh: &'a str,
    first_revision: u64,
    last_revision: u64,
    records: u64,
    head: &'a str,
    anchored: bool,
    checkpoints: u64,
    covered_through: Option<u64>,
    signatures_checked: bool,
    exported_matched: u64,
    exported_pruned: u64,
    reworded: u64,
}

fn show(app: &mut App<'_>, report: &Report) -> Result<(), Failure> {
    let document = Document {
        verified: true,
        mesh: &report.mesh,
        first_revision: report.first_revision,
        last_revision: report.last_revision,
        records: report.records,
        head: &report.head,
        anchored: report.anchored,
        checkpoints: report.checkpoints,
        covered_through: report.covered_through,
        signatures_checked: report.signatures_checked,
        exported_matched: report.exported_matched,
        exported_pruned: report.exported_pruned,
        reworded: report.reworded,
    };
    let text = match app.format() {
        Format::Json => json::document(&document)?,
        Format::Jsonl => json::document_line(&document)?,
        Format::Yaml => json::document_yaml(&document)?,
        Format::Name => format!("audit/{}\n", report.last_revision),
        Format::Table | Format::Wide => render_report(app, report),
    };
    app.print(&text)?;
    if !report.signatures_checked {
        app.streams
            .eprint("warning: no CA is known, so no signature was checked; hashes only");
    }
    if report.reworded > 0 {
        let records = if report.reworded == 1 { "record" } else { "records" };
        let note = format!(
            "note: the `detail` of {} {records} differs from what this release would write: another release wrote it, or it \
             was altered. It is not covered by the hash; outcome, code and changes are",
            report.reworded
        );
        app.streams.eprint(&note);
    }
    Ok(())
}

/// Describes how far the trail is signed, given the numbers of its own and of exported checkpoints that matched.
fn describe_signatures(covered_through: Option<u64>, own: u64, exported: u64) -> String {
    let Some(revision) = covered_through else {
        return "no signed checkpoint yet".to_owned();
    };
    // An exported checkpoint is usually one of the trail's own, so the sum would count it twice.
    match own.max(exported) {
        1 => format!("signed through revision {revision} by 1 checkpoint"),
        checkpoints => format!("signed through revision {revision} by {checkpoints} checkpoints"),
    }
}

fn render_report(app: &App<'_>, report: &Report) -> String {
    let covered = describe_signatures(report.covered_through, report.checkpoints, report.exported_matched);
    let begins = match (report.anchored, report.first_revision) {
        (true, 1) => "at the mesh's beginning",
        (true, _) => "after a signed checkpoint",
        (false, _) => "where older records were pruned",
    };
    let mut lines: Vec<(&str, table::Text)> = vec![
        ("mesh", sanitize(&report.mesh).into()),
        (
            "records",
            format!(
                "{}, revisions {} to {}",
                report.records, report.first_revision, report.last_revision
            )
            .into(),
        ),
        ("begins", begins.into()),
        ("head", report.head.as_str().into()),
        ("signatures", covered.into()),
    ];
    if report.exported_matched + report.exported_pruned > 0 {
        let text = format!(
            "{} match, {} older than the trail",
            report.exported_matched, report.exported_pruned
        );
        lines.push(("exported", text.into()));
    }
    let colour = app.streams.colour;
    format!(
        "{}\n{}",
        style::paint(colour, style::GREEN, "the audit trail is valid"),
        table::fields(&lines, app.display_options())
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exported_checkpoint_counts_once() {
        for (own, exported, counted) in [(1, 1, "1 checkpoint"), (3, 1, "3 checkpoints"), (0, 1, "1 checkpoint")] {
            assert_eq!(
                describe_signatures(Some(9), own, exported),
                format!("signed through revision 9 by {counted}")
            );
        }
    }
}
