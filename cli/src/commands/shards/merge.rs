//! `mesh shards merge`

use proto::v1::MergeShardsRequest;

use super::{
    resized,
    selection::{self, Id},
};
use crate::{app::App, failure::Failure, mutation::MutationArgs};

/// Arguments of `mesh shards merge`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// A shard, such as orders/12. --if-match refers to this one
    #[arg(value_name = "NAMESPACE/NUMBER", value_parser = selection::parse_shard_id)]
    shard: Id,
    /// Its neighbour on either side, with the same owner
    #[arg(value_name = "NAMESPACE/NUMBER", value_parser = selection::parse_shard_id)]
    other: Id,
    #[command(flatten)]
    mutation: MutationArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let Args { shard, other, mutation } = args;
    if shard.namespace != other.namespace {
        return Err(Failure::usage(
            format!("cannot merge {shard} and {other}: they belong to different namespaces"),
            "name two adjacent shards of one namespace; `mesh shards list` shows their ranges",
        ));
    }
    let mut request = MergeShardsRequest {
        namespace: shard.namespace.clone(),
        shard: shard.shard,
        other: other.shard,
        ..MergeShardsRequest::default()
    };
    mutation.copy_into(&mut request);
    let response = app.client()?.merge_shards(request).await?;
    resized::show(app, &response, &format!("shard/{shard} and shard/{other}"), "merged")
}
