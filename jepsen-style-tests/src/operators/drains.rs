//! Checks drains in the audit trail: a mass drain respects its concurrency limit, and drains each peer once.

use std::collections::{BTreeMap, BTreeSet};

use proto::v1::{
    Operation,
    operation::{Kind, State, item},
};

/// A mass drain.
#[derive(Debug, Clone, Default)]
struct MassDrain {
    at_once: usize,
    /// The running drains of its peers.
    running: BTreeSet<String>,
    /// Every peer that it began to drain, and by which operation.
    begun: BTreeMap<String, String>,
    /// Number of those drains that succeeded.
    drained: usize,
    last: Operation,
}

/// All drains.
#[derive(Debug, Clone, Default)]
pub struct Drains {
    masses: BTreeMap<String, MassDrain>,
    /// Running drains that are not part of a mass drain.
    running: BTreeSet<String>,
    /// The single-peer drains that succeeded.
    succeeded: BTreeSet<String>,
    violations: Vec<String>,
}

impl Drains {
    /// Records the state of an operation after a revision.
    pub fn record(&mut self, revision: u64, operation: &Operation) {
        let running = operation.state() == State::Running;
        if operation.kind() == Kind::DrainPeers {
            let mass = self.masses.entry(operation.id.clone()).or_default();
            mass.at_once = operation.at_once as usize;
            mass.last = operation.clone();
            return;
        }
        let succeeded = operation.state() == State::Succeeded && self.succeeded.insert(operation.id.clone());
        if operation.parent.is_empty() {
            if running {
                self.running.insert(operation.id.clone());
            } else {
                self.running.remove(&operation.id);
            }
            return;
        }
        let mass = self.masses.entry(operation.parent.clone()).or_default();
        let other = mass.begun.insert(operation.target.clone(), operation.id.clone());
        if other.is_some_and(|other| other != operation.id) {
            let (parent, target) = (&operation.parent, &operation.target);
            self.violations
                .push(format!("revision {revision}: {parent} drains {target} a second time"));
        }
        if running {
            mass.running.insert(operation.id.clone());
        } else {
            mass.running.remove(&operation.id);
        }
        mass.drained += usize::from(succeeded);
    }

    /// Returns the violations after all changes of a revision have been recorded.
    pub fn check_revision(&mut self, revision: u64) -> Vec<String> {
        for (id, mass) in &self.masses {
            if mass.running.len() > mass.at_once {
                let (running, max) = (mass.running.len(), mass.at_once);
                self.violations.push(format!(
                    "revision {revision}: {id} drains {running} peers at once, not {max}"
                ));
            }
        }
        std::mem::take(&mut self.violations)
    }

    /// Returns the number of successful mass drains, and of the peers that they drained.
    pub fn succeeded(&self) -> (usize, usize) {
        let done = self
            .masses
            .values()
            .filter(|mass| mass.last.state() == State::Succeeded);
        done.fold((0, 0), |(masses, peers), mass| (masses + 1, peers + mass.drained))
    }

    /// Returns the violations at the end of the run.
    pub fn check_final(&self) -> Vec<String> {
        let mut violations: Vec<_> = self.running.iter().map(|id| format!("{id} has not ended")).collect();
        for (id, mass) in &self.masses {
            if mass.last.state() == State::Running {
                violations.push(format!("{id} has not ended: {}", mass.last.detail));
            }
            violations.extend(
                mass.running
                    .iter()
                    .map(|child| format!("{child} of {id} has not ended")),
            );
            for item in &mass.last.items {
                let succeeded = self.succeeded.contains(&item.operation);
                let fits = match item.state() {
                    item::State::Drained => succeeded,
                    // It was drained, and an operator undrained it.
                    item::State::Returned => true,
                    item::State::Failed | item::State::Gone | item::State::Skipped => !succeeded,
                    item::State::Waiting | item::State::Draining | item::State::Unspecified => false,
                };
                if !fits {
                    let (peer, state) = (&item.peer, item.state());
                    violations.push(format!(
                        "{id} reports that {peer} is {state:?}; its drain succeeded: {succeeded}"
                    ));
                }
            }
        }
        violations
    }
}
