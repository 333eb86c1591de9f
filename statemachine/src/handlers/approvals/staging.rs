//! Stages requests that need approval, and checks later that their effects are unchanged.
//!
//! A request's handler computes its effects at staging time, and again at each decision. Both runs use the position and
//! time of the staging, so derived ids and times are equal. Any remaining difference is a real change of the request's
//! effects.

use std::sync::Arc;

use crate::{
    ApprovalId, Command, Conditions, Effects, Event, Handler, Hash, MeshState, Origin, Record, Rejection, View, audit,
    codec::{self, Format},
    plan::fair_limit,
    record::{Approval, ApprovalState, Approvers, Kind, Meta, ReadVersion},
};

/// Maximum size of a staged request, in bytes. The unit that executes it holds it twice, in addition to its changes.
pub const STAGED_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of records that a staged request may change. Its own record changes in the same unit.
const CHANGES_MAX: usize = crate::CHANGES_MAX - 3;
/// The feature level from which a repeated request replaces the reason and the ticket of the pending one.
const AMEND_LEVEL: u32 = 4;
/// The feature level from which apply stores the code of a rejection that makes a request stale, instead of its message.
const REFUSAL_CODE_LEVEL: u32 = 7;

/// The result of applying the approval rules to a request.
pub(crate) enum StagingResult {
    /// It takes effect at once.
    Immediate(Effects),
    /// It waits for approval. If the same requester already has the same request pending, the effects only amend it.
    AwaitingApproval(ApprovalId, Effects),
}

/// Returns the approvers that a request needs. A node's background tasks need none.
pub(crate) fn approvers(mesh: &MeshState, origin: &Origin, handler: &dyn Handler) -> Approvers {
    match origin.is_internal() {
        true => Approvers::None,
        false => handler.approvers(mesh),
    }
}

/// Stages a request with the given `effects`, if it needs approval and would change anything.
///
/// # Errors
/// The request is too large to stage, or too many requests are pending.
pub(crate) fn stage(
    view: &View<'_>,
    command: &Command,
    conditions: &Conditions,
    effects: Effects,
) -> Result<StagingResult, Rejection> {
    let handler = command.handler();
    let approvers = approvers(view.mesh, view.origin, handler);
    let changes_nothing = effects == Effects::unchanged() && !handler.is_applied_by_proposer();
    if approvers == Approvers::None || changes_nothing {
        return Ok(StagingResult::Immediate(effects));
    }
    if handler.is_applied_by_proposer()
        && let Some(leave) = find_permit(view, command, approvers)
    {
        return Ok(StagingResult::Immediate(
            effects.put(Record::Approval(consume_permit(view, leave).into())),
        ));
    }
    let request = codec::encode(Format::Request, &(command, conditions));
    let changes = effects.puts.len() + effects.deletes.len();
    let limits = [
        (
            "bytes of a request that has to be approved",
            request.len(),
            STAGED_BYTES_MAX,
        ),
        (
            "records changed by a request that has to be approved",
            changes,
            CHANGES_MAX,
        ),
    ];
    if let Some((what, measured, limit)) = limits.into_iter().find(|(_, measured, limit)| measured > limit) {
        return Err(exhausted(what, measured as u64, limit as u64));
    }
    let (request, digest) = (
        audit::request_hash(&[&request]),
        digest(view.mesh.feature_level(), &effects),
    );
    let same = |approval: &&Approval| {
        approval.request == request
            && approval.requester() == view.origin.actor
            && approval.expires_ms > view.stamp.mesh_time_ms
    };
    let fresh = |approval: &&Approval| replan(view.mesh, approval).is_ok();
    if let Some(existing) = view.mesh.pending_approvals().filter(same).find(fresh) {
        return Ok(StagingResult::AwaitingApproval(
            existing.id.clone(),
            amend(view, existing)?,
        ));
    }
    let settings = view.mesh.settings();
    let totals = (view.mesh.pending_approval_count(), settings.approvals_pending_max);
    let requesters = view.mesh.pending_approvals().map(Approval::requester);
    let (pending, limit) = fair_limit::usage(view.mesh, &view.origin.actor, totals, requesters);
    if pending >= limit {
        return Err(exhausted("requests that wait for approval", pending, limit));
    }
    let target = handler.target();
    let approval = Approval {
        id: ApprovalId::at(view.position),
        state: ApprovalState::Pending,
        action: handler.action().to_owned(),
        target: target
            .as_ref()
            .map_or_else(|| handler.audit_target(), |(kind, id)| crate::target_of(*kind, id)),
        command: command.clone(),
        conditions: conditions.clone(),
        origin: view.origin.clone(),
        request,
        asked: view.position,
        asked_stamp: view.stamp,
        effects: digest,
        reads: read_versions(view.mesh, target, &effects),
        approvers,
        policy_version: view.mesh.config().map_or(0, |config| config.meta.version),
        decisions: Vec::new(),
        expires_ms: view.stamp.mesh_time_ms.saturating_add(settings.approvals_ttl_ms),
        detail: String::new(),
        meta: Meta::default(),
    };
    let id = approval.id.clone();
    let effects = prune_approvals(view)
        .event(Event::ApprovalRequested(id.clone()))
        .put(Record::Approval(approval.into()));
    Ok(StagingResult::AwaitingApproval(id, effects))
}

/// Gives a pending request the reason and the ticket of its repetition. Approvals of the earlier wording no longer count.
fn amend(view: &View<'_>, pending: &Approval) -> Result<Effects, Rejection> {
    let (level, mut amended) = (view.mesh.feature_level(), pending.clone());
    let Origin { reason, ticket, .. } = &mut amended.origin;
    for (stored, given) in [(reason, &view.origin.reason), (ticket, &view.origin.ticket)] {
        if !given.is_empty() {
            stored.clone_from(given);
        }
    }
    if level < AMEND_LEVEL || amended == *pending {
        return Ok(Effects::unchanged());
    }
    // Operations and descriptors record the reason and the ticket.
    amended.effects = digest(level, &plan_as_staged(view.mesh, &amended)?);
    amended.decisions.clear();
    Ok(Effects::default()
        .event(Event::ApprovalRequested(amended.id.clone()))
        .put(Record::Approval(amended.into())))
}

/// Finds the approval that permits the requester to make exactly this change outside of apply.
fn find_permit<'a>(view: &View<'a>, command: &Command, approvers: Approvers) -> Option<&'a Approval> {
    let (now_ms, actor) = (view.stamp.mesh_time_ms, &view.origin.actor);
    let mut approvals = view.mesh.approvals_before(None).map(|approval| &**approval);
    approvals.find(|approval| {
        approval.requester() == actor
            && approval.command == *command
            && approval.permits_change(now_ms, approvers)
            && !view.mesh.was_seized_after(approval.asked.revision)
    })
}

/// Returns the approval with its permit consumed.
fn consume_permit(view: &View<'_>, permit: &Approval) -> Approval {
    Approval {
        expires_ms: view.stamp.mesh_time_ms,
        detail: executed_detail(permit),
        ..permit.clone()
    }
}

/// Returns the detail of a request that was executed.
pub(crate) fn executed_detail(approval: &Approval) -> String {
    format!("carried out for {}", approval.requester())
}

fn exhausted(what: &str, measured: u64, limit: u64) -> Rejection {
    let what = what.to_owned();
    Rejection::ResourceExhausted { what, measured, limit }
}

/// Deletes ended requests if the retention limit is reached. It deletes two for each new one, so the count converges to
/// a lowered limit.
fn prune_approvals(view: &View<'_>) -> Effects {
    if view.mesh.approval_count() < view.mesh.settings().approvals_max {
        return Effects::default();
    }
    let oldest = view.mesh.ended_approvals().take(2);
    oldest.fold(Effects::default(), |effects, ended| {
        effects.delete(Kind::Approval, ended.id.as_str())
    })
}

/// Returns true for kinds whose deletion only enforces retention, and is not part of the requested change.
fn is_housekeeping(kind: Kind) -> bool {
    match kind {
        Kind::Operation
        | Kind::Checkpoint
        | Kind::Approval
        | Kind::Session
        | Kind::Plan
        | Kind::PlanBody
        | Kind::Observations
        | Kind::Unsaved
        | Kind::Unwatched => true,
        Kind::Mesh
        | Kind::Peer
        | Kind::Cluster
        | Kind::Config
        | Kind::Certificate
        | Kind::Namespace
        | Kind::Shard
        | Kind::Rebalancer
        | Kind::Revocation
        | Kind::Topology => false,
    }
}

/// Returns the records that approvers agree to. The topology is left out, because replication keeps changing it.
///
/// So are the new shards of a split or merge. They follow from the command and the deleted shards, except for their
/// numbers, which change with every other split and merge in the namespace.
fn requested_puts(effects: &Effects) -> impl Iterator<Item = &Record> {
    effects.puts.iter().filter(|put| match put {
        Record::Shard(shard) => shard.range.is_none() || shard.meta.version > 0,
        _ => put.kind() != Kind::Topology,
    })
}

/// Hashes the records that `effects` put and delete, as encoded at a feature level.
fn digest(level: u32, effects: &Effects) -> Hash {
    let mut parts = Vec::with_capacity(effects.puts.len() + effects.deletes.len());
    for put in requested_puts(effects) {
        // Version and times are set at execution. The record's previous state is compared by its ETag.
        let mut put = put.clone();
        put.set_meta(Meta::default());
        // An operation's progress text is not part of its effect.
        if let Record::Operation(operation) = &mut put {
            Arc::make_mut(operation).detail.clear();
        }
        parts.push(put.encode(level));
    }
    for (kind, id) in effects.deletes.iter().filter(|(kind, _)| !is_housekeeping(*kind)) {
        parts.push(crate::target_of(*kind, id).into_bytes());
    }
    let parts: Vec<&[u8]> = parts.iter().map(Vec::as_slice).collect();
    audit::request_hash(&parts)
}

/// Returns the current ETags of the target, and of the records that `effects` replace or delete.
fn read_versions(mesh: &MeshState, target: Option<(Kind, String)>, effects: &Effects) -> Vec<ReadVersion> {
    let puts = requested_puts(effects).map(|put| (put.kind(), put.id()));
    // A new operation's id derives from its position, so there is no record to look up.
    let puts = puts.filter(|(kind, id)| *kind != Kind::Operation || mesh.meta(*kind, id).is_some());
    let deletes = effects.deletes.iter().cloned();
    let deletes = deletes.filter(|(kind, _)| !is_housekeeping(*kind));
    let mut reads: Vec<ReadVersion> = Vec::new();
    for (kind, id) in target.into_iter().chain(puts).chain(deletes) {
        if reads.iter().all(|read| (read.kind, &read.id) != (kind, &id)) {
            let etag = mesh.meta(kind, &id).map(|meta| meta.etag());
            reads.push(ReadVersion { kind, id, etag });
        }
    }
    reads
}

/// The reason why a staged request can no longer be executed. It displays in the wording of this release.
#[derive(Debug, thiserror::Error)]
pub enum StaleRequest {
    /// A record has changed, or the effects differ. Apply stores the text.
    #[error("{0}")]
    Changed(String),
    /// The request's command would be rejected.
    #[error("it would be refused: {}", .0.detail())]
    Refused(Rejection),
}

impl StaleRequest {
    /// Returns the rejection that apply stores for an attempt to approve the request. Nodes hash its text.
    pub(crate) fn into_rejection(self, approval: ApprovalId, level: u32) -> Rejection {
        let why = match self {
            Self::Changed(why) => why,
            Self::Refused(rejection) => match level {
                REFUSAL_CODE_LEVEL.. => format!("it would be refused with the error `{}`", rejection.code()),
                _ => format!("it would be refused: {}", rejection.detail_at(level)),
            },
        };
        Rejection::ApprovalStale { approval, why }
    }
}

/// Recomputes a request's effects on the current state, with the position and time of its staging. The records have no
/// version or times yet.
///
/// # Errors
/// A record has changed, the effects differ, or the request would be rejected.
pub fn replan(mesh: &MeshState, approval: &Approval) -> Result<Effects, StaleRequest> {
    if let Some(why) = mesh.why_stale(approval) {
        return Err(StaleRequest::Changed(why));
    }
    let effects = plan_as_staged(mesh, approval).map_err(StaleRequest::Refused)?;
    // The effects were hashed at the feature level of the staging.
    if !Format::Record
        .levels()
        .any(|level| digest(level, &effects) == approval.effects)
    {
        return Err(StaleRequest::Changed(
            "it would come to something else than when it was asked for".to_owned(),
        ));
    }
    Ok(effects)
}

fn plan_as_staged(mesh: &MeshState, approval: &Approval) -> Result<Effects, Rejection> {
    let view = View {
        mesh,
        position: approval.asked,
        stamp: approval.asked_stamp,
        origin: &approval.origin,
        checks: None,
    };
    approval.command.handler().validate(&view)
}

/// Returns the effects of executing a request now, on behalf of its requester.
///
/// # Errors
/// As [`replan`].
pub(crate) fn execute(view: &View<'_>, approval: &Approval) -> Result<Effects, StaleRequest> {
    replan(view.mesh, approval)?;
    let as_requester = View {
        origin: &approval.origin,
        ..*view
    };
    let effects = approval.command.handler().validate(&as_requester);
    effects.map_err(StaleRequest::Refused)
}

impl Approval {
    /// Returns true if the request is approved, but its change is made outside of apply and has not been made yet.
    #[must_use]
    pub fn waits_for_requester(&self) -> bool {
        let made = executed_detail(self);
        self.state == ApprovalState::Approved && self.command.handler().is_applied_by_proposer() && self.detail != made
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        ApplyOutcome, ClusterId, Entry, FinalizeUpgrade, InitMesh, MeshId, Outcome, Request, SetConfig, Stamp, State,
        TimelineId, apply,
        record::{Overrides, Scope},
    };

    /// Records have a second version from level 3 on, in unit tests of this crate.
    #[test]
    fn pending_request_stays_valid_when_the_feature_level_is_raised() {
        let mut state = State::default();
        let mut run = |actor: &str, command: Command| {
            let origin = Origin {
                actor: actor.to_owned(),
                ..Origin::default()
            };
            let request = Request {
                origin,
                conditions: Conditions::default(),
                command,
            };
            let entry = Entry::Command(Box::new(request.stamp(Stamp::default())));
            match apply(&mut state, &entry).outcome {
                ApplyOutcome::Recorded(recorded) => recorded.unit.outcome.clone(),
                answer => panic!("{answer:?}"),
            }
        };
        let mesh = MeshId::new("m1").unwrap();
        let init = InitMesh {
            mesh: mesh.clone(),
            cluster: ClusterId::new("c1").unwrap(),
            timeline: TimelineId(7),
            settings: Overrides::from([("approvals.config.set".to_owned(), 1)]),
            feature_level: 2,
        };
        run("alice", init.into());
        let set = SetConfig {
            set: Overrides::from([("limits.peers".to_owned(), 7)]),
            reset: Vec::new(),
        };
        let Outcome::Staged { approval: id, .. } = run("alice", set.into()) else {
            panic!("it has to wait for approval")
        };
        run("alice", FinalizeUpgrade { mesh, to: 3 }.into());
        let scope = Scope::Operate;
        let outcome = run("bob", crate::ApproveStaged { id, scope }.into());
        std::assert_matches!(outcome, Outcome::Applied { .. });
        assert_eq!(state.mesh.settings().peers_max, 7);
    }
}
