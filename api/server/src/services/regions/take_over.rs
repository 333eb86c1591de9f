//! Requests that the named cluster serves itself, whatever its role: the emergency promotion and the reseed.

use http::HeaderValue;
use proto::v1::{self, cluster::Fencing};
use raft::View;
use statemachine::{ClusterId, FailoverCause, Rejection, Role, cluster::NoteKind, protection, record::Approvers};
use tonic::{Response, metadata::MetadataMap};

use super::clusters::describe;
use crate::{
    Error,
    mutate::{MutationContext, preview},
    ports::TakeOver,
    services::{Api, cluster_id},
    wire::headers::APPROVAL_NEEDED,
};

impl Api {
    pub(super) async fn promote_cluster_to_active(
        &self,
        context: MutationContext,
        message: v1::PromoteClusterRequest,
    ) -> Result<Response<v1::Cluster>, Error> {
        let fencing =
            Fencing::try_from(message.fencing).map_err(|_| Error::invalid("fencing", "there is no such value"))?;
        if !message.emergency && (message.allow_data_loss || fencing != Fencing::Unspecified) {
            let why = "`allowDataLoss` and `fencing` apply only to an emergency promotion";
            return Err(Error::invalid("emergency", why));
        }
        if !message.emergency || !self.core.has_topology() {
            self.core.check_not_standby()?;
            return self.fail_over(context, FailoverCause::Promote, message.id).await;
        }
        let id = cluster_id(&message.id)?;
        let view = self.check_target_and_read(&context, &id).await?;
        if let Some(retry) = self.replay_command(&context, &view, FailoverCause::Promote)? {
            return self.run_on_cluster(&context, retry, None).await;
        }
        self.check_conditions(&context, &view)?;
        let mesh = &view.state().mesh;
        mesh.check_ticket(
            &context.call.method.action,
            &protection::FAILOVER,
            &context.origin.ticket,
        )
        .map_err(|rejection| self.refuse_on_cluster(&context, &id, rejection))?;
        let has_voters = view
            .state()
            .mesh
            .topology()
            .is_some_and(|topology| !topology.voters.current.is_empty());
        if fencing == Fencing::Lease && !has_voters {
            let error = Error::invalid("fencing", "cannot fence by lease: the mesh is under manual fencing");
            return Err(error.hint("stop the old active cluster, then repeat the command without `--fencing lease`"));
        }
        let request = TakeOver {
            origin: context.origin.clone(),
            allow_data_loss: message.allow_data_loss,
            manual: fencing == Fencing::Manual,
            dry_run: context.is_dry_run(),
        };
        self.take_over(&context, request).await
    }

    async fn take_over(&self, context: &MutationContext, request: TakeOver) -> Result<Response<v1::Cluster>, Error> {
        let (call, id) = (&context.call, &self.core.cluster);
        if !request.dry_run {
            let target = format!(
                "cluster/{id} allowDataLoss={} manual={}",
                request.allow_data_loss, request.manual
            );
            if self.lacks_endorsements(call, &target) {
                // A promotion that would be refused must leave no endorsement for later use.
                let trial = TakeOver {
                    origin: request.origin.clone(),
                    dry_run: true,
                    ..request
                };
                let result = self.core.replication.take_over(trial, call.deadline).await?;
                self.check_assessment(context, id, result)?;
            }
            self.require_endorsements(call, &context.origin, &target).await?;
        }
        let result = self.core.replication.take_over(request, call.deadline).await?;
        let assessment = self.check_assessment(context, id, result)?;
        let view = self.core.handle.view();
        let mesh = &view.state().mesh;
        // A restored cluster has no descriptor before it takes over.
        let mut body = mesh
            .cluster(id)
            .map(|cluster| describe(mesh, cluster))
            .unwrap_or_default();
        body.id = id.to_string();
        body.set_state(v1::cluster::State::Active);
        Ok(self.respond_locally(context, assessment.preview, body))
    }

    pub(super) async fn reseed_cluster(
        &self,
        context: MutationContext,
        id: String,
    ) -> Result<Response<v1::ReplicationStatus>, Error> {
        let (call, id) = (&context.call, cluster_id(&id)?);
        let view = self.check_target_and_read(&context, &id).await?;
        self.check_conditions(&context, &view)?;
        if view.state().role() == Role::Active {
            let rejection = Rejection::ClusterNotReady {
                cluster: id.clone(),
                rule: "the cluster to reseed is not active".into(),
                measured: "active".to_owned(),
                limit: "passive or fenced".to_owned(),
                next: format!("fail over first: `mesh clusters demote {id} --confirm {id}`"),
            };
            return Err(self.refuse_on_cluster(&context, &id, rejection));
        }
        if !context.is_dry_run() {
            let target = format!("cluster/{id}");
            self.require_endorsements(call, &context.origin, &target).await?;
            self.write_note(call, NoteKind::Change, &context.origin, &target, call.deadline)
                .await?;
            let started = self.core.replication.reseed(call.deadline).await?;
            started.map_err(|rejection| self.refuse_on_cluster(&context, &id, rejection))?;
        }
        let preview = v1::Preview {
            revision: view.position().revision.0,
            accepted: true,
            notes: vec![format!(
                "{id} cannot take part in a planned failover until its new copy is complete"
            )],
            ..v1::Preview::default()
        };
        let status = self.replication_status(call).await;
        Ok(self.respond_locally(&context, preview, status))
    }

    /// Checks that the request names and confirms this cluster, and returns the cluster's current state.
    async fn check_target_and_read(&self, context: &MutationContext, id: &ClusterId) -> Result<View, Error> {
        context.check_confirmation(id.as_str(), true)?;
        if *id != self.core.cluster {
            // The pipeline has forwarded requests for enrolled clusters.
            return Err(match self.core.handle.view().state().mesh.cluster(id) {
                Some(_) => {
                    self.refuse_on_cluster(context, id, Rejection::ReplicationNotConfigured { cluster: id.clone() })
                }
                None => Error::not_found("cluster", id.as_str()),
            });
        }
        if !context.is_dry_run() {
            self.leader_status()?;
        }
        Ok(self
            .core
            .handle
            .read(raft::Consistency::Linearizable, context.call.deadline)
            .await?)
    }

    /// Checks the request's conditions against this cluster's descriptor.
    pub(super) fn check_conditions(&self, context: &MutationContext, view: &View) -> Result<(), Error> {
        let mesh = &view.state().mesh;
        context.check_locally(
            mesh,
            mesh.cluster(&self.core.cluster).map(|cluster| cluster.meta.etag()),
        )
    }

    /// Builds the response. Only a dry run carries the preview.
    fn respond_locally<A>(&self, context: &MutationContext, mut message: v1::Preview, body: A) -> Response<A> {
        let view = self.core.handle.view();
        let (mut metadata, mut extensions) = (
            self.core.position_headers(view.position().revision),
            http::Extensions::new(),
        );
        if context.is_dry_run() {
            let approvers = protection::endorsers(&view.state().mesh, &context.call.method.action);
            if approvers != Approvers::None {
                approvers.as_str().clone_into(&mut message.needs_approval);
                metadata.insert(APPROVAL_NEEDED, HeaderValue::from_static(approvers.as_str()));
            }
            message.confirm = self.core.cluster.to_string();
            preview::attach(&mut metadata, &mut extensions, message);
        }
        Response::from_parts(MetadataMap::from_headers(metadata), body, extensions)
    }
}
