//! `mesh shards watch`

use api_client::{Client, watch::WatchShards};
use proto::v1::{GetNamespaceRequest, GetPeerRequest, WatchShardsRequest, shard::Status};

use super::selection::{self, Id};
use crate::{
    app::App,
    failure::Failure,
    values,
    watching::{self, WatchArgs},
};

/// Arguments of `mesh shards watch`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Only this shard, such as orders/12
    #[arg(value_name = "NAMESPACE/NUMBER", value_parser = selection::parse_shard_id, conflicts_with = "namespace")]
    shard: Option<Id>,
    /// Only shards of this namespace
    #[arg(long, value_name = "ID", value_parser = values::id)]
    namespace: Option<String>,
    /// Only shards that this peer owns
    #[arg(long, value_name = "PEER", value_parser = values::id)]
    owner: Option<String>,
    /// Only shards with this status: active, moving, paused or disabled
    #[arg(long, value_name = "STATUS", value_parser = super::list::status)]
    status: Option<Status>,
    /// Only shards that this peer owns, has a replica of, reads, or is about to own, as in the peer's own watch
    #[arg(long, value_name = "PEER", value_parser = values::id)]
    peer: Option<String>,
    /// Start with the current state
    #[arg(long, conflicts_with = "token")]
    snapshot: bool,
    #[command(flatten)]
    watch: WatchArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let (namespace, shard) = match args.shard {
        Some(Id { namespace, shard }) => (namespace, Some(shard)),
        None => (args.namespace.unwrap_or_default(), None),
    };
    let request = WatchShardsRequest {
        snapshot: args.snapshot,
        namespace,
        shard,
        owner: args.owner.unwrap_or_default(),
        status: args.status.unwrap_or_default().into(),
        peer: args.peer.unwrap_or_default(),
        accepts_ranges: true,
        ..WatchShardsRequest::default()
    };
    note_missing_records(app, &request).await?;
    watching::follow::<WatchShards>(app, request, &args.watch).await
}

/// Notes any namespace, shard or peer in the filter that does not exist. It may be created later, or be misspelt.
pub(super) async fn note_missing_records(app: &mut App<'_>, request: &WatchShardsRequest) -> Result<(), Failure> {
    let client = app.client()?;
    let mut missing = Vec::new();
    if !request.namespace.is_empty() {
        missing.extend(missing_shard(&client, &request.namespace, request.shard).await);
    }
    for id in [&request.owner, &request.peer] {
        let get = GetPeerRequest { id: id.clone() };
        if !id.is_empty()
            && client
                .get_peer(get)
                .await
                .is_err_and(|error| error.code() == "not_found")
        {
            missing.push(format!("peer `{id}`"));
        }
    }
    for record in missing {
        app.print_note(&format!("there is no {record}; watching for it anyway"))?;
    }
    Ok(())
}

/// Names the namespace or shard if it definitely does not exist.
async fn missing_shard(client: &Client, namespace: &str, shard: Option<u32>) -> Option<String> {
    let get = GetNamespaceRequest {
        id: namespace.to_owned(),
    };
    match client.get_namespace(get).await {
        Err(error) if error.code() == "not_found" => Some(format!("namespace `{namespace}`")),
        Err(_) => None,
        Ok(response) if response.message.elastic.is_some() => {
            let id = Id {
                namespace: namespace.to_owned(),
                shard: shard?,
            };
            let error = client.get_shard(id.get_request()).await.err()?;
            (error.code() == "not_found").then(|| format!("shard `{id}`"))
        }
        Ok(response) => match (shard, response.message.shards) {
            (Some(shard), shards) if shard >= shards => Some(format!(
                "shard `{namespace}/{shard}` (the namespace has {shards}, numbered from 0)"
            )),
            (Some(_) | None, _) => None,
        },
    }
}
