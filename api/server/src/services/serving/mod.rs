//! `ServingService`

mod catalog;
mod metrics;
mod summary;
mod trends;

use std::{sync::Arc, time::Duration};

use proto::v1::{self, serving_service_server::ServingService};
use serving::Outage;
use statemachine::{MeshState, ServiceId};
use tonic::{Request, Response, Status};

pub(super) use self::trends::Trends;
use self::{catalog::Catalog, summary::Summaries};
use super::{Api, ServiceRequest, namespaces::service_id};
use crate::{
    Error,
    auth::rights::Reach,
    call::Call,
    read::{cursor::Filter, paging::Page},
    wire::convert,
};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

#[tonic::async_trait]
impl ServingService for Api {
    async fn list_services(
        &self,
        request: Request<v1::ListServicesRequest>,
    ) -> Result<Response<v1::ListServicesResponse>, Status> {
        self.serve_rpc(request, |rpc| self.list_services_page(rpc)).await
    }

    async fn get_service(&self, request: Request<v1::GetServiceRequest>) -> Result<Response<v1::Service>, Status> {
        self.serve_rpc(request, |rpc| self.service(rpc)).await
    }

    async fn explain_key(&self, request: Request<v1::ExplainKeyRequest>) -> Result<Response<v1::KeyTimeline>, Status> {
        self.serve_rpc(request, |rpc| self.key_timeline(rpc)).await
    }

    async fn list_key_agents(
        &self,
        request: Request<v1::ListKeyAgentsRequest>,
    ) -> Result<Response<v1::ListKeyAgentsResponse>, Status> {
        self.serve_rpc(request, |rpc| self.key_agents(rpc)).await
    }

    async fn restart_key(&self, request: Request<v1::RestartKeyRequest>) -> Result<Response<v1::KeyAgent>, Status> {
        self.serve_mutation(request, |context, message| self.permit_restart(context, message))
            .await
    }

    async fn stop_key(&self, request: Request<v1::StopKeyRequest>) -> Result<Response<v1::KeyAgent>, Status> {
        self.serve_mutation(request, |context, message| self.permit_stop(context, message))
            .await
    }
}

impl Api {
    /// Each page shows the present, because peers' reports have no revision.
    async fn list_services_page(
        &self,
        rpc: ServiceRequest<v1::ListServicesRequest>,
    ) -> Result<Response<v1::ListServicesResponse>, Error> {
        let v1::ListServicesRequest { limit, cursor } = &rpc.message;
        let reach = rpc.call.reach();
        let view = self.core.handle.confirm_active(rpc.call.deadline).await??;
        let filter = Filter::new("ListServices", &[]).within(&reach);
        let page = Page::begin(&self.core.pager, view, *limit, cursor, filter)?;
        let mesh = &page.view.state().mesh;
        let catalog = self.catalog(mesh);
        let mut summaries = Summaries::new(&catalog, &self.trends, self.service_findings(mesh));
        let names = catalog
            .names()
            .filter(|name| Some(*name) > page.after.as_deref() && reach.has_service(name));
        let services = names.filter_map(|name| summaries.take(name));
        let (items, next_cursor) = page.fill(&self.core.pager, None, services, |last| last.name.clone());
        let response = v1::ListServicesResponse {
            items,
            next_cursor,
            revision: mesh.position().revision.0,
            epoch: mesh.epoch().0,
            version_vector: convert::version_vector(mesh),
        };
        Ok(self.respond_at(mesh.position().revision, response))
    }

    async fn service(&self, rpc: ServiceRequest<v1::GetServiceRequest>) -> Result<Response<v1::Service>, Error> {
        let id = ServiceId::new(&rpc.message.name).map_err(|error| Error::invalid("name", error.to_string()))?;
        self.require_service(&rpc.call, &id)?;
        let view = self.core.handle.confirm_active(rpc.call.deadline).await??;
        let mesh = &view.state().mesh;
        let service = Summaries::new(&self.catalog(mesh), &self.trends, self.service_findings(mesh))
            .take(id.as_str())
            .ok_or_else(|| Error::not_found("service", id.as_str()).hint("`mesh services list` shows the services"))?;
        Ok(self.respond_at(mesh.position().revision, service))
    }

    /// Returns the records that a list may show, given its `service` filter.
    pub(super) fn reach_of_list(&self, call: &Call, service: &str) -> Result<Reach, Error> {
        match service {
            "" => Ok(call.reach()),
            name => self.require_service(call, &service_id(name)?),
        }
    }

    /// Returns the records of a service, if the call reaches it. A refusal is audited.
    fn require_service(&self, call: &Call, id: &ServiceId) -> Result<Reach, Error> {
        call.reach().only_service(id).ok_or_else(|| {
            let target = format!("service/{id}");
            let error = call.principal.target_error(call.method, &target, Some(id.as_str()));
            self.core.deny(call, target, error)
        })
    }

    fn catalog<'a>(&self, mesh: &'a MeshState) -> Catalog<'a> {
        Catalog::new(mesh, self.survey(mesh), self.core.presence.live())
    }

    /// Samples the services until the server stops, and exports their metrics while this node leads.
    pub(super) fn track_services(self: &Arc<Self>) {
        let api = Arc::downgrade(self);
        self.core
            .registry
            .lock()
            .register_collector(Box::new(metrics::Metrics(api.clone())));
        tokio::spawn(self.core.stop.clone().run_until_cancelled_owned(async move {
            loop {
                tokio::time::sleep(SAMPLE_INTERVAL).await;
                let Some(api) = api.upgrade() else { return };
                api.sample_services();
            }
        }));
    }

    /// Every node that may come to lead takes samples, unless its state may be outdated.
    fn sample_services(&self) {
        let status = self.core.handle.status();
        let lags = self.core.is_standby() && self.core.staleness() > Duration::from_millis(trends::GAP_MS);
        if !status.quorum.ok || status.is_read_only() || lags {
            return;
        }
        let view = self.core.handle.view();
        let catalog = self.catalog(&view.state().mesh);
        // A sample cannot be withdrawn.
        let counts = |outage: &Outage| !outage.is_fresh_doubt(catalog.survey.at_ms);
        let readings = catalog
            .names()
            .map(|name| (name, catalog.served(name, counts), catalog.traffic(name)));
        self.trends.record(self.core.clock.wall_ms(), readings);
        for name in catalog.names() {
            if let Some((gap_ms, served)) = catalog.time_without_leases(name) {
                self.trends.fill_gap(name, gap_ms, served);
            }
        }
    }
}
