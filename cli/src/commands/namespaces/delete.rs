//! `mesh namespaces delete`

use proto::v1::{DeleteNamespaceRequest, GetNamespaceRequest};

use crate::{
    app::App,
    failure::Failure,
    mutation::{self, MutationArgs, ResultVerb},
    output::sanitize,
    prompt, values,
    wait::WaitArgs,
};

/// Arguments of `mesh namespaces delete`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The namespace's id
    #[arg(value_parser = values::id)]
    id: String,
    /// Delete it even if shards are being served (needs --confirm)
    #[arg(long)]
    force: bool,
    /// With --force: repeat the namespace's id
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    confirm: String,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    mutation: MutationArgs,
}

pub async fn run(app: &mut App<'_>, mut args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    // `--force` needs `--confirm`, which the mesh checks, so no prompt is needed.
    let confirmed = args.mutation.yes || args.mutation.dry_run || args.force;
    let lookup = client.get_namespace(GetNamespaceRequest { id: args.id.clone() });
    prompt::require_record(app, confirmed, lookup).await?;
    prompt::confirm(app, confirmed, &question(&args.id)).await?;
    let mut request = DeleteNamespaceRequest {
        id: args.id.clone(),
        force: args.force,
        confirm: args.confirm,
        ..DeleteNamespaceRequest::default()
    };
    args.mutation.copy_into(&mut request);
    if args.wait.wait && !args.mutation.dry_run {
        let response = client.delete_namespace(request).await;
        let changed = super::once_approved(app, &client, &args.id, &mut args.wait, response).await?;
        return super::wait_and_show(app, &client, &changed, &args.wait).await;
    }
    let read_current = || client.get_namespace(GetNamespaceRequest { id: args.id.clone() });
    let call = || client.delete_namespace(request.clone());
    let response = mutation::run(app, &args.mutation, ResultVerb::Changed("deleting"), read_current, call).await?;
    super::print_watch_hint(app, &response);
    Ok(())
}

/// Returns the question that confirms a deletion.
pub fn question(id: &str) -> String {
    format!(
        "Delete namespace {}? Its shard assignments are deleted, and its keys are no longer served.",
        sanitize(id)
    )
}
