//! Decides which mutations a leader admits while its disk is nearly full.

use proto::codes::Code;
use statemachine::Command;

use super::Core;
use crate::{Error, ports::Pause};

/// Actions that free space, or that put the mesh on other disks. They are always admitted, as are revocations.
const RESCUING: &[&str] = &[
    "alarms.disarm",
    "approvals.approve",
    "approvals.reject",
    "clusters.demote",
    "clusters.failback",
    "clusters.promote",
    "config.set",
    "credentials.revoke",
    "history.compact",
    "history.compact_archived",
    "leader.transfer",
    "members.add",
    "members.invite",
    "members.promote",
    "members.remove",
    "replication.deliver",
];

/// Actions that keep shards served. They are admitted until only the space is left that a compaction needs.
const SERVING: &[&str] = &[
    "namespaces.bind_store",
    "operations.cancel",
    "peers.drain",
    "peers.drain_many",
    "peers.join",
    "peers.leave",
    "peers.report_unsaved",
    "peers.uncordon",
    "peers.undrain",
    "shards.acknowledge",
    "shards.cancel_move",
    "shards.enable",
    "shards.move",
    "shards.resume",
];

/// Prefixes of the settings that limit history, or that the recovery of shards depends on.
const SETTINGS: &[&str] = &["retention.", "replication.hold", "presence.", "limits.moves", "join."];

impl Core {
    /// Returns true if a leader with a nearly full disk admits an action.
    pub(super) fn admits_without_space(&self, action: &str) -> bool {
        let is_exhausted = self.handle.health().disk().is_some_and(|disk| disk.is_exhausted);
        RESCUING.contains(&action) || (SERVING.contains(&action) && !is_exhausted)
    }

    /// Rejects a change of settings that can wait until the disk has space.
    pub(crate) fn check_space_for(&self, command: &Command) -> Result<(), Error> {
        let can_wait = |name: &String| !SETTINGS.iter().any(|prefix| name.starts_with(prefix));
        let waits = match command {
            Command::SetConfig(change) => change.set.keys().chain(&change.reset).any(can_wait),
            other => matches!(
                other,
                Command::SetConfigWithWitness(_) | Command::SetConfigWithTickets(_)
            ),
        };
        match (waits && self.is_leader()).then(|| self.facts.accepts_mutations()) {
            Some(Err(Pause::NoSpace { measured, limit })) => Err(no_space(measured, limit)),
            Some(_) | None => Ok(()),
        }
    }
}

pub(super) fn no_space(measured: String, limit: String) -> Error {
    let detail = format!("the leader's disk is nearly full: {measured}, the threshold is {limit}");
    Error::new(Code::NoSpace, detail)
        .with(|problem| {
            (problem.measured, problem.limit) = (measured, limit);
            problem.retry_after_ms = 1_000;
        })
        .hint("free space on the nodes, lower `retention.history`, or compact the history: see `mesh manual NOSPACE`")
}

#[cfg(test)]
mod tests {
    use statemachine::record::DEFINITIONS;

    use super::*;

    #[test]
    fn admitted_actions_and_settings_exist() {
        for action in RESCUING.iter().chain(SERVING) {
            let mut methods = proto::methods::all().iter();
            assert!(
                methods.any(|method| method.mutation && method.action == *action),
                "{action}"
            );
        }
        for prefix in SETTINGS {
            assert!(
                DEFINITIONS.iter().any(|setting| setting.name.starts_with(prefix)),
                "{prefix}"
            );
        }
    }
}
