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
    let what = match (args.to, args.keep) {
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
    args.mutation.apply(&mut request);
    let asks = !args.mutation.yes && !args.mutation.dry_run;
    let loss = match asks && app.streams.can_ask {
        true => lost(&client, &request).await,
        false => String::new(),
    };
    let question = format!("Delete all history and audit {what}? {loss}This cannot be undone.");
    prompt::confirm(app, !asks, &question).await?;
    let answer = client.compact_history(request).await?;
    if args.mutation.dry_run && preview::document(app, &answer.message, &answer.meta)? {
        return Ok(());
    }
    if app.format() != Format::Table {
        return listing::one(app, &answer.message);
    }
    let (would, note) = match args.mutation.dry_run {
        true => ("would be", " (dry run, nothing was changed)"),
        false => ("is", ""),
    };
    let oldest = answer.message.oldest_revision;
    app.line(&format!("history {would} kept from revision {oldest} on{note}"))?;
    if let Some(loss) = &answer.message.history_loss {
        let gone = if args.mutation.dry_run { "would be" } else { "are" };
        app.line(&format!("{} {gone} deleted", history_loss::described(loss)))?;
    }
    preview::checks(app, &answer.meta)
}

/// Describes the history that would be deleted, if any. Ignores a rejection, which the real request reports.
async fn lost(client: &Client, request: &CompactHistoryRequest) -> String {
    let look = CompactHistoryRequest {
        dry_run: true,
        idempotency_key: String::new(),
        ..request.clone()
    };
    let seen = client.compact_history(look).await;
    let loss = seen.ok().and_then(|seen| seen.message.history_loss);
    loss.map_or_else(String::new, |loss| {
        format!("That is {}. ", history_loss::described(&loss))
    })
}
