//! Narrows commands, records and revisions that may span several services to the part within reach.

use std::{borrow::Cow, collections::BTreeSet, sync::Arc};

use statemachine::{
    Change, Command, Event, LimitedChange, MeshState, OperationId, Outcome, PeerId, PlanId, Record, RecordedUnit, Unit,
    record::{Guardrail, Kind, PlanBody, Rebalancer},
    selector::Selector,
};

use super::reach::Reach;

impl Reach {
    /// Puts a change by `actor` under its namespaces' approvals, and a selector under the caller's services.
    pub(crate) fn narrow_command(&self, mesh: &MeshState, actor: &str, command: Command) -> Command {
        if !self.is_limited() {
            return command;
        }
        let is_foreign = |id: &OperationId| mesh.operation(id).is_some_and(|operation| operation.actor != actor);
        let drain_of = |id: &PeerId| mesh.peer(id)?.operation.as_ref();
        let change = match command.clone() {
            Command::MoveShard(command) => LimitedChange::Move(command),
            Command::SplitShard(command) => LimitedChange::Split(command),
            Command::MergeShards(command) => LimitedChange::Merge(command),
            Command::HoldShard(command) => LimitedChange::Hold(command),
            Command::CordonPeer(command) => LimitedChange::Cordon(command),
            Command::PatchPeer(command) => LimitedChange::Patch(command),
            Command::PatchPeerSpec(command) => LimitedChange::PatchSpec(command),
            Command::CancelOperation(command) if is_foreign(&command.id) => LimitedChange::Cancel(command),
            Command::UndrainPeer(command) if drain_of(&command.id).is_some_and(is_foreign) => {
                LimitedChange::Undrain(command)
            }
            Command::DrainPeer(command) => LimitedChange::Drain(command),
            Command::DrainPeerWithTerms(command) => LimitedChange::DrainWithTerms(command),
            Command::DrainPeers(command) => {
                // Only the services with matching peers count, because an approver needs the right for each.
                // Apply refuses an invalid selector.
                let selector = Selector::parse(&command.selector, mesh.feature_level()).unwrap_or_default();
                let peers = mesh.peers_after(None);
                let peers = peers.filter(|peer| self.has_peer(peer) && selector.matches(&peer.spec.labels));
                let services: BTreeSet<_> = peers.filter_map(|peer| peer.service().cloned()).collect();
                LimitedChange::DrainMany(command, services.into_iter().collect())
            }
            _ => return command,
        };
        change.into()
    }

    /// Returns true if a guardrail names no peer or namespace outside the reach.
    pub(crate) fn has_guardrail(&self, mesh: &MeshState, guardrail: &Guardrail) -> bool {
        guardrail.peer.as_ref().is_none_or(|id| self.has_peer_id(mesh, id))
            && guardrail
                .namespace
                .as_ref()
                .is_none_or(|id| self.has_namespace_id(mesh, id))
    }

    pub(crate) fn has_plan_id(&self, mesh: &MeshState, id: &PlanId) -> bool {
        !self.is_limited() || mesh.plan(id).is_some_and(|plan| self.has_plan(mesh, plan))
    }

    /// Leaves out the load of other services' peers, which a plan for the whole mesh lists.
    pub(crate) fn narrow_plan<'a>(&self, mesh: &MeshState, body: &'a PlanBody) -> Cow<'a, PlanBody> {
        if !self.is_limited() {
            return Cow::Borrowed(body);
        }
        let (mut narrowed, movers) = (body.clone(), body.peers());
        narrowed
            .before
            .retain(|share| movers.contains(&share.peer) || self.has_peer_id(mesh, &share.peer));
        narrowed
            .not_moved
            .retain(|guardrail| self.has_guardrail(mesh, guardrail));
        Cow::Owned(narrowed)
    }

    /// Leaves out the rebalancer's findings about other services. Its state is that of the whole mesh.
    pub(crate) fn narrow_rebalancer(&self, mesh: &MeshState, rebalancer: &Rebalancer) -> Rebalancer {
        let mut narrowed = rebalancer.clone();
        if self.is_limited() {
            narrowed.plan.take_if(|id| !self.has_plan_id(mesh, id));
            let findings = &mut narrowed.findings;
            findings.outside.retain(|outlier| self.has_peer_id(mesh, &outlier.peer));
            findings.outside_count = u32::try_from(findings.outside.len()).unwrap_or(u32::MAX);
            findings
                .newcomers
                .retain(|newcomer| self.has_peer_id(mesh, &newcomer.peer));
            findings
                .guardrails
                .retain(|guardrail| self.has_guardrail(mesh, guardrail));
        }
        narrowed
    }

    /// Returns a record as the caller may read it. Every caller may read the clusters and the settings.
    pub(crate) fn narrow_record(&self, mesh: &MeshState, record: &Record) -> Option<Record> {
        match record {
            Record::Cluster(_) | Record::Config(_) => Some(record.clone()),
            Record::Rebalancer(rebalancer) => Some(Record::Rebalancer(self.narrow_rebalancer(mesh, rebalancer).into())),
            _ => self.has(mesh, record).then(|| record.clone()),
        }
    }

    /// Returns a change as the caller may read it.
    pub(crate) fn narrow_change(&self, mesh: &MeshState, change: &Change) -> Option<Change> {
        let narrow = |side: &Option<Record>| self.narrow_record(mesh, side.as_ref()?);
        let (before, after) = (narrow(&change.before), narrow(&change.after));
        (before.is_some() || after.is_some()).then_some(Change { before, after })
    }

    fn has_change(&self, mesh: &MeshState, change: &Change) -> bool {
        change
            .after
            .as_ref()
            .or(change.before.as_ref())
            .is_some_and(|record| self.has(mesh, record))
    }

    /// Returns true if a revision's request was about a record within reach, so that the caller may see its origin.
    pub(crate) fn has_request(&self, mesh: &MeshState, unit: &Unit) -> bool {
        // Any request may drop an old operation, approval or plan to make room for its own.
        let is_pruning = |change: &&Change| {
            let kind = change.before.as_ref().map(Record::kind);
            change.after.is_none() && matches!(kind, Some(Kind::Operation | Kind::Approval | Kind::Plan))
        };
        let mut changes = unit.changes().iter().filter(|change| !is_pruning(change));
        !self.is_limited()
            || changes.any(|change| self.has_change(mesh, change))
            || self.had_target(mesh, &unit.target, unit.position.revision)
    }

    /// Returns a revision as `subject` may read it in the audit trail, if it concerns the reach or the subject.
    pub(crate) fn narrow_unit<'a>(
        &self,
        mesh: &MeshState,
        subject: &str,
        recorded: &'a RecordedUnit,
    ) -> Option<Cow<'a, RecordedUnit>> {
        if !self.is_limited() {
            return Some(Cow::Borrowed(recorded));
        }
        let unit = &recorded.unit;
        let refusals = self.own_refusals(mesh, subject, unit);
        if refusals.is_none() && unit.origin.actor != subject && !self.has_request(mesh, unit) {
            return None;
        }
        let mut unit = unit.clone();
        if let Outcome::Applied { changes, events } | Outcome::Staged { changes, events, .. } = &mut unit.outcome {
            let had_effect = !changes.is_empty() || !events.is_empty();
            changes.retain(|change| self.has_change(mesh, change));
            events.retain(|event| is_key_order(event) || plan_of(event).is_some_and(|id| self.has_plan_id(mesh, id)));
            events.extend(refusals);
            // A revision without changes and events reads as "unchanged". An empty list of refusals reads as nothing.
            if had_effect && changes.is_empty() && events.is_empty() {
                let (refusals, suppressed) = (Vec::new(), 0);
                events.push(Event::RequestsRefused { refusals, suppressed });
            }
        }
        Some(Cow::Owned(RecordedUnit {
            unit,
            bytes: Arc::default(),
            chain: recorded.chain,
            digest: recorded.digest,
        }))
    }

    /// Returns the refusals of a revision that name the subject or a record within reach.
    fn own_refusals(&self, mesh: &MeshState, subject: &str, unit: &Unit) -> Option<Event> {
        let Outcome::Applied { events, .. } = &unit.outcome else {
            return None;
        };
        let all = events.iter().flat_map(|event| match event {
            Event::RequestsRefused { refusals, .. } => refusals.as_slice(),
            _ => &[],
        });
        let own = all.filter(|one| one.actor == subject || self.had_target(mesh, &one.target, unit.position.revision));
        let (refusals, suppressed) = (Vec::from_iter(own.cloned()), 0);
        (!refusals.is_empty()).then_some(Event::RequestsRefused { refusals, suppressed })
    }
}

/// Returns true for an event that only tells the hash of the key which its request was about.
fn is_key_order(event: &Event) -> bool {
    matches!(event, Event::KeyRestartOrdered { .. } | Event::KeyStopOrdered { .. })
}

/// Returns the plan whose state an event changes.
fn plan_of(event: &Event) -> Option<&PlanId> {
    match event {
        Event::PlanCreated(plan)
        | Event::PlanStarted(plan)
        | Event::PlanPaused(plan)
        | Event::PlanResumed(plan)
        | Event::PlanApproved { plan, .. }
        | Event::PlanEnded { plan, .. } => Some(plan),
        _ => None,
    }
}
