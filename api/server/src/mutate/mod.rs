//! The one way of a mutation: options, dry run or commit, and the answer rebuilt from what was committed.

mod context;
mod options;
pub(crate) mod preview;

use std::sync::Arc;

use http::{HeaderMap, HeaderValue};
use proto::{codes::Code, names, v1};
use raft::{Committed, Consistency};
use statemachine::{
    Answer, ApprovalId, Command, Event, OperationId, Outcome, PlanId, Position, Record, Recorded, Request, Revision,
    Stamp, State,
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

/// What is so hard to take back that its target has to be named again.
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
    recorded: Arc<Recorded>,
    /// The moves, if the record is a rebalance plan.
    plan_body: Option<Record>,
    revision: Revision,
    replayed: bool,
    /// With a dry run: who would have to agree before it takes effect.
    approvers: Approvers,
    /// With a dry run: what it looked at.
    pub(crate) preview: Option<v1::Preview>,
}

impl MutationResult {
    pub(crate) fn events(&self) -> &[Event] {
        match &self.recorded.unit.outcome {
            Outcome::Applied { events, .. } => events,
            Outcome::Rejected(_) | Outcome::Staged { .. } | Outcome::Replayed { .. } => &[],
        }
    }
}

/// The record that a mutation is answered with.
enum ResponseRecord {
    /// The one that it speaks of.
    Target(Kind, String),
    /// The operation that it begins.
    Begun,
    /// The rebalance plan that it creates.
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
            None => Self::Begun,
        }
    }

    /// Kind and id, as a unit that was applied has made them known.
    fn at(&self, position: Position) -> (Kind, String) {
        match self {
            Self::Target(kind, id) => (*kind, id.clone()),
            Self::Begun => (Kind::Operation, OperationId::at(position).to_string()),
            Self::NewPlan => (Kind::Plan, PlanId::at(position).to_string()),
        }
    }
}

/// The failure of a request that was committed, but whose answer could not be put together.
fn committed_without_answer(revision: Revision, error: &Error) -> Error {
    let code = match error.code() {
        Code::DeadlineExceeded => Code::DeadlineExceeded,
        _ => Code::Internal,
    };
    Error::uncertain(
        code,
        format!("committed at revision {revision}, but the answer could not be made: {error}"),
    )
}

impl Core {
    /// Carries a mutation out, or says what it would come to.
    pub(crate) async fn mutate<R: Mutation, A: FromRecord>(
        &self,
        request: tonic::Request<R>,
        command: impl FnOnce(R) -> Result<Command, Error>,
    ) -> Result<tonic::Response<A>, tonic::Status> {
        let call = Call::of(&request)?;
        let (metadata, _, message) = request.into_parts();
        let answer = self.mutate_inner(&call, metadata.as_ref(), message, command).await;
        answer.map_err(|error| {
            if let Code::RateLimited | Code::ResourceExhausted | Code::Internal = error.code() {
                tracing::warn!(request_id = %call.request_id, %error, "a mutation was refused");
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
        let context = self.prepare(call, headers, &mut message)?;
        let command = command(message).inspect_err(|error| {
            // A rule that is looked at before apply, which therefore cannot tell the trail of it.
            if error.code() == Code::Rule && !context.is_dry_run() {
                self.note_refusal(call.audit_source(), &call.method.action, String::new(), error);
            }
        })?;
        let answered = self.execute(&context, command).await?;
        let body = match &answered.plan_body {
            Some(body) => A::from_head_and_body(&answered.record, body),
            None => A::from_record(&answered.record),
        };
        let body = body.ok_or_else(|| Error::internal("a record of another kind than the answer's"))?;
        Ok(self.respond(call, answered, body))
    }

    /// Checks the confirmation, then commits a command or makes its dry run.
    pub(crate) async fn execute(&self, context: &MutationContext, command: Command) -> Result<MutationResult, Error> {
        let MutationContext {
            call,
            options,
            conditions,
            ..
        } = context;
        let named = ResponseRecord::of(&command);
        let confirms = match command.handler().target() {
            Some((_, id)) => id,
            None => {
                options.check_no_etag(conditions)?;
                let subject = command.handler().subject();
                subject
                    .split_once('/')
                    .map(|(_, rest)| rest.to_owned())
                    .unwrap_or_default()
            }
        };
        let severe = SEVERE.contains(&command.handler().action());
        options.check_confirmation(&confirms, severe)?;
        let confirms = if severe { confirms } else { String::new() };
        if context.has_etag_list() {
            self.handle.read(Consistency::Linearizable, call.deadline).await?;
        }
        let request = context.request(command, &self.handle.view().state().mesh);
        let answered = match options.dry_run {
            true => self.preview(call, request, &named, &confirms).await,
            false => self.commit(call, request, &named).await,
        };
        answered.map_err(|error| match error.code() {
            Code::AlreadyExists if context.lacks_etag => error.if_match_required(),
            Code::EtagMismatch => context.explain_mismatch(error),
            _ => error.of_change(context.is_repeatable()),
        })
    }

    /// Adds the metadata of a mutation to its response.
    pub(crate) fn respond<A>(&self, call: &Call, answered: MutationResult, body: A) -> tonic::Response<A> {
        let mut metadata = self.position_headers(answered.revision);
        headers::put_etag(&mut metadata, answered.record.meta().etag());
        let mut extensions = http::Extensions::new();
        if let Some(preview) = answered.preview {
            preview::attach(&mut metadata, &mut extensions, preview);
        } else if let Some(lease) = self.lease_since(call.received) {
            metadata.insert(names::LEASE_MS, headers::milliseconds(lease));
        }
        if answered.approvers != Approvers::None {
            metadata.insert(
                headers::APPROVAL_NEEDED,
                HeaderValue::from_static(answered.approvers.word()),
            );
        }
        if answered.replayed {
            self.metrics.replayed.inc();
            metadata.insert(REPLAYED, HeaderValue::from_static("true"));
        }
        tonic::Response::from_parts(MetadataMap::from_headers(metadata), body, extensions)
    }

    /// Proposes a request. If the server has to end before it is committed, the error leaves open what comes of it.
    async fn propose(&self, request: Request, deadline: Instant) -> Result<Committed, raft::Error> {
        tokio::select! {
            biased;
            committed = self.handle.propose(request, deadline) => committed,
            () = self.over.cancelled() => Err(raft::Error::Unavailable {
                reason: "this node stopped before the change was committed".to_owned(),
                maybe_applied: true,
            }),
        }
    }

    /// Commits and rebuilds the answer.
    async fn commit(&self, call: &Call, request: Request, named: &ResponseRecord) -> Result<MutationResult, Error> {
        let committed = self.propose(request, call.deadline).await?;
        let recorded = match committed.answer {
            Answer::Recorded(recorded) => recorded,
            Answer::Refused(rejection) => return Err(rejection.into()),
            Answer::AlreadyHere
            | Answer::ReplicationRefused(_)
            | Answer::Cluster(_)
            | Answer::Batch(_)
            | Answer::Seed(_) => {
                return Err(Error::internal("a command was answered as something else"));
            }
        };
        let revision = recorded.unit.position.revision;
        match &recorded.unit.outcome {
            Outcome::Applied { .. } => {
                let result = self.result_of(call, &recorded, named).await;
                result.map_err(|error| committed_without_answer(revision, &error))
            }
            Outcome::Rejected(rejection) => Err(rejection.clone().into()),
            Outcome::Staged { approval, .. } => Err(self.staged(call, &recorded, approval).await),
            Outcome::Replayed { of } => self.replay(call, *of, named).await,
        }
    }

    /// Builds the result of an applied unit.
    async fn result_of(
        &self,
        call: &Call,
        recorded: &Arc<Recorded>,
        named: &ResponseRecord,
    ) -> Result<MutationResult, Error> {
        let (kind, id) = named.at(recorded.unit.position);
        let plan_body = match kind == Kind::Plan {
            true => Some(self.record_of(call, recorded, Kind::PlanBody, &id).await?),
            false => None,
        };
        Ok(MutationResult {
            record: self.record_of(call, recorded, kind, &id).await?,
            recorded: Arc::clone(recorded),
            plan_body,
            revision: recorded.unit.position.revision,
            replayed: false,
            approvers: Approvers::None,
            preview: None,
        })
    }

    /// The answer that the first attempt was given, from its own revision.
    async fn replay(&self, call: &Call, of: Revision, named: &ResponseRecord) -> Result<MutationResult, Error> {
        let view = self.handle.view();
        let read = {
            let view = view.clone();
            move |_: &ReadCancellation| Ok(view.unit(of)?)
        };
        let first = self.history.read(&call.request_id, call.deadline, read).await?;
        let Some(first) = first else {
            let detail = format!("the first attempt was answered at revision {of}, whose history is gone");
            return Err(Error::new(Code::Compacted, detail)
                .with(|problem| problem.revision = view.oldest().0)
                .hint("read the record to see what it is now"));
        };
        match &first.unit.outcome {
            Outcome::Applied { .. } => Ok(MutationResult {
                replayed: true,
                ..self.result_of(call, &first, named).await?
            }),
            Outcome::Rejected(rejection) => Err(Error::from(rejection.clone()).replayed()),
            Outcome::Staged { approval, .. } => Err(self.staged(call, &first, approval).await.replayed()),
            Outcome::Replayed { .. } => Err(Error::internal("a retry leads to another retry")),
        }
    }

    /// The answer where a request waits for a second person, or did when it was made first under the same key.
    pub(crate) async fn waits(&self, call: &Call, answer: &Answer) -> Option<Error> {
        let Answer::Recorded(recorded) = answer else {
            return None;
        };
        match &recorded.unit.outcome {
            Outcome::Staged { approval, .. } => Some(self.staged(call, recorded, approval).await),
            Outcome::Replayed { of } => match self.handle.view().unit(*of) {
                Ok(first) => match &first.as_deref()?.unit.outcome {
                    Outcome::Staged { approval, .. } => {
                        Some(self.staged(call, first.as_deref()?, approval).await.replayed())
                    }
                    Outcome::Applied { .. } | Outcome::Rejected(_) | Outcome::Replayed { .. } => None,
                },
                Err(error) => Some(error.into()),
            },
            Outcome::Applied { .. } | Outcome::Rejected(_) => None,
        }
    }

    /// The answer to a request that waits for a second person.
    async fn staged(&self, call: &Call, recorded: &Recorded, id: &ApprovalId) -> Error {
        match self.record_of(call, recorded, Kind::Approval, id.as_str()).await {
            Ok(record) => v1::Approval::from_record(&record).map_or_else(
                || Error::internal("a request for approval of another kind"),
                Error::pending_approval,
            ),
            Err(error) => committed_without_answer(recorded.unit.position.revision, &error),
        }
    }

    /// The target as an applied unit left it: changed by it, or as it was where nothing had to change.
    async fn record_of(&self, call: &Call, recorded: &Recorded, kind: Kind, id: &str) -> Result<Record, Error> {
        if let Some(record) = history::changed(recorded, kind, id) {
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
        found.ok_or_else(|| Error::not_found(kind.word(), id))
    }

    /// Returns the stamp of a command that is only tried on a state.
    pub(crate) fn stamp(&self, state: &State) -> Stamp {
        Stamp {
            mesh_time_ms: state.mesh.stamp().mesh_time_ms,
            wall_ms: self.clock.wall_ms(),
        }
    }

    /// What the request would come to at the mesh's position now.
    async fn preview(
        &self,
        call: &Call,
        request: Request,
        named: &ResponseRecord,
        confirms: &str,
    ) -> Result<MutationResult, Error> {
        let view = self.read_active(call.deadline).await?;
        let state = view.state();
        let revision = state.mesh.position().revision;
        let preview = statemachine::preview(state, &request.stamp(self.stamp(state)));
        let recorded = match &preview.answer {
            Answer::Recorded(recorded) => recorded,
            Answer::Refused(rejection) => return Err(rejection.clone().into()),
            Answer::AlreadyHere
            | Answer::ReplicationRefused(_)
            | Answer::Cluster(_)
            | Answer::Batch(_)
            | Answer::Seed(_) => {
                return Err(Error::internal("a preview was answered as something else"));
            }
        };
        let needs = if preview.approvers == Approvers::None {
            ""
        } else {
            preview.approvers.word()
        };
        let shown = preview::of(&preview, &recorded.unit.outcome, revision, confirms, needs);
        if let Outcome::Rejected(rejection) = &recorded.unit.outcome {
            let shown = preview::bounded(&shown);
            return Err(Error::from(rejection.clone()).with(|problem| problem.preview = Some(shown)));
        }
        let (kind, id) = named.at(recorded.unit.position);
        let find = |kind| history::changed(recorded, kind, &id).or_else(|| state.mesh.record(kind, &id));
        let record = find(kind).ok_or_else(|| Error::not_found(kind.word(), &id))?;
        // Nobody has to agree to what changes nothing.
        let changes = !recorded.unit.changes().is_empty();
        Ok(MutationResult {
            record,
            recorded: Arc::clone(recorded),
            plan_body: (kind == Kind::Plan).then_some(Kind::PlanBody).and_then(find),
            revision,
            replayed: false,
            approvers: if changes { preview.approvers } else { Approvers::None },
            preview: Some(shown),
        })
    }
}
