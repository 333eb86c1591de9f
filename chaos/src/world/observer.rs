//! Records the state of all nodes after every step, without the network.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use raft::{Handle, View};
use statemachine::{Position, Record, RecordedUnit, Revision, Role, State, Term};

use super::{
    Result, clock,
    findings::Findings,
    history::History,
    layout::{Host, Region},
    machine::Machine,
};

/// A cluster's time as the active one. It starts with a term higher than all before, and the next tenure ends it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tenure {
    pub since: Duration,
    pub term: Term,
    pub region: Region,
}

/// A unit that at least one node has applied.
pub(crate) struct CommittedUnit {
    pub recorded: Arc<RecordedUnit>,
    /// The cluster that applied it first.
    pub author: Region,
    /// The clusters that have applied it, and have not lost their disks since.
    pub holders: BTreeSet<Region>,
}

#[derive(Default)]
pub(crate) struct Observer {
    pub units: BTreeMap<Position, CommittedUnit>,
    pub tenures: Vec<Tenure>,
    /// Steps after which two clusters would have acknowledged a write.
    pub one_active: Findings,
    /// Positions at which two nodes differ.
    pub agreement: Findings,
    /// The times at which a node began to serve as a leader.
    pub elections: Vec<Duration>,
    leaders: BTreeSet<Host>,
    /// The newest state that any node of a cluster has applied. It outlives the node.
    newest: BTreeMap<Region, View>,
    applied: BTreeMap<Host, Option<u64>>,
    serving: BTreeSet<Region>,
}

impl Observer {
    pub fn state(&self, region: Region) -> Option<&State> {
        self.newest.get(&region).map(View::state)
    }

    pub fn role(&self, region: Region) -> Role {
        self.state(region).map_or(Role::Empty, State::role)
    }

    pub fn position(&self, region: Region) -> Position {
        self.newest.get(&region).map(View::position).unwrap_or_default()
    }

    /// Returns the log index of the cluster's last seeding.
    pub fn seeded_at(&self, region: Region) -> u64 {
        self.newest.get(&region).map_or(0, View::seeded_at)
    }

    /// Returns the cluster that the highest term names.
    pub fn active(&self) -> Region {
        self.tenures.last().map_or(Region::East, |tenure| tenure.region)
    }

    pub fn is_serving(&self, region: Region) -> bool {
        self.serving.contains(&region)
    }

    /// Records that a cluster's disks are destroyed.
    pub fn forget(&mut self, region: Region) {
        self.newest.remove(&region);
        for unit in self.units.values_mut() {
            unit.holders.remove(&region);
        }
    }

    pub fn observe(&mut self, machines: &[Machine], log: &History) -> Result {
        let mut leaders = BTreeSet::new();
        for machine in machines {
            let (Some(region), Some(view)) = (machine.host.region(), machine.inspect(Handle::view)) else {
                continue;
            };
            if self.applied.insert(machine.host, view.applied_index()) != Some(view.applied_index()) {
                self.record_units(region, &view, log)?;
                self.record_state(region, view, log);
            }
            leaders.extend((machine.inspect(Handle::may_serve) == Some(true)).then_some(machine.host));
        }
        self.elections
            .extend((!leaders.is_subset(&self.leaders)).then(clock::now));
        let mut serving: BTreeSet<_> = leaders.iter().filter_map(|host| host.region()).collect();
        self.leaders = leaders;
        // A deposed leader may not know of its cluster's hand-over, but it cannot commit either.
        serving.retain(|region| self.role(*region) == Role::Active);
        if serving != self.serving {
            log.add_line(clock::now(), format!("serving: {serving:?}"));
            self.one_active.check(serving.len() <= 1, || {
                format!("{serving:?} all serve at {:?}", clock::now())
            });
            self.serving = serving;
        }
        Ok(())
    }

    fn record_units(&mut self, region: Region, view: &View, log: &History) -> Result {
        for revision in (1..=view.position().revision.0).rev() {
            let Some(recorded) = view.unit(Revision(revision))? else {
                break;
            };
            let unit = &recorded.unit;
            let known = self.units.entry(unit.position).or_insert_with(|| {
                let outcome = if unit.changes().is_empty() { ", no change" } else { "" };
                log.add_line(
                    clock::now(),
                    format!("{region} commits {revision}: {} {}{outcome}", unit.action, unit.target),
                );
                for change in unit.changes() {
                    if let Some(line) = change.after.as_ref().and_then(describe) {
                        log.add_line(clock::now(), format!("  {line}"));
                    }
                }
                CommittedUnit {
                    recorded: Arc::clone(&recorded),
                    author: region,
                    holders: BTreeSet::new(),
                }
            });
            let is_same = (known.recorded.chain, known.recorded.digest) == (recorded.chain, recorded.digest);
            self.agreement.check(is_same, || {
                format!("{region} and {} differ at {}", known.author, unit.position)
            });
            if !known.holders.insert(region) {
                break;
            }
        }
        Ok(())
    }

    fn record_state(&mut self, region: Region, view: View, log: &History) {
        let (term, role, since) = (view.state().mesh.term(), view.state().role(), clock::now());
        let named = view
            .state()
            .mesh
            .active_cluster()
            .and_then(|id| Region::named_in(id.as_str()));
        if let Some(region) = named.filter(|_| self.tenures.last().is_none_or(|last| last.term < term)) {
            self.tenures.push(Tenure { since, term, region });
        }
        if self
            .newest
            .get(&region)
            .is_some_and(|newest| newest.applied_index() >= view.applied_index())
        {
            return;
        }
        if self.state(region).map(|state| (state.mesh.term(), state.role())) != Some((term, role)) {
            log.add_line(
                since,
                format!("{region} is {role:?} in epoch {}, turn {}", term.epoch, term.turn),
            );
        }
        self.newest.insert(region, view);
    }
}

/// Describes a record that decides whether keys are served.
fn describe(record: &Record) -> Option<String> {
    let time = |wall_ms: u64| format!("{:.1?}", Duration::from_millis(wall_ms.saturating_sub(clock::EPOCH_MS)));
    match record {
        Record::Peer(peer) if peer.joined.is_some() => Some(format!("{} is {:?}", peer.id, peer.health)),
        Record::Shard(shard) => Some(format!(
            "{} is {:?} on {}",
            shard.id,
            shard.status,
            shard.owner.as_ref()?
        )),
        Record::Observations(observed) => {
            let entries = observed.entries.iter().map(|entry| {
                let (since, until) = (time(entry.since_ms), entry.until_ms.map(time).unwrap_or_default());
                let owner = entry.owner.as_ref().map_or("*", |owner| owner.as_str());
                let doubt = if entry.is_certain { "" } else { "?" };
                format!("{owner} {}{doubt} {since}..{until}", entry.cause.as_str())
            });
            Some(format!(
                "{} has [{}]",
                observed.namespace,
                Vec::from_iter(entries).join(", ")
            ))
        }
        _ => None,
    }
}
