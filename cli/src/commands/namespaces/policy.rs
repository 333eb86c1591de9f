//! `mesh namespaces policy`

use proto::v1::{GetNamespaceRequest, SetNamespacePolicyRequest, namespace::Policy};

use super::{PolicyArgs, rebalance::RebalanceArgs};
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
    /// In an elastic namespace: the most peers that serve a hot shard's reads besides its owner, 0 to 16
    #[arg(long, value_name = "N", value_parser = super::readers_max())]
    readers_max: Option<u32>,
    #[command(flatten)]
    policy: PolicyArgs,
    #[command(flatten)]
    rules: RebalanceArgs,
    #[command(flatten)]
    mutation: MutationArgs,
}

pub async fn run(app: &mut App<'_>, mut args: Args) -> Result<(), Failure> {
    if args.policy.apply_to(Policy::default()).is_none() && args.rules.is_empty() && args.readers_max.is_none() {
        return Err(Failure::usage(
            "cannot change the policy: no value is given",
            "give --hand-off, --moves-max, --rebalance or another flag of --help; `mesh namespaces get` shows the present values",
        ));
    }
    let client = app.client()?;
    let get = || GetNamespaceRequest { id: args.id.clone() };
    let (mut policy, mut rebalance) = (Policy::default(), None);
    if !args.policy.is_complete() || !args.rules.is_empty() {
        // The mesh replaces the whole policy. Fill in the current values, and use the ETag to detect a concurrent
        // change.
        let namespace = client.get_namespace(get()).await?.message;
        args.rules.require_support(&namespace)?;
        rebalance = args.rules.apply_to(namespace.rebalance.unwrap_or_default());
        policy = namespace.policy.unwrap_or_default();
        if args.mutation.if_match.is_empty() {
            args.mutation.if_match = namespace.etag;
        }
    }
    let mut request = SetNamespacePolicyRequest {
        id: args.id.clone(),
        policy: args.policy.apply_to(policy),
        rebalance,
        readers_max: args.readers_max,
        ..SetNamespacePolicyRequest::default()
    };
    args.mutation.copy_into(&mut request);
    let read_current = || client.get_namespace(get());
    let call = || client.set_namespace_policy(request.clone());
    mutation::run(app, &args.mutation, ResultVerb::Changed("changed"), read_current, call).await?;
    Ok(())
}
