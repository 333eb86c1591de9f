//! `mesh backup save`

use std::path::PathBuf;

use api_client::{Error, backup::Receiver};
use proto::v1::SaveBackupRequest;

use super::{Document, format_mib, show};
use crate::{
    app::App,
    destination::{Content, Destination},
    failure::Failure,
    progress,
    values::Freshness,
};

/// Arguments of `mesh backup save`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Output file; `-` is standard output. It is named FILE.part until it is complete
    #[arg(value_parser = crate::values::path())]
    file: PathBuf,
    /// Overwrite the file if it exists
    #[arg(long)]
    force: bool,
    /// Reason, recorded in the audit trail
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true, value_parser = crate::values::words)]
    reason: String,
    /// Change ticket, recorded in the audit trail
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true, value_parser = crate::values::words)]
    ticket: String,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    // Open the destination first, because every backup request is audited.
    let mut file = Destination::open(app, &args.file, args.force, Content::Binary).await?;
    let bar = progress::start_bar(app);
    let request = SaveBackupRequest {
        reason: args.reason,
        ticket: args.ticket,
    };
    let freshness = app.freshness();
    let result = client.save_backup(request, Some(freshness.into())).await;
    let mut stream = result.map_err(|error| add_no_quorum_hint(error, freshness))?;
    let mut receiver = Receiver::new();
    let mut bytes = 0;
    while let Some(chunk) = stream.next().await.map_err(|error| add_retry_hint(error, &file))? {
        receiver.take(&chunk.data)?;
        file.write(app, &chunk.data)?;
        bytes += chunk.data.len() as u64;
        let revision = receiver.header().map_or(0, |header| header.position.revision.0);
        bar.set_message(format!("revision {revision}: {}", format_mib(bytes)));
    }
    let (header, end) = receiver.finish()?;
    file.finish(app)?;
    bar.finish_and_clear();
    show(app, "the backup is complete", &Document::new(&args.file, &header, end))
}

/// Suggests `--consistency local` if the error may mean that there is no leader.
fn add_no_quorum_hint(error: Error, freshness: Freshness) -> Failure {
    let is_leaderless = matches!(error.code(), "unavailable" | "not_leader" | "deadline_exceeded");
    if !is_leaderless || freshness == Freshness::Local {
        return error.into();
    }
    let more = "; without a quorum, use --consistency local to back up one node's state";
    Failure::Problem(error.with_detail(more))
}

/// Adds a hint to an interrupted download. It cannot be resumed, because each backup is taken at its own revision.
fn add_retry_hint(error: Error, file: &Destination) -> Failure {
    let error = error.with_detail(file.partial_output_note());
    Failure::Problem(error.or_hint("run the command again, against another node if necessary"))
}
