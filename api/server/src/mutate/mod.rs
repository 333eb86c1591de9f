//! The path of every mutation: parse options, commit or dry-run, and build the response from the committed unit.

mod context;
mod options;
pub(crate) mod preview;

use std::{borrow::Cow, sync::Arc};

use http::{HeaderMap, HeaderValue};
use proto::{codes::Code, names, v1};
use raft::{Committed, Consistency};
use statemachine::{
    ApplyOutcome, ApprovalId, Change, Command, Event, OperationId, Outcome, PlanId, Position, Record, RecordedUnit,
    Request, Revision, Stamp, State,
    record::{Approvers, Kind, Topology},
};
use tokio::time::Instant;
use tonic::metadata::MetadataMap;

use crate::{
    Error,
    call::Call,
    core::Core,
    error::REPLAYED,
    read::history::{self, ReadCancellation},
    wire::{convert::FromRecord, headers},
};

pub(crate) use self::{context::MutationContext, options::Mutation};

/// Actions that are hard to undo, so the client must confirm the target's name.
const SEVERE: &[&str] = &[
    "clusters.promote",
    "clusters.demote",
    "peers.drain_forced",
    "peers.drain_many_forced",
    "namespaces.delete_forced",
];

/// The record and revision that a mutation or its dry run returns.
pub(crate) struct MutationResult {
    pub(crate) record: Record,
    /// The unit that was applied, or would be.
    recorded: Arc<RecordedUnit>,
    /// The moves, if the record is a rebalance plan.
    plan_body: Option<Record>,
    revision: Revision,
    replayed: bool,
    /// For a dry run: the approvers that the mutation would need.
    approvers: Approvers,
    /// For a dry run: the checks and changes.
    pub(crate) preview: Option<v1::Preview>,
}

impl MutationResult {
    pub(crate) fn changes(&self) -> &[Change] {
        self.recorded.unit.changes()
    }

    /// Returns the revision and the wall-clock time of the unit. A retry gets those of the first attempt.
    pub(crate) fn committed_at(&self) -> (Revision, u64) {
        let unit = &self.recorded.unit;
        (unit.position.revision, unit.stamp.wall_ms)
    }

    pub(crate) fn events(&self) -> &[Event] {
        match &self.recorded.unit.outcome {
            Outcome::Applied { events, .. } => events,
            Outcome::Rejected(_) | Outcome::Staged { .. } | Outcome::Replayed { .. } => &[],
        }
    }
}

/// Identifies the record that a mutation returns.
enum ResponseRecord {
    /// The command's target.
    Target(Kind, String),
    /// The operation that the command starts.
    NewOperation,
    /// The rebalance plan that the command creates.
    NewPlan,
}

impl ResponseRecord {
    fn of(command: &Command) -> Self {
        if matches!(command, Command::CreatePlan(_) | Command::RollbackPlan(_)) {
            return Self::NewPlan;
        }
        if matches!(command, Command::ImportTail(_)) {
            return Self::Target(Kind::Topology, Topology::ID.to_owned());
        }
        match command.handler().target() {
            Some((kind, id)) => Self::Target(kind, id),
            None => Self::NewOperation,
        }
    }

    /// Returns the record's kind and id, given the position of the applied unit.
    fn kind_and_id(&self, position: Position) -> (Kind, String) {
        match self {
            Self::Target(kind, id) => (*kind, id.clone()),
            Self::NewOperation => (Kind::Operation, OperationId::at(position).to_string()),
            Self::NewPlan => (Kind::Plan, PlanId::at(position).to_string()),
        }
    }
}

/// Returns the error for a request that was committed but whose response could not be built.
fn committed_without_response(revision: Revision, error: &Error) -> Error {
    let code = match error.code() {
        Code::DeadlineExceeded => Code::DeadlineExceeded,
        _ => Code::Internal,
    };
    Error::uncertain(
        code,
        format!("committed at revision {revision}, but cannot build the response: {error}"),
    )
}

impl Core {
    /// Commits a mutation, or previews it in a dry run.
    pub(crate) async fn mutate<R: Mutation, A: FromRecord>(
        &self,
        request: tonic::Request<R>,
        command: impl FnOnce(R) -> Result<Command, Error>,
    ) -> Result<tonic::Response<A>, tonic::Status> {
        let call = Call::of(&request)?;
        let (metadata, _, message) = request.into_parts();
        let result = self.mutate_inner(&call, metadata.as_ref(), message, command).await;
        result.map_err(|error| {
            if let Code::RateLimited | Code::ResourceExhausted | Code::Internal = error.code() {
                tracing::warn!(request_id = %call.request_id, %error, "mutation rejected");
            }
            error.into_status(&call.request_id)
        })
    }

    async fn mutate_inner<R: Mutation, A: FromRecord>(
        &self,
        call: &Arc<Call>,
        headers: &HeaderMap,
        mut message: R,
        command: impl FnOnce(R) -> Result<Command, Error>,
    ) -> Result<tonic::Response<A>, Error> {
        let context = self.build_mutation_context(call, headers, &mut message)?;
        let command = command(message).inspect_err(|error| {
            // This rule was checked before apply, so apply cannot record it in the audit trail.
            if error.code() == Code::Rule && !context.is_dry_run() {
                self.audit_refusal(call.audit_source(), &call.method.action, String::new(), error);
            }
        })?;
        let mutation_result = self.execute(&context, command).await?;
        let body = match &mutation_result.plan_body {
            Some(body) => A::from_head_and_body(&mutation_result.record, &self.narrow_plan(call, body)),
            None => A::from_record(&mutation_result.record),
        };
        let body = body.ok_or_else(|| Error::internal("the record's kind does not match the response type"))?;
        Ok(self.respond(call, mutation_result, body))
    }

    /// Returns the body of a plan as the caller may read it.
    fn narrow_plan(&self, call: &Call, record: &Record) -> Record {
        let mut record = record.clone();
        if let Record::PlanBody(stored) = &mut record
            && let Cow::Owned(body) = call.reach().narrow_plan(&self.handle.view().state().mesh, &stored.body)
        {
            Arc::make_mut(stored).body = body;
        }
        record
    }

    /// Checks the confirmation, then commits a command or makes its dry run.
    pub(crate) async fn execute(&self, context: &MutationContext, command: Command) -> Result<MutationResult, Error> {
        let MutationContext {
            call,
            options,
            conditions,
            ..
        } = context;
        self.check_space_for(&command)?;
        let response_record = ResponseRecord::of(&command);
        let confirmation = match command.handler().target() {
            Some((_, id)) => id,
            None => {
                options.check_no_etag(conditions)?;
                let subject = command.handler().audit_target();
                subject
                    .split_once('/')
                    .map(|(_, rest)| rest.to_owned())
                    .unwrap_or_default()
            }
        };
        let severe = SEVERE.contains(&command.handler().action());
        options.check_confirmation(&confirmation, severe)?;
        let confirmation = if severe { confirmation } else { String::new() };
        if context.has_etag_list() {
            self.handle.read(Consistency::Linearizable, call.deadline).await?;
        }
        let request = {
            let view = self.handle.view();
            let mesh = &view.state().mesh;
            context.request(
                call.reach().narrow_command(mesh, &call.principal.subject, command),
                mesh,
            )
        };
        let mutation_result = match options.dry_run {
            true => self.preview(call, request, &response_record, &confirmation).await,
            false => self.commit(call, request, &response_record).await,
        };
        mutation_result.map_err(|error| match error.code() {
            Code::AlreadyExists if context.is_unconditional_put => error.if_match_required(),
            Code::EtagMismatch => context.explain_mismatch(error),
            _ => error.with_retry_advice(context.is_repeatable()),
        })
    }

    /// Adds the metadata of a mutation to its response.
    pub(crate) fn respond<A>(&self, call: &Call, mutation_result: MutationResult, body: A) -> tonic::Response<A> {
        let mut metadata = self.position_headers(mutation_result.revision);
        headers::put_etag(&mut metadata, mutation_result.record.meta().etag());
        let mut extensions = http::Extensions::new();
        if let Some(preview) = mutation_result.preview {
            preview::attach(&mut metadata, &mut extensions, preview);
        } else if let Some(lease) = self.lease_duration_from(call.received_at) {
            metadata.insert(names::LEASE_MS, headers::milliseconds(lease));
        }
        if mutation_result.approvers != Approvers::None {
            metadata.insert(
                headers::APPROVAL_NEEDED,
                HeaderValue::from_static(mutation_result.approvers.as_str()),
            );
        }
        if mutation_result.replayed {
            self.metrics.replayed.inc();
            metadata.insert(REPLAYED, HeaderValue::from_static("true"));
        }
        tonic::Response::from_parts(MetadataMap::from_headers(metadata), body, extensions)
    }

    /// Proposes a request. If the server stops before the commit, the error reports an unknown outcome.
    async fn propose(&self, request: Request, deadline: Instant) -> Result<Committed, raft::Error> {
        tokio::select! {
            biased;
            committed = self.handle.propose(request, deadline) => committed,
            () = self.aborted.cancelled() => Err(raft::Error::Unavailable {
                reason: "this node stopped before the change was committed".to_owned(),
                maybe_applied: true,
            }),
        }
    }

    /// Commits a request and builds its result.
    async fn commit(
        &self,
        call: &Call,
        request: Request,
        response_record: &ResponseRecord,
    ) -> Result<MutationResult, Error> {
        let committed = self.propose(request, call.deadline).await?;
        let recorded = match committed.outcome {
            ApplyOutcome::Recorded(recorded) => recorded,
            ApplyOutcome::Refused(rejection) => return Err(rejection.into()),
            ApplyOutcome::AlreadyApplied
            | ApplyOutcome::ReplicationRefused(_)
            | ApplyOutcome::Cluster(_)
            | ApplyOutcome::Batch(_)
            | ApplyOutcome::Seed(_) => {
                return Err(Error::internal("unexpected result type for a command"));
            }
        };
        let revision = recorded.unit.position.revision;
        match &recorded.unit.outcome {
            Outcome::Applied { .. } => {
                let result = self.build_result(call, &recorded, response_record).await;
                result.map_err(|error| committed_without_response(revision, &error))
            }
            Outcome::Rejected(rejection) => Err(rejection.clone().into()),
            Outcome::Staged { approval, .. } => Err(self.staged_error(call, &recorded, approval).await),
            Outcome::Replayed { of } => self.replay(call, *of, response_record).await,
        }
    }

    /// Builds the result of an applied unit.
    async fn build_result(
        &self,
        call: &Call,
        recorded: &Arc<RecordedUnit>,
        response_record: &ResponseRecord,
    ) -> Result<MutationResult, Error> {
        let (kind, id) = response_record.kind_and_id(recorded.unit.position);
        let plan_body = match kind == Kind::Plan {
            true => Some(self.read_record(call, recorded, Kind::PlanBody, &id).await?),
            false => None,
        };
        Ok(MutationResult {
            record: self.read_record(call, recorded, kind, &id).await?,
            recorded: Arc::clone(recorded),
            plan_body,
            revision: recorded.unit.position.revision,
            replayed: false,
            approvers: Approvers::None,
            preview: None,
        })
    }

    /// Rebuilds the result of the first attempt from its revision.
    async fn replay(
        &self,
        call: &Call,
        revision: Revision,
        response_record: &ResponseRecord,
    ) -> Result<MutationResult, Error> {
        let view = self.handle.view();
        let read = {
            let view = view.clone();
            move |_: &ReadCancellation| Ok(view.unit(revision)?)
        };
        let first = self.history.read(&call.request_id, call.deadline, read).await?;
        let Some(first) = first else {
            let detail = format!("cannot replay the first attempt: its revision {revision} was compacted");
            return Err(Error::new(Code::Compacted, detail)
                .with(|problem| problem.revision = view.oldest().0)
                .hint("read the record to see its current state"));
        };
        match &first.unit.outcome {
            Outcome::Applied { .. } => Ok(MutationResult {
                replayed: true,
                ..self.build_result(call, &first, response_record).await?
            }),
            Outcome::Rejected(rejection) => Err(Error::from(rejection.clone()).replayed()),
            Outcome::Staged { approval, .. } => Err(self.staged_error(call, &first, approval).await.replayed()),
            Outcome::Replayed { .. } => Err(Error::internal("a replayed request refers to another replay")),
        }
    }

    /// Returns `pending_approval` if the request, or its first attempt with the same idempotency key, was staged.
    pub(crate) async fn pending_approval_error(&self, call: &Call, outcome: &ApplyOutcome) -> Option<Error> {
        let ApplyOutcome::Recorded(recorded) = outcome else {
            return None;
        };
        match &recorded.unit.outcome {
            Outcome::Staged { approval, .. } => Some(self.staged_error(call, recorded, approval).await),
            Outcome::Replayed { of } => match self.handle.view().unit(*of) {
                Ok(first) => match &first.as_deref()?.unit.outcome {
                    Outcome::Staged { approval, .. } => {
                        Some(self.staged_error(call, first.as_deref()?, approval).await.replayed())
                    }
                    Outcome::Applied { .. } | Outcome::Rejected(_) | Outcome::Replayed { .. } => None,
                },
                Err(error) => Some(error.into()),
            },
            Outcome::Applied { .. } | Outcome::Rejected(_) => None,
        }
    }

    /// Returns the `pending_approval` error for a staged request.
    async fn staged_error(&self, call: &Call, recorded: &RecordedUnit, id: &ApprovalId) -> Error {
        match self.read_record(call, recorded, Kind::Approval, id.as_str()).await {
            Ok(record) => v1::Approval::from_record(&record).map_or_else(
                || Error::internal("the staged record is not an approval request"),
                Error::pending_approval,
            ),
            Err(error) => committed_without_response(recorded.unit.position.revision, &error),
        }
    }

    /// Returns a record as of an applied unit, even if the unit did not change it.
    async fn read_record(&self, call: &Call, recorded: &RecordedUnit, kind: Kind, id: &str) -> Result<Record, Error> {
        if let Some(record) = history::changed_record(recorded, kind, id) {
            return Ok(record);
        }
        let (view, revision) = (self.handle.view(), recorded.unit.position.revision);
        let current = view.state().mesh.record(kind, id);
        if let Some(record) = current.filter(|record| record.meta().changed.revision <= revision) {
            return Ok(record);
        }
        let target = id.to_owned();
        let read = move |_: &ReadCancellation| Ok(view.record_at(kind, &target, revision)?);
        let found = self.history.read(&call.request_id, call.deadline, read).await?;
        found.ok_or_else(|| Error::not_found(kind.as_str(), id))
    }

    /// Returns the stamp for a command that is only previewed.
    pub(crate) fn stamp(&self, state: &State) -> Stamp {
        Stamp {
            mesh_time_ms: state.mesh.stamp().mesh_time_ms,
            wall_ms: self.clock.wall_ms(),
        }
    }

    /// Previews the request on the current state.
    async fn preview(
        &self,
        call: &Call,
        request: Request,
        response_record: &ResponseRecord,
        confirmation: &str,
    ) -> Result<MutationResult, Error> {
        let view = self.read_active(call.deadline).await?;
        let state = view.state();
        let revision = state.mesh.position().revision;
        let preview = statemachine::preview(state, &request.stamp(self.stamp(state)));
        let recorded = match &preview.outcome {
            ApplyOutcome::Recorded(recorded) => recorded,
            ApplyOutcome::Refused(rejection) => return Err(rejection.clone().into()),
            ApplyOutcome::AlreadyApplied
            | ApplyOutcome::ReplicationRefused(_)
            | ApplyOutcome::Cluster(_)
            | ApplyOutcome::Batch(_)
            | ApplyOutcome::Seed(_) => {
                return Err(Error::internal("unexpected result type for a preview"));
            }
        };
        let approvers = if preview.approvers == Approvers::None {
            ""
        } else {
            preview.approvers.as_str()
        };
        let (reach, mut outcome) = (call.reach(), Cow::Borrowed(&recorded.unit.outcome));
        if reach.is_limited()
            && let Outcome::Applied { changes, .. } = outcome.to_mut()
        {
            *changes = Vec::from_iter(
                changes
                    .iter()
                    .filter_map(|change| reach.narrow_change(&state.mesh, change)),
            );
        }
        let message = preview::to_message(&preview, &outcome, revision, confirmation, approvers);
        if let Outcome::Rejected(rejection) = &recorded.unit.outcome {
            let message = preview::truncate(&message);
            return Err(Error::from(rejection.clone()).with(|problem| problem.preview = Some(message)));
        }
        let (kind, id) = response_record.kind_and_id(recorded.unit.position);
        let find = |kind| history::changed_record(recorded, kind, &id).or_else(|| state.mesh.record(kind, &id));
        let record = find(kind).ok_or_else(|| Error::not_found(kind.as_str(), &id))?;
        // A request that changes nothing needs no approval.
        let has_changes = !recorded.unit.changes().is_empty();
        Ok(MutationResult {
            record,
            recorded: Arc::clone(recorded),
            plan_body: (kind == Kind::Plan).then_some(Kind::PlanBody).and_then(find),
            revision,
            replayed: false,
            approvers: if has_changes {
                preview.approvers
            } else {
                Approvers::None
            },
            preview: Some(message),
        })
    }
}
