//! `mesh peers cordon`

use proto::v1::CordonPeerRequest;

use super::selection::{self, PeerSelector, Selection};
use crate::{
    app::App,
    failure::Failure,
    mutation::{self, MutationArgs, ResultVerb},
};

/// Arguments of `mesh peers cordon`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    selector: PeerSelector,
    #[command(flatten)]
    mutation: MutationArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let mut request = CordonPeerRequest::default();
    args.mutation.copy_into(&mut request);
    let call = |id| client.cordon_peer(CordonPeerRequest { id, ..request.clone() });
    match args.selector.selection() {
        Selection::Several(selector) => {
            selection::apply_to_each(app, &client, &selector, &args.mutation, "cordoned", call)
                .await
                .map(drop)
        }
        Selection::One(id) => {
            mutation::run_on_peer(
                app,
                &client,
                &id,
                &args.mutation,
                ResultVerb::Changed("cordoned"),
                || call(id.clone()),
            )
            .await?;
            Ok(())
        }
    }
}
