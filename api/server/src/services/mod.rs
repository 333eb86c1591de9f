//! The services of the contract. Each RPC is here once; REST calls the same code.

mod alarms;
mod approvals;
mod audit;
mod auth;
mod backup;
mod changes;
mod cluster;
mod cluster_trail;
mod clusters;
mod config;
mod effects;
mod failover;
pub(crate) mod grpc;
mod health;
mod history_loss;
pub(crate) mod join;
mod levels;
mod members;
mod namespaces;
mod node;
mod operations;
mod peer_counts;
mod peers;
mod presence;
pub(crate) mod rebalance;
mod replication;
mod revocations;
mod settings;
mod shards;
mod take_over;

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
    wire::{convert, headers},
};

/// All services of one node.
pub(crate) struct Api {
    core: Arc<Core>,
    /// Pages of shards as they were sent.
    pages: shards::PageCache,
    peer_counts: peer_counts::PeerCountCache,
    /// Reports of this node that are being put together: each reads the disk.
    reports: Arc<Semaphore>,
    /// Simulations and reshapings that are being computed: each keeps a processor busy.
    simulations: Arc<Semaphore>,
    /// What each principal has of them, those that wait for a place among them.
    simulated_for: Arc<Quota<String>>,
    /// Join attempts per service at this leader.
    joins: Buckets,
}

/// How many simulations are computed at once.
const SIMULATIONS_AT_ONCE: usize = 2;
/// How many simulations of one principal may be computed or wait: whoever asks for many gets no more than a turn beside others.
const SIMULATIONS_EACH: usize = 2;

/// A length of time in ms, rounded up; its range is the state machine's to judge.
fn length_ms(field: &str, given: Option<prost_types::Duration>) -> Result<Option<u64>, Error> {
    let Some(given) = given else {
        return Ok(None);
    };
    let time = convert::checked_duration(given).ok_or_else(|| Error::invalid(field, "not a length of time"))?;
    let ms = time.as_nanos().div_ceil(1_000_000);
    Ok(Some(u64::try_from(ms).unwrap_or(u64::MAX)))
}

fn cluster_id(text: &str) -> Result<statemachine::ClusterId, Error> {
    statemachine::ClusterId::new(text).map_err(|error| Error::invalid("id", error.to_string()))
}

/// A request that has been taken apart.
struct ServiceRequest<T> {
    call: Arc<Call>,
    headers: HeaderMap,
    message: T,
}

impl Api {
    pub(crate) fn new(core: Arc<Core>) -> Self {
        Self {
            pages: shards::PageCache::new(core.config.limits.kept_pages_bytes_max),
            peer_counts: peer_counts::PeerCountCache::default(),
            core,
            reports: Arc::new(Semaphore::new(node::REPORTS_AT_ONCE)),
            simulations: Arc::new(Semaphore::new(SIMULATIONS_AT_ONCE)),
            simulated_for: Quota::new(SIMULATIONS_EACH),
            joins: Buckets::default(),
        }
    }

    /// Answers a request, giving its refusals their form.
    async fn answer<T, A, F: Future<Output = Result<Response<A>, Error>>>(
        &self,
        request: Request<T>,
        read: impl FnOnce(ServiceRequest<T>) -> F,
    ) -> Result<Response<A>, Status> {
        let call = Call::of(&request)?;
        let (metadata, _, message) = request.into_parts();
        let headers = metadata.into_headers();
        let keyed = headers.contains_key(headers::IDEMPOTENCY_KEY);
        let received = ServiceRequest {
            call: Arc::clone(&call),
            headers,
            message,
        };
        read(received).await.map_err(|error| {
            let error = if call.method.mutation {
                error.of_change(keyed)
            } else {
                error
            };
            error.into_status(&call.request_id)
        })
    }

    /// Serves a mutation that is more than one command. `serve` gets the message without its options.
    async fn answer_mutation<T: Mutation, A, F: Future<Output = Result<Response<A>, Error>>>(
        &self,
        request: Request<T>,
        serve: impl FnOnce(MutationContext, T) -> F,
    ) -> Result<Response<A>, Status> {
        let call = Call::of(&request)?;
        let refusal = |error: Error| error.into_status(&call.request_id);
        let (metadata, _, mut message) = request.into_parts();
        let context = self
            .core
            .prepare(&call, metadata.as_ref(), &mut message)
            .map_err(refusal)?;
        let keyed = context.is_repeatable();
        serve(context, message)
            .await
            .map_err(|error| refusal(error.of_change(keyed)))
    }

    /// The state as fresh as the request asks for.
    async fn view<T>(&self, received: &ServiceRequest<T>) -> Result<View, Error> {
        self.viewed(&received.headers, &received.call).await
    }

    /// The same of a request that was taken apart.
    async fn viewed(&self, headers: &HeaderMap, call: &Call) -> Result<View, Error> {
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

    /// An answer with the revision that it shows.
    fn at<A>(&self, revision: statemachine::Revision, message: A) -> Response<A> {
        let metadata = MetadataMap::from_headers(self.core.position_headers(revision));
        Response::from_parts(metadata, message, Extensions::new())
    }

    /// The same for a page of a list, with an ETag that stands for the revision, the question and the place in the list.
    fn page<A>(&self, page: &Page, message: A) -> Response<A> {
        let mut metadata = self.core.position_headers(page.revision());
        headers::put_page_etag(&mut metadata, &page.etag());
        Response::from_parts(MetadataMap::from_headers(metadata), message, Extensions::new())
    }

    /// The same for one record, with its ETag.
    fn record<A>(&self, revision: statemachine::Revision, etag: statemachine::Etag, message: A) -> Response<A> {
        let mut metadata = self.core.position_headers(revision);
        headers::put_etag(&mut metadata, etag);
        Response::from_parts(MetadataMap::from_headers(metadata), message, Extensions::new())
    }
}
