//! The flags that describe a whole namespace. They are also its keys in the files of `mesh apply`.

use std::time::Duration;

use proto::v1::{
    CreateNamespaceRequest,
    namespace::{Elastic, Ownership, Policy, RebalancePolicy, Strategy},
};

use super::{PolicyArgs, rebalance::RebalanceArgs, requests::RequestArgs};
use crate::values;

/// A namespace without its id.
#[derive(Debug, clap::Args)]
pub struct SpecArgs {
    /// A fixed number of shards, 1 to 65536. This cannot be changed later [default: an elastic namespace, whose shards
    /// split and merge with their load; it needs --service]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=65_536))]
    shards: Option<u32>,
    /// Only processes that join this service get its shards. This cannot be changed later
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
    /// The time for which its owners serve without reaching the control plane, 1s to 60s. A lost machine's shards wait as
    /// long. It needs --service [default: the setting presence.lease]
    #[arg(long, value_name = "DURATION|default", value_parser = super::lease::parse)]
    lease: Option<Duration>,
    /// Number of replicas per shard in addition to the owner, 0 to 6
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=6))]
    replicas: u32,
    /// Placement strategy: ring, rendezvous or locality [default: rendezvous]
    #[arg(long, value_name = "NAME", value_parser = super::strategy)]
    strategy: Option<Strategy>,
    /// With --strategy locality: the preferred region for owners
    #[arg(long, value_name = "REGION", default_value = "", hide_default_value = true)]
    region: String,
    /// Only peers whose labels match get its shards: zone=a,tier!=test,gpu,!legacy,region in (eu,us),team="web,db"
    #[arg(
        short = 'l',
        long,
        value_name = "SELECTOR",
        default_value = "",
        hide_default_value = true
    )]
    selector: String,
    #[command(flatten)]
    pub(super) requests: RequestArgs,
    #[command(flatten)]
    policy: PolicyArgs,
    #[command(flatten)]
    rules: RebalanceArgs,
}

impl SpecArgs {
    /// Returns the request that creates this namespace, without its request rules.
    pub fn request(&self, id: &str) -> CreateNamespaceRequest {
        CreateNamespaceRequest {
            id: id.to_owned(),
            strategy: self.strategy.unwrap_or_default().into(),
            region: self.region.clone(),
            selector: self.selector.clone(),
            shards: self.shards.unwrap_or_default(),
            elastic: self.shards.is_none().then(|| Elastic {
                cut_bits: self.cut_bits.unwrap_or_default(),
                readers_max: self.readers_max.unwrap_or_default(),
            }),
            replicas: self.replicas,
            service: self.service.clone().unwrap_or_default(),
            ownership: self.ownership.unwrap_or_default().into(),
            lease: self.lease.filter(|lease| !lease.is_zero()).map(values::proto_duration),
            policy: self.policy.apply_to(Policy::default()),
            rebalance: self.rules.apply_to(RebalancePolicy::default()),
            ..CreateNamespaceRequest::default()
        }
    }
}

fn ownership(text: &str) -> Result<Ownership, String> {
    match text.to_ascii_lowercase().as_str() {
        "exclusive" => Ok(Ownership::Exclusive),
        "affinity" => Ok(Ownership::Affinity),
        _ => Err("write exclusive or affinity".to_owned()),
    }
}
