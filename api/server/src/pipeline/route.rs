//! Decides whether to serve a request locally or forward it to the leader.

use std::time::Duration;

use bytes::Bytes;
use http::Response;
use proto::{
    codes::Code,
    methods::{HttpVerb, ResponseForm},
};
use raft::Leader;
use statemachine::ClusterId;
use tokio::time::{Instant, timeout};
use tonic::body::Body;

use super::{Pipeline, authenticate::Hop, context::RequestContext, forwarder::Destination};
use crate::{
    Error,
    auth::Proof,
    core::routing::is_failover,
    error::{CODE, UNCHANGED},
    wire::headers,
};

/// Time for which a forwarded request is sent again after a leader has not processed it.
const SUCCESSOR_WITHIN: Duration = Duration::from_secs(2);

/// Pause before a request is sent to the same leader again. A new leader may need a moment before it serves.
const RESEND_PAUSE: Duration = Duration::from_millis(100);

/// Time for which a follower waits for the leader's view of the cluster before it returns its own.
const LEADER_WITHIN: Duration = Duration::from_secs(1);

/// The node that serves a request.
pub(super) enum Route {
    /// This node.
    Local,
    /// The leader.
    Forward,
    /// This node, which is the leader. If it does not process the request, the route continues as [`Route::Forward`].
    LeadOrForward,
    /// The leader, or this node if the leader does not respond in time.
    PreferLeader,
    /// The leader if the request is a dry run, otherwise this node, which redirects it.
    ForwardDryRun,
    /// Any node of another cluster.
    Cluster(ClusterId),
}

impl Pipeline {
    /// Chooses the route. `named` is the cluster that the request itself is addressed to.
    pub(super) async fn route(&self, context: &RequestContext<'_>, named: Option<String>) -> Result<Route, Error> {
        match self.serving_cluster(context, named).await? {
            Some(other) => Ok(Route::Cluster(other)),
            None => self.route_in_cluster(context),
        }
    }

    /// Chooses a node of this cluster. Fails if this node is outpaced, its state is damaged, or mutations are paused.
    fn route_in_cluster(&self, context: &RequestContext<'_>) -> Result<Route, Error> {
        let RequestContext {
            method, caller, head, ..
        } = context;
        let forward = headers::wants_forwarding(&head.headers)? || caller.hop == Some(Hop::Cluster);
        // Status requests are served even by a node whose state is damaged.
        let is_status = matches!(
            method.action.as_str(),
            "status.get" | "alarms.list" | "members.list" | "replication.status"
        );
        // An outpaced node may not even know the current leader, so its status and its redirects would be wrong.
        if !method.action.starts_with("node.") {
            self.core.check_not_outpaced()?;
        }
        if !is_status && (self.core.is_leader() || !method.mutation) {
            self.core.check_state_intact()?;
        }
        if method.mutation {
            self.core.check_accepts_mutations(&method.action)?;
        }
        // A request that a member forwarded is not forwarded again.
        if caller.hop == Some(Hop::Member) {
            return Ok(Route::Local);
        }
        // Leader-only reads are always forwarded. Other leader-only calls are redirected unless the client asks for
        // forwarding. A browser's cookie is valid only for this node's address, so its page cannot follow a redirect.
        let is_forwarded = (method.leader && (forward || method.http.verb == HttpVerb::Get))
            || (method.mutation && (forward || caller.principal.proof == Proof::Session));
        if self.core.is_leader() {
            return Ok(match is_forwarded && method.form == ResponseForm::Message {
                true => Route::LeadOrForward,
                false => Route::Local,
            });
        }
        if is_forwarded {
            return Ok(Route::Forward);
        }
        // Every node serves dry runs, but only the leader has the load reports and leases that these depend on.
        if matches!(
            method.action.as_str(),
            "rebalance.plan" | "namespaces.reshape" | "peers.join"
        ) {
            return Ok(Route::ForwardDryRun);
        }
        // Only the leader is in contact with the other clusters.
        if (is_failover(method) || method.action == "upgrade.finalize") && self.core.has_topology() {
            return Ok(Route::ForwardDryRun);
        }
        // A session has its owner's permissions, so the leader itself verifies the token that is exchanged for it.
        if method.action == "sessions.begin" {
            return Ok(Route::Forward);
        }
        let is_linearizable = headers::consistency(&head.headers)? == raft::Consistency::Linearizable;
        Ok(match method.action.as_str() {
            // Only the leader knows how far the others are behind.
            "status.get" if is_linearizable => Route::PreferLeader,
            // Only the leader knows the failures of keys' own processes.
            "shards.why" if is_linearizable => Route::PreferLeader,
            // Only the leader knows the feature levels of the other clusters.
            "upgrade.status" if is_linearizable && self.core.has_topology() => Route::PreferLeader,
            // Only the leader knows the load, which affects placement.
            "shards.simulate" if is_linearizable => Route::Forward,
            _ => Route::Local,
        })
    }

    /// Forwards a request to the leader. If leadership changes before the request is processed, it goes to the new
    /// leader.
    ///
    /// # Errors
    /// `unavailable` or `deadline_exceeded`. The error states whether the request may have taken effect.
    pub(super) async fn forward(&self, context: &RequestContext<'_>, body: Bytes) -> Result<Response<Body>, Error> {
        let (mut status, mut resend_until) = (self.core.status.clone(), None);
        loop {
            let leader = status.borrow_and_update().leader.clone();
            let result = match &leader {
                None => Err(Error::not_leader(None)),
                Some(leader) => self.send_to(leader, context, body.clone(), context.deadline).await,
            };
            let may_resend = match &result {
                Ok(response) => is_unprocessed(response),
                Err(error) => error.code() == Code::Unavailable && !(error.is_uncertain() && context.method.mutation),
            };
            if !may_resend {
                return result;
            }
            let until = *resend_until.get_or_insert_with(|| context.deadline.min(Instant::now() + SUCCESSOR_WITHIN));
            // The last attempt needs time too. Its timeout would leave the outcome unknown.
            if Instant::now() + RESEND_PAUSE * 2 >= until {
                return match result {
                    Ok(response) if is_redirect(&response) => Err(Error::not_leader(None)),
                    result => result,
                };
            }
            let successor = status.wait_for(|now| now.leader.is_some() && now.leader != leader);
            if matches!(timeout(RESEND_PAUSE, successor).await, Ok(Err(_))) {
                return result;
            }
        }
    }

    async fn send_to(
        &self,
        leader: &Leader,
        context: &RequestContext<'_>,
        body: Bytes,
        deadline: Instant,
    ) -> Result<Response<Body>, Error> {
        self.core.metrics.forwarded.inc();
        tracing::debug!(request_id = %context.exchange.request_id, leader = %leader.node, "forwarding request to leader");
        let leader = Destination::Leader(leader.clone());
        self.forwarder.send(&leader, context, body, deadline).await
    }

    /// Returns the leader's response if it is a success and arrives within [`LEADER_WITHIN`].
    pub(super) async fn try_leader(&self, context: &RequestContext<'_>, body: Bytes) -> Option<Response<Body>> {
        let leader = self.core.leader()?;
        let until = context.deadline.min(Instant::now() + LEADER_WITHIN);
        let response = self.send_to(&leader, context, body, until).await.ok()?;
        let is_success = response.status().is_success() && !response.headers().contains_key(CODE);
        is_success.then_some(response)
    }
}

/// Returns true if a node has not processed a request because it cannot act as the leader now.
pub(super) fn is_unprocessed(response: &Response<Body>) -> bool {
    is_redirect(response) || response.headers().contains_key(UNCHANGED)
}

fn is_redirect(response: &Response<Body>) -> bool {
    let code = response.headers().get(CODE);
    code.is_some_and(|code| code == Code::NotLeader.as_str())
}
