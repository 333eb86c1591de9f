//! `mesh peers deregister`

use proto::v1::{DeregisterPeerRequest, GetPeerRequest};

use crate::{
    app::App,
    failure::Failure,
    mutation::{self, MutationArgs, ResultVerb},
    output::sanitize,
    prompt,
};

/// Arguments of `mesh peers deregister`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The peer's id
    id: String,
    #[command(flatten)]
    mutation: MutationArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let question = format!("Deregister peer {}? Its record is removed.", sanitize(&args.id));
    let confirmed = args.mutation.yes || args.mutation.dry_run;
    let lookup = client.get_peer(GetPeerRequest { id: args.id.clone() });
    prompt::require_record(app, confirmed, lookup).await?;
    prompt::confirm(app, confirmed, &question).await?;
    let mut request = DeregisterPeerRequest {
        id: args.id.clone(),
        ..DeregisterPeerRequest::default()
    };
    args.mutation.copy_into(&mut request);
    let call = || client.deregister_peer(request.clone());
    mutation::run_on_peer(
        app,
        &client,
        &args.id,
        &args.mutation,
        ResultVerb::Removed("deregistered"),
        call,
    )
    .await?;
    Ok(())
}
