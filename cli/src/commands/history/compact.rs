//! `mesh history compact`

use std::time::Duration;

use api_client::Client;
use proto::v1::CompactHistoryRequest;

use crate::{
    app::App, failure::Failure, history_loss, listing, mutation::MutationArgs, output::Format, preview, prompt,
};

/// Arguments of `mesh history compact`.
#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("kept").required(true).args(["to", "keep"])))]
pub struct Args {
    /// The oldest revision to keep
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    to: Option<u64>,
    /// The period of history to keep, such as 12h or 7d
    #[arg(long, value_name = "DURATION", value_parser = crate::values::duration)]
    keep: Option<Duration>,
    #[command(flatten)]
    mutation: MutationArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let range = match (args.to, args.keep) {
        (Some(to), _) => format!("before revision {to}"),
        (None, keep) => format!("older than {}", api_client::duration::format(keep.unwrap_or_default())),
    };
    let mut request = CompactHistoryRequest {
        revision: args.to.unwrap_or_default(),
        keep_ms: args
            .keep
            .map_or(0, |keep| u64::try_from(keep.as_millis()).unwrap_or(u64::MAX)),
        ..CompactHistoryRequest::default()
    };
    args.mutation.copy_into(&mut request);
    let needs_prompt = !args.mutation.yes && !args.mutation.dry_run;
    let loss = match needs_prompt && app.streams.can_prompt {
        true => preview_loss(&client, &request).await,
        false => String::new(),
    };
    let question = format!("Delete all history and audit {range}? {loss}This cannot be undone.");
    prompt::confirm(app, !needs_prompt, &question).await?;
    let response = client.compact_history(request).await?;
    if args.mutation.dry_run && preview::try_print_document(app, &response.message, &response.meta)? {
        return Ok(());
    }
    if app.format() != Format::Table {
        return listing::show_record(app, &response.message);
    }
    let (would, note) = match args.mutation.dry_run {
        true => ("would be", " (dry run, nothing was changed)"),
        false => ("is", ""),
    };
    let oldest = response.message.oldest_revision;
    app.print_line(&format!("history {would} kept from revision {oldest} on{note}"))?;
    if let Some(loss) = &response.message.history_loss {
        let verb = if args.mutation.dry_run { "would be" } else { "are" };
        app.print_line(&format!("{} {verb} deleted", history_loss::describe(loss)))?;
    }
    preview::print_checks(app, &response.meta)
}

/// Describes the history that would be deleted, if any. Ignores a rejection, which the real request reports.
async fn preview_loss(client: &Client, request: &CompactHistoryRequest) -> String {
    let dry_run_request = CompactHistoryRequest {
        dry_run: true,
        idempotency_key: String::new(),
        ..request.clone()
    };
    let preview = client.compact_history(dry_run_request).await;
    let loss = preview.ok().and_then(|preview| preview.message.history_loss);
    loss.map_or_else(String::new, |loss| {
        format!("That is {}. ", history_loss::describe(&loss))
    })
}
