//! `mesh debug log-level`

use std::time::Duration;

use proto::v1::{LogLevel, Node, SetLogLevelRequest};

use api_client::methods::SetLogLevel;

use crate::{
    app::App,
    failure::Failure,
    listing,
    nodes::{self, NodeResult},
    output::{Format, Show, json, sanitize, table},
    values,
};

/// Arguments of `mesh debug log-level`.
#[derive(Debug, clap::Args)]
#[command(
    after_long_help = "A filter is a level (off, error, warn, info, debug, trace), overrides by component \
    (raft=debug, api_server=trace, access=off), or both: info,raft=debug. The node logs the change and who requested it."
)]
pub struct Args {
    /// The filter: debug, or info,raft=debug
    #[arg(required_unless_present = "reset")]
    filter: Option<String>,
    /// Restore the configured filter now
    #[arg(long, conflicts_with_all = ["filter", "for_"])]
    reset: bool,
    /// Time until the node restores its configured filter, 1s to 24h [default: 10m]
    #[arg(long = "for", id = "for_", value_name = "DURATION", value_parser = values::duration, allow_hyphen_values = true)]
    for_: Option<Duration>,
    /// The node to change [default: the first endpoint that responds]
    #[arg(long, value_name = "ID", conflicts_with = "all", value_parser = clap::value_parser!(u64).range(1..))]
    node: Option<u64>,
    /// Change every node of the cluster
    #[arg(long)]
    all: bool,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let request = SetLogLevelRequest {
        filter: args.filter.unwrap_or_default(),
        for_ms: args
            .for_
            .map_or(0, |timeout| u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX)),
    };
    let timeout = client.timeout();
    if args.all {
        let nodes = nodes::members(&client).await?;
        let responses = nodes::query_all::<SetLogLevel>(&client, nodes, request, timeout).await;
        return show_all(app, responses);
    }
    let level = match args.node {
        Some(id) => {
            let node = nodes::member(&client, id).await?;
            nodes::query::<SetLogLevel>(&client, &node, request, timeout).await?
        }
        None => client.set_log_level(request).await?.message,
    };
    listing::show_record(app, &level)
}

fn show_all(app: &mut App<'_>, responses: Vec<NodeResult<LogLevel>>) -> Result<(), Failure> {
    let (mut levels, mut failed): (Vec<LogLevel>, Vec<(Node, api_client::Error)>) = (Vec::new(), Vec::new());
    for (node, response) in responses {
        match response {
            Ok(level) => levels.push(level),
            Err(error) => failed.push((node, error)),
        }
    }
    if levels.is_empty()
        && let Some((_, error)) = failed.pop()
    {
        return Err(error.into());
    }
    let display = app.display_options();
    let text = match app.format() {
        Format::Json => json::document(&values(&levels)?)?,
        Format::Yaml => json::document_yaml(&values(&levels)?)?,
        Format::Jsonl => levels.iter().map(json::line).collect::<Result<String, _>>()?,
        Format::Name => levels.iter().map(|level| format!("{}\n", level.name())).collect(),
        Format::Table | Format::Wide => table::rows(
            &LogLevel::header(display.wide),
            levels.iter().map(|level| level.row(display)),
            display,
        ),
    };
    app.print(&text)?;
    let Some((node, error)) = failed.first() else {
        return Ok(());
    };
    let also = match failed.len() {
        1 => String::new(),
        more => format!(" and {} more", more - 1),
    };
    Err(Failure::new(
        error.code(),
        format!(
            "cannot set the log level on node {}{also}: {}",
            node.id,
            sanitize(error.detail())
        ),
        "the nodes shown were changed; retry each of the others with --node",
    ))
}

fn values(levels: &[LogLevel]) -> Result<Vec<serde_json::Value>, Failure> {
    let values = levels.iter().map(|level| {
        proto::json::to_value(level)
            .map_err(|error| Failure::new("internal", format!("cannot format the response: {error}"), ""))
    });
    values.collect()
}
