//! `RebalanceService`

use proto::v1::{self, rebalance_service_server::RebalanceService};
use raft::View;
use statemachine::{
    ApprovePlan, CancelPlan, Command, CreatePlan, PausePlan, PeerId, PlanId, RejectPlan, ResumePlan, RollbackPlan,
    rebalance::control::Explanation,
    record::{Kind, Plan, PlanBody, PlanPurpose, RebalanceMode, Rebalancer, SkipReason},
};
use tonic::{Request, Response, Status};

use super::{Api, ServiceRequest, approvals::scope, namespaces::namespace_id, shards::mover};
use crate::{
    Error,
    call::Call,
    mutate::Mutation,
    read::{cursor::Filter, filter, history::ReadCancellation, paging::Page},
    wire::{convert, headers::SkipNotModified},
};

/// Maximum number of skipped moves for which one response reads the history.
const MOVERS_MAX: usize = 200;

type PlanResponse = Result<Response<v1::RebalancePlan>, Status>;

#[tonic::async_trait]
impl RebalanceService for Api {
    async fn list_rebalance_plans(
        &self,
        request: Request<v1::ListRebalancePlansRequest>,
    ) -> Result<Response<v1::ListRebalancePlansResponse>, Status> {
        self.serve_rpc(request, |rpc| self.list_plans_page(rpc)).await
    }

    async fn get_rebalance_plan(&self, request: Request<v1::GetRebalancePlanRequest>) -> PlanResponse {
        self.serve_rpc(request, async |rpc: ServiceRequest<v1::GetRebalancePlanRequest>| {
            let id = plan_id("id", &rpc.message.id)?;
            let view = self.view(&rpc).await?;
            let mesh = &view.state().mesh;
            let found = mesh.plan(&id).zip(mesh.plan_body(&id));
            let (plan, body) = found.ok_or_else(|| Error::not_found(Kind::Plan.as_str(), id.as_str()))?;
            let mut shown = convert::plan(plan, &rpc.call.reach().narrow_plan(mesh, body));
            for (index, detail) in self.name_movers(&rpc.call, &view, plan, body).await? {
                shown.moves[index].detail = detail;
            }
            Ok(self.respond_record(mesh.position().revision, plan.meta.etag(), shown))
        })
        .await
    }

    async fn create_rebalance_plan(&self, request: Request<v1::CreateRebalancePlanRequest>) -> PlanResponse {
        let call = Call::of(&request)?;
        // A retry runs the planner again and may get other moves. Apply recognizes the retry and returns the first
        // plan.
        let drafted = self.draft_plan(&call, &request.get_ref().namespace).await;
        self.core.mutate(request, |_| Ok(drafted?.into())).await
    }

    async fn approve_rebalance_plan(&self, request: Request<v1::ApproveRebalancePlanRequest>) -> PlanResponse {
        let scope = scope(&request)?;
        self.change_plan(request, |message| message.id, |id| ApprovePlan { id, scope })
            .await
    }

    async fn reject_rebalance_plan(&self, request: Request<v1::RejectRebalancePlanRequest>) -> PlanResponse {
        let scope = scope(&request)?;
        self.change_plan(request, |message| message.id, |id| RejectPlan { id, scope })
            .await
    }

    async fn cancel_rebalance_plan(&self, request: Request<v1::CancelRebalancePlanRequest>) -> PlanResponse {
        self.change_plan(request, |message| message.id, |id| CancelPlan { id })
            .await
    }

    async fn pause_rebalance_plan(&self, request: Request<v1::PauseRebalancePlanRequest>) -> PlanResponse {
        self.change_plan(request, |message| message.id, |id| PausePlan { id })
            .await
    }

    async fn resume_rebalance_plan(&self, request: Request<v1::ResumeRebalancePlanRequest>) -> PlanResponse {
        self.change_plan(request, |message| message.id, |id| ResumePlan { id })
            .await
    }

    async fn rollback_rebalance_plan(&self, request: Request<v1::RollbackRebalancePlanRequest>) -> PlanResponse {
        self.change_plan(request, |message| message.id, |id| RollbackPlan { id })
            .await
    }

    async fn get_rebalancer(
        &self,
        request: Request<v1::GetRebalancerRequest>,
    ) -> Result<Response<v1::Rebalancer>, Status> {
        self.serve_rpc(request, async |rpc: ServiceRequest<v1::GetRebalancerRequest>| {
            let view = self.view(&rpc).await?;
            let mesh = &view.state().mesh;
            let mode = |value| RebalanceMode::from_setting(value).as_str().to_owned();
            let steady = Rebalancer::default();
            let record = mesh.rebalancer().unwrap_or(&steady);
            let shown = v1::Rebalancer {
                mode: mode(mesh.settings().rebalance_mode),
                newcomers: mode(mesh.settings().rebalance_newcomers),
                ..convert::rebalancer(&rpc.call.reach().narrow_rebalancer(mesh, record))
            };
            let mut response = self.respond_record(mesh.position().revision, record.meta.etag(), shown);
            // The record's ETag does not cover the modes.
            response.extensions_mut().insert(SkipNotModified);
            Ok(response)
        })
        .await
    }

    async fn explain_rebalancer(
        &self,
        request: Request<v1::ExplainRebalancerRequest>,
    ) -> Result<Response<v1::RebalancerExplanation>, Status> {
        self.serve_rpc(request, |rpc| self.explain_moves(rpc)).await
    }
}

impl Api {
    async fn list_plans_page(
        &self,
        rpc: ServiceRequest<v1::ListRebalancePlansRequest>,
    ) -> Result<Response<v1::ListRebalancePlansResponse>, Error> {
        let v1::ListRebalancePlansRequest { limit, cursor, state } = &rpc.message;
        let wanted = filter::Plans::new(*state)?;
        let reach = rpc.call.reach();
        let filter = Filter::new("ListRebalancePlans", &[&state.to_string()]).within(&reach);
        let view = self.view(&rpc).await?;
        let page = Page::begin(&self.core.pager, view, *limit, cursor, filter)?;
        let before = page.after.as_deref().map(|last| plan_id("cursor", last)).transpose()?;
        let mesh = page.mesh(&self.core.pager, &rpc.call).await?;
        let matching = mesh
            .plans_before(before.as_ref())
            .filter(|plan| wanted.selects(plan) && reach.has_plan(&mesh, plan));
        let heads = matching.map(|plan| convert::plan_head(plan));
        let (items, next_cursor) = page.fill(&self.core.pager, Some(&mesh), heads, |last| last.id.clone());
        let response = v1::ListRebalancePlansResponse {
            items,
            next_cursor,
            revision: page.revision().0,
            epoch: mesh.epoch().0,
            version_vector: convert::version_vector(&mesh),
        };
        Ok(self.respond_page(&page, response))
    }

    /// Returns details for the first moves that were skipped because their shard had moved, each after its index.
    async fn name_movers(
        &self,
        call: &Call,
        view: &View,
        plan: &Plan,
        body: &PlanBody,
    ) -> Result<Vec<(usize, String)>, Error> {
        let skipped = plan
            .execution
            .skipped
            .iter()
            .filter_map(|(index, reason)| match reason {
                SkipReason::ShardChanged(revision) => Some((
                    *index as usize,
                    body.moves.get(*index as usize)?.shard.clone(),
                    *revision,
                )),
                _ => None,
            });
        let (skipped, view) = (Vec::from_iter(skipped.take(MOVERS_MAX)), view.clone());
        if skipped.is_empty() {
            return Ok(Vec::new());
        }
        let read = move |_: &ReadCancellation| {
            let mut details = Vec::new();
            for (index, shard, revision) in skipped {
                let detail = |actor| format!("{actor} moved the shard first; see `mesh shards history {shard}`");
                details.extend(mover(&view, &shard, revision)?.map(|actor| (index, detail(actor))));
            }
            Ok(details)
        };
        self.core.history.read(&call.request_id, call.deadline, read).await
    }

    /// Runs the leader's planner, and returns the command that stores its plan.
    async fn draft_plan(&self, call: &Call, namespace: &str) -> Result<CreatePlan, Error> {
        let namespace = (!namespace.is_empty())
            .then(|| namespace_id("namespace", namespace))
            .transpose()?;
        self.require_leadership()?;
        let view = self.core.read_active(call.deadline).await?;
        let body = match &namespace {
            // Apply refuses this, so that the refusal is audited and a dry run shows the failed check.
            Some(id) if view.state().mesh.namespace(id).is_none() => PlanBody::default(),
            Some(_) | None => self.core.rebalancer.draft(namespace.clone(), call.deadline).await??,
        };
        Ok(CreatePlan {
            purpose: PlanPurpose::Load,
            namespace,
            body,
        })
    }

    /// Carries out a request about an existing plan.
    async fn change_plan<R: Mutation, C: Into<Command>>(
        &self,
        request: Request<R>,
        id_of: fn(R) -> String,
        command: impl FnOnce(PlanId) -> C,
    ) -> PlanResponse {
        let command = |message| Ok(command(plan_id("id", &id_of(message))?).into());
        self.core.mutate(request, command).await
    }

    async fn explain_moves(
        &self,
        rpc: ServiceRequest<v1::ExplainRebalancerRequest>,
    ) -> Result<Response<v1::RebalancerExplanation>, Error> {
        let peer = &rpc.message.peer;
        let peer = (!peer.is_empty()).then(|| PeerId::new(peer)).transpose();
        let peer = peer.map_err(|error| Error::invalid("peer", error.to_string()))?;
        let view = self.view(&rpc).await?;
        let mesh = &view.state().mesh;
        self.require_leadership()?;
        if let Some(id) = peer.as_ref().filter(|id| mesh.peer(id).is_none()) {
            return Err(Error::not_found("peer", id.as_str()));
        }
        let (reach, rebalancer) = (rpc.call.reach(), &self.core.rebalancer);
        let names_peer = peer.is_some();
        let mut found = rebalancer.explain(peer, rpc.call.deadline).await?;
        if reach.is_limited() {
            found.peers.retain(|share| reach.has_peer_id(mesh, &share.peer));
            found
                .guardrails
                .retain(|guardrail| reach.has_guardrail(mesh, guardrail));
            found.plan.take_if(|id| !reach.has_plan_id(mesh, id));
            // The summary of the whole mesh describes its worst peer, which may be of another service.
            match found.peers.first().map(|share| share.peer.clone()) {
                _ if names_peer => {}
                Some(worst) => found.summary = rebalancer.explain(Some(worst), rpc.call.deadline).await?.summary,
                None => {
                    "no peer of your services is among those farthest from their share".clone_into(&mut found.summary)
                }
            }
        }
        Ok(self.respond_at(mesh.position().revision, explanation(found)))
    }

    fn require_leadership(&self) -> Result<(), Error> {
        match self.core.is_leader() {
            true => Ok(()),
            false => Err(Error::not_leader(self.core.leader().as_ref())),
        }
    }
}

fn plan_id(field: &str, text: &str) -> Result<PlanId, Error> {
    PlanId::new(text).map_err(|error| Error::invalid(field, error.to_string()))
}

fn explanation(found: Explanation) -> v1::RebalancerExplanation {
    v1::RebalancerExplanation {
        summary: found.summary,
        state: found.state.as_str().to_owned(),
        plan: found.plan.map(|id| id.to_string()).unwrap_or_default(),
        peers: found.peers.iter().map(convert::peer_load).collect(),
        guardrails: found.guardrails.iter().map(convert::guardrail).collect(),
        scorers: found.scorers,
        band_percent: found.band_percent,
        trigger_percent: found.trigger_percent,
        moves: found.moves,
    }
}
