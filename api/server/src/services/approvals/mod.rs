//! `ApprovalService`

mod effects;

use proto::{
    methods,
    v1::{self, approval_service_server::ApprovalService},
};
use statemachine::{ApprovalId, ApproveStaged, RejectStaged, record::Scope};
use tonic::{Request, Response, Status};

use super::{Api, ServiceRequest};
use crate::{
    Error,
    call::Call,
    read::{cursor::Filter, filter::Approvals, paging::Page},
    wire::convert,
};

fn approval_id(text: &str) -> Result<ApprovalId, Error> {
    ApprovalId::new(text).map_err(|error| Error::invalid("id", error.to_string()))
}

/// Returns the scope with which the caller approves or rejects.
pub(super) fn scope<T>(request: &Request<T>) -> Result<Scope, Status> {
    let call = Call::of(request)?;
    Ok(match call.principal.has_scope(methods::Scope::Admin) {
        true => Scope::Admin,
        false => Scope::Operate,
    })
}

#[tonic::async_trait]
impl ApprovalService for Api {
    async fn list_approvals(
        &self,
        request: Request<v1::ListApprovalsRequest>,
    ) -> Result<Response<v1::ListApprovalsResponse>, Status> {
        self.serve_rpc(request, |rpc| self.list_approvals_page(rpc)).await
    }

    async fn get_approval(&self, request: Request<v1::GetApprovalRequest>) -> Result<Response<v1::Approval>, Status> {
        self.serve_rpc(request, async |rpc: ServiceRequest<v1::GetApprovalRequest>| {
            let id = approval_id(&rpc.message.id)?;
            let view = self.view(&rpc).await?;
            let mesh = &view.state().mesh;
            let found = mesh
                .approval(&id)
                .ok_or_else(|| Error::not_found("approval", id.as_str()))?;
            let (mut message, retained) = effects::approval(mesh, found);
            if let Some(retained) = retained {
                message.history_loss = self.history_loss(&rpc.call, view.clone(), retained).await;
            }
            Ok(self.respond_record(mesh.position().revision, found.meta.etag(), message))
        })
        .await
    }

    async fn approve_approval(
        &self,
        request: Request<v1::ApproveApprovalRequest>,
    ) -> Result<Response<v1::Approval>, Status> {
        let scope = scope(&request)?;
        let call = Call::of(&request)?;
        let checked = match approval_id(&request.get_ref().id) {
            Ok(id) => self.check_staged_level(&call, &id).await,
            Err(error) => Err(error),
        };
        let command = move |message: v1::ApproveApprovalRequest| {
            checked?;
            let id = approval_id(&message.id)?;
            Ok(ApproveStaged { id, scope }.into())
        };
        self.core.mutate(request, command).await
    }

    async fn reject_approval(
        &self,
        request: Request<v1::RejectApprovalRequest>,
    ) -> Result<Response<v1::Approval>, Status> {
        let scope = scope(&request)?;
        let command = move |message: v1::RejectApprovalRequest| {
            let id = approval_id(&message.id)?;
            Ok(RejectStaged { id, scope }.into())
        };
        self.core.mutate(request, command).await
    }
}

impl Api {
    async fn list_approvals_page(
        &self,
        rpc: ServiceRequest<v1::ListApprovalsRequest>,
    ) -> Result<Response<v1::ListApprovalsResponse>, Error> {
        let v1::ListApprovalsRequest {
            limit,
            cursor,
            status,
            target,
            requester,
            action,
        } = &rpc.message;
        let wanted = Approvals::new(*status, target, requester, action)?;
        let reach = rpc.call.reach();
        let filter = Filter::new("ListApprovals", &[&status.to_string(), target, requester, action]).within(&reach);
        let view = self.view(&rpc).await?;
        let page = Page::begin(&self.core.pager, view, *limit, cursor, filter)?;
        let before = page.after.as_deref().map(approval_id).transpose()?;
        let mesh = page.mesh(&self.core.pager, &rpc.call).await?;
        let matching = mesh
            .approvals_before(before.as_ref())
            .filter(|approval| wanted.selects(approval) && reach.has_approval(&mesh, approval));
        let records = matching.map(|approval| convert::approval(approval));
        let (items, next_cursor) = page.fill(&self.core.pager, Some(&mesh), records, |last| last.id.clone());
        let response = v1::ListApprovalsResponse {
            items,
            next_cursor,
            revision: page.revision().0,
            epoch: mesh.epoch().0,
            version_vector: convert::version_vector(&mesh),
        };
        Ok(self.respond_at(page.revision(), response))
    }
}
