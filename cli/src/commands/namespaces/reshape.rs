//! `mesh namespaces reshape`

use api_client::Client;
use proto::v1::{GetNamespaceRequest, ReshapeNamespaceRequest, SimulateShardsRequest, namespace::Strategy};

use crate::{
    app::App,
    failure::Failure,
    mutation::{self, MutationArgs, ResultVerb},
    output::{format_count, percent, sanitize},
    prompt, values,
    wait::WaitArgs,
};

/// Arguments of `mesh namespaces reshape`. Omitted values stay unchanged. Without flags, shards are balanced over the
/// current peers.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The namespace's id
    #[arg(value_parser = values::id)]
    id: String,
    /// Placement strategy: ring, rendezvous or locality
    #[arg(long, value_name = "NAME", value_parser = super::strategy)]
    strategy: Option<Strategy>,
    /// The preferred region for owners; '' for none
    #[arg(long, value_name = "REGION")]
    region: Option<String>,
    /// Only peers whose labels match get its shards; '' for all peers
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    selector: Option<String>,
    /// Number of replicas per shard in addition to the owner, 0 to 6
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=6))]
    replicas: Option<u32>,
    /// Cannot be changed, because keys would map to different shards
    #[arg(long, value_name = "N", hide = true)]
    shards: Option<u32>,
    /// Maximum share of shards that may move beyond the unavoidable ones [default: the namespace's policy]
    #[arg(long, value_name = "SHARE", value_parser = values::share)]
    max_moved: Option<u32>,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    mutation: MutationArgs,
}

pub async fn run(app: &mut App<'_>, mut args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let mut request = ReshapeNamespaceRequest {
        id: args.id.clone(),
        strategy: args.strategy.unwrap_or_default().into(),
        region: args.region,
        selector: args.selector,
        replicas: args.replicas,
        shards: args.shards,
        moved_permille_max: args.max_moved,
        ..ReshapeNamespaceRequest::default()
    };
    let confirmed = args.mutation.yes || args.mutation.dry_run;
    let question = match !confirmed && app.streams.can_prompt {
        true => build_prompt(&client, &request).await?,
        false => format!(
            "Reshape namespace {}? Its shards move to match the new placement.",
            sanitize(&args.id)
        ),
    };
    prompt::confirm(app, confirmed, &question).await?;
    args.mutation.copy_into(&mut request);
    if args.wait.wait && !args.mutation.dry_run {
        let response = client.reshape_namespace(request).await;
        let changed = super::once_approved(app, &client, &args.id, &mut args.wait, response).await?;
        return super::wait_and_show(app, &client, &changed, &args.wait).await;
    }
    let read_current = || client.get_namespace(GetNamespaceRequest { id: args.id.clone() });
    let call = || client.reshape_namespace(request.clone());
    let response = mutation::run(
        app,
        &args.mutation,
        ResultVerb::Changed("reshaping"),
        read_current,
        call,
    )
    .await?;
    super::print_watch_hint(app, &response);
    if args.mutation.dry_run && !app.format().is_json() {
        let summary = describe_moves(&client, &request).await?;
        app.eprint_unless_json(&summary);
    }
    Ok(())
}

/// Returns the question that confirms a reshape.
pub async fn build_prompt(client: &Client, request: &ReshapeNamespaceRequest) -> Result<String, Failure> {
    let summary = describe_moves(client, request).await?;
    Ok(format!("Reshape namespace {}? {summary}.", sanitize(&request.id)))
}

/// Simulates the reshape and describes how many shards would move.
pub async fn describe_moves(client: &Client, request: &ReshapeNamespaceRequest) -> Result<String, Failure> {
    let simulate = SimulateShardsRequest {
        namespace: request.id.clone(),
        strategy: request.strategy,
        replicas: request.replicas,
        region: request.region.clone(),
        selector: request.selector.clone(),
        moved_permille_max: request.moved_permille_max,
        ..SimulateShardsRequest::default()
    };
    let simulation = client.simulate_shards(simulate).await?.message;
    let unowned_note = match simulation.unowned {
        0 => String::new(),
        unowned => format!("; {} would have no owner", format_count(unowned.into(), "shard")),
    };
    Ok(format!(
        "{} of {} would move ({}){unowned_note}",
        simulation.moved,
        format_count(simulation.shards.into(), "shard"),
        percent(simulation.moved_permille)
    ))
}
