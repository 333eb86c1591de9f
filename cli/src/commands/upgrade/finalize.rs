//! `mesh upgrade finalize`

use api_client::{Answer, Meta};
use proto::v1::{FeatureLevel, FinalizeUpgradeRequest, GetUpgradeRequest};

use crate::{
    app::App,
    failure::Failure,
    mutation::MutationArgs,
    output::{Format, json, upgrade},
    preview, prompt,
};

/// Arguments of `mesh upgrade finalize`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The new feature level [default: the highest that a node supports]
    #[arg(long, value_name = "LEVEL", value_parser = clap::value_parser!(u32).range(1..))]
    to: Option<u32>,
    #[command(flatten)]
    mutation: MutationArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let confirmed = args.mutation.yes || args.mutation.dry_run;
    let mut to = args.to;
    if !confirmed && app.streams.can_prompt {
        // Pin the level that the prompt names, in case a node is upgraded while the prompt waits.
        let current = client.get_upgrade(GetUpgradeRequest {}).await?.message;
        to = to.or_else(|| current.nodes.iter().map(|node| node.feature_level).max());
        // No prompt is needed if the level is already in force. The node reports that.
        let raises = to.is_none_or(|to| to > current.feature_level);
        prompt::confirm(app, !raises, &build_prompt(to, Some(current.feature_level))).await?;
    } else {
        prompt::confirm(app, confirmed, &build_prompt(to, None)).await?;
    }
    let mut request = FinalizeUpgradeRequest {
        to: to.unwrap_or(0),
        ..FinalizeUpgradeRequest::default()
    };
    args.mutation.copy_into(&mut request);
    let response = client.finalize_upgrade(request).await?;
    if args.mutation.dry_run && preview::try_print_document(app, &response.message, &response.meta)? {
        return Ok(());
    }
    show(app, &response, args.mutation.dry_run)?;
    preview::print_checks(app, &response.meta)
}

/// Returns the prompt, which names the level and the consequences.
fn build_prompt(to: Option<u32>, from: Option<u32>) -> String {
    let to = to.map_or_else(|| "that of the newest release".to_owned(), |level| level.to_string());
    let from = from.map_or_else(String::new, |level| format!(" from {level}"));
    format!(
        "Raise the feature level{from} to {to}? This cannot be undone: no older release can run on any node afterwards, \
         and a downgrade requires a restore from a backup."
    )
}

fn show(app: &mut App<'_>, response: &Answer<FeatureLevel>, dry_run: bool) -> Result<(), Failure> {
    let message = &response.message;
    let text = match app.format() {
        Format::Json => json::pretty(message)?,
        Format::Jsonl => json::line(message)?,
        Format::Yaml => json::yaml(message)?,
        Format::Name => upgrade::name(message.feature_level),
        Format::Table | Format::Wide => {
            format!("{}\n", describe_result(message.feature_level, &response.meta, dry_run))
        }
    };
    Ok(app.print(&text)?)
}

fn describe_result(level: u32, meta: &Meta, dry_run: bool) -> String {
    let at = meta
        .revision
        .map_or_else(String::new, |revision| format!(" (revision {revision})"));
    if dry_run {
        format!("the feature level would be {level}{at} (dry run, nothing was changed)")
    } else if meta.replayed {
        format!("the feature level is {level} (already applied by an earlier attempt with this key)")
    } else {
        format!("the feature level is {level}{at}")
    }
}
