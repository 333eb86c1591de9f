//! Checks of callers against the replicated state, and the audit entries for refused callers.

use std::{sync::Arc, time::Duration};

use proto::{codes::Code, methods::Scope};
use raft::Consistency;
use statemachine::{MeshState, Origin, PeerId, Refusal, Role, ServiceId, State, record::Namespace};
use tokio::time::Instant;

use super::Core;
use crate::{
    Error,
    auth::{
        NodeIdentity, Principal,
        peer_secret::{self, PeerSecret},
        revocation,
        session::{self, Secret},
    },
    call::{AuditSource, Call},
};

/// Timeout for the linearizable read that looks up an unknown session or peer secret.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Time for a standby cluster to receive a join. It is short because a heartbeat may be waiting.
const JOIN_REPLICATED_WITHIN: Duration = Duration::from_millis(250);

/// A node audits this many refusals of a service's processes at once, and then one in each interval.
/// So the holder of a revoked token cannot fill the history.
const REFUSAL_REPORTS_AT_ONCE: u32 = 3;
const REFUSAL_REPORT_INTERVAL: Duration = Duration::from_secs(30);

impl Core {
    /// Returns the member that a connection comes from. It must be a current voter or learner that was not removed,
    /// with a valid certificate for its current key.
    pub(crate) fn member(&self, conn: &raft::env::ConnInfo, now_s: u64) -> Option<NodeIdentity> {
        let identity = self.auth.node(conn, now_s)?;
        let members = self.handle.status().members;
        let member = members.iter().any(|member| member.node == identity.node);
        let view = self.handle.view();
        let cluster = &view.state().cluster;
        let key = conn.identity.as_ref().and_then(|identity| identity.key);
        let is_current = !cluster.is_removed(identity.node) && cluster.accepts_key(identity.node, key);
        (member && is_current).then_some(identity)
    }

    /// Returns the node of another enrolled cluster that a connection comes from. That cluster may have removed it.
    pub(crate) fn remote_node(&self, conn: &raft::env::ConnInfo, now_s: u64) -> Option<NodeIdentity> {
        let node = self.auth.mesh_node(conn, now_s)?;
        let is_enrolled = self.handle.view().state().mesh.enrolled(&node.cluster).is_some();
        (is_enrolled && node.cluster != self.cluster).then_some(node)
    }

    /// Returns the origin of a command that a call proposes, without an idempotency key.
    pub(crate) fn origin(&self, call: &Call, reason: &str, ticket: &str) -> Origin {
        Origin {
            actor: call.principal.subject.clone(),
            reason: reason.to_owned(),
            ticket: ticket.to_owned(),
            request_id: call.request_id.clone(),
            transport: call.transport.to_owned(),
            node: self.handle.node(),
            received_wall_ms: call.received_wall_ms,
            idempotency: None,
        }
    }

    /// Returns the principal of a session. If this node does not know the session, it retries with a linearizable read.
    ///
    /// # Errors
    /// `unauthenticated` or `credential_expired`, or the read's error if there is no quorum.
    pub(crate) async fn authenticate_session(&self, secret: &Secret) -> Result<Arc<Principal>, Error> {
        let id = secret.id();
        let local_view = self.handle.view();
        // The promotion that fenced this cluster has ended every session that it knows.
        if local_view.state().role() == Role::Fenced {
            return Err(session::unknown_session_error());
        }
        let session = match local_view.state().mesh.accepted_session(id) {
            Some(session) => session.clone(),
            None => {
                // Forged secrets cost little: reads share one quorum round, and the permit limits their concurrency.
                let _permit = self.permits.anonymous()?;
                let deadline = Instant::now() + LOOKUP_TIMEOUT;
                let view = match self.is_standby() {
                    // A session that has just begun is still being replicated.
                    true => {
                        self.wait_for(deadline, |state: &State| state.mesh.accepted_session(id).is_some())
                            .await
                    }
                    false => self.handle.read(Consistency::Linearizable, deadline).await?,
                };
                view.state()
                    .mesh
                    .accepted_session(id)
                    .cloned()
                    .ok_or_else(session::unknown_session_error)?
            }
        };
        session::principal(&session, secret, self.clock.wall_ms())
    }

    /// Returns the principal of a peer secret.
    ///
    /// # Errors
    /// `unauthenticated` makes a peer drop its shards, so it needs a linearizable read in the active cluster. If this node
    /// cannot make one, the error is retryable.
    pub(crate) async fn authenticate_peer(&self, secret: &PeerSecret) -> Result<Arc<Principal>, Error> {
        let mut principal = secret.claimed_principal(self.mesh());
        principal.joined = Some(self.verify_peer(&principal).await?);
        Ok(Arc::new(principal))
    }

    /// Verifies the secret that a principal claims, and returns the service that its peer has joined.
    async fn verify_peer(&self, claimed: &Principal) -> Result<ServiceId, Error> {
        let service_in = |state: &State| peer_secret::verified_service(&state.mesh, claimed).cloned();
        if let Some(service) = service_in(self.handle.view().state()) {
            return Ok(service);
        }
        let _permit = self.permits.anonymous()?;
        if self.is_standby() {
            let is_valid = |state: &State| service_in(state).is_some();
            let view = self.wait_for(Instant::now() + JOIN_REPLICATED_WITHIN, is_valid).await;
            if let Some(service) = service_in(view.state()) {
                return Ok(service);
            }
        }
        let current = self.handle.read_active(Instant::now() + LOOKUP_TIMEOUT).await?;
        let Some(view) = current.ok().filter(|view| view.state().role() == Role::Active) else {
            // The usual refusal lists the active cluster's addresses, which are only for authenticated callers.
            return Err(Error::new(
                Code::NotActive,
                "cannot check the peer secret: this cluster is not active",
            )
            .hint("send the request to the active cluster")
            .with(|problem| problem.unchanged = true));
        };
        service_in(view.state()).ok_or_else(peer_secret::invalid_secret_error)
    }

    /// Returns the peer that a request names, if it is the caller. A refusal is audited.
    pub(crate) fn calling_peer(&self, call: &Call, named: &str) -> Result<PeerId, Error> {
        let named = PeerId::new(named).map_err(|error| Error::invalid("id", error.to_string()))?;
        let held = match &call.principal.peer {
            Some(peer) if *peer == named => return Ok(named),
            Some(peer) => format!("`{}` is peer {peer}, not {named}", call.principal.subject),
            None => format!("`{}` is not a peer", call.principal.subject),
        };
        let error = Error::scope_missing(Scope::Peer, &held)
            .hint("a peer can only act for itself: use the credential of the peer that the call names");
        Err(self.deny(call, format!("peer/{named}"), error))
    }

    /// Checks that the caller is the process that currently owns its peer id. A joined peer must send its current
    /// secret.
    pub(crate) fn check_owns_peer_id(&self, call: &Call, mesh: &MeshState) -> Result<(), Error> {
        if call.principal.secret_hash.is_some() {
            return peer_secret::check(mesh, &call.principal);
        }
        match call.principal.peer.as_ref().and_then(|id| mesh.peer(id)) {
            Some(peer) if peer.joined.is_some() => Err(self.deny_without_secret(call, &peer.id)),
            Some(_) | None => Ok(()),
        }
    }

    /// Audits and returns the refusal of a token or certificate in a call that needs the peer's secret.
    pub(crate) fn deny_without_secret(&self, call: &Call, peer: &PeerId) -> Error {
        let error = Error::scope_missing(
            Scope::Peer,
            &format!("the caller did not send the secret of peer {peer}"),
        )
        .hint(
            "a joined peer uses the secret that `JoinPeer` returned; a registered peer needs its own name, \
                 and is removed with `mesh peers deregister`",
        );
        self.deny(call, format!("peer/{peer}"), error)
    }

    /// Confines a caller with only `mesh.join`, a peer secret or limited scopes to its own namespaces. A refusal is audited.
    pub(crate) fn check_namespace_access(&self, call: &Call, namespace: &Namespace) -> Result<(), Error> {
        let allowed = call.principal.require_for(call.method, namespace);
        allowed.map_err(|error| self.deny(call, format!("namespace/{}", namespace.id), error))
    }

    /// Refuses a limited caller that asks for the hashed bytes of audit records, which cannot be filtered.
    pub(crate) fn check_may_read_canonical(&self, call: &Call, is_asked: bool) -> Result<(), Error> {
        match is_asked && !call.principal.reaches_mesh(call.method) {
            true => call
                .principal
                .require(call.method.scope)
                .map_err(|error| self.deny(call, String::new(), error)),
            false => Ok(()),
        }
    }

    /// Audits the refusal of a call, and returns its error.
    pub(crate) fn deny(&self, call: &Call, target: String, error: Error) -> Error {
        self.audit_refusal(call.audit_source(), &call.method.action, target, &error);
        error
    }

    /// Refuses a caller whose credential is revoked, whose session has ended or whose grant was removed, by this node's state.
    pub(crate) fn check_not_revoked(&self, principal: &Principal) -> Result<(), Error> {
        self.auth.check_rules_hold(principal)?;
        revocation::check(&self.handle.view().state().mesh, principal)
    }

    /// Checks that the caller holds `mesh.admin`, which forcing an action requires. A refusal is audited.
    pub(crate) fn check_may_force(&self, call: &Call, action: &str, target: String) -> Result<(), Error> {
        let allowed = call.principal.require(Scope::Admin);
        allowed.inspect_err(|error| self.audit_refusal(call.audit_source(), action, target, error))
    }

    /// Tells the leader, through the audit trail, that this node has refused a process that is proven to be the service's.
    pub(crate) fn report_refused_process(
        &self,
        source: AuditSource<'_>,
        action: &str,
        service: &ServiceId,
        error: &Error,
    ) {
        if !self.handle.view().state().mesh.has_service(service) {
            return;
        }

        let turn = self.refusal_reports.try_take(
            service.as_str(),
            REFUSAL_REPORT_INTERVAL,
            REFUSAL_REPORTS_AT_ONCE,
            Instant::now(),
        );
        if turn.is_ok() {
            self.audit_refusal(source, action, format!("service/{service}"), error);
        }
    }

    /// Queues an audit entry for a request that was refused before it became a command.
    pub(crate) fn audit_refusal(&self, source: AuditSource<'_>, action: &str, target: String, error: &Error) {
        self.refusals.note(Refusal {
            actor: source.actor.to_owned(),
            action: action.to_owned(),
            target,
            code: error.name().to_owned(),
            request_id: source.request_id.to_owned(),
            transport: source.transport.to_owned(),
            node: self.handle.node(),
            refused_wall_ms: self.clock.wall_ms(),
        });
    }
}
