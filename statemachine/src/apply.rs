//! Applies log entries. This is the only way to change the state.
//!
//! `apply` depends only on the entry and the state: no clock, no randomness, no IO. Nodes that apply the same entries
//! in the same order reach the same state, however the entries were batched.

pub(crate) mod entry;
mod gate;
mod replicate;

use std::sync::Arc;

use crate::{
    CHANGES_MAX, Change, Check, Checks, Command, Conditions, Effects, Entry, Epoch, Event, FEATURE_LEVEL, Handler,
    Idempotency, MeshState, Origin, Outcome, Position, Proposal, RecordedUnit, Rejection, ReplicationRefused, Revision,
    Rule, Stamp, State, UNIT_BYTES_MAX, Unit, View, check, cluster,
    handlers::tickets,
    record::{Approvers, Meta, Record},
    rows::{RowChange, TYPICAL_ROW_COUNT},
    seed,
    staging::{self, StagingResult},
    state::idempotency::KeyLookup,
    target_of,
};

/// The result of applying an entry, with the rows to store.
#[derive(Debug)]
pub struct ApplyOutput {
    /// The result.
    pub outcome: ApplyOutcome,
    /// Rows to store together with [`State::head_row`].
    pub rows: Vec<RowChange>,
}

/// The result of applying an entry.
#[derive(Debug, Clone)]
pub enum ApplyOutcome {
    /// The entry took a revision. The unit records if it took effect.
    Recorded(Arc<RecordedUnit>),
    /// The entry took no revision, because the mesh is not initialized, is frozen, or is not active in this cluster.
    Refused(Rejection),
    /// A replicated unit that is part of the state already.
    AlreadyApplied,
    /// A replicated unit that was rejected.
    ReplicationRefused(ReplicationRefused),
    /// A change of the cluster partition.
    Cluster(cluster::Outcome),
    /// The results of a batch's items. A refused unit is the last.
    Batch(Vec<ApplyOutcome>),
    /// The result of a step of seeding.
    Seed(Result<seed::Outcome, seed::Refused>),
}

impl ApplyOutcome {
    /// Returns the units that the entry added to the history, in order.
    pub fn units(&self) -> impl DoubleEndedIterator<Item = &Arc<RecordedUnit>> {
        let outcomes = match self {
            Self::Batch(outcomes) => outcomes.as_slice(),
            single => std::slice::from_ref(single),
        };
        outcomes.iter().filter_map(|outcome| match outcome {
            Self::Recorded(recorded) => Some(recorded),
            _ => None,
        })
    }
}

/// The predicted result of a command, with its checks.
#[derive(Debug)]
pub struct Preview {
    /// The predicted result.
    pub outcome: ApplyOutcome,
    /// The checks that were made, in order; only the last may have failed.
    pub checks: Vec<Check>,
    /// Rules that were not evaluated, because an earlier one failed or the command would change nothing.
    pub skipped: Vec<&'static Rule>,
    /// The approvals needed before the command takes effect.
    pub approvers: Approvers,
}

/// Applies one entry.
pub fn apply(state: &mut State, entry: &Entry) -> ApplyOutput {
    let mut rows = Vec::with_capacity(TYPICAL_ROW_COUNT);
    let outcome = match entry {
        Entry::Command(proposal) => commit_command(state, proposal, &mut rows),
        Entry::Replicated(one) => replicate::apply_unit(state, &one.unit, one.chain, FEATURE_LEVEL, &mut rows),
        Entry::Batch(batch) => ApplyOutcome::Batch(replicate::apply_batch(state, batch, &mut rows)),
        Entry::Seed(_) => ApplyOutcome::Seed(seed::check_accepts_seed(state)),
        Entry::Cluster(command) if gate::is_outdated(state, command) => {
            ApplyOutcome::Cluster(cluster::Outcome::Unchanged)
        }
        Entry::Cluster(command) => ApplyOutcome::Cluster(state.cluster.apply(command, &mut rows)),
    };
    ApplyOutput { outcome, rows }
}

/// Applies [`crate::RestoreMesh`] or [`crate::RecoverMesh`] outside the log, with a new epoch above `epoch_floor`.
///
/// The floor is not part of the command. Other nodes get the resulting unit or state, which every release can read.
pub fn apply_offline(state: &mut State, proposal: &Proposal, epoch_floor: Epoch) -> ApplyOutput {
    let mut rows = Vec::new();
    let outcome = run_command(state, proposal, &mut rows, RunMode::Offline(epoch_floor));
    ApplyOutput { outcome, rows }
}

/// Runs a command on a clone of the state, as if it had all required approvals.
#[must_use]
pub fn dry_run(state: &State, proposal: &Proposal) -> ApplyOutcome {
    run_command(&mut state.clone(), proposal, &mut Vec::new(), RunMode::DryRun(None))
}

/// Runs a command like [`dry_run`], and also returns every check that was made.
#[must_use]
pub fn preview(state: &State, proposal: &Proposal) -> Preview {
    let checks = Checks::default();
    let outcome = run_command(
        &mut state.clone(),
        proposal,
        &mut Vec::new(),
        RunMode::DryRun(Some(&checks)),
    );
    let checks = checks.into_inner();
    let was_checked = |rule: &Rule| checks.iter().any(|check| *check.rule == *rule);
    let rules = proposal.command.handler().rules().iter();
    let skipped = rules.filter(|rule| !was_checked(rule)).copied().collect();
    Preview {
        outcome,
        checks,
        skipped,
        approvers: staging::approvers(&state.mesh, &proposal.origin, proposal.command.handler()),
    }
}

/// The purpose of running a command.
#[derive(Clone, Copy)]
enum RunMode<'a> {
    /// Apply the command, or stage it for approval.
    Commit,
    /// Apply a restore or a recovery, with an epoch above this one.
    Offline(Epoch),
    /// Compute its effects only, and collect the checks if a collector is given.
    DryRun(Option<&'a Checks>),
}

fn commit_command(state: &mut State, proposal: &Proposal, rows: &mut Vec<RowChange>) -> ApplyOutcome {
    run_command(state, proposal, rows, RunMode::Commit)
}

fn run_command(state: &mut State, proposal: &Proposal, rows: &mut Vec<RowChange>, mode: RunMode<'_>) -> ApplyOutcome {
    let (unit, bytes) = match build_unit(state, proposal, mode) {
        Ok(built) => built,
        Err(rejection) => return ApplyOutcome::Refused(rejection),
    };
    let recorded = state.mesh.commit(unit, bytes, rows);
    if let (Command::Seize(_), Outcome::Applied { .. }) = (&proposal.command, &recorded.unit.outcome) {
        gate::record_takeover(state, &recorded.unit, rows);
    }
    ApplyOutcome::Recorded(Arc::new(recorded))
}

/// Returns a command's unit with its bytes, or the rejection if it takes no revision.
fn build_unit(state: &State, proposal: &Proposal, mode: RunMode<'_>) -> Result<(Unit, Vec<u8>), Rejection> {
    let Proposal {
        stamp,
        origin,
        conditions: _,
        command,
    } = proposal;
    let (mesh, revision_rule) = (&state.mesh, gate::check_role_and_freeze(state, command)?);
    let position = next_position(mesh, command).ok_or(Rejection::MeshNotInitialized)?;
    let stamp = Stamp {
        mesh_time_ms: stamp.mesh_time_ms.max(mesh.stamp.mesh_time_ms),
        wall_ms: stamp.wall_ms,
    };
    let handler = command.handler();
    let view = View {
        mesh,
        position,
        stamp,
        origin,
        checks: match mode {
            RunMode::Commit | RunMode::Offline(_) => None,
            RunMode::DryRun(checks) => checks,
        },
    };
    let outcome = decide(&view, proposal, mode)
        .and_then(|decision| outcome_of(&view, decision))
        .unwrap_or_else(Outcome::Rejected);
    let target = handler
        .target()
        .map_or_else(|| handler.audit_target(), |(kind, id)| target_of(kind, &id));
    let action = handler.action().to_owned();
    let mut unit = Unit {
        position: final_position(mesh, position, &outcome),
        parent: mesh.position,
        stamp,
        origin: bounded_origin(origin),
        action,
        target,
        outcome,
    };
    let level = mesh.feature_level();
    let mut bytes = unit.encode_at(level);
    if bytes.len() > UNIT_BYTES_MAX {
        let measured = bytes.len() as u64;
        let what = "bytes changed by one command".to_owned();
        let limit = UNIT_BYTES_MAX as u64;
        unit.outcome = Outcome::Rejected(Rejection::ResourceExhausted { what, measured, limit });
        unit.position = final_position(mesh, position, &unit.outcome);
        bytes = unit.encode_at(level);
    }
    revision_rule.check_outcome(&unit.outcome)?;
    Ok((unit, bytes))
}

/// Returns the position that a command takes if it takes effect: the next on the current timeline, or on the one that
/// it begins. Before initialization, returns `None` for every command but `InitMesh`.
fn next_position(mesh: &MeshState, command: &Command) -> Option<Position> {
    let timeline = match (mesh.mesh(), command) {
        (None, Command::InitMesh(init)) => init.timeline,
        (None, _) => return None,
        (Some(_), _) => command.handler().new_timeline().unwrap_or(mesh.position.timeline),
    };
    Some(Position {
        timeline,
        revision: mesh.position.revision.next(),
    })
}

/// Returns the final position of a unit. Only a command that took effect begins a timeline.
fn final_position(mesh: &MeshState, position: Position, outcome: &Outcome) -> Position {
    match outcome {
        Outcome::Rejected(_) | Outcome::Replayed { .. } if mesh.mesh().is_some() => Position {
            timeline: mesh.position.timeline,
            ..position
        },
        Outcome::Applied { .. } | Outcome::Staged { .. } | Outcome::Rejected(_) | Outcome::Replayed { .. } => position,
    }
}

enum Decision {
    Execute(StagingResult),
    Replay(Revision),
}

fn outcome_of(view: &View<'_>, decision: Decision) -> Result<Outcome, Rejection> {
    match decision {
        Decision::Execute(StagingResult::Immediate(effects)) => {
            let (changes, events) = to_changes(view, effects)?;
            Ok(Outcome::Applied { changes, events })
        }
        Decision::Execute(StagingResult::AwaitingApproval(approval, effects)) => {
            let (changes, events) = to_changes(view, effects)?;
            Ok(Outcome::Staged {
                approval,
                changes,
                events,
            })
        }
        Decision::Replay(original) => Ok(Outcome::Replayed { of: original }),
    }
}

/// Checks idempotency, then the preconditions, then the handler's rules, the ticket, and finally the approval rules.
fn decide(view: &View<'_>, proposal: &Proposal, mode: RunMode<'_>) -> Result<Decision, Rejection> {
    let (command, conditions) = (&proposal.command, &proposal.conditions);
    let handler = command.handler();
    let (needed, current) = (handler.min_feature_level(), view.mesh.feature_level());
    view.check(check::FEATURE_LEVEL_REACHED, current, needed, needed <= current, || {
        Rejection::FeatureLevelTooLow { needed, current }
    })?;
    check_origin(view.origin)?;
    if let Some(given) = &view.origin.idempotency {
        let settings = view.mesh.settings();
        match view
            .mesh
            .idempotency
            .classify(&view.origin.actor, given, view.stamp.mesh_time_ms, settings)
        {
            KeyLookup::New { .. } => {}
            KeyLookup::Duplicate(_) if statemachine_rules::is_planted("ignored-idempotency-key") => {}
            KeyLookup::Duplicate(original) => return Ok(Decision::Replay(original)),
            KeyLookup::Refused(rejection) => return Err(rejection),
        }
    }
    check_conditions(view, handler, conditions)?;
    let effects = match (mode, command) {
        (RunMode::Offline(floor), Command::RestoreMesh(restore)) => restore.effects(view, floor)?,
        (RunMode::Offline(floor), Command::RecoverMesh(recover)) => recover.effects(view, floor)?,
        _ => handler.validate(view)?,
    };
    tickets::check_ticket(view, command, &effects)?;
    Ok(Decision::Execute(match mode {
        RunMode::Commit | RunMode::Offline(_) => staging::stage(view, command, conditions, effects)?,
        RunMode::DryRun(_) => StagingResult::Immediate(effects),
    }))
}

fn check_origin(origin: &Origin) -> Result<(), Rejection> {
    let lengths = [
        ("reason", origin.reason.len(), Origin::REASON_BYTES_MAX),
        ("ticket", origin.ticket.len(), Origin::TICKET_BYTES_MAX),
    ];
    for (field, length, limit) in lengths {
        if length > limit {
            return Err(Rejection::invalid(
                field,
                format!("{length} bytes are over the limit of {limit}"),
            ));
        }
    }
    if !origin.idempotency.as_ref().is_none_or(is_valid_key) {
        let limit = Idempotency::KEY_BYTES_MAX;
        return Err(Rejection::invalid(
            "idempotencyKey",
            format!("1 to {limit} bytes without NUL"),
        ));
    }
    Ok(())
}

fn is_valid_key(given: &Idempotency) -> bool {
    (1..=Idempotency::KEY_BYTES_MAX).contains(&given.key.len()) && !given.key.contains('\0')
}

/// Returns the origin to record. All size limits are enforced here, so they do not depend on the proposer.
fn bounded_origin(origin: &Origin) -> Origin {
    let mut origin = origin.clone();
    truncate(&mut origin.reason, Origin::REASON_BYTES_MAX);
    truncate(&mut origin.ticket, Origin::TICKET_BYTES_MAX);
    // Drop a malformed key instead of truncating it: a truncated key could collide with another one.
    origin.idempotency = origin.idempotency.filter(is_valid_key);
    origin
}

fn truncate(text: &mut String, limit: usize) {
    text.truncate(text.floor_char_boundary(limit));
}

fn check_conditions(view: &View<'_>, handler: &dyn Handler, conditions: &Conditions) -> Result<(), Rejection> {
    let Conditions {
        if_match,
        if_absent,
        if_revision,
    } = conditions;
    let current = view.mesh.position.revision;
    if let Some(given) = *if_revision {
        view.check(check::REVISION_IS, current, given, given == current, || {
            Rejection::RevisionMismatch { given, current }
        })?;
    }
    if if_match.is_none() && !*if_absent {
        return Ok(());
    }
    let Some((kind, id)) = handler.target() else {
        return Ok(());
    };
    let current = view.mesh.meta(kind, &id).as_ref().map(Meta::etag);
    if let Some(given) = if_match {
        let matches = current.is_some_and(|current| given == "*" || *given == current.to_string());
        let matches = matches || statemachine_rules::is_planted("skipped-etag");
        let mut given = given.clone();
        truncate(&mut given, 128);
        let measured = current.map_or_else(|| "no record".to_owned(), |etag| etag.to_string());
        view.check(check::ETAG_IS, measured, given.clone(), matches, || {
            Rejection::EtagMismatch { given, current }
        })?;
    }
    if !*if_absent {
        return Ok(());
    }
    let Some(current) = current else {
        view.record_passed_check(check::RECORD_ABSENT, 0, 0);
        return Ok(());
    };
    view.check(check::RECORD_ABSENT, 1, 0, false, || Rejection::AlreadyExists {
        kind: kind.as_str().to_owned(),
        id,
        current,
    })
}

/// Converts effects into changes: each record before and after, with version and times stamped. Deleting a missing
/// record is no change.
fn to_changes(view: &View<'_>, effects: Effects) -> Result<(Vec<Change>, Vec<Event>), Rejection> {
    let Effects { puts, deletes, events } = effects;
    let measured = puts.len() + deletes.len();
    if measured > CHANGES_MAX {
        let what = "records changed by one command".to_owned();
        return Err(Rejection::ResourceExhausted {
            what,
            measured: measured as u64,
            limit: CHANGES_MAX as u64,
        });
    }
    let mut changes = Vec::with_capacity(measured);
    for mut after in puts {
        let before = view.mesh.record(after.kind(), &after.id());
        after.set_meta(next_meta(view, before.as_ref().map(|record| record.meta())));
        after.set_epoch(view.mesh.epoch());
        if let (Some(Record::Shard(before)), Record::Shard(after)) = (&before, &after) {
            after.debug_assert_follows(before);
        }
        changes.push(Change {
            before,
            after: Some(after),
        });
    }
    for (kind, id) in deletes {
        if let Some(before) = view.mesh.record(kind, &id) {
            changes.push(Change {
                before: Some(before),
                after: None,
            });
        }
    }
    Ok((changes, events))
}

fn next_meta(view: &View<'_>, before: Option<&Meta>) -> Meta {
    let first = Meta {
        version: 0,
        created: view.position,
        changed: view.position,
        created_wall_ms: view.stamp.wall_ms,
        changed_wall_ms: view.stamp.wall_ms,
    };
    let before = before.copied().unwrap_or(first);
    Meta {
        version: before
            .version
            .saturating_add(u64::from(!statemachine_rules::is_planted("frozen-version"))),
        changed: view.position,
        changed_wall_ms: view.stamp.wall_ms,
        ..before
    }
}
