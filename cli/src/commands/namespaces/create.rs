//! `mesh namespaces create`

use api_client::Client;
use proto::v1::{CreateNamespaceRequest, GetNamespaceRequest, ListPeersRequest, RequestRules, peer::Status};

use super::spec::SpecArgs;
use crate::{
    app::App,
    failure::Failure,
    mutation::{self, MutationArgs, ResultVerb},
    output::shell_quote,
    values,
    wait::WaitArgs,
};

/// The namespace to create.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The namespace's id: [a-z0-9]([a-z0-9._-]{0,62}[a-z0-9])?
    #[arg(value_parser = values::id)]
    id: String,
    /// Confirm key rules although live peers have not reported theirs: the namespace's id
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    confirm: String,
    #[command(flatten)]
    pub(super) spec: SpecArgs,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    mutation: MutationArgs,
}

pub async fn run(app: &mut App<'_>, mut args: Args) -> Result<(), Failure> {
    let mut request = args.spec.request(&args.id);
    request.requests = args.spec.requests.apply_to(RequestRules::default())?;
    request.confirm.clone_from(&args.confirm);
    if request.shards == 0 && request.service.is_empty() {
        return Err(Failure::usage(
            format!("cannot create namespace {}: it needs --service or --shards", args.id),
            "give --service NAME for shards that split and merge with their load, or --shards N for a fixed number",
        ));
    }
    let client = app.client()?;
    args.mutation.copy_into(&mut request);
    if args.wait.wait && !args.mutation.dry_run {
        let response = client.create_namespace(request.clone()).await;
        let created = super::once_approved(app, &client, &args.id, &mut args.wait, response).await?;
        super::wait_and_show(app, &client, &created, &args.wait).await?;
        explain_owners(app, &client, &request).await;
        return Ok(());
    }
    let read_current = || client.get_namespace(GetNamespaceRequest { id: args.id.clone() });
    let call = || client.create_namespace(request.clone());
    let response = mutation::run(app, &args.mutation, ResultVerb::Changed("created"), read_current, call).await?;
    super::print_watch_hint(app, &response);
    explain_owners(app, &client, &request).await;
    Ok(())
}

/// Explains how a service's shards get owners, or warns if no peer can own them. A failed lookup prints nothing.
async fn explain_owners(app: &mut App<'_>, client: &Client, created: &CreateNamespaceRequest) {
    if app.format().is_json() {
        return;
    }
    let (service, selector) = (&created.service, created.selector.as_str());
    if !service.is_empty() {
        app.eprint_if_terminal(&format!(
            "its shards get owners as processes join; `meshkit-node certs token --service {service}` issues their credential"
        ));
        return;
    }
    let request = ListPeersRequest {
        limit: 1,
        status: Status::Active.into(),
        selector: selector.to_owned(),
        ..ListPeersRequest::default()
    };
    let Ok(response) = client.list_peers(request).await else {
        return;
    };
    // An empty page is not necessarily the last.
    if response.message.items.is_empty() && response.message.next_cursor.is_empty() {
        let (qualifier, see) = match selector {
            "" => (String::new(), "`mesh peers list`".to_owned()),
            selector => (
                format!(" that `{selector}` selects"),
                format!("`mesh peers list -l {}`", shell_quote(selector)),
            ),
        };
        app.eprint_unless_json(&format!(
            "warning: there is no active peer{qualifier}: its shards have no owner until there is one ({see})"
        ));
    }
}
