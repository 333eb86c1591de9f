//! `mesh replication reseed`

use proto::v1::ReseedRequest;

use crate::{app::App, failure::Failure, listing, mutation::MutationArgs, output::clean, preview};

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
    let name = format!("cluster/{}", clean(&args.id));
    let mut request = ReseedRequest {
        id: args.id,
        confirm: args.confirm,
        ..ReseedRequest::default()
    };
    args.mutation.apply(&mut request);
    let answer = app.client()?.reseed(request).await?;
    if !args.mutation.dry_run {
        listing::response(app, &answer.message, &name, |_| {
            format!("{name} is being seeded again\n")
        })?;
        return Ok(app.suggest("mesh replication status")?);
    }
    if !preview::document(app, &answer.message, &answer.meta)? {
        let line = format!("{name} would be seeded again (dry run, nothing was changed)\n");
        listing::response(app, &answer.message, &name, |_| line)?;
    }
    preview::checks(app, &answer.meta)
}
