//! `mesh watch`

use api_client::watch::WatchMesh;
use proto::v1::WatchRequest;

use crate::{
    app::App,
    failure::Failure,
    filters,
    watching::{self, WatchArgs},
};

/// Arguments of `mesh watch`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Only records of these kinds: peer, operation, cluster, config, approval, namespace,
    /// shard. The kinds rebalance-plan and rebalancer are shown only if they are named
    #[arg(long = "kind", value_name = "KIND", value_delimiter = ',')]
    kinds: Vec<String>,
    /// Only this cluster's peers and descriptor
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    cluster: String,
    /// Only peers whose labels match: zone=a,tier!=test,gpu,!legacy,region in (eu,us),team="web,db"
    #[arg(
        short = 'l',
        long,
        value_name = "SELECTOR",
        default_value = "",
        hide_default_value = true
    )]
    selector: String,
    /// Only records with this id
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    id: String,
    /// Start with the current state
    #[arg(long, conflicts_with = "token")]
    snapshot: bool,
    #[command(flatten)]
    watch: WatchArgs,
}

/// Notes filters that no record can satisfy.
fn note_unmatchable(app: &mut App<'_>, args: &Args) -> Result<(), Failure> {
    let includes =
        |kind: &str| args.kinds.is_empty() || args.kinds.iter().any(|given| given.eq_ignore_ascii_case(kind));
    if !args.selector.is_empty() && !includes("peer") {
        app.print_note("--selector matches only peers, and --kind excludes them")?;
    }
    if !args.cluster.is_empty() && !includes("peer") && !includes("cluster") {
        app.print_note("--cluster matches only peers and clusters, and --kind excludes them")?;
    }
    // Only the id of a shard has a slash: `orders/12`.
    if let Some((kind, id)) = args.id.split_once('/').filter(|(_, id)| id.parse::<u32>().is_err()) {
        app.print_note(&format!("--id takes no kind: write --kind {kind} --id {id}"))?;
    }
    Ok(())
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    filters::note_cluster(app, &args.cluster).await?;
    note_unmatchable(app, &args)?;
    let request = WatchRequest {
        snapshot: args.snapshot,
        kinds: args.kinds,
        cluster: args.cluster,
        selector: args.selector,
        id: args.id,
        ..WatchRequest::default()
    };
    watching::follow::<WatchMesh>(app, request, &args.watch).await
}
