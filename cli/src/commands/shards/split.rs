//! `mesh shards split`

use std::path::PathBuf;

use api_client::Client;
use clap::builder::NonEmptyStringValueParser;
use proto::v1::{LocateShardRequest, SplitShardRequest};

use super::{
    resized,
    selection::{self, Id},
};
use crate::{app::App, failure::Failure, mutation::MutationArgs, values};

/// Arguments of `mesh shards split`.
#[derive(Debug, clap::Args)]
#[command(
    after_long_help = "Without --key and --at, the shard is cut in the middle. The new shards stay on its owner."
)]
pub struct Args {
    /// The shard, such as orders/12; with --key, its namespace is enough
    #[arg(value_name = "NAMESPACE[/NUMBER]")]
    shard: String,
    /// Give this key, as text, a shard of its own
    #[arg(long = "key", id = "shard_key", value_name = "KEY", conflicts_with = "at", value_parser = NonEmptyStringValueParser::new())]
    key: Option<String>,
    /// Begin a new shard at each of these hashes: up to 7 in rising order, each of 16 hex digits
    #[arg(long, value_name = "HASH", num_args = 1.., value_delimiter = ',')]
    at: Vec<String>,
    // Takes the place of the global `--key`, and passes its value on through the shared id.
    /// Key of the client certificate (PEM), which other commands take as --key
    #[arg(long = "cert-key", id = "key", value_name = "FILE", value_parser = values::input_file())]
    _certificate_key: Option<PathBuf>,
    #[command(flatten)]
    mutation: MutationArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let key = args.key.unwrap_or_default();
    let id = find_shard(&client, &args.shard, &key).await?;
    let mut request = SplitShardRequest {
        namespace: id.namespace.clone(),
        shard: id.shard,
        cuts: args.at,
        key,
        ..SplitShardRequest::default()
    };
    let mut mutation = args.mutation;
    // A repeated command locates the key's new shard. That request differs from the first, so it cannot reuse its key.
    if !mutation.idempotency_key.is_empty() && !args.shard.contains('/') && is_isolated(&client, &request).await {
        mutation.idempotency_key.clear();
    }
    mutation.copy_into(&mut request);
    let response = client.split_shard(request).await?;
    if response.message.shards.is_empty() && app.format().is_table() {
        return Ok(app.print_line(&format!("shard/{id} unchanged: it is the key's own shard"))?);
    }
    resized::show(app, &response, &format!("shard/{id}"), "split")
}

/// Returns the shard that the argument names, or the key's shard if it names only a namespace.
async fn find_shard(client: &Client, text: &str, key: &str) -> Result<Id, Failure> {
    let Some(namespace) = values::id(text).ok().filter(|_| !key.is_empty()) else {
        return selection::parse_shard_id(text).map_err(|why| {
            Failure::usage(
                format!("`{text}` is not a shard"),
                format!("{why}, or give a namespace and --key"),
            )
        });
    };
    let request = LocateShardRequest {
        namespace: namespace.clone(),
        key: key.to_owned(),
    };
    let shard = client.locate_shard(request).await?.message.shard;
    Ok(Id { namespace, shard })
}

/// Returns true if the split would change nothing.
async fn is_isolated(client: &Client, request: &SplitShardRequest) -> bool {
    let dry_run = SplitShardRequest {
        dry_run: true,
        ..request.clone()
    };
    let response = client.split_shard(dry_run).await;
    response.is_ok_and(|response| response.message.shards.is_empty())
}
