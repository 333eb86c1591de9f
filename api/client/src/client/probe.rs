//! Probes: small requests that find a live node and fetch its routing table.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, future::select_ok, stream::FuturesUnordered};
use proto::{
    codec::Wire as _,
    v1::{CanIRequest, Status},
};
use tokio::time::Instant;

use super::{
    Client, Shared,
    attempt::{self, AttemptError},
    renewal::Renewal,
};
use crate::{
    Answer, CallOptions, Consistency, Endpoint, Error, Method, Result,
    error::Attempt,
    methods::{CanI, GetStatus, Rpc},
    routing::ProbeInterval,
};

/// The head start of each endpoint over the next one.
const STAGGER: Duration = Duration::from_millis(150);
/// Maximum wait for DNS. It outlasts one silent name server, and ends before a call's default timeout.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);
/// Probe rate while the active cluster does not serve a call.
const SEARCH_INTERVAL: ProbeInterval = ProbeInterval {
    after_success: Duration::from_secs(1),
    after_failure: Duration::from_secs(1),
};
/// Probe rate for a peer's report of the clusters that it reaches.
const REPORT_INTERVAL: ProbeInterval = ProbeInterval {
    after_success: Duration::from_secs(15),
    after_failure: Duration::from_secs(1),
};

impl Client {
    /// Returns the clusters that responded to their last probe, and those that did not. Starts the probes that are due.
    pub(crate) fn reachability(&self) -> (Vec<String>, Vec<String>) {
        start_probes(&self.shared, REPORT_INTERVAL, None);
        (
            self.shared.directory.clusters_by_reachability(true),
            self.shared.directory.clusters_by_reachability(false),
        )
    }
}

/// Fetches the routing tables of the clusters other than `active`, in the background.
pub(super) fn search_active(shared: &Arc<Shared>, active: &str) {
    start_probes(shared, SEARCH_INTERVAL, Some(active));
}

/// Starts the probes in their own tasks, so that a call with a short deadline still updates routing for the next one.
fn start_probes(shared: &Arc<Shared>, interval: ProbeInterval, except: Option<&str>) {
    for cluster in shared.directory.begin_probes(interval, except) {
        let shared = Arc::clone(shared);
        tokio::spawn(async move {
            let mut endpoints = shared.directory.table().endpoints_of(&cluster);
            // Spreads the load, and gets past a node that is cut off from its cluster.
            let first = shared.entropy.random() as usize % endpoints.len().max(1);
            endpoints.rotate_left(first);
            let reached = first_live(&shared, &endpoints).await.is_some();
            shared.directory.end_probe(&cluster, reached);
        });
    }
}

/// Returns the first endpoint that responds. Earlier ones have a head start.
pub(super) async fn first_live(shared: &Shared, endpoints: &[Endpoint]) -> Option<Endpoint> {
    if endpoints.is_empty() {
        return None;
    }
    let probes = endpoints.iter().zip(0..).map(|(endpoint, index)| {
        async move {
            tokio::time::sleep(STAGGER * index).await;
            ping(shared, endpoint).await.map(|()| endpoint.clone())
        }
        .boxed()
    });
    select_ok(probes).await.ok().map(|(endpoint, _)| endpoint)
}

/// Succeeds if the endpoint responds and accepts a credential of the client.
///
/// A node sends its routing table only to a caller that it accepts. A failover or a restore may have lost a peer's
/// secret, so the probe falls back to the context's credential.
pub(super) async fn ping(shared: &Shared, endpoint: &Endpoint) -> std::result::Result<(), AttemptError> {
    let request = CanIRequest {
        what: "mesh.read".to_owned(),
    };
    let mut result = send::<CanI>(shared, endpoint, request.clone()).await;
    if shared.token.is_some() && result.as_ref().is_err_and(AttemptError::is_refused_credential) {
        let as_context = Shared {
            token: None,
            ..shared.clone()
        };
        result = Box::pin(send::<CanI>(&as_context, endpoint, request)).await;
    }
    match result {
        Ok(_) => {}
        Err(AttemptError::RequestFailed {
            error,
            no_response: false,
        }) if error.status() != tonic::Code::Unauthenticated => {}
        Err(failed) => return Err(failed),
    }

    shared.directory.silences().end(endpoint);
    Ok(())
}

/// Queries all known endpoints concurrently, until one is in `cluster` or returns its endpoints.
///
/// # Errors
/// `not_found` if the nodes that respond know no such cluster; otherwise the reason why none responded.
pub(super) async fn locate_cluster(shared: &Shared, cluster: &str) -> Result<()> {
    let is_located = || !shared.directory.table().endpoints_of(cluster).is_empty();
    if is_located() {
        return Ok(());
    }
    let endpoints = shared.directory.table().all_endpoints();
    let requests = endpoints
        .iter()
        .map(|endpoint| send::<GetStatus>(shared, endpoint, Default::default()).map(move |result| (endpoint, result)));
    let mut requests: FuturesUnordered<_> = requests.collect();
    let (mut attempts, mut refusal) = (Vec::new(), None);
    while let Some((endpoint, result)) = requests.next().await {
        match result {
            Ok(response) => {
                // A cluster that is alone or not seeded yet sends no table, but its status names it.
                let own_cluster = Status::from_wire(response.message).unwrap_or_default().cluster;
                shared
                    .directory
                    .update(|table| table.set_cluster(endpoint, &own_cluster));
                refusal = Some(unknown_cluster(shared, cluster));
            }
            Err(AttemptError::RequestFailed { error, .. }) => refusal = refusal.or(Some(error)),
            Err(AttemptError::NotConnected(why)) => attempts.push(Attempt {
                endpoint: endpoint.to_string(),
                why: why.to_string(),
            }),
        }
        if is_located() {
            return Ok(());
        }
    }
    Err(refusal.unwrap_or_else(|| shared.cannot_connect(attempts)))
}

fn unknown_cluster(shared: &Shared, cluster: &str) -> Error {
    let known = shared.directory.table().cluster_ids().join(", ");
    Error::local(
        "not_found",
        tonic::Code::NotFound,
        format!("cannot find an endpoint of cluster {cluster}: the known clusters are {known}"),
        "see `mesh replication status`, or name one of its nodes with --endpoints",
    )
}

async fn send<M: Method>(
    shared: &Shared,
    endpoint: &Endpoint,
    request: M::Request,
) -> std::result::Result<Answer<Bytes>, AttemptError> {
    let options = CallOptions {
        consistency: Some(Consistency::Local),
        ..CallOptions::default()
    };
    let rpc = Rpc {
        is_probe: true,
        ..Rpc::of::<M>()
    };
    shared.resolve(endpoint, &[], Instant::now() + LOOKUP_TIMEOUT).await?;
    let (request, mut renewal) = (request.to_wire(), Renewal::default());
    loop {
        let deadline = Instant::now() + shared.connect_timeout;
        match attempt::send(shared, &mut renewal, endpoint, rpc, (&request, ""), &options, deadline).await {
            Err(failure) if renewal.should_retry(shared, endpoint, &failure) => {}
            result => return result,
        }
    }
}
