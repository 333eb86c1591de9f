//! `mesh peers drain -l SELECTOR`: drains several peers in one operation.

use api_client::Client;
use proto::v1::{DrainPeersRequest, Operation};

use super::drain::DrainOptions;
use crate::{
    app::App,
    failure::Failure,
    listing,
    mutation::{self, MutationArgs},
    output::{Format, sanitize},
    preview, prompt, staged,
    wait::{self, WaitArgs},
};

/// Maximum number of names per line of the prompt.
const NAMES_PER_LINE: usize = 8;

pub async fn run(
    app: &mut App<'_>,
    client: &Client,
    selector: &str,
    options: DrainOptions,
    mut wait: WaitArgs,
    args: &MutationArgs,
) -> Result<(), Failure> {
    let mut request = DrainPeersRequest {
        selector: selector.to_owned(),
        at_once: options.at_once,
        deadline: options.deadline,
        force: options.force,
        confirm: options.confirm,
        ..DrainPeersRequest::default()
    };
    args.copy_into(&mut request);
    if args.dry_run {
        return dry_run(app, client, request).await;
    }
    if !args.yes && !options.force {
        confirm_selection(app, client, &mut request).await?;
    }
    let response = client.drain_peers(request).await;
    if wait.wait {
        let id = match response {
            Ok(response) => response.message.id,
            Err(error) => staged::until_approved(app, client, &mut wait, error).await?,
        };
        let operation = wait::until_ended(app, client, &id, wait.timeout, |_, _| Ok(())).await?;
        mutation::show_operation(app, &operation, false)?;
        return wait::require_success(&operation);
    }
    let operation = response?.message;
    mutation::show_operation(app, &operation, false)?;
    app.eprint_if_terminal(&format!(
        "follow it with `mesh operations watch {}`",
        sanitize(&operation.id)
    ));
    Ok(())
}

/// Prompts with the peers that currently match. The mesh rejects the request if that set has changed since.
async fn confirm_selection(app: &mut App<'_>, client: &Client, request: &mut DrainPeersRequest) -> Result<(), Failure> {
    let (selector, at_once) = (sanitize(&request.selector).into_owned(), request.at_once);
    if !app.streams.can_prompt {
        let question = format!("Drain all peers that {selector} selects, at most {at_once} at a time?");
        return prompt::confirm(app, false, &question).await;
    }
    let dry_run_request = DrainPeersRequest {
        dry_run: true,
        idempotency_key: String::new(),
        ..request.clone()
    };
    let preview = client.drain_peers(dry_run_request).await?.message;
    let peers: Vec<String> = preview.items.iter().map(|item| item.peer.clone()).collect();
    app.streams
        .eprint(&format!("{selector} selects {}:", format_peer_count(peers.len())));
    for names in peers.chunks(NAMES_PER_LINE) {
        app.streams.eprint(&format!("  {}", sanitize(&names.join(" "))));
    }
    let question = format!(
        "Drain {}, at most {at_once} at a time? Their shards move to other peers.",
        format_peer_count(peers.len())
    );
    prompt::confirm(app, false, &question).await?;
    request.expected = peers;
    Ok(())
}

fn format_peer_count(peers: usize) -> String {
    match peers {
        1 => "1 peer".to_owned(),
        more => format!("{more} peers"),
    }
}

async fn dry_run(app: &mut App<'_>, client: &Client, request: DrainPeersRequest) -> Result<(), Failure> {
    let response = client.drain_peers(request).await?;
    if preview::try_print_document(app, &response.message, &response.meta)? {
        return Ok(());
    }
    if app.format() == Format::Name {
        return listing::show_record(app, &response.message);
    }
    let Operation {
        selector,
        at_once,
        items,
        ..
    } = &response.message;
    let at = response
        .meta
        .revision
        .map_or_else(String::new, |revision| format!(" at revision {revision}"));
    app.print_line(&format!(
        "{} would be drained{at}, at most {at_once} at a time, by {} (dry run, nothing was changed):",
        format_peer_count(items.len()),
        sanitize(selector)
    ))?;
    for item in items {
        app.print_line(&format!("  peer/{}", sanitize(&item.peer)))?;
    }
    mutation::finish_dry_run(app, &response.meta)
}
