//! `mesh replication reseed`

use proto::v1::ReseedRequest;

use crate::{app::App, failure::Failure, listing, mutation::MutationArgs, output::sanitize, preview};

/// The cluster to seed again.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The cluster's id
    id: String,
    /// Repeat the cluster's id to confirm; it cannot take over until the copy is complete
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    confirm: String,
    #[command(flatten)]
    mutation: MutationArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let name = format!("cluster/{}", sanitize(&args.id));
    let mut request = ReseedRequest {
        id: args.id,
        confirm: args.confirm,
        ..ReseedRequest::default()
    };
    args.mutation.copy_into(&mut request);
    let response = app.client()?.reseed(request).await?;
    if !args.mutation.dry_run {
        listing::show_response(app, &response.message, &name, |_| {
            format!("{name} is being seeded again\n")
        })?;
        return Ok(app.suggest_next("mesh replication status")?);
    }
    if !preview::try_print_document(app, &response.message, &response.meta)? {
        let line = format!("{name} would be seeded again (dry run, nothing was changed)\n");
        listing::show_response(app, &response.message, &name, |_| line)?;
    }
    preview::print_checks(app, &response.meta)
}
