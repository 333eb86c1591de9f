//! `mesh namespaces create`

use api_client::Client;
use proto::v1::{
    CreateNamespaceRequest, GetNamespaceRequest, ListPeersRequest, Namespace,
    namespace::{Elastic, Ownership, Policy, RebalancePolicy, Strategy},
    peer::Status,
};

use super::{PolicyArgs, rebalance::RebalanceArgs};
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
    /// A fixed number of shards, 1 to 65536. This cannot be changed later [default: an elastic namespace, whose shards
    /// split and merge with their load; it needs --service]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=65_536))]
    shards: Option<u32>,
    /// Only processes that join this service hold its shards. This cannot be changed later
    #[arg(long, value_name = "NAME", value_parser = values::id)]
    service: Option<String>,
    /// In an elastic namespace: the most peers that serve a hot shard's reads besides its owner, 0 to 16 [default: 0]
    #[arg(long, value_name = "N", conflicts_with = "shards", value_parser = super::readers_max())]
    readers_max: Option<u32>,
    /// In an elastic namespace: cut shards only within this many top bits of a key's hash, 4 to 64. This cannot be
    /// changed later [default: 64]
    #[arg(long, value_name = "N", conflicts_with = "shards", value_parser = clap::value_parser!(u32).range(4..=64))]
    cut_bits: Option<u32>,
    /// With exclusive, an owner stops when its lease expires. With affinity, owners keep serving without the control
    /// plane, so a shard may have two for a while. This cannot be changed later [default: exclusive]
    #[arg(long, value_name = "POLICY", value_parser = ownership)]
    ownership: Option<Ownership>,
    /// Number of replicas per shard in addition to the owner, 0 to 6
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=6))]
    replicas: u32,
    /// Placement strategy: ring, rendezvous or locality [default: rendezvous]
    #[arg(long, value_name = "NAME", value_parser = super::strategy)]
    strategy: Option<Strategy>,
    /// With --strategy locality: the preferred region for owners
    #[arg(long, value_name = "REGION", default_value = "", hide_default_value = true)]
    region: String,
    /// Only peers whose labels match hold its shards: zone=a,tier!=test,gpu,!legacy,region in (eu,us),team="web,db"
    #[arg(
        short = 'l',
        long,
        value_name = "SELECTOR",
        default_value = "",
        hide_default_value = true
    )]
    selector: String,
    #[command(flatten)]
    policy: PolicyArgs,
    #[command(flatten)]
    rules: RebalanceArgs,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    mutation: MutationArgs,
}

pub async fn run(app: &mut App<'_>, args: Args) -> Result<(), Failure> {
    if args.shards.is_none() && args.service.is_none() {
        return Err(Failure::usage(
            format!("cannot create namespace {}: it needs --service or --shards", args.id),
            "give --service NAME for shards that split and merge with their load, or --shards N for a fixed number",
        ));
    }
    let client = app.client()?;
    let mut request = CreateNamespaceRequest {
        id: args.id.clone(),
        strategy: args.strategy.unwrap_or_default().into(),
        region: args.region,
        selector: args.selector,
        shards: args.shards.unwrap_or_default(),
        elastic: args.shards.is_none().then(|| Elastic {
            cut_bits: args.cut_bits.unwrap_or_default(),
            readers_max: args.readers_max.unwrap_or_default(),
        }),
        replicas: args.replicas,
        service: args.service.unwrap_or_default(),
        ownership: args.ownership.unwrap_or_default().into(),
        policy: args.policy.apply_to(Policy::default()),
        rebalance: args.rules.apply_to(RebalancePolicy::default()),
        ..CreateNamespaceRequest::default()
    };
    args.mutation.copy_into(&mut request);
    if args.wait.wait && !args.mutation.dry_run {
        let created = client.create_namespace(request.clone()).await?.message;
        require_support(&request, &created)?;
        super::wait_and_show(app, &client, &created, &args.wait).await?;
        explain_owners(app, &client, &request).await;
        return args.rules.require_support(&created);
    }
    let read_current = || client.get_namespace(GetNamespaceRequest { id: args.id.clone() });
    let call = || client.create_namespace(request.clone());
    let response = mutation::run(app, &args.mutation, ResultVerb::Changed("created"), read_current, call).await?;
    require_support(&request, &response.message)?;
    super::print_watch_hint(app, &response);
    explain_owners(app, &client, &request).await;
    args.rules.require_support(&response.message)
}

fn ownership(text: &str) -> Result<Ownership, String> {
    match text.to_ascii_lowercase().as_str() {
        "exclusive" => Ok(Ownership::Exclusive),
        "affinity" => Ok(Ownership::Affinity),
        _ => Err("write exclusive or affinity".to_owned()),
    }
}

/// Fails if a node of an older release ignored the service or the ownership policy.
fn require_support(request: &CreateNamespaceRequest, created: &Namespace) -> Result<(), Failure> {
    let lost_service = !request.service.is_empty() && created.service.is_empty();
    let lost_affinity = request.ownership() == Ownership::Affinity && created.ownership() != Ownership::Affinity;
    if !lost_service && !lost_affinity {
        return Ok(());
    }
    Err(Failure::usage(
        format!(
            "cannot apply --service or --ownership to namespace {}: the node's release ignores them",
            request.id
        ),
        "delete the namespace if it was created, finish the upgrade (see `mesh upgrade status`), and create it again",
    ))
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
