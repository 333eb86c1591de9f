//! `mesh peers uncordon`

use proto::v1::UncordonPeerRequest;

use super::selection::{self, PeerSelector, Selection};
use crate::{
    app::App,
    failure::Failure,
    mutation::{self, MutationArgs, ResultVerb},
};

/// Arguments of `mesh peers uncordon`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    selector: PeerSelector,
    #[command(flatten)]
    mutation: MutationArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let mut request = UncordonPeerRequest::default();
    args.mutation.copy_into(&mut request);
    let call = |id| client.uncordon_peer(UncordonPeerRequest { id, ..request.clone() });
    match args.selector.selection() {
        Selection::Several(selector) => {
            selection::apply_to_each(app, &client, &selector, &args.mutation, "uncordoned", call)
                .await
                .map(drop)
        }
        Selection::One(id) => {
            mutation::run_on_peer(
                app,
                &client,
                &id,
                &args.mutation,
                ResultVerb::Changed("uncordoned"),
                || call(id.clone()),
            )
            .await?;
            Ok(())
        }
    }
}
