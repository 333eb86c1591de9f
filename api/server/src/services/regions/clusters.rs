//! `ClusterDescriptorService`

use proto::v1::{self, cluster::Readiness, cluster_descriptor_service_server::ClusterDescriptorService};
use statemachine::{
    ApplyCluster, FailoverCause, MeshState,
    record::{Cluster, ClusterSpec, Fencing, PRIORITY_DEFAULT},
};
use tonic::{Request, Response, Status};

use crate::{
    Error,
    call::Call,
    core::routing,
    read::{cursor::Filter, filter, paging::Page},
    services::{Api, ServiceRequest, cluster_id},
    wire::{convert, headers::SkipNotModified},
};

#[tonic::async_trait]
impl ClusterDescriptorService for Api {
    async fn list_clusters(
        &self,
        request: Request<v1::ListClustersRequest>,
    ) -> Result<Response<v1::ListClustersResponse>, Status> {
        self.serve_rpc(request, |rpc| self.list_clusters_page(rpc)).await
    }

    async fn get_cluster(&self, request: Request<v1::GetClusterRequest>) -> Result<Response<v1::Cluster>, Status> {
        self.serve_rpc(request, async |rpc: ServiceRequest<v1::GetClusterRequest>| {
            let id = cluster_id(&rpc.message.id)?;
            let view = self.view(&rpc).await?;
            let mesh = &view.state().mesh;
            let cluster = mesh
                .cluster(&id)
                .ok_or_else(|| Error::not_found("cluster", id.as_str()))?;
            let response = self.respond_record(mesh.position().revision, cluster.meta.etag(), describe(mesh, cluster));
            Ok(self.with_readiness(&rpc.call, response, std::slice::from_mut).await)
        })
        .await
    }

    async fn apply_cluster(&self, request: Request<v1::ApplyClusterRequest>) -> Result<Response<v1::Cluster>, Status> {
        let command = |message: v1::ApplyClusterRequest| {
            let unknown = |field| move |_| Error::invalid(field, "there is no such value");
            let state = v1::cluster::State::try_from(message.state).map_err(unknown("state"))?;
            let fencing = match v1::cluster::Fencing::try_from(message.fencing).map_err(unknown("fencing"))? {
                v1::cluster::Fencing::Unspecified | v1::cluster::Fencing::Manual => Fencing::Manual,
                v1::cluster::Fencing::Lease => Fencing::Lease,
            };
            let spec = ClusterSpec {
                region: message.region,
                priority: message.priority.unwrap_or(PRIORITY_DEFAULT),
                fencing,
                replication_endpoints: message.replication_endpoints,
                owners: message.owners,
                annotations: message.annotations.into(),
            };
            Ok(ApplyCluster {
                id: cluster_id(&message.id)?,
                spec,
                state: convert::cluster_phase(state),
            }
            .into())
        };
        self.core.mutate(request, command).await
    }

    async fn promote_cluster(
        &self,
        request: Request<v1::PromoteClusterRequest>,
    ) -> Result<Response<v1::Cluster>, Status> {
        self.serve_mutation(request, |context, message| {
            self.promote_cluster_to_active(context, message)
        })
        .await
    }

    async fn demote_cluster(
        &self,
        request: Request<v1::DemoteClusterRequest>,
    ) -> Result<Response<v1::Cluster>, Status> {
        self.serve_mutation(request, |context, message| {
            self.fail_over(context, FailoverCause::Demote, message.id)
        })
        .await
    }

    async fn failback_cluster(
        &self,
        request: Request<v1::FailbackClusterRequest>,
    ) -> Result<Response<v1::Cluster>, Status> {
        self.serve_mutation(request, |context, message| {
            self.fail_over(context, FailoverCause::Failback, message.id)
        })
        .await
    }
}

/// Converts a descriptor, and adds the fields that come from the topology.
pub(super) fn describe(mesh: &MeshState, cluster: &Cluster) -> v1::Cluster {
    let failover = mesh
        .failover()
        .filter(|failover| failover.from == cluster.id || failover.to == cluster.id);
    v1::Cluster {
        api_endpoints: routing::endpoints(mesh, &cluster.id),
        operation: failover
            .map(|failover| failover.operation.to_string())
            .unwrap_or_default(),
        ..convert::cluster(cluster)
    }
}

impl Api {
    /// Sets the readiness of the enrolled passive clusters in a response. It changes without their ETags.
    async fn with_readiness<A>(
        &self,
        call: &Call,
        mut response: Response<A>,
        clusters: fn(&mut A) -> &mut [v1::Cluster],
    ) -> Response<A> {
        if !self.core.has_topology() {
            return response;
        }
        let status = self.core.replication.status(call.deadline).await;
        for cluster in clusters(response.get_mut()) {
            if cluster.state() == v1::cluster::State::Passive && !cluster.api_endpoints.is_empty() {
                let is_ready = status
                    .clusters
                    .iter()
                    .any(|found| found.id == cluster.id && found.can_take_over);
                cluster.set_readiness(if is_ready {
                    Readiness::Ready
                } else {
                    Readiness::NotReady
                });
            }
        }
        response.extensions_mut().insert(SkipNotModified);
        response
    }

    async fn list_clusters_page(
        &self,
        rpc: ServiceRequest<v1::ListClustersRequest>,
    ) -> Result<Response<v1::ListClustersResponse>, Error> {
        let v1::ListClustersRequest { limit, cursor, state } = &rpc.message;
        let wanted = filter::Clusters::new(*state)?;
        let filter = Filter::new("ListClusters", &[&state.to_string()]);
        let view = self.view(&rpc).await?;
        let page = Page::begin(&self.core.pager, view, *limit, cursor, filter)?;
        let after = page.after.as_deref().map(cluster_id).transpose()?;
        let mesh = page.mesh(&self.core.pager, &rpc.call).await?;
        let matching = mesh
            .clusters_after(after.as_ref())
            .filter(|cluster| wanted.selects(cluster));
        let records = matching.map(|cluster| describe(&mesh, cluster));
        let (items, next_cursor) = page.fill(&self.core.pager, Some(&mesh), records, |last| last.id.clone());
        let message = v1::ListClustersResponse {
            items,
            next_cursor,
            revision: page.revision().0,
            epoch: mesh.epoch().0,
            version_vector: convert::version_vector(&mesh),
        };
        let response = self.respond_page(&page, message);
        Ok(self.with_readiness(&rpc.call, response, |page| &mut page.items).await)
    }
}
