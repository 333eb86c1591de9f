//! `mesh shards diff`

use proto::v1::DiffShardsRequest;

use crate::{
    app::App,
    failure::Failure,
    listing,
    output::{Format, format_count, json, moves},
    values,
};

/// Arguments of `mesh shards diff`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Only shards of this namespace
    #[arg(long, value_name = "ID", value_parser = values::id)]
    namespace: Option<String>,
    /// The earlier revision
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    from: u64,
    /// The later revision [default: now]
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    to: Option<u64>,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    if let Some(to) = args.to
        && to < args.from
    {
        return Err(Failure::usage(
            format!("--from {} is later than --to {to}", args.from),
            "name the earlier revision with --from",
        ));
    }
    let request = DiffShardsRequest {
        namespace: args.namespace.unwrap_or_default(),
        from_revision: args.from,
        to_revision: args.to.unwrap_or_default(),
    };
    let response = app.client()?.diff_shards(request).await?.message;
    let display = app.display_options();
    match app.format() {
        Format::Json => app.print(&json::pretty(&response)?)?,
        Format::Yaml => app.print(&json::yaml(&response)?)?,
        Format::Jsonl | Format::Name => listing::write(app, &response.changes)?,
        Format::Table | Format::Wide => app.print(&moves::render_diff(&response, display))?,
    }
    if response.changes.is_empty() {
        return Ok(());
    }
    let more = if response.truncated { " at least" } else { "" };
    let hint = match response.truncated {
        true => "the list of changes is truncated: narrow it with --namespace, --from and --to",
        false => "`mesh shards history` shows who changed a shard, and why",
    };
    Err(Failure::new(
        "differs",
        format!(
            "{more}{} between revision {} and {}",
            match response.changes.len() {
                1 => " 1 shard differs".to_owned(),
                _ => format!(" {} differ", format_count(response.changes.len() as u64, "shard")),
            },
            response.from_revision,
            response.to_revision
        )
        .trim_start(),
        hint,
    ))
}
