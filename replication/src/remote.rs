//! Calls to another cluster's leader and to the witness.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use raft::env::Transport;
use statemachine::ClusterId;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::context::Context;
use crate::ports::{ExpectedIdentity, Lane, LinkError, Remote};
use crate::wire::{Frame, Refusal, Request, Response};

/// Time without a response after which a call also goes to the cluster's other addresses.
const HEDGE_AFTER: Duration = Duration::from_millis(300);
/// Maximum number of addresses that one call tries.
const ADDRESSES_MAX: usize = 64;
/// Maximum number of destinations whose reported endpoints are kept.
const ROUTES_MAX: usize = 32;

/// Failure of a call. Later variants are more specific.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CallError {
    /// No node responded.
    #[error("{0}")]
    Unreachable(String),
    /// A node responded, but no leader served the request.
    #[error("{0}")]
    Unavailable(String),
    #[error(transparent)]
    Refused(#[from] Refusal),
}

impl CallError {
    fn rank(&self) -> u8 {
        match self {
            Self::Unreachable(_) => 0,
            Self::Unavailable(_) => 1,
            Self::Refused(_) => 2,
        }
    }
}

/// Removes " (os error 111)" from a message for operators. The words before it name the error.
fn without_errno(mut why: String) -> String {
    if let Some(start) = why.find(" (os error ")
        && let Some(length) = why[start..].find(')')
    {
        why.replace_range(start..=start + length, "");
    }
    why
}

impl Context {
    /// Calls a cluster's leader on the control lane. The request may arrive more than once.
    pub async fn call(&self, to: &ClusterId, request: Request, deadline: Instant) -> Result<Response, CallError> {
        let to = ExpectedIdentity::Cluster(to.clone());
        Ok(self.call_leader(&to, Lane::Control, request, deadline).await?.body)
    }

    /// Calls the witness.
    pub async fn call_witness(&self, address: &str, body: Request, deadline: Instant) -> Result<Response, CallError> {
        self.call_address(address, ExpectedIdentity::Witness, body, deadline)
            .await
    }

    /// Calls a node of this cluster, which need not lead.
    pub async fn call_member(&self, address: &str, body: Request, deadline: Instant) -> Result<Response, CallError> {
        let own = ExpectedIdentity::Cluster(self.cluster_id().clone());
        self.call_address(address, own, body, deadline).await
    }

    async fn call_address(
        &self,
        address: &str,
        expect: ExpectedIdentity,
        body: Request,
        deadline: Instant,
    ) -> Result<Response, CallError> {
        let remote = Remote {
            address: address.to_owned(),
            expect,
            lane: Lane::Control,
        };
        let header = self.header();
        let response = self.call_node(&remote, Frame { header, body }.encode(), deadline);
        Ok(response.await?.body)
    }

    /// Calls the last known leader. If it fails or is slow, calls all other addresses and follows their redirects.
    pub async fn call_leader(
        &self,
        to: &ExpectedIdentity,
        lane: Lane,
        body: Request,
        deadline: Instant,
    ) -> Result<Frame<Response>, CallError> {
        let header = self.header();
        let payload = Frame { header, body }.encode();
        let mut addresses = self.addresses(to);
        let (mut tried, mut pending) = (BTreeSet::new(), BTreeSet::new());
        let mut calls = FuturesUnordered::new();
        let mut failure = CallError::Unreachable("no endpoint is known".to_owned());
        let (mut width, mut hedge_at) = (1, Instant::now() + HEDGE_AFTER);
        loop {
            for address in addresses.iter().take(width) {
                if tried.insert(address.clone()) {
                    pending.insert(address.clone());
                    let (address, expect, payload) = (address.clone(), to.clone(), payload.clone());
                    let remote = Remote { address, expect, lane };
                    calls.push(async move { (self.call_node(&remote, payload, deadline).await, remote.address) });
                }
            }
            width = ADDRESSES_MAX;
            let (result, address) = tokio::select! {
                biased;
                finished = calls.next() => match finished {
                    Some(finished) => finished,
                    None => return Err(failure),
                },
                () = sleep_until(hedge_at), if hedge_at < deadline => {
                    // A node that redirected to a dead leader may have been elected since.
                    tried.clone_from(&pending);
                    hedge_at = Instant::now() + HEDGE_AFTER;
                    continue;
                }
            };
            pending.remove(&address);
            let error = match result {
                Ok(Frame {
                    body: Response::NotLeader(leader),
                    ..
                }) => {
                    addresses.extend(leader.filter(|leader| !addresses.contains(leader)));
                    CallError::Unavailable(format!("{address} responds, but no leader does"))
                }
                Ok(frame) => {
                    self.routes.lock().entry(to.clone()).or_default().leader = Some(address);
                    return Ok(frame);
                }
                Err(error) => error,
            };
            if error.rank() >= failure.rank() {
                failure = error;
            }
        }
    }

    async fn call_node(&self, to: &Remote, payload: Bytes, deadline: Instant) -> Result<Frame<Response>, CallError> {
        let address = &to.address;
        let payload = match timeout_at(deadline, self.link.call(to, payload, deadline)).await {
            Ok(Ok(payload)) => payload,
            Ok(Err(LinkError::Refused(why))) => return Err(Refusal::Connection(why).into()),
            Ok(Err(LinkError::Unreachable(why))) => return Err(CallError::Unreachable(without_errno(why))),
            Err(_) => return Err(CallError::Unreachable(format!("{address} did not respond in time"))),
        };
        let frame = Frame::<Response>::decode(&payload)?;
        self.header().check_same_mesh(&frame.header)?;
        match frame.body {
            Response::Refused(refusal) => Err(refusal.into()),
            Response::Unavailable(why) => Err(CallError::Unavailable(why)),
            Response::NotLeader(_) | Response::Stream(_) | Response::Fencing(_) => Ok(frame),
        }
    }

    /// Returns a destination's addresses, the last known leader first. May hold duplicates.
    fn addresses(&self, to: &ExpectedIdentity) -> Vec<String> {
        if matches!(to, ExpectedIdentity::Cluster(id) if id == self.cluster_id()) {
            return self.raft.status().leader.into_iter().map(|leader| leader.api).collect();
        }
        let mut addresses = Vec::new();
        if let Some(route) = self.routes.lock().get(to) {
            addresses.extend(route.leader.iter().chain(&route.reported).cloned());
        }
        match to {
            ExpectedIdentity::Cluster(id) => {
                let view = self.raft.view();
                let mesh = &view.state().mesh;
                if let Some(descriptor) = mesh.cluster(id) {
                    addresses.extend_from_slice(&descriptor.spec.replication_endpoints);
                }
                if let Some(enrolled) = mesh.enrolled(id) {
                    addresses.extend_from_slice(&enrolled.api_endpoints);
                }
            }
            ExpectedIdentity::AnyCluster => addresses.extend_from_slice(&self.follow),
            ExpectedIdentity::Witness => {}
        }
        addresses
    }

    /// Remembers a cluster's endpoints as reported over the link. They may be newer than this cluster's mesh state.
    pub fn learn_endpoints(&self, cluster: &ClusterId, mut endpoints: Vec<String>) {
        endpoints.truncate(ADDRESSES_MAX / 4);
        let (mut routes, to) = (self.routes.lock(), ExpectedIdentity::Cluster(cluster.clone()));
        if routes.len() < ROUTES_MAX || routes.contains_key(&to) {
            routes.entry(to).or_default().reported = endpoints;
        }
    }

    /// Returns the transport over which this node last reached a cluster.
    pub fn transport(&self, cluster: &ClusterId) -> Option<Transport> {
        let address = self
            .routes
            .lock()
            .get(&ExpectedIdentity::Cluster(cluster.clone()))?
            .leader
            .clone()?;
        self.link.transport(&address)
    }
}
