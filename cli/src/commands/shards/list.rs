//! `mesh shards list`

use api_client::{Answer, Client, watch::WatchShards};
use proto::v1::{
    ListShardsRequest, ListShardsResponse, Shard, WatchShardsRequest, list_shards_request::Sort, shard::Status,
};

use super::loads::LoadColumn;
use crate::{
    app::App,
    failure::Failure,
    filters,
    listing::{self, Coverage, ExtraColumn},
    output::{Format, distribution, serving},
    peers, services, values,
    watching::{self, ListWatch},
};

/// Arguments of `mesh shards list`.
#[derive(Debug, clap::Args)]
#[command(
    after_long_help = "-o wide adds each shard's load, in its owner's unit. `~` marks an estimate: the owner reported \
    only its total and its hottest shards."
)]
pub struct Args {
    /// Only shards of this service
    #[arg(long, value_name = "NAME", value_parser = values::id, conflicts_with = "watch")]
    service: Option<String>,
    /// Only shards of this namespace
    #[arg(long, value_name = "ID", value_parser = values::id)]
    namespace: Option<String>,
    /// Only shards that this peer owns
    #[arg(long, value_name = "PEER", value_parser = values::id)]
    owner: Option<String>,
    /// Only shards with this status: active, moving, paused or disabled
    #[arg(long, value_name = "STATUS", value_parser = status)]
    status: Option<Status>,
    /// Only shards that are unserved, uncertain or stopped, each with its cause
    #[arg(long, conflicts_with = "watch")]
    not_served: bool,
    /// Only shards whose owner is in this zone: the peer's own field, not a label
    #[arg(long, value_name = "ZONE", default_value = "", hide_default_value = true)]
    zone: String,
    /// Only shards whose owner's labels match: zone=a,tier!=test,gpu,!legacy,region in (eu,us),team="web,db"
    #[arg(
        short = 'l',
        long,
        value_name = "SELECTOR",
        default_value = "",
        hide_default_value = true
    )]
    selector: String,
    /// Sort by id, owner, or changed (newest first) [default: id]
    #[arg(long, value_name = "ORDER", value_parser = sort)]
    sort: Option<Sort>,
    /// Count shards by owner instead, with a bar chart
    #[arg(long, conflicts_with_all = ["sort", "limit", "cursor", "watch"])]
    summary: bool,
    #[command(flatten)]
    page: listing::PageArgs,
    #[command(flatten)]
    watch: ListWatch,
}

/// Parses a shard status.
pub(super) fn status(text: &str) -> Result<Status, String> {
    match Status::from_str_name(&text.to_ascii_uppercase()) {
        Some(status) if status != Status::Unspecified => Ok(status),
        _ => Err("write active, moving, paused or disabled".to_owned()),
    }
}

fn sort(text: &str) -> Result<Sort, String> {
    match Sort::from_str_name(&text.to_ascii_uppercase()) {
        Some(sort) if sort != Sort::Unspecified => Ok(sort),
        _ => Err("write id, owner or changed".to_owned()),
    }
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    if args.watch.watch {
        return watch(app, args).await;
    }
    let client = app.client()?;
    let request = ListShardsRequest {
        service: services::filter(&client, args.service).await?,
        namespace: args.namespace.unwrap_or_default(),
        owner: args.owner.unwrap_or_default(),
        status: args.status.unwrap_or_default().into(),
        zone: args.zone,
        not_served: args.not_served,
        selector: args.selector,
        sort: args.sort.unwrap_or_default().into(),
        ..ListShardsRequest::default()
    };
    let list = |limit, cursor| {
        client.list_shards(ListShardsRequest {
            limit,
            cursor,
            ..request.clone()
        })
    };
    let reason: [ExtraColumn<'_, Shard>; 2] = [("why", &serving::cause), ("detail", &serving::detail)];
    let extra: &[_] = if args.not_served { &reason } else { &[] };
    let coverage = match args.summary {
        true => return print_summary(app, &client, list).await,
        false if app.format() == Format::Wide => list_with_load(app, &client, &args.page, extra, list).await?,
        false => listing::list_with(app, &args.page, extra, list).await?,
    };
    if coverage == Coverage::Empty {
        filters::note_case(app, "--zone", &request.zone)?;
        filters::note_case(app, "--selector", &request.selector)?;
    }
    Ok(())
}

async fn list_with_load<F>(
    app: &mut App<'_>,
    client: &Client,
    page: &listing::PageArgs,
    extra: &[ExtraColumn<'_, Shard>],
    list: impl Fn(u32, String) -> F,
) -> Result<Coverage, Failure>
where
    F: Future<Output = api_client::Result<Answer<ListShardsResponse>>>,
{
    let column = LoadColumn::default();
    let fetch = |limit, cursor| {
        let (listed, column) = (list(limit, cursor), &column);
        async move {
            let response = listed.await?;
            column.read(client, &response.message.items).await;
            Ok(response)
        }
    };
    let load: ExtraColumn<'_, Shard> = ("load", &|shard| column.cell(shard));
    let coverage = listing::list_with(app, page, &[&[load], extra].concat(), fetch).await?;
    if let Some(error) = column.into_error() {
        app.eprint_unless_json(&format!(
            "note: cannot read the load from the leader: {}",
            error.detail()
        ));
    }
    Ok(coverage)
}

async fn watch(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    args.page.reject_for_watch()?;
    if !args.zone.is_empty() || !args.selector.is_empty() || args.sort.is_some() {
        return Err(Failure::usage(
            "--zone, --selector and --sort cannot be combined with --watch: a watch filters by a shard's own fields",
            "omit them, or select with --namespace, --owner or --status",
        ));
    }
    let request = WatchShardsRequest {
        snapshot: true,
        namespace: args.namespace.unwrap_or_default(),
        owner: args.owner.unwrap_or_default(),
        status: args.status.unwrap_or_default().into(),
        accepts_ranges: true,
        ..WatchShardsRequest::default()
    };
    super::watch::note_missing_records(app, &request).await?;
    watching::follow::<WatchShards>(app, request, &args.watch.args()).await
}

async fn print_summary<F>(app: &mut App<'_>, client: &Client, list: impl Fn(u32, String) -> F) -> Result<(), Failure>
where
    F: Future<Output = api_client::Result<Answer<ListShardsResponse>>>,
{
    if !matches!(app.format(), Format::Table | Format::Wide) {
        return Err(Failure::usage(
            "--summary supports only -o table and -o wide",
            "count the lines of `-o jsonl`, or read `loads` from `mesh shards diff -o json` with the same revision for --from and --to",
        ));
    }
    let mut counted = distribution::ShardCounts::default();
    listing::for_each_page(list, |page: ListShardsResponse| {
        page.items.iter().for_each(|shard| counted.add(shard));
    })
    .await?;
    let peers = peers::summary(client).await;
    Ok(app.print(&counted.render(&peers, app.display_options()))?)
}
