//! Rules that keep shards from moving. Only numbers are stored, so any release may change the sentences.

use serde::{Deserialize, Serialize};
use statemachine_rules::range::format_hash;

use crate::{NamespaceId, PeerId};

/// A rule that keeps shards from moving, with its measured value and its limit.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Guardrail {
    /// The rule.
    pub rule: GuardrailRule,
    /// The peer that it applies to; none if it applies to all.
    pub peer: Option<PeerId>,
    /// The namespace that it applies to; none if it applies to all.
    pub namespace: Option<NamespaceId>,
    /// The measured value, in the rule's unit.
    pub measured: u64,
    /// The limit, in the rule's unit.
    pub limit: u64,
    /// Wall clock at which the rule stops applying, ms since 1970; none if that is unknown.
    pub retry_wall_ms: Option<u64>,
    /// The hash of the key that it applies to. Only explanations have one, so it is not stored.
    #[serde(skip)]
    pub key_hash: Option<u64>,
}

/// The unit of a rule's measured value and limit.
#[derive(Clone, Copy)]
enum Unit {
    Count,
    Percent,
    Permille,
    Millis,
    Micros,
    /// Fixed words for the measured value and the limit. The numbers are ignored.
    Words(&'static str, &'static str),
}

macro_rules! rules {
    ($($rule:ident: $name:literal, $unit:expr, $detail:literal, $hint:literal;)*) => {
        /// A rule that keeps shards from moving. The order is part of the encoding: add at the end, remove nothing.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum GuardrailRule {
            $(#[doc = $detail] $rule,)*
        }

        impl GuardrailRule {
            /// Every rule.
            pub const ALL: &[Self] = &[$(Self::$rule,)*];

            /// Returns the rule's name in the API and in metrics.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$rule => $name,)* }
            }

            const fn unit(self) -> Unit {
                use Unit::{Count, Micros, Millis, Percent, Permille, Words};
                match self { $(Self::$rule => $unit,)* }
            }

            const fn detail(self) -> &'static str {
                match self { $(Self::$rule => $detail,)* }
            }

            const fn hint(self) -> &'static str {
                match self { $(Self::$rule => $hint,)* }
            }
        }
    };
}

rules! {
    // The controller waits.
    ModeOff: "mode", Words("off", "propose or auto"),
        "automatic plans for load are turned off",
        "run `mesh shards rebalance plan`, or set `rebalance.mode` to propose or auto";
    NewcomersOff: "newcomers", Words("off", "propose or auto"),
        "peers that join or return are not filled automatically",
        "run `mesh shards rebalance plan`, or set `rebalance.newcomers` to auto";
    Trigger: "trigger", Percent,
        "{peer} is {measured} away from its share, and the trigger is {limit}",
        "run `mesh shards rebalance plan`, or lower `rebalance.trigger`";
    Hold: "hold", Millis,
        "{peer} has not been beyond the trigger for long enough: the hold time is {limit}",
        "wait, or run `mesh shards rebalance plan` to plan now";
    Rest: "rest", Millis,
        "the last plan ended recently, and the rest between plans is {limit}",
        "wait, or run `mesh shards rebalance plan` to plan now";
    IncidentRest: "incident_rest", Millis,
        "the last incident ended recently, and the rest after an incident is {limit}",
        "wait, or run `mesh shards rebalance plan` to plan now";
    Ramp: "ramp", Millis,
        "{peer} joined {measured} ago, and its share grows for {limit}",
        "wait, or shorten `rebalance.ramp`";
    NotHeard: "not_heard", Count,
        "peers without a heartbeat to this leader: {measured}",
        "check `mesh presence list`; for peers that send no heartbeats, run `mesh shards rebalance plan`";
    Approval: "approval", Count,
        "a plan is pending with {measured} of {limit} approvals",
        "find it with `mesh shards rebalance list`, then approve or reject it";
    PlanRunning: "plan_running", Count,
        "a plan is executing, and {measured} of its {limit} moves have ended",
        "follow it with `mesh shards rebalance watch`";
    Paused: "paused", Words("paused", "running"),
        "an operator paused the executing plan",
        "find it with `mesh shards rebalance list`, then resume or cancel it";
    MovesSettling: "moves_settling", Count,
        "moves of {peer} that have to end before a plan is made: {measured}",
        "wait for the moves to end";
    UnknownScorer: "unknown_scorer", Count,
        "scorers that have a weight and are not registered on the leader: {measured}",
        "reset their `rebalance.weight.*` settings, or run nodes that register them";
    WarmUp: "warm_up", Millis,
        "the leader has measured load for {measured}, and makes its first plan after {limit}",
        "wait, or run `mesh shards rebalance plan` to plan now";
    // Incidents.
    MassSilence: "mass_silence", Percent,
        "{measured} of the peers are silent, and the limit is {limit}",
        "moves go on when the peers are heard again; see `mesh presence list`";
    Suspect: "suspect_peer", Count,
        "{peer} is suspect (suspect peers that own shards: {measured})",
        "moves go on when the peer is heard again or declared dead; see `mesh presence list`";
    Unowned: "unowned_shards", Count,
        "shards without a live owner: {measured}",
        "moves go on when repair has placed them";
    RepairFirst: "repair_first", Count,
        "shards that wait for a drain or a repair, which go first: {measured}",
        "moves go on when these shards have moved";
    LatencyRise: "latency", Micros,
        "the p99 latency of {peer} rose to {measured}, and the limit is {limit}",
        "moves go on when the latency falls; otherwise cancel the plan and roll it back";
    // Concurrency.
    Moves: "moves", Count,
        "the mesh has {measured} of at most {limit} moves in flight",
        "wait for a move to end, or raise `limits.moves`";
    NamespaceMoves: "moves_max", Count,
        "{namespace} has {measured} of at most {limit} moves in flight",
        "wait for a move to end, or raise `movesMax` in the namespace's policy";
    PeerMoves: "moves_per_peer", Count,
        "{peer} has {measured} of at most {limit} moves in flight",
        "wait for a move to end, or raise `limits.moves_per_peer`";
    // A namespace keeps its shards in place.
    NamespaceDisabled: "namespace_disabled", Words("off", "on"),
        "rebalancing is turned off for {namespace}",
        "turn it on in the namespace's policy";
    NamespaceBusy: "namespace_busy", Words("busy", "active"),
        "{namespace} is being created, reshaped or deleted",
        "wait for its operation to end";
    NamespaceTrigger: "namespace_trigger", Percent,
        "{peer} is {measured} away from its share, and {namespace} tolerates {limit}",
        "lower the trigger and the band in the namespace's policy";
    Window: "window", Words("closed", "open"),
        "the maintenance window of {namespace} is closed",
        "wait for the window, or change it in the namespace's policy";
    PlanMoves: "plan_moves", Count,
        "the plan is full with {measured} of at most {limit} moves",
        "the next plan continues; for larger plans, raise `rebalance.plan_moves` and the namespace's own limit";
    MovedShare: "moved_permille_max", Permille,
        "swaps for {peer} would move {measured} of the shards of {namespace} only to make room, and the limit is {limit}",
        "raise `movedPermilleMax` in the namespace's policy";
    // A shard cannot move.
    ShardRest: "shard_rest", Millis,
        "a shard that would help {peer} moved {measured} ago, and its cooldown is {limit}",
        "wait, or shorten `shardRest` in the policy of {namespace}";
    ShardHeld: "shard_held", Count,
        "shards that would help {peer} and are paused, disabled, moving or failing: {measured}",
        "resume or enable them, or wait for their moves to end";
    HealthyCopies: "healthy_copies_min", Count,
        "a shard that would help {peer} has {measured} of the {limit} healthy copies that it needs to move",
        "restore the peers that hold its copies, or lower `healthyCopiesMin` in the policy of {namespace}";
    HotShard: "hot_shard", Percent,
        "one shard carries {measured} of the load of {peer} (limit {limit}) and fits on no other peer",
        "spread the shard's keys, or add a peer with more capacity";
    Gain: "gain", Permille,
        "the best move for {peer} gains {measured} of its share, and a move has to gain {limit}",
        "lower `rebalance.gain`; if the shards are too large for the band, widen `rebalance.band`";
    MovedOn: "moved_on", Count,
        "shards of {namespace} that changed after the plan moved them and do not return to {peer}: {measured}",
        "move them with `mesh shards move`";
    // No peer can take a shard.
    NoTarget: "no_target", Count,
        "peers that can exchange shards with {peer}: {measured}",
        "add or uncordon a peer, and check `mesh presence list` for busy or unhealthy ones";
    NoRoom: "no_room", Percent,
        "a move for {peer} would leave a peer at {measured} of its share, and the limit is {limit}",
        "add capacity, or widen `rebalance.band`";
    CountMax: "count_max", Percent,
        "a move for {peer} would give its target {measured} of its fair number of shards, and the limit is {limit}",
        "add a peer, or raise `rebalance.count_max`";
    Zone: "zone", Count,
        "every move for {peer} would put a shard's owner into the zone of one of its copies",
        "add a peer in another zone";
    Region: "region", Count,
        "every move for {peer} would take a shard out of the preferred region of {namespace}",
        "add a peer in that region";
    Selector: "selector", Count,
        "every move for {peer} would give a shard to a peer that {namespace} does not select",
        "add a peer that matches the namespace's selector, or widen the selector";
    OtherNamespace: "other_namespace", Words("left out", "included"),
        "the shards that would help {peer} are in {namespace}, and the plan is for another one",
        "make a plan for that namespace, or for the whole mesh";
    Implausible: "implausible_report", Count,
        "{peer} reports a load or capacity of {measured}, and figures above {limit} are ignored",
        "correct the figures in the peer's heartbeats";
    Busy: "busy", Words("busy", "ready"),
        "{peer} reports that it is busy, and takes no shards",
        "it takes shards again when it stops reporting BUSY";
    Fitness: "fitness", Permille,
        "errors or latency lower the fitness of {peer} to {measured}, and it needs {limit} to take shards",
        "check the peer's `errors_permille` and `latency_p99_us`";
    Avoided: "avoided", Words("avoided", "eligible"),
        "{peer} recently refused a move or let one time out, and takes no shards for now",
        "wait, and check the peer's log";
    Unavailable: "peer_unavailable", Words("unavailable", "active"),
        "{peer} is cordoned, draining, stopping, silent or gone, and takes no shards",
        "check it with `mesh peers get` and `mesh presence list`";
    Unrelieved: "unrelieved", Percent,
        "{peer} carries {measured} of its share although a plan should have left it at {limit}, so only overloaded peers give shards",
        "check that its reported load follows its shards and names the hottest, or run `mesh shards rebalance plan`";
    ScorerFailed: "scorer_failed", Words("failed", "working"),
        "a scorer panicked on the leader, so automatic plans for load are suspended",
        "see the leader's log; fix the scorer, or reset its `rebalance.weight.*` setting";
    LoadNotReported: "load_not_reported", Count,
        "shards are balanced by count, because {peer} reports no load or capacity (owners that report none: {measured})",
        "make every owner report its load and a capacity above 0; check with `mesh presence list`";
    // Elastic shards keep their ranges or their readers. These rules appear only in explanations.
    HotKey: "hot_key", Percent,
        "requests for the key with hash {hash} in {namespace} put {measured} of a share on {peer}, and they are not marked as reads",
        "mark its reads, as with `mesh agent --reads`; spread writes over several keys, or add a peer with more capacity";
    ReadersMax: "readers_max", Count,
        "the key with hash {hash} in {namespace} needs {measured} readers, and can have {limit}",
        "raise the limit with `mesh namespaces policy --readers-max`, or add peers";
    ShardsPerPeer: "shards_per_peer", Count,
        "a split would give {namespace} {measured} shards per peer, and the limit is {limit}",
        "wait for cold shards to merge; if they are on different peers, approve the plan that gathers them";
    IsolatedKeys: "isolated_keys", Count,
        "{namespace} has {measured} of at most {limit} isolated keys",
        "wait for keys that have cooled down to merge, or merge them with `mesh shards merge`";
    ShardsMax: "shards_max", Count,
        "a split in {namespace} would make {measured} shards, and the limit is {limit}",
        "raise `limits.shards`; an elastic namespace has at most 65,535 shards";
    SplitRate: "split_rate", Count,
        "{namespace} needs {measured} splits, and makes at most {limit} in 5 seconds",
        "wait for the next splits";
    // A newcomer's first fill waits. These rules appear only in explanations.
    CrashLoop: "crash_loop", Millis,
        "earlier processes of {peer} kept dying, so it is filled once it has run for {limit}",
        "wait, and read the log of the process that crashed";
    Deploy: "deploy", Millis,
        "a peer of its service has just stopped, so {peer} waits up to {limit} for the shards of the next one",
        "wait, or shorten `rebalance.ramp`";
}

impl Guardrail {
    /// Builds a guardrail that applies to all peers and namespaces.
    #[must_use]
    pub const fn new(rule: GuardrailRule, measured: u64, limit: u64) -> Self {
        Self {
            rule,
            peer: None,
            namespace: None,
            measured,
            limit,
            retry_wall_ms: None,
            key_hash: None,
        }
    }

    /// Sets the peer.
    #[must_use]
    pub fn for_peer(mut self, peer: &PeerId) -> Self {
        self.peer = Some(peer.clone());
        self
    }

    /// Sets the namespace.
    #[must_use]
    pub fn in_namespace(mut self, namespace: &NamespaceId) -> Self {
        self.namespace = Some(namespace.clone());
        self
    }

    /// Sets the wall clock at which the rule stops applying.
    #[must_use]
    pub fn until(mut self, wall_ms: u64) -> Self {
        self.retry_wall_ms = Some(wall_ms);
        self
    }

    /// Returns true if both have the same rule, peer and namespace. The numbers may differ.
    #[must_use]
    pub fn is_same_hit(&self, other: &Self) -> bool {
        (self.rule, &self.peer, &self.namespace) == (other.rule, &other.peer, &other.namespace)
    }

    /// Returns the measured value and the limit with their unit, such as `95%` and `90%`.
    #[must_use]
    pub fn measure(&self) -> (String, String) {
        let show: fn(u64) -> String = match self.rule.unit() {
            Unit::Count => |count| count.to_string(),
            Unit::Percent => |percent| format!("{percent}%"),
            Unit::Permille => |permille| format!("{}%", tenths(permille)),
            Unit::Millis => duration_text,
            Unit::Micros => |micros| match micros {
                ..1_000 => format!("{micros}us"),
                1_000.. => format!("{}ms", tenths(micros / 100)),
            },
            Unit::Words(measured, limit) => return (measured.to_owned(), limit.to_owned()),
        };
        (show(self.measured), show(self.limit))
    }

    /// Returns the cause, in one sentence.
    #[must_use]
    pub fn detail(&self) -> String {
        self.fill(self.rule.detail())
    }

    /// Returns the condition or command that lets shards move again.
    #[must_use]
    pub fn hint(&self) -> String {
        self.fill(self.rule.hint())
    }

    fn fill(&self, template: &str) -> String {
        let (measured, limit) = self.measure();
        let namespace = self.namespace.as_ref().map(|id| format!("namespace {id}"));
        template
            .replace("{peer}", self.peer.as_ref().map_or("a peer", PeerId::as_str))
            .replace("{namespace}", namespace.as_deref().unwrap_or("the namespace"))
            .replace("{hash}", &format_hash(self.key_hash.unwrap_or_default()))
            .replace("{measured}", &measured)
            .replace("{limit}", &limit)
    }
}

fn tenths(value: u64) -> String {
    match (value / 10, value % 10) {
        (whole, 0) => whole.to_string(),
        (whole, tenth) => format!("{whole}.{tenth}"),
    }
}

/// Formats a duration in whole seconds, such as `1h30m` or `45s`.
#[must_use]
pub fn duration_text(ms: u64) -> String {
    let seconds = ms / 1_000;
    if seconds == 0 {
        return "0s".to_owned();
    }
    let parts = [
        (seconds / 86_400, "d"),
        (seconds / 3_600 % 24, "h"),
        (seconds / 60 % 60, "m"),
        (seconds % 60, "s"),
    ];
    let parts = parts.into_iter().filter(|(count, _)| *count > 0);
    parts.map(|(count, unit)| count.to_string() + unit).collect()
}
