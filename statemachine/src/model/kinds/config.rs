//! The mesh's settings. Operators change them at runtime, and they are replicated so that all nodes agree.
//!
//! Every setting is one row of [`DEFINITIONS`], with name, range, default and description. Only non-default values are
//! stored, so a setting added later immediately has its default. They are stored by name, so a released name stays.
//! Stored settings that this release does not know are kept ([`Settings::unknown`]).

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{Approvers, Meta, RebalanceMode, TicketRule, weighted_scorer};
use crate::Revision;

/// The unit of a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// A count.
    Count,
    /// Milliseconds.
    Milliseconds,
    /// Percent.
    Percent,
    /// An [`Approvers`] rule, as an index into [`Unit::choices`].
    Approvers,
    /// Thousandths.
    Permille,
    /// A [`RebalanceMode`], as an index into [`Unit::choices`].
    Mode,
}

impl Unit {
    /// Returns the lowercase name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Count => "count",
            Self::Milliseconds => "ms",
            Self::Percent => "percent",
            Self::Permille => "permille",
            Self::Approvers | Self::Mode => "choice",
        }
    }

    /// Returns the names of the values, by index. Empty for numeric settings.
    #[must_use]
    pub const fn choices(self) -> &'static [&'static str] {
        match self {
            Self::Count | Self::Milliseconds | Self::Percent | Self::Permille => &[],
            Self::Mode => &RebalanceMode::WORDS,
            Self::Approvers => &Approvers::WORDS,
        }
    }
}

/// The definition of a setting.
#[derive(Debug, PartialEq, Eq)]
pub struct Definition {
    /// `limits.peers`
    pub name: &'static str,
    /// Its unit.
    pub unit: Unit,
    /// Its default value.
    pub default: u64,
    /// Its minimum value.
    pub min: u64,
    /// Its maximum value.
    pub max: u64,
    /// A one-line description.
    pub doc: &'static str,
    /// The feature level that introduced it. Below that level, the setting does not exist.
    pub level: u32,
}

macro_rules! settings {
    ($(level $level:literal {
        $($field:ident: $name:literal, $unit:ident, $default:literal in $min:literal..=$max:literal, $doc:literal;)*
    })*) => {
        /// The settings in force.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub struct Settings {
            $($(#[doc = $doc] pub $field: u64,)*)*
            /// Settings that another release stored and this one does not know. They affect only
            /// [`Settings::approvers`].
            pub unknown: Overrides,
            /// The weights of third-party scorers, by the full name of their setting.
            pub extra_weights: Overrides,
        }

        impl Default for Settings {
            fn default() -> Self {
                Self { $($($field: $default,)*)* unknown: Overrides::new(), extra_weights: Overrides::new() }
            }
        }

        /// Every setting, by name.
        pub const DEFINITIONS: &[Definition] = &[
            $($(Definition {
                name: $name,
                unit: Unit::$unit,
                default: $default,
                min: $min,
                max: $max,
                doc: $doc,
                level: $level,
            },)*)*
        ];

        impl Settings {
            /// Returns the non-default values.
            #[must_use]
            pub fn overrides(&self) -> Overrides {
                let all = DEFINITIONS.iter().zip([$($(self.$field,)*)*]);
                let changed = all.filter(|(definition, value)| *value != definition.default);
                let changed = changed.map(|(definition, value)| (definition.name.to_owned(), value));
                changed.chain(self.unknown.clone()).chain(self.extra_weights.clone()).collect()
            }

            /// Returns the value of a setting by name.
            #[must_use]
            pub fn get(&self, name: &str) -> Option<u64> {
                match name {
                    $($($name => Some(self.$field),)*)*
                    _ => None,
                }
            }

            fn set(&mut self, name: &str, value: u64) {
                match name {
                    $($($name => self.$field = value,)*)*
                    _ if weighted_scorer(name).is_some() => drop(self.extra_weights.insert(name.to_owned(), value)),
                    _ => drop(self.unknown.insert(name.to_owned(), value)),
                }
            }
        }
    };
}

settings! {
    level 2 {
        peers_max: "limits.peers", Count, 10_000 in 1..=1_000_000,
            "The most peers.";
        clusters_max: "limits.clusters", Count, 64 in 1..=1_000,
            "The most clusters.";
        operations_running_max: "limits.operations_running", Count, 1_000 in 1..=100_000,
            "The most operations that run at once.";
        operations_max: "limits.operations", Count, 10_000 in 1..=1_000_000,
            "The most operations that are kept, ended ones included. Their history stays when they go.";
        idempotency_keys_per_principal_max: "limits.idempotency_keys_per_principal", Count, 1_800_000 in 100..=10_000_000,
            "The most idempotency keys that are remembered of one principal; 60 s at 30,000 writes a second.";
        idempotency_keys_max: "limits.idempotency_keys", Count, 4_000_000 in 100..=20_000_000,
            "The most idempotency keys that are remembered of all principals together.";
        idempotency_ulid_ttl_ms: "retention.idempotency_ulid", Milliseconds, 60_000 in 60_000..=3_600_000,
            "How long an idempotency key that is a ULID is remembered, in mesh time.";
        idempotency_key_ttl_ms: "retention.idempotency_key", Milliseconds, 900_000 in 60_000..=86_400_000,
            "How long any other idempotency key is remembered, in mesh time.";
        history_ms: "retention.history", Milliseconds, 0 in 0..=315_360_000_000,
            "How long history and audit are kept, in mesh time; 0 keeps them until they are compacted by hand.";
        history_revisions: "retention.history_revisions", Count, 0 in 0..=1_000_000_000_000,
            "How many revisions of history and audit are kept; 0 keeps them until they are compacted by hand.";
        clock_offset_max_ms: "policy.clock_offset", Milliseconds, 1_000 in 50..=600_000,
            "How far a node's clock may be from the cluster's before it raises CLOCK and does not lead.";
        learner_lag_max: "policy.learner_lag", Count, 1_000 in 0..=1_000_000,
            "The most log entries that a learner may be behind to be made a voter.";
        approvals_pending_max: "limits.approvals_pending", Count, 1_000 in 1..=10_000,
            "The most requests that wait for approval at once.";
        approvals_max: "limits.approvals", Count, 2_000 in 1..=100_000,
            "The most requests for approval that are kept, ended ones included. Their history stays when they go.";
        approvals_ttl_ms: "approvals.ttl", Milliseconds, 86_400_000 in 60_000..=2_592_000_000,
            "How long a request waits for approval, in mesh time.";
        drain_peers_max: "limits.drain_peers", Count, 200 in 1..=500,
            "The most peers that one operation drains.";
        drain_at_once_max: "limits.drain_at_once", Count, 50 in 1..=200,
            "The most peers that one operation drains at the same time.";
        peers_active_min: "policy.peers_active_min", Count, 0 in 0..=1_000_000,
            "The fewest active peers that a drain leaves in a cluster, unless forced; draining several leaves one at least.";
        namespaces_max: "limits.namespaces", Count, 1_000 in 1..=100_000,
            "The most namespaces.";
        shards_max: "limits.shards", Count, 200_000 in 1..=5_000_000,
            "The most shards of all namespaces together.";
        moves_max: "limits.moves", Count, 256 in 1..=100_000,
            "The most shards that move at the same time.";
        moves_per_peer_max: "limits.moves_per_peer", Count, 16 in 1..=10_000,
            "The most shards that move from or to one peer at the same time.";
        presence_lease_ms: "presence.lease", Milliseconds, 10_000 in 1_000..=60_000,
            "How long a peer may serve after a heartbeat that was answered, counted from when it sent it.";
        presence_suspect_after_ms: "presence.suspect_after", Milliseconds, 5_000 in 500..=600_000,
            "How long a peer may be silent before it is suspected; it is dead when its lease has run out as well.";
        presence_drift_ms: "presence.drift", Milliseconds, 1_000 in 100..=60_000,
            "By how much a peer's clock and the leader's may run apart during a lease.";
        presence_steady_beats: "presence.steady_beats", Count, 2 in 1..=100,
            "How many heartbeats in a row, none of them late, make a peer alive.";
        presence_silent_percent_max: "presence.silent_percent", Percent, 30 in 0..=100,
            "While more than this share of the peers is silent at once, in percent, nobody is declared dead.";
        approve_peers_drain_forced: "approvals.peers.drain_forced", Approvers, 0 in 0..=3,
            "Who has to agree to the forced drain of a peer.";
        approve_peers_drain_many: "approvals.peers.drain_many", Approvers, 0 in 0..=3,
            "Who has to agree to the drain of several peers by one request.";
        approve_peers_drain_many_forced: "approvals.peers.drain_many_forced", Approvers, 0 in 0..=3,
            "Who has to agree to the forced drain of several peers.";
        approve_peers_drain: "approvals.peers.drain", Approvers, 0 in 0..=3,
            "Who has to agree to the drain of a peer.";
        approve_peers_deregister: "approvals.peers.deregister", Approvers, 0 in 0..=3,
            "Who has to agree to the removal of a peer.";
        approve_clusters_apply: "approvals.clusters.apply", Approvers, 0 in 0..=3,
            "Who has to agree to a cluster's descriptor.";
        approve_clusters_promote: "approvals.clusters.promote", Approvers, 0 in 0..=3,
            "Who has to agree to making a cluster the active one.";
        approve_clusters_demote: "approvals.clusters.demote", Approvers, 0 in 0..=3,
            "Who has to agree to making the active cluster passive.";
        approve_namespaces_create: "approvals.namespaces.create", Approvers, 0 in 0..=3,
            "Who has to agree to a new namespace.";
        approve_namespaces_delete: "approvals.namespaces.delete", Approvers, 0 in 0..=3,
            "Who has to agree to taking a namespace away.";
        approve_namespaces_delete_forced: "approvals.namespaces.delete_forced", Approvers, 0 in 0..=3,
            "Who has to agree to taking a namespace away although its shards are served.";
        approve_shards_move: "approvals.shards.move", Approvers, 0 in 0..=3,
            "Who has to agree to moving a shard by hand.";
        approve_config_set: "approvals.config.set", Approvers, 0 in 0..=3,
            "Who has to agree to a change of settings.";
        approve_config_rollback: "approvals.config.rollback", Approvers, 0 in 0..=3,
            "Who has to agree to going back to earlier settings.";
        approve_history_compact: "approvals.history.compact", Approvers, 0 in 0..=3,
            "Who has to agree to letting go of history.";
        approve_upgrade_finalize: "approvals.upgrade.finalize", Approvers, 0 in 0..=3,
            "Who has to agree to raising the feature level.";
    }
    level 3 {
        approve_shards_disable: "approvals.shards.disable", Approvers, 0 in 0..=3,
            "The approvers of disabling a shard.";
        approve_namespaces_reshape: "approvals.namespaces.reshape", Approvers, 0 in 0..=3,
            "The approvers of reshaping a namespace, which moves its shards.";
        approve_members_add: "approvals.members.add", Approvers, 0 in 0..=3,
            "The approvers of adding a node, by its address or by invitation.";
        approve_members_promote: "approvals.members.promote", Approvers, 0 in 0..=3,
            "The approvers of promoting a node to a voter.";
        approve_members_remove: "approvals.members.remove", Approvers, 0 in 0..=3,
            "The approvers of removing a node permanently.";
        approve_alarms_disarm: "approvals.alarms.disarm", Approvers, 0 in 0..=3,
            "The approvers of clearing a node's alarm.";
        approve_rebalance_execute: "approvals.rebalance.execute", Approvers, 0 in 0..=3,
            "The approvers of a rebalance plan, beside its requester.";
        rebalance_mode: "rebalance.mode", Mode, 1 in 0..=2,
            "Plans for load: off makes none, propose waits for an operator, auto starts them.";
        rebalance_newcomers: "rebalance.newcomers", Mode, 2 in 0..=2,
            "Plans that fill new and returned peers: off, propose or auto.";
        rebalance_trigger_percent: "rebalance.trigger", Percent, 20 in 5..=100,
            "The distance from its fair share at which a peer's hold time starts; above `rebalance.band`.";
        rebalance_band_percent: "rebalance.band", Percent, 10 in 2..=50,
            "The distance from its fair share within which a peer is balanced.";
        rebalance_hold_ms: "rebalance.hold", Milliseconds, 600_000 in 30_000..=86_400_000,
            "The time that a peer stays beyond the trigger before a plan is made for it.";
        rebalance_urgent_percent: "rebalance.urgent", Percent, 100 in 20..=1_000,
            "The excess over its fair share at which a peer's hold time is only 30 seconds.";
        rebalance_gain_permille: "rebalance.gain", Permille, 5 in 0..=100,
            "The least improvement that justifies a move, as a part of the source's share.";
        rebalance_plan_moves: "rebalance.plan_moves", Count, 200 in 1..=5_000,
            "The most moves of one plan.";
        rebalance_rest_ms: "rebalance.rest", Milliseconds, 600_000 in 0..=86_400_000,
            "The pause between the end of a plan and the next automatic plan for load.";
        rebalance_plan_ttl_ms: "rebalance.plan_ttl", Milliseconds, 1_800_000 in 60_000..=604_800_000,
            "The time after which a pending plan goes stale.";
        rebalance_incident_rest_ms: "rebalance.incident_rest", Milliseconds, 300_000 in 0..=86_400_000,
            "The pause between the end of an incident and the next automatic plan for load.";
        rebalance_ramp_ms: "rebalance.ramp", Milliseconds, 60_000 in 0..=86_400_000,
            "The time over which the share of a new or returned peer grows from zero to full.";
        rebalance_count_max_percent: "rebalance.count_max", Percent, 150 in 110..=1_000,
            "The most shards that a plan gives a peer, relative to its fair number of shards.";
        rebalance_weight_count: "rebalance.weight.count", Count, 0 in 0..=1_000,
            "The weight of the number of shards in a peer's load.";
        rebalance_weight_load: "rebalance.weight.load", Count, 100 in 0..=1_000,
            "The weight of the load that peers report.";
        rebalance_weight_backlog: "rebalance.weight.backlog", Count, 0 in 0..=1_000,
            "The weight of the telemetry `backlog` in a peer's load.";
        rebalance_weight_latency: "rebalance.weight.latency", Count, 100 in 0..=1_000,
            "The weight with which a high `latency_p99_us` lowers a peer's share.";
        rebalance_weight_errors: "rebalance.weight.errors", Count, 100 in 0..=1_000,
            "The weight with which a high `errors_permille` lowers a peer's share.";
        replication_hold_ms: "replication.hold", Milliseconds, 86_400_000 in 0..=2_592_000_000,
            "The time for which history is held for a passive cluster that is away.";
        replication_bandwidth: "replication.bandwidth", Count, 33_554_432 in 65_536..=10_737_418_240,
            "The most bytes per second that replication sends to each passive cluster.";
        failover_lag_max_ms: "failover.lag_max", Milliseconds, 5_000 in 100..=600_000,
            "The largest lag of the successor at which a planned failover begins.";
        join_peers_max: "join.peers_max", Count, 2_000 in 1..=1_000_000,
            "The most joined peers of one service. At the limit, a join replaces a dead peer that holds nothing.";
        join_per_minute: "join.per_minute", Count, 3_000 in 1..=1_000_000,
            "The most joins per minute of one service.";
        join_forget_after_ms: "join.forget_after", Milliseconds, 600_000 in 1_000..=2_592_000_000,
            "The time after its death at which a joined peer that holds nothing is removed.";
    }
    level 4 {
        join_surge_percent: "join.surge", Percent, 25 in 0..=100,
            "The margin by which joins may exceed `join.peers_max` and `limits.peers`, so that replacements can start.";
    }
    level 5 {
        join_lease_ms: "join.lease", Milliseconds, 60_000 in 1_000..=60_000,
            "The lease of a process that joins without asking for one. `presence.lease` is the limit.";
        auto_failover_ms: "replication.auto_failover", Milliseconds, 0 in 0..=3_600_000,
            "The silence of the active cluster after which a passive one takes over, once: 0 for never, or at least 10 s.";
        auto_failover_loss: "replication.auto_failover_loss", Count, 100 in 0..=1_000_000_000,
            "The most revisions of the active cluster's last report that an automatic failover may cut off.";
    }
    level 7 {
        history_archived_ms: "retention.history_archived", Milliseconds, 0 in 0..=315_360_000_000,
            "The age at which history and audit are deleted once an archive has them, in mesh time; 0 keeps them.";
    }
}

/// Non-default values of settings, by name.
pub type Overrides = BTreeMap<String, u64>;

impl Settings {
    /// Applies overrides to the defaults.
    #[must_use]
    pub fn from_overrides(overrides: &Overrides) -> Self {
        let mut settings = Self::default();
        for (name, value) in overrides {
            settings.set(name, *value);
        }
        settings
    }
}

/// Looks up a definition by name, at any feature level.
#[must_use]
pub fn definition(name: &str) -> Option<&'static Definition> {
    DEFINITIONS.iter().find(|definition| definition.name == name)
}

impl Settings {
    /// Returns the approvers that an action needs, by its name in the audit trail; none if there is no such setting.
    ///
    /// An unknown stored rule could apply to any action, so it counts for all actions that have a rule. This applies
    /// from feature level 3. Below it, the rule is ignored, to match the first release.
    #[must_use]
    pub fn approvers(&self, action: &str, level: u32) -> Approvers {
        let name = [APPROVALS, action].concat();
        if level < 3 {
            return self.get(&name).map_or(Approvers::None, Approvers::from_setting);
        }
        let rule = self.get(&name).or_else(|| self.unknown.get(&name).copied());
        rule.map_or(Approvers::None, |rule| {
            let unknown = self.unknown.iter().filter(|(name, _)| name.starts_with(APPROVALS));
            let rules = unknown.map(|(_, rule)| *rule).chain([rule]);
            rules.map(Approvers::from_setting).max().unwrap_or(Approvers::None)
        })
    }
}

/// The name prefix of approval rules.
const APPROVALS: &str = "approvals.";

/// The singleton record of settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    /// The non-default values.
    pub overrides: Overrides,
    /// The revision that this version restores, if it is a rollback.
    pub rollback_of: Option<Revision>,
    /// The witness, as `host:port`. Since feature level 3, in an encoding of its own: see [`crate::Record`].
    #[serde(skip)]
    pub witness: Option<String>,
    /// The actions that need a ticket. Since feature level 6, in an encoding of its own.
    #[serde(skip)]
    pub tickets: TicketRule,
    /// The record's version and timestamps.
    pub meta: Meta,
}

impl Config {
    /// The id of the singleton record.
    pub const ID: &str = "mesh";
    /// The name of the setting [`Config::witness`].
    pub const WITNESS: &str = "replication.witness";
    /// The name of the setting that every emergency promotion resets.
    pub const AUTO_FAILOVER: &str = "replication.auto_failover";

    /// Returns the settings in force.
    #[must_use]
    pub fn settings(&self) -> Arc<Settings> {
        Arc::new(Settings::from_overrides(&self.overrides))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_default_is_within_its_range() {
        for definition in DEFINITIONS {
            assert_eq!(definition.check(definition.default), Ok(()), "{}", definition.name);
            assert!(definition.doc.ends_with('.'), "{}", definition.name);
            let choices = definition.unit.choices().len() as u64;
            assert!(choices == 0 || definition.max + 1 == choices, "{}", definition.name);
        }
    }

    #[test]
    fn approval_rule_is_looked_up_by_action() {
        let settings = Settings {
            approve_config_set: 3,
            ..Settings::default()
        };
        assert_eq!(settings.approvers("config.set", 3), Approvers::TwoAdmins);
        for action in ["peers.drain", "peers.cordon", "ttl.", ""] {
            assert_eq!(settings.approvers(action, 3), Approvers::None, "{action}");
        }
    }

    #[test]
    fn unknown_approval_rule_applies_to_all_protected_actions() {
        let unknown = |name: &str, value| Settings::from_overrides(&Overrides::from([(name.to_owned(), value)]));
        let settings = unknown("approvals.peers.retire", 2);
        for action in ["peers.deregister", "config.set", "peers.retire"] {
            assert_eq!(settings.approvers(action, 3), Approvers::Admin, "{action}");
            assert_eq!(settings.approvers(action, 2), Approvers::None, "{action}");
        }
        assert_eq!(
            settings.approvers("peers.cordon", 3),
            Approvers::None,
            "no rule is ever about it"
        );
        assert_eq!(
            unknown("approvals.peers.retire", 0).approvers("config.set", 3),
            Approvers::None
        );
        assert_eq!(unknown("limits.retired", 2).approvers("config.set", 3), Approvers::None);
    }

    #[test]
    fn overrides_contain_only_non_default_values() {
        assert!(Settings::default().overrides().is_empty());
        let settings = Settings {
            peers_max: 5,
            ..Settings::default()
        };
        let overrides = settings.overrides();
        assert_eq!(overrides, Overrides::from([("limits.peers".to_owned(), 5)]));
        assert_eq!(Settings::from_overrides(&overrides), settings);
        assert_eq!(settings.get("limits.peers"), Some(5));
    }
}
