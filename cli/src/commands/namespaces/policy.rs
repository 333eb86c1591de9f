//! `mesh namespaces policy`

use std::time::Duration;

use proto::v1::{GetNamespaceRequest, Namespace, SetNamespacePolicyRequest, namespace::Policy};

use super::{PolicyArgs, lease, rebalance::RebalanceArgs, requests::RequestArgs};
use crate::{
    app::App,
    failure::Failure,
    mutation::{self, MutationArgs, ResultVerb},
    values,
};

/// Arguments of `mesh namespaces policy`. Omitted values stay unchanged.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The namespace's id
    #[arg(value_parser = values::id)]
    id: String,
    /// The time for which its owners serve without reaching the control plane, 1s to 60s, or `default` for the setting
    /// presence.lease. Running peers get it without a restart
    #[arg(long, value_name = "DURATION|default", value_parser = lease::parse)]
    lease: Option<Duration>,
    /// In an elastic namespace: the most peers that serve a hot shard's reads besides its owner, 0 to 16
    #[arg(long, value_name = "N", value_parser = super::readers_max())]
    readers_max: Option<u32>,
    /// Confirm key rules although live peers have not reported theirs: the namespace's id
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    confirm: String,
    #[command(flatten)]
    pub(super) requests: RequestArgs,
    #[command(flatten)]
    policy: PolicyArgs,
    #[command(flatten)]
    rules: RebalanceArgs,
    #[command(flatten)]
    mutation: MutationArgs,
}

pub async fn run(app: &mut App<'_>, mut args: Args) -> Result<(), Failure> {
    let has_rules = !args.rules.is_empty() || !args.requests.is_empty();
    let has_value = args.readers_max.is_some() || args.lease.is_some();
    if args.policy.apply_to(Policy::default()).is_none() && !has_rules && !has_value {
        return Err(Failure::usage(
            "cannot change the policy: no value is given",
            "give --hand-off, --moves-max, --rebalance, --key or another flag of --help; `mesh namespaces get` shows the present values",
        ));
    }
    let client = app.client()?;
    let get = || GetNamespaceRequest { id: args.id.clone() };

    let mut current = Namespace::default();
    if !args.policy.is_complete() || has_rules {
        // The mesh replaces the whole policy. Fill in the current values, and use the ETag to detect a concurrent
        // change.
        current = client.get_namespace(get()).await?.message;
        if args.mutation.if_match.is_empty() {
            args.mutation.if_match = current.etag;
        }
    }

    let mut request = SetNamespacePolicyRequest {
        id: args.id.clone(),
        policy: args.policy.apply_to(current.policy.unwrap_or_default()),
        rebalance: args.rules.apply_to(current.rebalance.unwrap_or_default()),
        requests: args.requests.apply_to(current.requests.unwrap_or_default())?,
        readers_max: args.readers_max,
        lease: args.lease.map(values::proto_duration),
        confirm: args.confirm,
        ..SetNamespacePolicyRequest::default()
    };
    args.mutation.copy_into(&mut request);
    let read_current = || client.get_namespace(get());
    let call = || client.set_namespace_policy(request.clone());
    mutation::run(app, &args.mutation, ResultVerb::Changed("changed"), read_current, call).await?;
    Ok(())
}
