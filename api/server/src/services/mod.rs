//! The services of the contract. Each RPC is implemented once; REST calls the same code.

mod approvals;
mod attribution;
mod audit;
mod auth;
mod backup;
mod cluster;
mod config;
mod findings;
mod forwarding_key;
pub(crate) mod grpc;
mod health;
mod history_loss;
mod key_failures;
mod key_permits;
mod namespaces;
mod operations;
pub(crate) mod peers;
mod presence;
mod rebalance;
mod regions;
mod serving;
mod shards;
mod store_binding;
mod why;

use std::{future::Future, sync::Arc};

use http::{Extensions, HeaderMap};
use raft::View;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status, metadata::MetadataMap};

use crate::{
    Error,
    call::Call,
    core::{Core, routing},
    limits::{permits::Quota, rate::Buckets},
    mutate::{Mutation, MutationContext},
    read::paging::Page,
    watch::Hub,
    wire::{convert, headers},
};

/// All services of one node.
pub(crate) struct Api {
    core: Arc<Core>,
    watches: Arc<Hub>,
    /// Cache of encoded shard pages.
    pages: shards::PageCache,
    peer_counts: cluster::peer_counts::PeerCountCache,
    findings: findings::Memory,
    incidents: Arc<peers::incidents::Incidents>,
    quorum_loss: cluster::quorum_loss::QuorumLoss,
    trends: serving::Trends,
    /// Limits concurrent node reports, because each reads the disk.
    reports: Arc<Semaphore>,
    /// Limits concurrent simulations and reshapings, because each occupies a CPU.
    simulations: Arc<Semaphore>,
    /// Each principal's running and queued simulations.
    simulation_quota: Arc<Quota<String>>,
    /// Join attempts per service at this leader.
    joins: Buckets,
    /// Reports of unsaved changes per peer at this leader.
    unsaved_reports: Buckets,
    /// Held while this node proposes the mesh's secret.
    secret_creation: tokio::sync::Mutex<()>,
}

/// Maximum number of concurrent simulations.
const SIMULATIONS_AT_ONCE: usize = 2;
/// Maximum number of running and queued simulations per principal, so that one principal cannot starve the others.
const SIMULATIONS_PER_PRINCIPAL: usize = 2;

/// Converts a duration to ms, rounded up. The state machine checks its range.
fn duration_ms(field: &str, given: Option<prost_types::Duration>) -> Result<Option<u64>, Error> {
    let Some(given) = given else {
        return Ok(None);
    };
    let time = convert::checked_duration(given).ok_or_else(|| Error::invalid(field, "not a valid duration"))?;
    let ms = time.as_nanos().div_ceil(1_000_000);
    Ok(Some(u64::try_from(ms).unwrap_or(u64::MAX)))
}

fn cluster_id(text: &str) -> Result<statemachine::ClusterId, Error> {
    statemachine::ClusterId::new(text).map_err(|error| Error::invalid("id", error.to_string()))
}

/// A request's context, headers and message.
struct ServiceRequest<T> {
    call: Arc<Call>,
    headers: HeaderMap,
    message: T,
}

impl Api {
    pub(crate) fn new(core: Arc<Core>, watches: Arc<Hub>) -> Self {
        Self {
            pages: shards::PageCache::new(core.config.limits.kept_pages_bytes_max),
            peer_counts: cluster::peer_counts::PeerCountCache::default(),
            findings: findings::Memory::start(&core),
            incidents: peers::incidents::Incidents::start(&core),
            quorum_loss: cluster::quorum_loss::QuorumLoss::start(&core),
            trends: serving::Trends::default(),
            core,
            watches,
            reports: Arc::new(Semaphore::new(cluster::node::REPORTS_AT_ONCE)),
            simulations: Arc::new(Semaphore::new(SIMULATIONS_AT_ONCE)),
            simulation_quota: Quota::new(SIMULATIONS_PER_PRINCIPAL),
            joins: Buckets::default(),
            unsaved_reports: Buckets::default(),
            secret_creation: tokio::sync::Mutex::default(),
        }
    }

    /// Runs a handler, and converts its error to a gRPC status.
    async fn serve_rpc<T, A, F: Future<Output = Result<Response<A>, Error>>>(
        &self,
        request: Request<T>,
        handler: impl FnOnce(ServiceRequest<T>) -> F,
    ) -> Result<Response<A>, Status> {
        let call = Call::of(&request)?;
        let (metadata, _, message) = request.into_parts();
        let headers = metadata.into_headers();
        let has_key = headers.contains_key(headers::IDEMPOTENCY_KEY);
        let rpc = ServiceRequest {
            call: Arc::clone(&call),
            headers,
            message,
        };
        handler(rpc).await.map_err(|error| {
            let error = if call.method.mutation {
                error.with_retry_advice(has_key)
            } else {
                error
            };
            error.into_status(&call.request_id)
        })
    }

    /// Serves a mutation that is more than one command. `serve` gets the message without its options.
    async fn serve_mutation<T: Mutation, A, F: Future<Output = Result<Response<A>, Error>>>(
        &self,
        request: Request<T>,
        serve: impl FnOnce(MutationContext, T) -> F,
    ) -> Result<Response<A>, Status> {
        let call = Call::of(&request)?;
        let refusal = |error: Error| error.into_status(&call.request_id);
        let (metadata, _, mut message) = request.into_parts();
        let context = self
            .core
            .build_mutation_context(&call, metadata.as_ref(), &mut message)
            .map_err(refusal)?;
        let has_key = context.is_repeatable();
        serve(context, message)
            .await
            .map_err(|error| refusal(error.with_retry_advice(has_key)))
    }

    /// Reads the state with the requested consistency.
    async fn view<T>(&self, rpc: &ServiceRequest<T>) -> Result<View, Error> {
        self.read_view(&rpc.headers, &rpc.call).await
    }

    /// Reads the state like [`Self::view`], given the parts of a request.
    async fn read_view(&self, headers: &HeaderMap, call: &Call) -> Result<View, Error> {
        let consistency = headers::consistency(headers)?;
        match routing::is_cluster_local(call.method) {
            true => Ok(self.core.handle.read(consistency, call.deadline).await?),
            false => self.core.read(consistency, call.deadline).await,
        }
    }

    /// Returns the mesh's feature level. If this node sees less than `needed`, it first catches up with the leader.
    async fn feature_level(&self, call: &Call, needed: u32) -> Result<u32, Error> {
        let local = self.core.handle.view().state().mesh.feature_level();
        if local >= needed {
            return Ok(local);
        }
        let view = self.core.read_active(call.deadline).await?;
        Ok(view.state().mesh.feature_level())
    }

    /// Builds a response with the revision that it shows.
    fn respond_at<A>(&self, revision: statemachine::Revision, message: A) -> Response<A> {
        let metadata = MetadataMap::from_headers(self.core.position_headers(revision));
        Response::from_parts(metadata, message, Extensions::new())
    }

    /// Builds the response for a page of a list, with its revision and ETag.
    fn respond_page<A>(&self, page: &Page, message: A) -> Response<A> {
        let mut metadata = self.core.position_headers(page.revision());
        headers::put_page_etag(&mut metadata, &page.etag());
        Response::from_parts(MetadataMap::from_headers(metadata), message, Extensions::new())
    }

    /// Builds the response for one record, with its revision and ETag.
    fn respond_record<A>(&self, revision: statemachine::Revision, etag: statemachine::Etag, message: A) -> Response<A> {
        let mut metadata = self.core.position_headers(revision);
        headers::put_etag(&mut metadata, etag);
        Response::from_parts(MetadataMap::from_headers(metadata), message, Extensions::new())
    }
}
