//! Records which keys a client with a fresh map can reach, and what `mesh status` and `mesh why` say about them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api_client::{CallOptions, Client, methods};
use harness::truth::{Accounts, FaultClass, Gap, Injection, Period, RECORDED_WITHIN, StatusSample};
use parking_lot::Mutex;
use proto::v1::GetStatusRequest;
use statemachine::{
    MeshState,
    record::{NamespacePhase, Peer, ShardStatus},
};

use super::{World, keys::Key, member::Slot};
use crate::world::{
    Result, clock,
    findings::Findings,
    layout::{Host, Region},
    random::{entropy, rng},
};

const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// The operator asks for the status at every fifth probe, and takes the active cluster's nodes in turn.
const PROBES_PER_STATUS: usize = 5;
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// A client's retries hide a shorter gap.
const RESOLUTION: Duration = Duration::from_secs(1);

/// The namespace and the key of a gap, and true if it must be reported.
type GapId = (Arc<str>, Arc<str>, bool);

#[derive(Default)]
pub(super) struct Truth {
    pub accounts: Accounts,
    /// The start of each gap that still lasts.
    open: BTreeMap<GapId, Duration>,
    statuses: Arc<Mutex<Vec<StatusSample>>>,
    client: Option<Client>,
    probes: usize,
    next_probe: Duration,
}

impl Truth {
    /// Records that exactly these gaps are open now.
    ///
    /// The history dates a deletion by its proposal, which a later leader may commit. It has no outage after that time.
    fn record(&mut self, gaps: Vec<GapId>, deleted_at: impl Fn(&str) -> Option<Duration>) {
        let (now, mut ended) = (clock::now(), std::mem::take(&mut self.open));
        for id in gaps {
            let from = ended.remove(&id).unwrap_or(now);
            self.open.insert(id, from);
        }
        ended.retain(|_, from| *from + RESOLUTION <= now);
        for ((namespace, key, must_be_reported), from) in ended {
            let until = deleted_at(&namespace).map_or(now, |at| at.clamp(from, now));
            let parts = [(from..until, must_be_reported), (until..now, false)];
            for (during, must_be_reported) in parts.into_iter().filter(|(during, _)| !during.is_empty()) {
                self.accounts.gaps.push(Gap {
                    namespace: namespace.to_string(),
                    key: key.to_string(),
                    during,
                    must_be_reported,
                });
            }
        }
    }
}

/// Returns the time at which a namespace's running deletion was proposed.
fn deleted_at(mesh: &MeshState, id: &str) -> Option<Duration> {
    let namespace = mesh.namespace(&id.parse().ok()?)?;
    let at_ms = namespace.meta.changed_wall_ms.saturating_sub(clock::EPOCH_MS);
    (namespace.phase == NamespacePhase::Deleting).then(|| Duration::from_millis(at_ms))
}

impl World {
    pub(super) fn record_fault(&mut self, name: &str, class: FaultClass, slot: Option<usize>, during: Period) {
        self.workload.truth.accounts.faults.push(Injection {
            name: name.to_owned(),
            class,
            service: slot.map(|slot| self.workload.members[slot].service.clone()),
            during,
        });
    }

    /// Records that the mesh has just lost its history since this time.
    pub(super) fn record_rollback(&mut self, since: Duration) {
        self.workload.truth.accounts.lost.push(since..clock::now());
    }

    pub(super) fn step_truth(&mut self) -> Result {
        let is_due = clock::now() >= self.workload.truth.next_probe;
        if (is_due || self.has_outage_ended())
            && let Some(state) = self.observer.state(self.observer.active())
        {
            let keys = self.workload.evidence.keys.iter();
            let gaps = keys.filter_map(|key| self.probe_key(&state.mesh, key));
            let gaps = gaps.chain(self.probe_ranges(&state.mesh)).collect();
            self.workload.truth.record(gaps, |id| deleted_at(&state.mesh, id));
        }
        if !is_due {
            return Ok(());
        }
        let truth = &mut self.workload.truth;
        truth.next_probe = clock::now() + PROBE_INTERVAL;
        truth.probes += 1;
        if truth.probes.is_multiple_of(PROBES_PER_STATUS) {
            self.ask_status()?;
        }
        Ok(())
    }

    /// A key can be served for less than the time between two probes, before it moves again.
    fn has_outage_ended(&self) -> bool {
        let open = self.workload.truth.open.iter();
        let mut long = open.filter(|(_, from)| **from + RESOLUTION <= clock::now()).peekable();
        let Some(state) = long.peek().and_then(|_| self.observer.state(self.observer.active())) else {
            return false;
        };
        long.any(|((namespace, text, _), _)| {
            let mut keys = self.workload.evidence.keys.iter();
            keys.any(|key| {
                key.text == *text && key.namespace == *namespace && self.probe_key(&state.mesh, key).is_none()
            })
        })
    }

    /// Returns a gap unless the key's owner runs and grants a claim.
    fn probe_key(&self, mesh: &MeshState, key: &Key) -> Option<GapId> {
        let mut slots = self.workload.members.iter().filter(|slot| slot.service == *key.service);
        let shard = key.shard_in(mesh).filter(|shard| shard.status != ShardStatus::Disabled);
        let owner = shard.and_then(|shard| shard.owner.as_ref());
        let is_owner = |slot: &&Slot| owner.is_some_and(|owner| owner.as_str() == slot.name);
        let owner = slots.clone().find(is_owner);
        if owner.is_some_and(|slot| slot.responds(mesh, |member| member.claim_in(&key.namespace, key).is_some())) {
            return None;
        }
        let namespace = shard.and_then(|shard| mesh.namespace(&shard.id.namespace));
        let is_wanted = namespace.is_some_and(|namespace| namespace.phase == NamespacePhase::Active);
        // A process can be paused between its leave and its exit.
        let has_left = |slot: &Slot| {
            slot.is_stopping()
                && slot
                    .name
                    .parse()
                    .is_ok_and(|id| mesh.peer(&id).is_some_and(Peer::is_stopped))
        };
        let must_be_reported = is_wanted && !slots.all(|slot| slot.is_stopped() || has_left(slot));
        Some((Arc::clone(&key.namespace), Arc::clone(&key.text), must_be_reported))
    }

    /// Returns a gap for each elastic namespace with an unserved shard, because a split can leave one without a probed key.
    fn probe_ranges(&self, mesh: &MeshState) -> Vec<GapId> {
        let mut gaps = Vec::new();
        for request in self.workload.namespaces.iter().filter(|request| request.shards == 0) {
            let Ok(id) = request.id.parse() else { continue };
            let mut unserved = Vec::from_iter(mesh.shards_of(&id));
            for slot in self
                .workload
                .members
                .iter()
                .filter(|slot| slot.service == request.service)
            {
                if slot.responds(mesh, |_| true) {
                    let served = slot.shards().into_keys().filter(|key| *key.namespace == request.id);
                    let served = Vec::from_iter(served.map(|key| key.shard));
                    unserved.retain(|shard| {
                        !served.contains(&shard.id.index)
                            || shard.owner.as_ref().is_none_or(|owner| owner.as_str() != slot.name)
                    });
                }
            }
            gaps.extend((!unserved.is_empty()).then(|| (request.id.as_str().into(), "*".into(), false)));
        }
        gaps
    }

    /// Returns a client that no fault hits, and that leaves the run's random choices alone.
    fn status_client(&mut self) -> Result<Client> {
        if let Some(client) = &self.workload.truth.client {
            return Ok(client.clone());
        }
        let host = Host::Clients(Region::East);
        let nodes = Region::ALL.into_iter().flat_map(|region| self.layout.nodes(region));
        let builder = Client::builder(
            nodes.map(Host::endpoint).collect::<Result<_>>()?,
            self.network.dialer(host, host.uri()),
        );
        let client = self
            .clients
            .enter(|| builder.entropy(entropy(&mut rng(0, 0))).build())?;
        Ok(self.workload.truth.client.insert(client).clone())
    }

    fn ask_status(&mut self) -> Result {
        let (client, nodes) = (self.status_client()?, self.layout.nodes(self.observer.active()));
        let truth = &self.workload.truth;
        let options = CallOptions {
            only: Some(nodes[truth.probes / PROBES_PER_STATUS % nodes.len()].endpoint()?),
            once: true,
            timeout: Some(STATUS_TIMEOUT),
            ..CallOptions::default()
        };
        let (statuses, log, began) = (Arc::clone(&truth.statuses), self.log.clone(), clock::now());
        self.clients.spawn(async move {
            if let Ok(response) = client.call::<methods::GetStatus>(GetStatusRequest {}, options).await {
                let (sample, mut statuses) = (
                    StatusSample::new(began..clock::now(), response.message),
                    statuses.lock(),
                );
                if statuses.last().is_none_or(|last| last.verdict() != sample.verdict()) {
                    log.add_line(clock::now(), format!("status: {sample}"));
                }
                statuses.push(sample);
            }
        });
        Ok(())
    }

    /// Ends the probes, and asks `mesh why` about each key that had an outage.
    ///
    /// The world runs on meanwhile. If a node stops, that violates `progress`, and is no mere lack of a report.
    pub(super) fn check_truth(&mut self, progress: &mut Findings) -> Vec<(&'static str, Findings)> {
        let truth = &mut self.workload.truth;
        truth.record(Vec::new(), |_| None);
        truth.next_probe = Duration::MAX;
        let namespaces = self.workload.namespaces.iter();
        let mut accounts = Accounts {
            origin: Duration::from_millis(clock::EPOCH_MS),
            resolution: RESOLUTION,
            services: namespaces
                .map(|request| (request.id.clone(), request.service.clone()))
                .collect(),
            statuses: std::mem::take(&mut *truth.statuses.lock()),
            ..std::mem::take(&mut truth.accounts)
        };
        if let Err(error) = self.ask_why(&mut accounts) {
            progress.check(false, || format!("while the operator asked why: {error}"));
        }
        let rules = accounts.check().map(|(name, checks)| {
            let mut findings = Findings::of_reports();
            for check in checks {
                findings.check(check.is_ok(), || check.err().unwrap_or_default());
            }
            (name, findings)
        });
        rules.into()
    }

    fn ask_why(&mut self, accounts: &mut Accounts) -> Result {
        self.advance(RECORDED_WITHIN)?;
        let host = Host::Clients(self.observer.active());
        let client = self.client(host, host.uri(), self.observer.active())?;
        for request in accounts.questions(clock::now()) {
            let (id, client) = ((request.namespace.clone(), request.key.clone()), client.clone());
            let call = self.clients.spawn(async move { client.explain_key(request).await });
            match self.join(call)? {
                Ok(response) => drop(accounts.timelines.insert(id, response.message)),
                // The check reports each timeline that is missing.
                Err(error) => self.log_line(format!("cannot ask why: {error}")),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_counts_until_the_proposal_of_a_deletion() {
        for (deleted_s, end_s) in [(None, Some(40)), (Some(25), Some(25)), (Some(5), None)] {
            let mut truth = Truth::default();
            for (second, gaps) in [(10, vec![("orders".into(), "key".into(), true)]), (40, Vec::new())] {
                clock::set_stepped_time(Duration::from_secs(second));
                truth.record(gaps, |_| deleted_s.map(Duration::from_secs));
            }
            let outage = truth.accounts.outages().last();
            assert_eq!(outage.map(|gap| gap.during.end.as_secs()), end_s);
        }
    }
}
