//! Selects the peers that a command acts on: one by id, or all that match a selector.

use std::future::Future;

use api_client::{Answer, Client, Error};
use proto::v1::{ListPeersRequest, ListPeersResponse, Peer};
use tonic::Code;

use crate::{
    app::App,
    failure::Failure,
    listing,
    mutation::{self, MutationArgs, ResultVerb},
    output::{Format, json, sanitize},
};

/// Maximum number of peers per command: one page of the list.
const PEERS_MAX: u32 = 1_000;

/// A peer id or a selector.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub struct PeerSelector {
    /// The peer's id
    id: Option<String>,
    /// All peers whose labels match: zone=a,tier!=test,gpu,!legacy,region in (eu,us),team="web,db". Matches labels
    /// only: `zone=a` does not match a peer's zone field
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    selector: Option<String>,
}

/// The peers that the user selected.
pub enum Selection {
    One(String),
    Several(String),
}

impl PeerSelector {
    /// Returns the selection. The parser guarantees either an id or a selector.
    pub fn selection(self) -> Selection {
        match (self.id, self.selector) {
            (Some(id), _) => Selection::One(id),
            (None, selector) => Selection::Several(selector.unwrap_or_default()),
        }
    }
}

/// Runs `call` for each selected peer in turn, and continues after a rejection. The peers are selected at one revision.
/// Returns the requests that wait for approval.
pub async fn apply_to_each<F>(
    app: &mut App<'_>,
    client: &Client,
    selector: &str,
    args: &MutationArgs,
    done: &str,
    call: impl Fn(String) -> F,
) -> Result<Vec<Error>, Failure>
where
    F: Future<Output = api_client::Result<Answer<Peer>>>,
{
    if !args.if_match.is_empty() || !args.idempotency_key.is_empty() || args.if_revision.is_some() {
        return Err(Failure::usage(
            "--if-match, --if-revision and --idempotency-key cannot be combined with a selector",
            "omit them, or name one peer",
        ));
    }
    let peers = select_peers(client, selector).await?;
    let mut responses: Vec<Answer<Peer>> = Vec::new();
    let mut refused: Option<(String, Error)> = None;
    let (mut failures, mut pending) = (0_usize, Vec::new());
    for peer in &peers {
        match call(peer.id.clone()).await {
            Ok(response) if app.format() == Format::Table => {
                if args.dry_run {
                    app.print_line(&format!("peer/{} would be {done} (dry run)", sanitize(&peer.id)))?;
                } else {
                    mutation::show(app, &response, ResultVerb::Changed(done))?;
                }
            }
            Ok(response) => responses.push(response),
            // Waiting for approval is not a failure.
            Err(error) if error.approval().is_some() => {
                app.streams
                    .eprint(&format!("peer/{}: {}", sanitize(&peer.id), sanitize(error.detail())));
                pending.push(error);
            }
            Err(error) => {
                failures += 1;
                app.streams.eprint(&format!(
                    "peer/{}: {} ({})",
                    sanitize(&peer.id),
                    sanitize(error.detail()),
                    sanitize(error.code())
                ));
                refused.get_or_insert((peer.id.clone(), error));
            }
        }
    }
    show(app, responses)?;
    match refused {
        None => Ok(pending),
        Some((id, error)) => {
            let detail = format!(
                "{failures} of {} peers were not {done}; the first is {id}: {}",
                peers.len(),
                error.detail()
            );
            Err(Error::local(error.code(), error.status(), detail, error.hint()).into())
        }
    }
}

/// Returns the peers that match a selector at one revision.
async fn select_peers(client: &Client, selector: &str) -> Result<Vec<Peer>, Failure> {
    if selector.trim().is_empty() {
        return Err(Failure::usage(
            "an empty selector would select every peer of the mesh",
            "name them by their labels, such as -l zone=a",
        ));
    }
    let request = ListPeersRequest {
        limit: PEERS_MAX,
        selector: selector.to_owned(),
        ..ListPeersRequest::default()
    };
    let page = client.list_peers(request).await?.message;
    if !page.next_cursor.is_empty() {
        let detail = format!("`{selector}` selects more than {PEERS_MAX} peers");
        return Err(Error::local("selection_too_large", Code::FailedPrecondition, detail, "select fewer").into());
    }
    if page.items.is_empty() {
        let detail = format!("`{selector}` selects no peer");
        let hint = "`mesh peers list -l SELECTOR` shows the matching peers; selectors match labels only";
        return Err(Error::local("nothing_selected", Code::FailedPrecondition, detail, hint).into());
    }
    Ok(page.items)
}

/// Prints the changed peers as a list.
fn show(app: &mut App<'_>, responses: Vec<Answer<Peer>>) -> Result<(), Failure> {
    let revision = responses.iter().filter_map(|response| response.meta.revision).max();
    let epoch = responses.iter().filter_map(|response| response.meta.epoch).max();
    let list = ListPeersResponse {
        items: responses.into_iter().map(|response| response.message).collect(),
        revision: revision.unwrap_or_default(),
        epoch: epoch.unwrap_or_default(),
        ..ListPeersResponse::default()
    };
    match app.format() {
        Format::Table => Ok(()),
        Format::Json => Ok(app.print(&json::pretty(&list)?)?),
        Format::Yaml => Ok(app.print(&json::yaml(&list)?)?),
        Format::Wide | Format::Jsonl | Format::Name => listing::write(app, &list.items),
    }
}
