//! Changes to the nodes themselves: membership, leadership and alarms. They are not mesh commands, so this module does
//! for them what apply does for commands. Before a change is made, it checks the rules, handles dry runs, recognises
//! retries and writes the audit record.

use std::{collections::BTreeMap, time::Duration};

use proto::codes::Code;
use statemachine::{
    ApplyOutcome, ChangeNodes, Conditions, Entry, Handler as _, Idempotency, NodeAction, Origin, Outcome, RecordChange,
    Rejection, Request, audit::request_hash, cluster::NoteKind, protection, record::Approvers,
};
use tokio::time::Instant;
use tonic::Response;

use crate::{
    Error,
    call::Call,
    error::REPLAYED,
    services::{Api, ServiceRequest},
    wire::headers::{self, APPROVAL_NEEDED, DRY_RUN, IDEMPOTENCY_KEY, REASON, TICKET},
};

/// Timeout for auditing a node-local action.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(3);

/// A requested change.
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
    /// Preview only. Holds the approvers that the change would need.
    DryRun(Approvers),
    /// Make the change.
    New,
    /// A retry with the same idempotency key. Make the change unless the first attempt already did.
    Retry,
}

impl Change {
    /// Reads a change's options from the request.
    pub(super) fn of<T: prost::Message>(
        rpc: &ServiceRequest<T>,
        action: NodeAction,
        subject: String,
        (reason, ticket): (&str, &str),
    ) -> Result<Self, Error> {
        let metadata = &rpc.headers;
        headers::reject_etags(metadata)?;
        let dry_run = headers::dry_run(metadata, false)?;
        let reason = headers::audit_text(metadata, REASON, "reason", reason)?.into_owned();
        let ticket = headers::audit_text(metadata, TICKET, "ticket", ticket)?.into_owned();
        for (field, text, limit) in [
            ("reason", &reason, Origin::REASON_BYTES_MAX),
            ("ticket", &ticket, Origin::TICKET_BYTES_MAX),
        ] {
            if text.len() > limit {
                return Err(Error::invalid(field, format!("must be at most {limit} bytes")));
            }
        }
        let key = headers::text(metadata, IDEMPOTENCY_KEY)?.unwrap_or_default();
        let idempotency = (!key.is_empty() && !dry_run).then(|| {
            let path = rpc.call.method.path.as_bytes();
            let body = rpc.message.encode_to_vec();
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

    /// Adds a parameter of the change, which approvers see.
    pub(super) fn with(mut self, term: &str, value: impl ToString) -> Self {
        self.terms.insert(term.to_owned(), value.to_string());
        self
    }

    pub(super) fn dry_run(&self) -> bool {
        self.dry_run
    }

    /// Returns the subject with the terms, which is the target of an endorsement.
    fn endorsement_target(&self) -> String {
        let terms = self.terms.iter().map(|(name, value)| format!(" {name}={value}"));
        std::iter::once(self.subject.clone()).chain(terms).collect()
    }

    /// Returns reason and ticket in one line.
    pub(super) fn reason_with_ticket(&self) -> String {
        match self.ticket.is_empty() {
            true => self.reason.clone(),
            false => format!("[{}] {}", self.ticket, self.reason),
        }
    }
}

impl ChangeMode {
    /// Returns true if the change is to be made.
    pub(super) fn applies_change(self) -> bool {
        match self {
            Self::DryRun(_) => false,
            Self::New | Self::Retry => true,
        }
    }

    /// Adds the dry-run or replay headers to a response.
    pub(super) fn add_headers<A>(self, mut response: Response<A>) -> Response<A> {
        let metadata = response.metadata_mut();
        let mut set_header = |name: &'static str, value| {
            metadata.insert(name, tonic::metadata::MetadataValue::from_static(value));
        };
        match self {
            Self::DryRun(approvers) => {
                set_header(DRY_RUN, "true");
                if approvers != Approvers::None {
                    set_header(APPROVAL_NEEDED, approvers.as_str());
                }
            }
            Self::New => {}
            Self::Retry => set_header(REPLAYED, "true"),
        }
        response
    }
}

impl Api {
    /// Decides how to handle a change, given the result of its rule checks. A change that is to be made is audited
    /// before this returns.
    pub(super) async fn admit_change<T>(
        &self,
        rpc: &ServiceRequest<T>,
        change: &Change,
        checked: Result<(), Error>,
    ) -> Result<ChangeMode, Error> {
        let checked = checked.and_then(|()| self.check_ticket(change));
        if change.dry_run {
            let view = self.core.handle.view();
            return checked
                .map(|()| ChangeMode::DryRun(protection::approvers(&view.state().mesh, change.action.as_str())));
        }
        if let Err(error) = checked
            && !self.is_retry(rpc, change)?
        {
            return Err(self.audit_rejection(rpc, change, error));
        }
        if self.core.is_standby() {
            return self.admit_change_locally(&rpc.call, change).await;
        }
        let request = self.audit_request(rpc, change)?;
        let committed = self.core.handle.propose(request, rpc.call.deadline).await?;
        // An active cluster without its lease must also be able to replace a node.
        if let ApplyOutcome::Refused(Rejection::NotActive { .. }) = committed.outcome {
            return self.admit_change_locally(&rpc.call, change).await;
        }
        if let Some(pending) = self.core.pending_approval_error(&rpc.call, &committed.outcome).await {
            return Err(pending);
        }
        change_mode(&committed.outcome)
    }

    /// Apply checks the ticket too, but it sees neither dry runs nor the changes of a passive cluster.
    fn check_ticket(&self, change: &Change) -> Result<(), Error> {
        let view = self.core.handle.view();
        Ok(view
            .state()
            .mesh
            .check_ticket(change.action.as_str(), &[], &change.ticket)?)
    }

    /// Returns true if [`Self::admit_change`] would neither wait for another person nor ask for a ticket. Changes nothing.
    pub(super) fn is_approved<T>(&self, rpc: &ServiceRequest<T>, change: &Change) -> Result<bool, Error> {
        if self.check_ticket(change).is_err() {
            return Ok(false);
        }

        let view = self.core.handle.view();
        if protection::approvers(&view.state().mesh, change.action.as_str()) == Approvers::None {
            return Ok(true);
        }
        if self.core.is_standby() || !self.core.handle.may_serve() {
            return Ok(!self.lacks_endorsements(&rpc.call, &change.endorsement_target()));
        }
        let proposal = self.audit_request(rpc, change)?.stamp(self.core.stamp(view.state()));
        let trial = statemachine::apply(&mut view.state().clone(), &Entry::Command(proposal.into()));
        Ok(matches!(change_mode(&trial.outcome), Ok(ChangeMode::New)) || self.is_retry(rpc, change)?)
    }

    /// Approves and records a change through the cluster's own trail.
    async fn admit_change_locally(&self, call: &Call, change: &Change) -> Result<ChangeMode, Error> {
        let origin = self.core.origin(call, &change.reason, &change.ticket);
        let target = change.endorsement_target();
        self.require_endorsements(call, &origin, &target).await?;
        self.write_note(call, NoteKind::Change, &origin, &target, call.deadline)
            .await?;
        Ok(ChangeMode::New)
    }

    /// Records a node-local action: in the audit trail if possible, otherwise in the cluster's trail.
    pub(in crate::services) async fn record_node_action(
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

    /// Returns true if the same change was already requested with the same idempotency key.
    fn is_retry<T>(&self, rpc: &ServiceRequest<T>, change: &Change) -> Result<bool, Error> {
        if change.idempotency.is_none() {
            return Ok(false);
        }
        let view = self.core.handle.view();
        let stamp = self.core.stamp(view.state());
        let preview = statemachine::preview(view.state(), &self.audit_request(rpc, change)?.stamp(stamp));
        let ApplyOutcome::Recorded(recorded) = &preview.outcome else {
            return Ok(false);
        };
        // A first attempt that was staged for approval was not carried out.
        Ok(match &recorded.unit.outcome {
            Outcome::Replayed { of } => !matches!(
                view.unit(*of)?.as_deref().map(|first| &first.unit.outcome),
                Some(Outcome::Staged { .. })
            ),
            Outcome::Rejected(rejection) => return Err(rejection.clone().into()),
            Outcome::Applied { .. } | Outcome::Staged { .. } => false,
        })
    }

    /// Audits a change that was rejected, or that failed after it was recorded.
    pub(super) fn audit_rejection<T>(&self, rpc: &ServiceRequest<T>, change: &Change, error: Error) -> Error {
        match error.code() {
            Code::Rule | Code::NotFound => {}
            _ => return error,
        }
        let (call, action) = (&rpc.call, change.action.as_str());
        self.core
            .audit_refusal(call.audit_source(), action, change.subject.clone(), &error);
        error
    }

    /// Audits a node-local action on a best-effort basis. It must not block for long, because operators use these
    /// actions during outages.
    pub(super) async fn audit_best_effort<T>(&self, rpc: &ServiceRequest<T>, change: &Change) -> Result<(), Error> {
        if !self.core.handle.status().quorum.ok {
            return Ok(());
        }
        let deadline = rpc.call.deadline.min(Instant::now() + AUDIT_TIMEOUT);
        let recorded = self
            .record_node_action(&rpc.call, self.audit_request(rpc, change)?, deadline)
            .await;
        if let Err(error) = recorded {
            tracing::warn!(request_id = %rpc.call.request_id, %error, "cannot audit node change");
        }
        Ok(())
    }

    /// Returns the idempotency key for apply.
    ///
    /// The caller's key stays bound to the staging of its request. Once that is approved, a derived key stands for the
    /// change itself. The same request then uses the approval, and does so once.
    fn current_key(&self, call: &Call, change: &Change) -> Result<Option<Idempotency>, Error> {
        let Some(mut given) = change.idempotency.clone() else {
            return Ok(None);
        };
        let (view, actor) = (self.core.handle.view(), self.core.origin(call, "", "").actor);
        let mesh = &view.state().mesh;
        // An approval that has expired unused leads to another request, and so to another key.
        while let Some((request, revision)) = mesh.idempotency_key(&actor, &given.key)
            && request == given.request
            && let Some(first) = view.unit(revision)?
            && let Outcome::Staged { approval, .. } = &first.unit.outcome
            && let Some(approval) = mesh.approval(approval).filter(|approval| !approval.is_pending())
        {
            given.key = format!("approved-{}", &request_hash(&[given.key.as_bytes()]).to_string()[..32]);
            if !approval.waits_for_requester() && mesh.idempotency_key(&actor, &given.key).is_none() {
                let (approval, state) = (approval.id.clone(), approval.state);
                return Err(Rejection::ApprovalFinished { approval, state }.into());
            }
        }
        Ok(Some(given))
    }

    fn audit_request<T>(&self, rpc: &ServiceRequest<T>, change: &Change) -> Result<Request, Error> {
        let call = &rpc.call;
        let command = ChangeNodes {
            action: change.action,
            subject: change.subject.clone(),
            terms: change.terms.clone(),
        };
        // A mesh of the first release can leave its level only after a lost member has been removed at that level.
        let command = match self.core.handle.view().state().mesh.feature_level() < command.min_feature_level() {
            true => RecordChange {
                action: command.action,
                subject: command.subject,
            }
            .into(),
            false => command.into(),
        };
        Ok(Request {
            origin: Origin {
                idempotency: self.current_key(call, change)?,
                ..self.core.origin(call, &change.reason, &change.ticket)
            },
            conditions: Conditions::default(),
            command,
        })
    }
}

/// Converts the result of the audit proposal to the mode of the change.
fn change_mode(outcome: &ApplyOutcome) -> Result<ChangeMode, Error> {
    match outcome {
        ApplyOutcome::Recorded(recorded) => match &recorded.unit.outcome {
            Outcome::Applied { .. } => Ok(ChangeMode::New),
            Outcome::Replayed { .. } => Ok(ChangeMode::Retry),
            Outcome::Rejected(rejection) => Err(Error::from(rejection.clone())),
            Outcome::Staged { .. } => Err(Error::internal("a staged change was treated as approved")),
        },
        ApplyOutcome::Refused(rejection) => Err(Error::from(rejection.clone())),
        ApplyOutcome::AlreadyApplied
        | ApplyOutcome::ReplicationRefused(_)
        | ApplyOutcome::Cluster(_)
        | ApplyOutcome::Batch(_)
        | ApplyOutcome::Seed(_) => Err(Error::internal("unexpected result type for an audit note")),
    }
}
