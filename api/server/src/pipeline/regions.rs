//! Decides which cluster serves a request, and forwards it there if the caller wants that.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response};
use prost::Message as _;
use proto::{
    codes::Code,
    methods::{Method, ResponseForm},
    names, v1,
};
use raft::Consistency;
use statemachine::ClusterId;
use tonic::{body::Body, metadata::BinaryMetadataValue};

use super::{
    Pipeline,
    context::RequestContext,
    forwarder::{Destination, Forwarder},
};
use crate::{
    Error,
    auth::{Proof, carried},
    core::routing,
    wire::headers,
};

/// Time to connect to one node of another cluster before the next one is tried.
pub(super) const CONNECT_WITHIN: Duration = Duration::from_millis(1_500);

/// Forwards requests to other clusters.
pub(super) struct ClusterForwarder {
    forwarder: Forwarder,
    /// The index of the endpoint to try first.
    preferred: AtomicUsize,
}

impl ClusterForwarder {
    pub(super) fn new(forwarder: Forwarder) -> Self {
        let preferred = AtomicUsize::new(0);
        Self { forwarder, preferred }
    }
}

/// Returns true if the request's message may name the cluster that has to serve it.
pub(super) fn may_name_cluster(method: &Method) -> bool {
    matches!(method.action.as_str(), "clusters.promote" | "replication.reseed")
}

/// Returns the cluster id that an emergency promotion or a reseed request names.
pub(super) fn named_cluster(method: &Method, message: &[u8]) -> Option<String> {
    if method.action == "replication.reseed" {
        return Some(v1::ReseedRequest::decode(message).ok()?.id);
    }
    let request = v1::PromoteClusterRequest::decode(message).ok()?;
    request.emergency.then_some(request.id)
}

impl Pipeline {
    /// Returns the cluster to forward the request to, or `None` if this one serves it.
    ///
    /// # Errors
    /// `not_active`, if only another cluster can serve it and the caller has to go there.
    pub(super) async fn serving_cluster(
        &self,
        context: &RequestContext<'_>,
        named: Option<String>,
    ) -> Result<Option<ClusterId>, Error> {
        let RequestContext {
            method, caller, head, ..
        } = context;
        self.check_root(method, &head.headers)?;
        let may_forward = |to: &ClusterId| {
            let view = self.core.handle.view();
            caller.hop.is_none() && *to != self.core.cluster && !routing::addresses(&view.state().mesh, to).is_empty()
        };
        let may_cross = carried::can_cross_clusters(caller.principal.proof);
        if let Some(named) = named {
            // The service refuses a cluster that is unknown here.
            return match ClusterId::new(&named).ok().filter(may_forward) {
                Some(other) if !may_cross => Err(self.wrong_cluster_error(&other)),
                other => Ok(other),
            };
        }
        if !self.core.is_standby() || !needs_active(method, &head.headers)? {
            return Ok(None);
        }
        let Err(refusal) = self.core.wait_until_active(context.deadline).await else {
            return Ok(None);
        };
        // A browser's cookie is valid for this node's address only.
        let is_browser = caller.principal.proof == Proof::Session || method.action == "sessions.begin";
        let forwards = (is_browser || headers::wants_forwarding(&head.headers)?) && may_cross;
        let active = ClusterId::new(&refusal.problem().active_cluster).ok();
        active.filter(|to| forwards && may_forward(to)).map(Some).ok_or(refusal)
    }

    /// Refuses a request that is meant for the active cluster of another mesh. The root timeline tells them apart,
    /// because a region rebuilt as a new mesh keeps its name and keys.
    pub(super) fn check_root(&self, method: &Method, headers: &HeaderMap) -> Result<(), Error> {
        let Some(expected) = headers::text(headers, names::ROOT_TIMELINE)? else {
            return Ok(());
        };
        let own = self.core.handle.view().state().mesh.root_timeline();
        let is_other_mesh = own.is_some_and(|own| !own.to_string().eq_ignore_ascii_case(expected));
        if !is_other_mesh || !(method.form == ResponseForm::Events || needs_active(method, headers)?) {
            return Ok(());
        }
        let detail = format!(
            "cannot serve the request: cluster `{}` belongs to another mesh than the one the client knows",
            self.core.cluster
        );
        let hint = "nothing was changed; a rebuilt region needs `replication.follow`. \
                    If the whole mesh was replaced, delete the client's `<context file>.routing`";
        Err(Error::new(Code::NotActive, detail)
            .hint(hint)
            .with(|problem| problem.field = names::ROOT_TIMELINE.to_owned()))
    }

    /// Builds the refusal of a request that names another cluster and cannot be forwarded there.
    fn wrong_cluster_error(&self, id: &ClusterId) -> Error {
        let endpoints = routing::endpoints(&self.core.handle.view().state().mesh, id);
        let detail = format!("cannot forward the request to cluster `{id}`: it has no token or session");
        Error::new(Code::NotActive, detail)
            .hint(format!("send it to a node of `{id}`: {}", endpoints.join(", ")))
            .with(|problem| problem.endpoints = endpoints)
    }

    /// Forwards a request to the first node of a cluster that accepts a connection. That node passes it on to its leader.
    pub(super) async fn forward_to_cluster(
        &self,
        id: &ClusterId,
        context: &RequestContext<'_>,
        body: Bytes,
    ) -> Result<Response<Body>, Error> {
        let ClusterForwarder { forwarder, preferred } = &self.clusters;
        let addresses = routing::addresses(&self.core.handle.view().state().mesh, id).to_vec();
        let first = preferred.load(Ordering::Relaxed);
        let mut failure = Error::new(Code::Unavailable, format!("cluster `{id}` has no known endpoint"));
        self.core.metrics.forwarded.inc();
        for (index, address) in addresses.iter().enumerate().cycle().skip(first).take(addresses.len()) {
            let to = Destination::Cluster {
                mesh: self.core.mesh().clone(),
                id: id.clone(),
                address: address.trim_start_matches("https://").to_owned(),
            };
            let response = forwarder.send(&to, context, body.clone(), context.deadline).await;
            let is_available = response.as_ref().is_ok_and(|response| {
                let code = response.headers().get(crate::error::CODE);
                code.is_none_or(|code| code != Code::Unavailable.as_str())
            });
            preferred.store(index + usize::from(!is_available), Ordering::Relaxed);
            match response {
                Err(error) if error.code() == Code::Unavailable && !error.is_uncertain() => failure = error,
                response => return response,
            }
        }
        let hint = "nothing was changed; `mesh replication status` shows which clusters are in contact";
        Err(failure.hint(hint).with(|problem| problem.unchanged = true))
    }

    /// Adds the routing table to a response, unless the client has this version.
    pub(super) fn put_routing(&self, known: u64, headers: &mut HeaderMap) {
        let Some(table) = self.core.routing().filter(|table| table.version != known) else {
            return;
        };
        let value = BinaryMetadataValue::from_bytes(&table.encode_to_vec());
        if let Ok(value) = HeaderValue::from_bytes(value.as_encoded_bytes()) {
            headers.insert(names::ROUTING_BIN, value);
        }
    }
}

/// Returns true if only the active cluster can serve the request. Watches make this check themselves.
fn needs_active(method: &Method, headers: &HeaderMap) -> Result<bool, Error> {
    if routing::is_cluster_local(method) || method.form == ResponseForm::Events {
        return Ok(false);
    }
    let is_read = !method.mutation && !method.leader && !method.action.starts_with("sessions.");
    Ok(!is_read || headers::consistency(headers)? == Consistency::Linearizable)
}
