//! `mesh peers undrain`

use api_client::Client;
use proto::v1::{
    GetPeerRequest, ListNamespacesRequest, ListShardsRequest, Peer, UndrainPeerRequest, namespace::Phase, peer::Status,
};

use super::selection::{self, PeerSelector, Selection};
use crate::{
    app::App,
    failure::Failure,
    mutation::{self, MutationArgs, ResultVerb},
    staged,
    wait::{self, WaitArgs},
};

/// Arguments of `mesh peers undrain`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    selector: PeerSelector,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    mutation: MutationArgs,
}

pub async fn run(app: &mut App<'_>, mut args: Args) -> Result<(), Failure> {
    let client = app.client()?;
    let mut request = UndrainPeerRequest::default();
    args.mutation.copy_into(&mut request);
    let call = |id| client.undrain_peer(UndrainPeerRequest { id, ..request.clone() });
    let id = match args.selector.selection() {
        // Each undrain is complete when its response arrives, unless it waits for approval.
        Selection::Several(selector) => {
            let pending = selection::apply_to_each(app, &client, &selector, &args.mutation, "undrained", call).await?;
            for error in if args.wait.wait { pending } else { Vec::new() } {
                staged::until_approved(app, &client, &mut args.wait, error).await?;
            }
            if !args.mutation.dry_run && !app.format().is_json() {
                explain_refill(app, &client, "shards stay with the peers that took them").await;
            }
            return Ok(());
        }
        Selection::One(id) => id,
    };
    if !args.wait.wait || args.mutation.dry_run {
        let response = mutation::run_on_peer(
            app,
            &client,
            &id,
            &args.mutation,
            ResultVerb::Changed("undrained"),
            || call(id.clone()),
        )
        .await?;
        if !args.mutation.dry_run {
            explain_if_empty(app, &client, &response.message).await;
        }
        return Ok(());
    }
    let peer = match call(id.clone()).await {
        Ok(response) => response.message,
        Err(error) => {
            staged::until_approved(app, &client, &mut args.wait, error).await?;
            client.get_peer(GetPeerRequest { id: id.clone() }).await?.message
        }
    };
    if !peer.operation.is_empty() {
        wait::until_ended(app, &client, &peer.operation, args.wait.timeout, |_, _| Ok(())).await?;
    }
    mutation::show_current_peer(app, &client, &id).await?;
    explain_if_empty(app, &client, &peer).await;
    Ok(())
}

/// Explains how an active peer that owns nothing gets shards again. Prints nothing if the mesh does not respond.
async fn explain_if_empty(app: &mut App<'_>, client: &Client, peer: &Peer) {
    if app.format().is_json() || peer.status() != Status::Active {
        return;
    }
    let request = ListShardsRequest {
        limit: 1,
        owner: peer.id.clone(),
        ..ListShardsRequest::default()
    };
    let Ok(owned) = client.list_shards(request).await else {
        return;
    };
    // An empty page is not necessarily the last.
    if owned.message.items.is_empty() && owned.message.next_cursor.is_empty() {
        explain_refill(app, client, &format!("{} owns no shard", peer.id)).await;
    }
}

/// Explains how undrained peers get shards again, if the mesh has any.
async fn explain_refill(app: &mut App<'_>, client: &Client, situation: &str) {
    let request = ListNamespacesRequest {
        limit: 1,
        phase: Phase::Active.into(),
        ..ListNamespacesRequest::default()
    };
    let Ok(namespaces) = client.list_namespaces(request).await else {
        return;
    };
    if !namespaces.message.items.is_empty() {
        app.eprint_unless_json(&format!(
            "{situation}; peers that send heartbeats are refilled if `rebalance.newcomers` is auto (the default). \
             Otherwise run `mesh shards rebalance plan`"
        ));
    }
}
