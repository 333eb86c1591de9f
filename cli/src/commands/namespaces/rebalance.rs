//! Flags for a namespace's own rebalancer rules, taken by `create` and `policy`.

use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use proto::v1::namespace::RebalancePolicy;

use crate::values;

/// The namespace's rules for the rebalancer. The mesh checks their ranges.
#[derive(Debug, Default, Clone, PartialEq, Eq, clap::Args)]
#[command(next_help_heading = "Rebalancer (if the mesh's setting moves fewer shards, that setting applies)")]
pub struct RebalanceArgs {
    /// Allow plans to move its shards; drains and repairs always can [default: on]
    #[arg(long, value_name = "SWITCH", value_parser = PossibleValuesParser::new(["on", "off"]).map(|word| word == "on"))]
    rebalance: Option<bool>,
    /// The threshold: shards move once a peer's load is this far from its fair share, 5% to 100%, or `mesh` [default: mesh]
    #[arg(long, value_name = "PERCENT", value_parser = percent)]
    trigger: Option<Override>,
    /// The target range: a peer is balanced while its load is this close to its fair share, 2% to 50%, or `mesh` [default: mesh]
    #[arg(long, value_name = "PERCENT", value_parser = percent)]
    band: Option<Override>,
    /// Maximum number of its shards that one plan moves, 1 to 5000, or `mesh` [default: mesh]
    #[arg(long, value_name = "N", value_parser = number)]
    plan_moves: Option<Override>,
    /// Approvers of a plan that moves its shards, in addition to the requester [default: none]
    #[arg(long, value_name = "RULE", value_parser = ["none", "operator", "admin", "two_admins"])]
    approvals: Option<String>,
    /// The cooldown of a shard after a move for load, 0s to 7d [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = api_client::duration::parse, allow_hyphen_values = true)]
    shard_rest: Option<Duration>,
    /// Healthy replicas that a shard needs before it moves, at most the namespace's replicas [default: 1]
    #[arg(long, value_name = "N")]
    healthy_copies_min: Option<u32>,
    /// The UTC times at which load may move its shards, such as 'Mon-Fri 22:00-06:00; Sat,Sun' [default: always]
    #[arg(long, value_name = "RANGES")]
    window: Option<String>,
}

/// The namespace's own value of a mesh setting; none if it follows the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Override(Option<u32>);

impl RebalanceArgs {
    /// Returns true if no flag is given.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns `rules` with the flags applied. Without flags it returns none, and the mesh keeps the rules.
    pub fn apply_to(&self, rules: RebalancePolicy) -> Option<RebalancePolicy> {
        let own = |flag: Option<Override>, present| flag.map_or(present, |Override(value)| value);
        (!self.is_empty()).then(|| RebalancePolicy {
            enabled: self.rebalance.or(rules.enabled),
            trigger: own(self.trigger, rules.trigger),
            band: own(self.band, rules.band),
            plan_moves: own(self.plan_moves, rules.plan_moves),
            approvals: self.approvals.clone().unwrap_or(rules.approvals),
            shard_rest: self.shard_rest.map(values::proto_duration).or(rules.shard_rest),
            healthy_copies_min: self.healthy_copies_min.or(rules.healthy_copies_min),
            window: self.window.clone().unwrap_or(rules.window),
        })
    }
}

fn number(text: &str) -> Result<Override, &'static str> {
    match (text, text.parse()) {
        ("mesh", _) => Ok(Override(None)),
        (_, Ok(number)) => Ok(Override(Some(number))),
        (_, Err(_)) => Err("write a whole number, or `mesh` to follow the mesh's setting"),
    }
}

fn percent(text: &str) -> Result<Override, &'static str> {
    number(text.strip_suffix('%').unwrap_or(text).trim_end())
        .map_err(|_| "write a whole percentage such as 20%, or `mesh` to follow the mesh's setting")
}
