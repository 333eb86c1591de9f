//! `mesh operations cancel`

use proto::v1::CancelOperationRequest;

use crate::{
    app::App,
    failure::Failure,
    mutation::{self, MutationArgs},
    preview, staged,
    wait::{self, WaitArgs},
};

/// Arguments of `mesh operations cancel`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The operation's id
    id: String,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    mutation: MutationArgs,
}

pub async fn run(app: &mut App<'_>, mut args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let mut request = CancelOperationRequest {
        id: args.id.clone(),
        ..CancelOperationRequest::default()
    };
    args.mutation.copy_into(&mut request);
    let response = client.cancel_operation(request).await;
    if args.mutation.dry_run {
        let response = response?;
        if preview::try_print_document(app, &response.message, &response.meta)? {
            return Ok(());
        }
        mutation::show_operation(app, &response.message, true)?;
        return mutation::finish_dry_run(app, &response.meta);
    }
    if !args.wait.wait {
        return mutation::show_operation(app, &response?.message, false);
    }
    if let Err(error) = response {
        staged::until_approved(app, &client, &mut args.wait, error).await?;
    }
    let operation = wait::until_ended(app, &client, &args.id, args.wait.timeout, |_, _| Ok(())).await?;
    mutation::show_operation(app, &operation, false)
}
