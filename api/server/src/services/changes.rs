//! Changes of the nodes themselves: members, leadership, alarms. They are no commands of the mesh, so what apply does for
//! those is done here: the rules are looked at, a dry run ends, a retry is known, and the audit trail is told, all before
//! the change is made.

use std::{collections::BTreeMap, time::Duration};

use proto::codes::Code;
use statemachine::{
    Answer, ChangeNodes, Conditions, Idempotency, NodeAction, Origin, Outcome, RecordChange, Rejection, Request,
    audit::request_hash, cluster::NoteKind, protection, record::Approvers,
};
use tokio::time::Instant;
use tonic::Response;

use super::{Api, ServiceRequest};
use crate::{
    Error,
    call::Call,
    error::REPLAYED,
    wire::headers::{self, APPROVAL_NEEDED, DRY_RUN, IDEMPOTENCY_KEY, REASON, TICKET},
};

/// How long the trail is tried to be told of what is done to one node alone.
const NOTE_WITHIN: Duration = Duration::from_secs(3);
/// The feature level from which on the trail has these changes.
const LEVEL: u32 = 2;
/// The feature level from which on such changes may need approval.
const APPROVALS_LEVEL: u32 = 3;

/// A change that somebody asks for.
pub(super) struct Change {
    action: NodeAction,
    subject: String,
    terms: BTreeMap<String, String>,
    reason: String,
    ticket: String,
    dry_run: bool,
    idempotency: Option<Idempotency>,
}

/// The action to take on a change that has passed its checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ChangeMode {
    /// It is only looked at; with who would have to agree.
    DryRun(Approvers),
    /// It is made.
    New,
    /// It is made if it is not there yet: it was asked for before, under the same key.
    Again,
}

impl Change {
    /// What a request says of a change beside what it changes.
    pub(super) fn of<T: prost::Message>(
        received: &ServiceRequest<T>,
        action: NodeAction,
        subject: String,
        (reason, ticket): (&str, &str),
    ) -> Result<Self, Error> {
        let given = &received.headers;
        headers::no_etag(given)?;
        let dry_run = headers::dry_run(given, false)?;
        let reason = headers::words(given, REASON, "reason", reason)?.into_owned();
        let ticket = headers::words(given, TICKET, "ticket", ticket)?.into_owned();
        for (field, text, limit) in [
            ("reason", &reason, Origin::REASON_BYTES_MAX),
            ("ticket", &ticket, Origin::TICKET_BYTES_MAX),
        ] {
            if text.len() > limit {
                return Err(Error::invalid(field, format!("at most {limit} bytes are kept")));
            }
        }
        let key = headers::text(given, IDEMPOTENCY_KEY)?.unwrap_or_default();
        let idempotency = (!key.is_empty() && !dry_run).then(|| {
            let path = received.call.method.path.as_bytes();
            let body = received.message.encode_to_vec();
            let parts = [path, &body, reason.as_bytes(), ticket.as_bytes()];
            Idempotency {
                key: key.to_owned(),
                request: request_hash(&parts),
            }
        });
        Ok(Self {
            action,
            subject,
            terms: BTreeMap::new(),
            reason,
            ticket,
            dry_run,
            idempotency,
        })
    }

    /// Adds how the change is made, for the person who has to agree to it.
    pub(super) fn with(mut self, term: &str, value: impl ToString) -> Self {
        self.terms.insert(term.to_owned(), value.to_string());
        self
    }

    pub(super) fn dry_run(&self) -> bool {
        self.dry_run
    }

    /// Reason and ticket in one line.
    pub(super) fn why(&self) -> String {
        match self.ticket.is_empty() {
            true => self.reason.clone(),
            false => format!("[{}] {}", self.ticket, self.reason),
        }
    }
}

impl ChangeMode {
    /// Whether anything is done.
    pub(super) fn makes(self) -> bool {
        match self {
            Self::DryRun(_) => false,
            Self::New | Self::Again => true,
        }
    }

    /// Says in an answer what it is.
    pub(super) fn mark<A>(self, mut answer: Response<A>) -> Response<A> {
        let told = answer.metadata_mut();
        let mut tell = |name: &'static str, value| {
            told.insert(name, tonic::metadata::MetadataValue::from_static(value));
        };
        match self {
            Self::DryRun(approvers) => {
                tell(DRY_RUN, "true");
                if approvers != Approvers::None {
                    tell(APPROVAL_NEEDED, approvers.word());
                }
            }
            Self::New => {}
            Self::Again => tell(REPLAYED, "true"),
        }
        answer
    }
}

impl Api {
    /// What is to become of a change, given what the rules say of it. Where it is to be made, the audit trail has it now.
    pub(super) async fn decide<T>(
        &self,
        received: &ServiceRequest<T>,
        change: &Change,
        rules: Result<(), Error>,
    ) -> Result<ChangeMode, Error> {
        if change.dry_run {
            let view = self.core.handle.view();
            return rules.map(|()| ChangeMode::DryRun(protection::approvers(&view.state().mesh, change.action.word())));
        }
        if let Err(error) = rules
            && !self.asked_before(received, change)?
        {
            return Err(self.refused(received, change, error));
        }
        if self.core.is_standby() {
            return self.decide_in_cluster(&received.call, change).await;
        }
        if self.core.handle.view().state().mesh.feature_level() < LEVEL {
            return Ok(ChangeMode::New);
        }
        let request = self.noted(received, change)?;
        let committed = self.core.handle.propose(request, received.call.deadline).await?;
        // An active cluster without its lease must also be able to replace a node.
        if let Answer::Refused(Rejection::NotActive { .. }) = committed.answer {
            return self.decide_in_cluster(&received.call, change).await;
        }
        if let Some(waits) = self.core.waits(&received.call, &committed.answer).await {
            return Err(waits);
        }
        way(&committed.answer)
    }

    /// Approves and records a change through the cluster's own trail.
    async fn decide_in_cluster(&self, call: &Call, change: &Change) -> Result<ChangeMode, Error> {
        let origin = self.core.origin(call, &change.reason, &change.ticket);
        let terms = change.terms.iter().map(|(name, value)| format!(" {name}={value}"));
        let target: String = std::iter::once(change.subject.clone()).chain(terms).collect();
        self.require_endorsements(call, &origin, &target).await?;
        self.write_note(call, NoteKind::Change, &origin, &target, call.deadline)
            .await?;
        Ok(ChangeMode::New)
    }

    /// Records what this node does on its own: in the audit trail if possible, otherwise in the cluster's trail.
    pub(super) async fn record_node_action(
        &self,
        call: &Call,
        request: Request,
        deadline: Instant,
    ) -> Result<Result<(), Rejection>, raft::Error> {
        let (handle, origin) = (&self.core.handle, request.origin.clone());
        if !self.core.is_standby() {
            if let Some(revision) = handle.propose_anywhere(request, deadline).await?.revision {
                return Ok(
                    match handle
                        .view()
                        .unit(revision)?
                        .as_deref()
                        .map(|found| &found.unit.outcome)
                    {
                        Some(Outcome::Rejected(rejection)) => Err(rejection.clone()),
                        Some(Outcome::Applied { .. } | Outcome::Staged { .. } | Outcome::Replayed { .. }) | None => {
                            Ok(())
                        }
                    },
                );
            }
            if !self.core.has_topology() {
                return Ok(Err(Rejection::MeshNotInitialized));
            }
        }
        let target = format!("node/{}", handle.node());
        self.write_note(call, NoteKind::NodeReport, &origin, &target, deadline)
            .await
            .map(Ok)
    }

    /// Whether the same change was asked for under the same key.
    fn asked_before<T>(&self, received: &ServiceRequest<T>, change: &Change) -> Result<bool, Error> {
        let view = self.core.handle.view();
        let mesh = &view.state().mesh;
        if change.idempotency.is_none() || mesh.feature_level() < LEVEL {
            return Ok(false);
        }
        let stamp = self.core.stamp(view.state());
        let preview = statemachine::preview(view.state(), &self.noted(received, change)?.stamp(stamp));
        let Answer::Recorded(recorded) = &preview.answer else {
            return Ok(false);
        };
        // A request that waited for approval then was not carried out.
        Ok(match &recorded.unit.outcome {
            Outcome::Replayed { of } => !matches!(
                view.unit(*of)?.as_deref().map(|first| &first.unit.outcome),
                Some(Outcome::Staged { .. })
            ),
            Outcome::Rejected(rejection) => return Err(rejection.clone().into()),
            Outcome::Applied { .. } | Outcome::Staged { .. } => false,
        })
    }

    /// A change that was noted could not be made, or was refused before it was: the trail is told of it.
    pub(super) fn refused<T>(&self, received: &ServiceRequest<T>, change: &Change, error: Error) -> Error {
        match error.code() {
            Code::Rule | Code::NotFound => {}
            _ => return error,
        }
        let (call, action) = (&received.call, change.action.word());
        self.core
            .note_refusal(call.audit_source(), action, change.subject.clone(), &error);
        error
    }

    /// Tells the trail of what was done to this node alone, as well as that can be done soon: the node is looked into
    /// where things are not as they should be.
    pub(super) async fn tell<T>(&self, received: &ServiceRequest<T>, change: &Change) -> Result<(), Error> {
        let handle = &self.core.handle;
        let has_trail = self.core.is_standby() || handle.view().state().mesh.feature_level() >= LEVEL;
        if !has_trail || !handle.status().quorum.ok {
            return Ok(());
        }
        let deadline = received.call.deadline.min(Instant::now() + NOTE_WITHIN);
        let told = self
            .record_node_action(&received.call, self.noted(received, change)?, deadline)
            .await;
        if let Err(error) = told {
            tracing::warn!(request_id = %received.call.request_id, %error, "the audit trail could not be told of a change");
        }
        Ok(())
    }

    fn noted<T>(&self, received: &ServiceRequest<T>, change: &Change) -> Result<Request, Error> {
        let call = &received.call;
        let (action, subject) = (change.action, change.subject.clone());
        let level = self.core.handle.view().state().mesh.feature_level();
        let command = match level >= APPROVALS_LEVEL {
            true => {
                let terms = change.terms.clone();
                ChangeNodes { action, subject, terms }.into()
            }
            false => RecordChange { action, subject }.into(),
        };
        Ok(Request {
            origin: Origin {
                idempotency: change.idempotency.clone(),
                ..self.core.origin(call, &change.reason, &change.ticket)
            },
            conditions: Conditions::default(),
            command,
        })
    }
}

/// What the trail's answer means for the change.
fn way(answer: &Answer) -> Result<ChangeMode, Error> {
    match answer {
        Answer::Recorded(recorded) => match &recorded.unit.outcome {
            Outcome::Applied { .. } => Ok(ChangeMode::New),
            Outcome::Replayed { .. } => Ok(ChangeMode::Again),
            Outcome::Rejected(rejection) => Err(Error::from(rejection.clone())),
            Outcome::Staged { .. } => Err(Error::internal("a change that waits was taken for one that is made")),
        },
        Answer::Refused(rejection) => Err(Error::from(rejection.clone())),
        Answer::AlreadyHere
        | Answer::ReplicationRefused(_)
        | Answer::Cluster(_)
        | Answer::Batch(_)
        | Answer::Seed(_) => Err(Error::internal("a note was answered as something else")),
    }
}
