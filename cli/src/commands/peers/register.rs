//! `mesh peers register`

use proto::v1::RegisterPeerRequest;

use crate::{
    app::App,
    failure::Failure,
    labels,
    mutation::{self, MutationArgs, ResultVerb},
};

/// The peer to add.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The peer's id: [a-z0-9]([a-z0-9._-]{0,62}[a-z0-9])?
    id: String,
    /// The peer's address (repeatable, in order of preference)
    #[arg(long, value_name = "HOST:PORT", value_parser = api_input::address::bracket, required = true)]
    endpoint: Vec<String>,
    /// The peer's cluster [default: the cluster that serves the request]
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    cluster: String,
    /// The peer's role: gateway, worker …
    #[arg(long, value_name = "ROLE", default_value = "", hide_default_value = true)]
    role: String,
    /// The peer's region
    #[arg(long, value_name = "REGION", default_value = "", hide_default_value = true)]
    region: String,
    /// The peer's zone, used by `mesh shards`. Selectors match only labels: add `--label zone=ZONE` to select by zone
    #[arg(long, value_name = "ZONE", default_value = "", hide_default_value = true)]
    zone: String,
    /// Relative share of work, 1 to 10000 [default: 100]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    weight: Option<u32>,
    /// Label for selectors (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = labels::pair)]
    label: Vec<(String, String)>,
    /// Free-form metadata (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = labels::pair)]
    metadata: Vec<(String, String)>,
    #[command(flatten)]
    mutation: MutationArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let mut request = RegisterPeerRequest {
        id: args.id.clone(),
        cluster: args.cluster,
        role: args.role,
        region: args.region,
        zone: args.zone,
        endpoints: args.endpoint,
        labels: labels::to_map(args.label, "label")?,
        metadata: labels::to_map(args.metadata, "metadata")?,
        weight: args.weight.unwrap_or(0),
        ..RegisterPeerRequest::default()
    };
    args.mutation.copy_into(&mut request);
    let call = || client.register_peer(request.clone());
    mutation::run_on_peer(
        app,
        &client,
        &args.id,
        &args.mutation,
        ResultVerb::Changed("registered"),
        call,
    )
    .await?;
    labels::print_selector_hints(app, &request.labels);
    Ok(())
}
