//! `mesh peers drain`

use std::time::Duration;

use api_client::Client;
use proto::v1::{DrainPeerRequest, GetPeerRequest, peer::Status};

use super::{
    drain_many,
    selection::{PeerSelector, Selection},
};
use crate::{
    app::App,
    failure::Failure,
    mutation::{self, MutationArgs, ResultVerb},
    output::sanitize,
    prompt, staged,
    wait::{self, WaitArgs},
};

/// Arguments of `mesh peers drain`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    selector: PeerSelector,
    /// With a selector: maximum number of peers drained at the same time [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    at_once: Option<u32>,
    /// Time limit, such as 20m. After it, the operation fails and reports what is left. Peers that are not drained
    /// return to their previous status: cordon them first if they must not become active again
    #[arg(long, value_name = "DURATION", value_parser = crate::values::duration)]
    deadline: Option<Duration>,
    /// Do not wait for work that cannot be moved, and allow draining a cluster's last active peers (scope mesh.admin,
    /// needs --confirm)
    #[arg(long)]
    force: bool,
    /// With --force: repeat the peer's id or the selector
    #[arg(long, value_name = "ID|SELECTOR", default_value = "", hide_default_value = true)]
    confirm: String,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    mutation: MutationArgs,
}

/// Options of a drain.
pub struct DrainOptions {
    pub at_once: u32,
    pub deadline: Option<prost_types::Duration>,
    pub force: bool,
    pub confirm: String,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let options = DrainOptions {
        at_once: args.at_once.unwrap_or(1),
        deadline: args.deadline.map(crate::values::proto_duration),
        force: args.force,
        confirm: args.confirm,
    };
    match args.selector.selection() {
        Selection::One(_) if args.at_once.is_some() => Err(Failure::usage(
            "--at-once cannot be combined with a peer id",
            "omit it, or select several peers with -l",
        )),
        Selection::One(id) => drain_one(app, &client, &id, options, args.wait, &args.mutation).await,
        Selection::Several(selector) => {
            drain_many::run(app, &client, &selector, options, args.wait, &args.mutation).await
        }
    }
}

async fn drain_one(
    app: &mut App<'_>,
    client: &Client,
    id: &str,
    options: DrainOptions,
    mut wait: WaitArgs,
    args: &MutationArgs,
) -> Result<(), Failure> {
    let question = format!("Drain peer {}? Its shards move to other peers.", sanitize(id));
    // `--force` needs `--confirm`, which the mesh checks, so no prompt is needed.
    let confirmed = args.yes || args.dry_run || options.force;
    let lookup = client.get_peer(GetPeerRequest { id: id.to_owned() });
    prompt::require_record(app, confirmed, lookup).await?;
    prompt::confirm(app, confirmed, &question).await?;
    let mut request = DrainPeerRequest {
        id: id.to_owned(),
        deadline: options.deadline,
        force: options.force,
        confirm: options.confirm,
        ..DrainPeerRequest::default()
    };
    args.copy_into(&mut request);
    if !wait.wait || args.dry_run {
        let call = || client.drain_peer(request.clone());
        let response = mutation::run_on_peer(app, client, id, args, ResultVerb::Changed("draining"), call).await?;
        let operation = response.message.operation;
        if !operation.is_empty() && !args.dry_run {
            app.eprint_if_terminal(&format!(
                "follow it with `mesh operations watch {}`",
                sanitize(&operation)
            ));
        }
        return Ok(());
    }
    let operation = match client.drain_peer(request).await {
        Ok(response) if response.message.status() == Status::Drained => String::new(),
        Ok(response) => response.message.operation,
        Err(error) => match staged::until_approved(app, client, &mut wait, error).await? {
            // The request may have changed the terms of a drain that was already running.
            begun if begun.is_empty() => {
                client
                    .get_peer(GetPeerRequest { id: id.to_owned() })
                    .await?
                    .message
                    .operation
            }
            begun => begun,
        },
    };
    if !operation.is_empty() {
        app.eprint_if_terminal(&sanitize(&format!("{id} is draining, operation {operation}")));
        let ended = wait::until_ended(app, client, &operation, wait.timeout, |_, _| Ok(())).await?;
        wait::require_success(&ended)?;
    }
    mutation::show_current_peer(app, client, id).await
}
