//! `mesh peers set`

use proto::v1::PatchPeerRequest;

use crate::{
    app::App,
    failure::Failure,
    mutation::{self, MutationArgs, ResultVerb},
};

/// Arguments of `mesh peers set`. Omitted values stay unchanged.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("what").required(true).multiple(true))]
pub struct Args {
    /// The peer's id
    id: String,
    /// Relative share of work, 1 to 10000; 100 is usual
    #[arg(long, value_name = "N", group = "what", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    weight: Option<u32>,
    /// The peer's region; '' for none
    #[arg(long, value_name = "REGION", group = "what")]
    region: Option<String>,
    /// The peer's zone; '' for none
    #[arg(long, value_name = "ZONE", group = "what")]
    zone: Option<String>,
    /// The peer's role; '' for none
    #[arg(long, value_name = "ROLE", group = "what")]
    role: Option<String>,
    /// Replace the peer's addresses (repeatable, in order of preference)
    #[arg(long, value_name = "HOST:PORT", value_parser = api_input::address::bracket, group = "what")]
    endpoint: Vec<String>,
    #[command(flatten)]
    mutation: MutationArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let places_shards = args.weight.is_some() || args.region.is_some() || args.zone.is_some();
    let mut request = PatchPeerRequest {
        id: args.id.clone(),
        role: args.role,
        region: args.region,
        zone: args.zone,
        endpoints: args.endpoint,
        weight: args.weight,
        ..PatchPeerRequest::default()
    };
    args.mutation.copy_into(&mut request);
    let call = || client.patch_peer(request.clone());
    let response = mutation::run_on_peer(
        app,
        &client,
        &args.id,
        &args.mutation,
        ResultVerb::Changed("changed"),
        call,
    )
    .await?;
    if places_shards && !args.mutation.dry_run && !response.meta.replayed {
        app.eprint_if_terminal(
            "shards stay with their owners until their namespace is reshaped: `mesh shards simulate` shows what would \
             move, `mesh namespaces reshape NAME` moves it",
        );
    }
    Ok(())
}
