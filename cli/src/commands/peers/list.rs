//! `mesh peers list`

use api_client::watch::WatchPeers;
use proto::v1::{ListPeersRequest, WatchPeersRequest, peer::Status};

use crate::{
    app::App,
    failure::Failure,
    filters,
    listing::{self, Coverage},
    services, values,
    watching::{self, ListWatch},
};

/// Arguments of `mesh peers list`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Only peers that joined this service
    #[arg(long, value_name = "NAME", value_parser = values::id, conflicts_with = "watch")]
    service: Option<String>,
    /// Only peers with this status: active, cordoned, draining or drained
    #[arg(long, value_name = "STATUS", value_parser = status)]
    status: Option<Status>,
    /// Only peers of this cluster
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
    #[command(flatten)]
    page: listing::PageArgs,
    #[command(flatten)]
    watch: ListWatch,
}

fn status(text: &str) -> Result<Status, String> {
    match Status::from_str_name(&text.to_ascii_uppercase()) {
        Some(status) if status != Status::Unspecified => Ok(status),
        _ => Err("write active, cordoned, draining or drained".to_owned()),
    }
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    if args.watch.watch {
        args.page.reject_for_watch()?;
        filters::note_cluster(app, &args.cluster).await?;
        let request = WatchPeersRequest {
            snapshot: true,
            status: args.status.unwrap_or_default().into(),
            cluster: args.cluster,
            selector: args.selector,
            ..WatchPeersRequest::default()
        };
        return watching::follow::<WatchPeers>(app, request, &args.watch.args()).await;
    }
    let client = app.client()?;
    let service = services::filter(&client, args.service).await?;
    let request = |limit, cursor| ListPeersRequest {
        limit,
        cursor,
        status: args.status.unwrap_or_default().into(),
        cluster: args.cluster.clone(),
        selector: args.selector.clone(),
        service: service.clone(),
    };
    let coverage = listing::list_with(app, &args.page, &[], |limit, cursor| {
        client.list_peers(request(limit, cursor))
    })
    .await?;
    if coverage == Coverage::Empty {
        filters::note_cluster(app, &args.cluster).await?;
        filters::note_case(app, "--selector", &args.selector)?;
    }
    Ok(())
}
