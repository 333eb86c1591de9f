//! Maps actions and setting changes to the approval rules that cover them.
//!
//! A rule `approvals.<action>` protects the effect of that action. Any other action with the same effect falls under
//! the rule too, and the strictest rule applies. A new action needs a rule in
//! [`record::config`](crate::record::Settings), a row in `IMPLIED_RULES`, or a justification in [`UNPROTECTED`]. A
//! test checks every action of the contract. The setting `tickets.actions` names the same rules, and covers the same actions.

use crate::{
    MeshState,
    record::{Approvers, DEFINITIONS, Overrides, SettingUnit},
};

/// The feature level from which the rows marked with this constant apply.
pub(crate) const EXTENDED_RULES_LEVEL: u32 = 3;
/// The feature level from which a cordon and moves that empty a peer count as a drain.
const MANUAL_DRAIN_LEVEL: u32 = 4;

/// Actions that can have the effect that another rule protects: the action, the rule, and the first feature level at
/// which it applies.
const IMPLIED_RULES: &[(&str, &str, u32)] = &[
    // A forced action never needs fewer approvals than the plain one.
    ("peers.drain_forced", "peers.drain", 2),
    ("peers.drain_many", "peers.drain", 2),
    ("peers.drain_many_forced", "peers.drain", 2),
    ("peers.drain_many_forced", "peers.drain_many", 2),
    ("peers.drain_many_forced", "peers.drain_forced", EXTENDED_RULES_LEVEL),
    ("namespaces.delete_forced", "namespaces.delete", EXTENDED_RULES_LEVEL),
    // A namespace whose shards are all disabled is deleted without force.
    ("shards.disable", "namespaces.delete_forced", EXTENDED_RULES_LEVEL),
    // With another store, the keys have lost their data as if the namespace had been created anew.
    ("namespaces.forget_store", "namespaces.delete", 7),
    // A reshape moves shards to a placement of the requester's choice, and the policy limits how many.
    ("namespaces.reshape", "shards.move", EXTENDED_RULES_LEVEL),
    ("namespaces.set_policy", "namespaces.reshape", EXTENDED_RULES_LEVEL),
    // A plan moves shards.
    ("rebalance.execute", "shards.move", EXTENDED_RULES_LEVEL),
    // A split or merge replaces shards and their tokens. An owner without `resize` stops and starts, as in a move.
    ("shards.split", "shards.move", 4),
    ("shards.merge", "shards.move", 4),
    // A rollback sets earlier values, and the same values can be set by hand.
    ("config.rollback", "config.set", EXTENDED_RULES_LEVEL),
    ("config.set", "config.rollback", EXTENDED_RULES_LEVEL),
    // A failback promotes one cluster and demotes another.
    ("clusters.failback", "clusters.promote", EXTENDED_RULES_LEVEL),
    ("clusters.failback", "clusters.demote", EXTENDED_RULES_LEVEL),
    // An invitation adds a node.
    ("members.invite", "members.add", EXTENDED_RULES_LEVEL),
    // Lifting a revocation gives access back, so it counts as a change of settings.
    ("revocations.lift", "config.set", EXTENDED_RULES_LEVEL),
];

/// Actions that need no approval, and why.
pub const UNPROTECTED: &[(&str, &str)] = &[
    ("approvals.approve", "is the agreement itself"),
    ("approvals.reject", "changes nothing else"),
    ("credentials.revoke", "only takes access away, and cannot wait"),
    ("keys.restart", "lets the key's process save, and moves nothing"),
    ("keys.stop", "is undone by the key's next request"),
    (
        "history.compact_archived",
        "deletes only the history that `retention.history_archived` releases",
    ),
    ("leader.transfer", "changes who leads, and is taken back by itself"),
    (
        "namespaces.bind_store",
        "records the first store, and never replaces it",
    ),
    ("node.log-level", "ends by itself"),
    ("operations.cancel", "leaves things as they are"),
    (
        "peers.register",
        "adds capacity; `rebalance.newcomers` decides if filling the peer needs approval",
    ),
    (
        "peers.patch",
        "moves shards only through plans, which `rebalance.mode` and `rebalance.newcomers` govern",
    ),
    ("peers.join", "adds capacity, as `peers.register` does"),
    ("peers.leave", "reports that the caller has already stopped"),
    ("peers.report_unsaved", "reports a loss that has already happened"),
    (
        "peers.cordon",
        "leaves every shard where it is; `peers.drain` applies if the peer owns none",
    ),
    ("peers.uncordon", "puts a peer back into service"),
    ("peers.undrain", "puts a peer back into service"),
    ("rebalance.plan", "moves nothing until the plan is approved"),
    ("rebalance.rollback", "moves nothing until the new plan is approved"),
    ("rebalance.approve", "applies `approvals.rebalance.execute` itself"),
    ("rebalance.reject", "leaves every shard where it is"),
    ("rebalance.cancel", "only keeps moves from beginning"),
    ("rebalance.pause", "only keeps moves from beginning"),
    ("rebalance.resume", "continues a plan that was approved"),
    ("replication.deliver", "carries a hand-over that is already committed"),
    ("replication.import", "skips every write that an approval rule covers"),
    ("replication.reseed", "keeps all replaced history as a tail"),
    ("shards.cancel_move", "leaves the shard where it is"),
    ("shards.pause", "leaves the shard where it is"),
    ("shards.resume", "puts a shard back into service"),
    ("shards.enable", "puts a shard back into service"),
    ("shards.acknowledge", "is a peer's word for itself"),
];

/// The direction in which a setting's value changes.
#[derive(Clone, Copy)]
enum Direction {
    Less,
    More,
    /// Like [`Direction::Less`], for settings in which 0 means unlimited.
    Shorter,
}

/// Settings that can have a protected effect if they change in the given direction. Applies from feature level 3.
const PROTECTED_SETTINGS: &[(&str, Direction, &str)] = &[
    // The leader compacts older history without approval.
    ("retention.history", Direction::Shorter, "history.compact"),
    ("retention.history_revisions", Direction::Shorter, "history.compact"),
    ("retention.history_archived", Direction::Shorter, "history.compact"),
    // A peer that is declared dead loses its shards, as by a forced drain.
    ("presence.lease", Direction::Less, "peers.drain_forced"),
    ("join.lease", Direction::Less, "peers.drain_forced"),
    ("presence.suspect_after", Direction::Less, "peers.drain_forced"),
    ("presence.drift", Direction::Less, "peers.drain_forced"),
    ("presence.silent_percent", Direction::More, "peers.drain_forced"),
    // In mode `auto` the controller starts plans without approval.
    ("rebalance.mode", Direction::More, "rebalance.execute"),
    ("rebalance.newcomers", Direction::More, "rebalance.execute"),
    // It promotes one cluster and demotes another, as a failback does.
    ("replication.auto_failover", Direction::Shorter, "clusters.failback"),
    ("replication.auto_failover_loss", Direction::More, "clusters.failback"),
];

impl Direction {
    fn matches(self, before: u64, after: u64) -> bool {
        match self {
            Self::Less => after < before,
            Self::More => after > before,
            Self::Shorter => after != 0 && (before == 0 || after < before),
        }
    }
}

/// A failover promotes one cluster and demotes another, so it counts as both.
pub const FAILOVER: [&str; 2] = ["clusters.promote", "clusters.demote"];

/// Returns the names of the rules at a feature level, without `approvals.`.
pub(crate) fn rule_names(level: u32) -> impl Iterator<Item = &'static str> {
    let rules = DEFINITIONS
        .iter()
        .filter(move |rule| rule.unit == SettingUnit::Approvers && rule.level <= level);
    rules.filter_map(|rule| rule.name.strip_prefix("approvals."))
}

/// Returns the action itself, and the other rules that cover it.
pub(super) fn covering_rules(action: &str, level: u32) -> impl Iterator<Item = &str> {
    let implied = IMPLIED_RULES
        .iter()
        .filter(move |(found, _, since)| *found == action && *since <= level);
    implied.map(|(_, rule, _)| *rule).chain([action])
}

/// Returns the approvers that an action needs under the current rules.
#[must_use]
pub fn approvers(mesh: &MeshState, action: &str) -> Approvers {
    let level = mesh.feature_level();
    covering_rules(action, level)
        .map(|rule| mesh.settings().approvers(rule, level))
        .fold(Approvers::None, Approvers::max)
}

/// Returns the approvers of a request that also counts as other actions.
pub(crate) fn strictest_approvers(mesh: &MeshState, action: &str, also: &[&str]) -> Approvers {
    let others = also.iter().map(|other| approvers(mesh, other));
    others.fold(approvers(mesh, action), Approvers::max)
}

/// Returns the approvers that an action needs on a cluster that cannot stage requests.
#[must_use]
pub fn endorsers(mesh: &MeshState, action: &str) -> Approvers {
    match action {
        "clusters.promote" => strictest_approvers(mesh, action, &FAILOVER),
        _ => approvers(mesh, action),
    }
}

/// Returns `peers.drain` for a request that is part of a drain by hand: a cordon and moves, in either order.
pub(crate) fn actions_of_manual_drain(mesh: &MeshState, is_part: bool) -> Vec<&'static str> {
    Vec::from_iter((is_part && mesh.feature_level() >= MANUAL_DRAIN_LEVEL).then_some("peers.drain"))
}

/// Returns the actions whose effect a change of settings can have. `after` holds the overrides after the change.
pub(crate) fn actions_of_settings(mesh: &MeshState, after: &Overrides) -> Vec<&'static str> {
    if mesh.feature_level() < EXTENDED_RULES_LEVEL {
        return Vec::new();
    }

    let reached = PROTECTED_SETTINGS.iter().filter(|(name, direction, _)| {
        old_and_new_value(mesh, after, name).is_some_and(|(old, new)| direction.matches(old, new))
    });
    reached.map(|(_, _, action)| *action).collect()
}

/// Returns the approvers of the rules that a change of settings relaxes.
pub(crate) fn approvers_of_relaxed_rules(mesh: &MeshState, after: &Overrides) -> Approvers {
    let rules = DEFINITIONS.iter().filter(|rule| rule.unit == SettingUnit::Approvers);
    let relaxed = rules.filter_map(|rule| {
        let (old, new) = old_and_new_value(mesh, after, rule.name)?;
        (new < old).then_some(Approvers::from_setting(old))
    });
    relaxed.fold(Approvers::None, Approvers::max)
}

fn old_and_new_value(mesh: &MeshState, after: &Overrides, name: &str) -> Option<(u64, u64)> {
    let definition = DEFINITIONS.iter().find(|definition| definition.name == name)?;
    let new = after.get(name).copied();
    Some((mesh.settings().get(name)?, new.unwrap_or(definition.default)))
}

/// Returns true if the actor is the name of a certificate that is not bound to a subject.
pub(crate) fn is_certificate(actor: &str) -> bool {
    actor.starts_with("spiffe://")
}

/// Returns true if two different names surely belong to different persons.
pub(crate) fn are_comparable(one: &str, other: &str) -> bool {
    is_certificate(one) == is_certificate(other)
}

/// Returns true if an action falls under a rule.
#[must_use]
pub fn is_protected(action: &str) -> bool {
    covering_rules(action, u32::MAX).any(|rule| rule_names(u32::MAX).any(|name| name == rule))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Settings that have no protected effect. Add each new setting here or to [`PROTECTED_SETTINGS`].
    const HARMLESS: &[&str] = &[
        // Raising a limit removes nothing, and lowering it only rejects new requests.
        "limits.peers",
        "limits.clusters",
        "limits.operations_running",
        "limits.idempotency_keys_per_principal",
        "limits.idempotency_keys",
        "limits.approvals_pending",
        "limits.drain_peers",
        "limits.drain_at_once",
        "limits.namespaces",
        "limits.shards",
        "limits.moves",
        "limits.moves_per_peer",
        "join.peers_max",
        "join.per_minute",
        "join.surge",
        // Records that are dropped because of these stay in the history.
        "limits.operations",
        "limits.approvals",
        "join.forget_after",
        // These set how long retries are deduplicated.
        "retention.idempotency_ulid",
        "retention.idempotency_key",
        // These decide which nodes may lead and vote.
        "policy.clock_offset",
        "policy.learner_lag",
        // This limit applies in addition to the approval rules for drains.
        "policy.peers_active_min",
        "presence.steady_beats",
        "approvals.ttl",
        // These shape plans. The modes and the approval rules decide if a plan starts.
        "rebalance.trigger",
        "rebalance.band",
        "rebalance.hold",
        "rebalance.urgent",
        "rebalance.gain",
        "rebalance.plan_moves",
        "rebalance.rest",
        "rebalance.plan_ttl",
        "rebalance.incident_rest",
        "rebalance.ramp",
        "rebalance.count_max",
        "rebalance.weight.count",
        "rebalance.weight.load",
        "rebalance.weight.backlog",
        "rebalance.weight.latency",
        "rebalance.weight.errors",
        // These pace replication. A planned failover loses nothing at any lag.
        "replication.hold",
        "replication.bandwidth",
        "failover.lag_max",
    ];

    #[test]
    fn every_setting_is_classified_exactly_once() {
        for definition in DEFINITIONS {
            let name = definition.name;
            let looked_at = [
                definition.unit == SettingUnit::Approvers,
                PROTECTED_SETTINGS.iter().any(|(found, ..)| *found == name),
                HARMLESS.contains(&name),
            ];
            assert_eq!(looked_at.iter().filter(|found| **found).count(), 1, "{name}");
        }
    }

    #[test]
    fn tables_refer_to_existing_rules() {
        let rules = IMPLIED_RULES.iter().map(|(_, rule, _)| *rule);
        for rule in rules.chain(PROTECTED_SETTINGS.iter().map(|(_, _, rule)| *rule)) {
            assert!(is_protected(rule), "{rule}");
        }
        for (action, why) in UNPROTECTED {
            assert!(!is_protected(action) && !why.is_empty(), "{action}");
        }
    }

    #[test]
    fn shorter_treats_zero_as_unlimited() {
        let shorter = |now, then| Direction::Shorter.matches(now, then);
        assert!(shorter(0, 5) && shorter(5, 4));
        assert!(!shorter(5, 0) && !shorter(5, 5) && !shorter(4, 5) && !shorter(0, 0));
    }
}
