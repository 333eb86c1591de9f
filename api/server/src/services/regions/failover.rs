//! Planned failovers: promote, demote and failback. The request runs the preflight and begins the operation.

use proto::v1;
use raft::View;
use statemachine::{
    ApplyOutcome, BeginFailover, ClusterId, Command, DemoteCluster, Event, FailoverCause, Outcome, PromoteCluster,
    Record, Rejection, record::Failover,
};
use tonic::Response;

use super::clusters::describe;
use crate::{
    Error,
    mutate::{MutationContext, preview},
    ports::{Assessment, FailoverTarget},
    services::{Api, cluster_id},
};

impl Api {
    /// Serves a planned failover. `id` is the cluster that the caller named; a failback may name none.
    pub(super) async fn fail_over(
        &self,
        context: MutationContext,
        cause: FailoverCause,
        id: String,
    ) -> Result<Response<v1::Cluster>, Error> {
        let is_failback = cause == FailoverCause::Failback;
        let named = (!is_failback || !id.is_empty()).then(|| cluster_id(&id)).transpose()?;
        if let Some(id) = named.clone().filter(|_| !is_failback && !self.core.has_topology()) {
            let command = match cause {
                FailoverCause::Demote => DemoteCluster { id }.into(),
                FailoverCause::Promote | FailoverCause::Failback => PromoteCluster { id }.into(),
            };
            return self.run_on_cluster(&context, command, None).await;
        }
        if !context.is_dry_run() {
            self.leader_status()?;
        }
        let view = self.core.read_active(context.call.deadline).await?;
        if let Some(retry) = self.replay_command(&context, &view, cause)? {
            return self.run_on_cluster(&context, retry, None).await;
        }
        let from = self.core.cluster.clone();
        let Some(named) = named.or_else(|| view.state().mesh.previous_active().cloned()) else {
            return Err(self.refuse_on_cluster(&context, &from, no_predecessor(&from)));
        };
        context.check_confirmation(named.as_str(), !is_failback)?;
        // A frozen mesh would respond with `handing_over`, and the client's retry would then undo the running failover.
        if let Some(Failover { operation, to, .. }) = view.state().mesh.failover().cloned() {
            return Err(self.refuse_on_cluster(&context, &named, Rejection::FailoverInProgress { operation, to }));
        }
        let begin = |to| {
            Command::from(BeginFailover {
                from: from.clone(),
                to,
                cause,
            })
        };
        let target = match cause {
            FailoverCause::Demote if named != from => {
                return self
                    .run_on_cluster(&context, DemoteCluster { id: named }.into(), None)
                    .await;
            }
            FailoverCause::Demote => FailoverTarget::Preferred,
            FailoverCause::Promote | FailoverCause::Failback => {
                // A request that apply rejects needs no preflight. Apply also audits the rejection.
                if self.would_reject(&context, &view, begin(named.clone())) {
                    return self.run_on_cluster(&context, begin(named), None).await;
                }
                FailoverTarget::Named(named.clone())
            }
        };
        let call = &context.call;
        let preflight = self
            .core
            .replication
            .preflight(target, call.credential.clone(), call.deadline);
        let Assessment { to, preview, .. } = self.check_assessment(&context, &named, preflight.await?)?;
        self.run_on_cluster(&context, begin(to), Some(preview)).await
    }

    /// Returns a command that replays the first response, if the request's idempotency key is known.
    ///
    /// The roles may have changed since, so a retry must not be checked again.
    pub(super) fn replay_command(
        &self,
        context: &MutationContext,
        view: &View,
        cause: FailoverCause,
    ) -> Result<Option<Command>, Error> {
        let (origin, mesh) = (&context.origin, &view.state().mesh);
        let known = origin
            .idempotency
            .as_ref()
            .and_then(|given| mesh.idempotency_key(&origin.actor, &given.key));
        let Some((_, revision)) = known else {
            return Ok(None);
        };
        let named = view
            .unit(revision)?
            .and_then(|first| first.unit.target.strip_prefix("cluster/")?.parse().ok());
        let id = named.unwrap_or_else(|| self.core.cluster.clone());
        // Apply rejects a failover of a cluster to itself, so this command changes nothing if the key expires first.
        Ok(Some(
            BeginFailover {
                from: id.clone(),
                to: id,
                cause,
            }
            .into(),
        ))
    }

    fn would_reject(&self, context: &MutationContext, view: &View, command: Command) -> bool {
        let request = context.request(command, &view.state().mesh);
        let proposal = request.stamp(self.core.stamp(view.state()));
        let response = statemachine::dry_run(view.state(), &proposal);
        matches!(response, ApplyOutcome::Recorded(recorded) if matches!(recorded.unit.outcome, Outcome::Rejected(_)))
    }

    /// Runs a command and responds with the descriptor that it names. A dry run also shows the `preflight` checks.
    pub(super) async fn run_on_cluster(
        &self,
        context: &MutationContext,
        command: Command,
        preflight: Option<v1::Preview>,
    ) -> Result<Response<v1::Cluster>, Error> {
        let mut result = self.core.execute(context, command).await?;
        if let (Some(preview), Some(preflight)) = (&mut result.preview, preflight) {
            preview.checks.extend(preflight.checks);
            (preview.notes, preview.epoch) = (preflight.notes, preflight.epoch);
        }
        let Record::Cluster(cluster) = &result.record else {
            return Err(Error::internal("a failover returned no cluster"));
        };
        let operation = result.events().iter().find_map(|event| match event {
            Event::OperationStarted(id) if !context.is_dry_run() => Some(id.to_string()),
            _ => None,
        });
        let body = v1::Cluster {
            operation: operation.unwrap_or_default(),
            ..describe(&self.core.handle.view().state().mesh, cluster)
        };
        Ok(self.core.respond(&context.call, result, body))
    }

    /// Turns a failed check into an error that lists all checks.
    pub(super) fn check_assessment(
        &self,
        context: &MutationContext,
        id: &ClusterId,
        result: Result<Assessment, Rejection>,
    ) -> Result<Assessment, Error> {
        let mut assessment = result.map_err(|rejection| self.refuse_on_cluster(context, id, rejection))?;
        assessment.preview.accepted = assessment.refusal.is_none();
        let Some(rejection) = assessment.refusal.take() else {
            return Ok(assessment);
        };
        let checks = preview::truncate(&assessment.preview);
        let has_no_successor = matches!(rejection, Rejection::LastActiveCluster { .. });
        let mut error = self.refuse_on_cluster(context, id, rejection);
        if has_no_successor {
            error = error.hint("no passive cluster is ready to take over: see `mesh replication status`");
        }
        Err(error.with(|problem| problem.preview = Some(checks)))
    }

    /// Audits a refusal that apply does not see, unless the request is a dry run or will be retried.
    pub(super) fn refuse_on_cluster(&self, context: &MutationContext, id: &ClusterId, rejection: Rejection) -> Error {
        let (call, error) = (&context.call, Error::from(rejection));
        if !context.is_dry_run() && !error.is_retryable() {
            self.core.audit_refusal(
                call.audit_source(),
                &call.method.action,
                format!("cluster/{id}"),
                &error,
            );
        }
        error
    }
}

fn no_predecessor(active: &ClusterId) -> Rejection {
    Rejection::ClusterNotReady {
        cluster: active.clone(),
        rule: "another cluster was active before".into(),
        measured: "no failover".to_owned(),
        limit: "an earlier failover".to_owned(),
        next: "name the cluster that should take over: `mesh clusters promote ID --confirm ID`".to_owned(),
    }
}
