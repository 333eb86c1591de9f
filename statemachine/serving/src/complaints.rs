//! Weighs the reports of peers that they cannot reach another peer of their service.
//!
//! This is a heuristic: a failed connection does not tell which of the two ends is at fault.

use std::collections::BTreeMap;

use statemachine::{
    PeerId,
    record::{Health, Observation, Peer},
};

use crate::{
    entries::{Entries, quote},
    leases::needs_lease,
    pass::Input,
    traffic::Meters,
};

/// A peer counts as answering for this time after a successful request.
const ANSWERING_MS: u64 = 5_000;
/// A heartbeat this long after the first failed connection shows that the target had not just exited.
const SURVIVED_MS: u64 = 1_000;

struct Complaint<'a> {
    reporter: &'a PeerId,
    entry: Observation,
}

/// The complaints of one pass.
#[derive(Default)]
pub(crate) struct Complaints<'a> {
    by_target: BTreeMap<&'a PeerId, Vec<Complaint<'a>>>,
    /// The number of live peers that each reporter cannot reach.
    target_counts: BTreeMap<&'a PeerId, usize>,
}

impl<'a> Complaints<'a> {
    /// Notes a complaint, unless it is about another service or an earlier process.
    pub fn add(&mut self, reporter: &'a Peer, target: &'a Peer, mut entry: Observation) {
        // Registered peers share no service.
        let Some(joined) = &target.joined else { return };
        let is_outdated = entry.until_ms.is_some_and(|until_ms| until_ms <= joined.at.wall_ms);
        if target.service() != reporter.service() || joined.has_left() || is_outdated {
            return;
        }

        entry.owner = Some(target.id.clone());
        entry.note = quote(&reporter.id, &entry.note);
        entry.since_ms = entry.since_ms.max(joined.at.wall_ms);

        let reporter = &reporter.id;
        *self.target_counts.entry(reporter).or_default() += usize::from(target.health == Health::Alive);
        let complaints = self.by_target.entry(&target.id).or_default();
        complaints.push(Complaint { reporter, entry });
    }

    /// Adds at most one observation for each peer that others cannot reach.
    pub fn conclude(&self, input: &Input<'_>, meters: &Meters, entries: &mut Entries) {
        let mesh = input.mesh;
        for (target, complaints) in &self.by_target {
            let is_answering = meters.answered_ms(target) + ANSWERING_MS > input.now.mesh_time_ms;
            let Some(entry) = self.weigh(complaints, is_answering) else {
                continue;
            };

            let heartbeat = input.reports.get(*target);
            let has_survived =
                heartbeat.is_some_and(|one| input.wall_ms_of(one.last_ms) > entry.since_ms + SURVIVED_MS);
            let is_silent = mesh.peer(target).is_some_and(|peer| peer.health != Health::Alive);
            for namespace in mesh.owned_namespaces(target) {
                // The records tell of a peer that has exited, unless it might serve without a lease.
                if has_survived || (is_silent && !needs_lease(namespace)) {
                    entries.add(namespace, entry.clone());
                }
            }
        }
    }

    /// Joins the complaints about one peer. A lone reporter that cannot reach several peers may have a broken network
    /// itself, so it makes a peer only uncertain, and only if that peer answers no request.
    fn weigh(&self, complaints: &[Complaint<'_>], is_answering: bool) -> Option<Observation> {
        let mut relevant = Vec::from_iter(complaints.iter().filter(|one| one.entry.until_ms.is_none()));
        if relevant.is_empty() {
            relevant.extend(complaints);
        }

        let first = relevant.iter().min_by_key(|one| one.entry.since_ms)?;
        let has_second_reporter = relevant.iter().any(|other| other.reporter != first.reporter);
        let reaches_others = self.target_counts.get(first.reporter).is_none_or(|count| *count <= 1);
        let is_certain = has_second_reporter || reaches_others;

        (is_certain || !is_answering).then(|| Observation {
            is_certain,
            until_ms: relevant.iter().filter_map(|one| one.entry.until_ms).max(),
            ..first.entry.clone()
        })
    }
}
