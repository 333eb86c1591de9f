//! `mesh config rollback`

use proto::v1::{GetConfigRequest, RollbackConfigRequest};

use crate::{
    app::App,
    failure::Failure,
    history_loss,
    mutation::{self, MutationArgs, ResultVerb},
    output::Format,
};

/// Arguments of `mesh config rollback`. The restored settings become a new version.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The revision whose settings to restore; see `mesh config history`
    #[arg(value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    to: u64,
    #[command(flatten)]
    mutation: MutationArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let mut request = RollbackConfigRequest {
        to_revision: args.to,
        ..RollbackConfigRequest::default()
    };
    args.mutation.copy_into(&mut request);
    let dry_run_request = RollbackConfigRequest {
        dry_run: true,
        idempotency_key: String::new(),
        ..request.clone()
    };
    history_loss::confirm(app, &args.mutation, client.rollback_config(dry_run_request)).await?;
    let read_current = || client.get_config(GetConfigRequest {});
    let before = match app.format() {
        Format::Table | Format::Wide => read_current().await?.message.items,
        _ => Vec::new(),
    };
    let call = || client.rollback_config(request.clone());
    let response = mutation::run(
        app,
        &args.mutation,
        ResultVerb::Changed("rolled back"),
        read_current,
        call,
    )
    .await?;
    super::print_values(app, &response.message, |setting| {
        let before = before.iter().find(|before| before.name == setting.name);
        before.is_some_and(|before| before.value != setting.value)
    })?;
    history_loss::print(app, &args.mutation, response.message.history_loss.as_ref())
}
