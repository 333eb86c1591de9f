//! Identifies the caller of a request, whether it came directly or through another member.

use std::sync::Arc;

use http::{HeaderMap, header, request::Parts as Head};
use proto::codes::Code;
use raft::env::{ConnInfo, PeerIdentity};

use super::{Pipeline, access_log::Exchange};
use crate::{
    Error,
    auth::{Principal, Proof, carried, forwarded, peer_secret::PeerSecret, session::Secret},
};

/// The authenticated sender of a request.
pub(super) struct Caller {
    pub(super) principal: Arc<Principal>,
    /// The node that forwarded the request, if one did.
    pub(super) hop: Option<Hop>,
    /// The client certificate of the connection, if it has one.
    pub(super) identity: Option<PeerIdentity>,
}

/// The kind of node that forwarded a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Hop {
    /// A member of this cluster. The request is not forwarded again.
    Member,
    /// A node of another cluster. The request may be forwarded again, to this cluster's leader.
    Cluster,
}

impl Caller {
    /// Adds the client's certificate to the headers, for another node to check. A forwarded request has it already.
    pub(super) fn attach_certificate(&self, headers: &mut HeaderMap) {
        if self.principal.proof == Proof::Certificate
            && let Some(certificate) = self.identity.as_ref().and_then(carried::encode)
        {
            headers.insert(carried::CERTIFICATE, certificate);
        }
    }
}

impl Pipeline {
    /// Returns the sender, or the original caller if a member forwarded the request.
    pub(super) async fn authenticate(
        &self,
        exchange: &mut Exchange,
        conn: &ConnInfo,
        head: &mut Head,
    ) -> Result<Caller, Error> {
        let now_s = self.core.clock.wall_ms() / 1000;
        if let Some(value) = head.headers.get(header::AUTHORIZATION) {
            self.core.auth.consult_provider(value.as_bytes(), now_s).await;
        }
        if let Some(value) = head.headers.remove(forwarded::HEADER) {
            let member = self.core.member(conn, now_s).map(|node| (node, Hop::Member));
            let sender = member.or_else(|| Some((self.core.remote_node(conn, now_s)?, Hop::Cluster)));
            if let Some((via, hop)) = sender {
                let forwarded = forwarded::Forwarded::decode(&value)
                    .ok_or_else(|| Error::invalid(forwarded::HEADER, "this node cannot decode the header"))?;
                if hop == Hop::Cluster && !carried::can_cross_clusters(forwarded.principal.proof) {
                    self.core.metrics.forged.inc();
                    let why = "cannot accept a request forwarded by another cluster: it has no token or session";
                    return Err(Error::new(Code::Unauthenticated, why));
                }
                exchange.transport = forwarded.transport;
                exchange.address = forwarded.address;
                exchange.forwarded = true;
                if let Some(end_s) = forwarded.principal.expires_s.filter(|end| *end <= now_s) {
                    let expired = api_input::validity::expired(end_s, now_s);
                    let detail = format!("the caller's credential {expired}, by the leader's clock");
                    return Err(Error::new(Code::CredentialExpired, detail)
                        .hint("renew it; if a new one is refused too, check the nodes' clocks with `mesh status`"));
                }
                let principal = self.forwarded_caller(&forwarded.principal, head, now_s).await?;
                self.core.check_not_revoked(&principal)?;
                tracing::debug!(via = %via.node, cluster = %via.cluster, request_id = %exchange.request_id, "forwarded");
                return Ok(Caller {
                    principal,
                    hop: Some(hop),
                    identity: None,
                });
            }
            self.core.metrics.forged.inc();
            tracing::warn!(address = %conn.peer, request_id = %exchange.request_id,
                "dropped forwarding header from non-member");
        }
        head.headers.remove(carried::CERTIFICATE);
        let secret = match head.headers.contains_key(header::AUTHORIZATION) {
            true => None,
            false => Secret::from_headers(&head.headers)?,
        };
        let principal = match (secret, PeerSecret::from_headers(&head.headers)?) {
            (Some(secret), _) => self.core.authenticate_session(&secret).await?,
            (None, Some(secret)) => {
                // A region that was rebuilt as a new mesh must not declare the secrets of the original mesh invalid.
                if let Some(method) = exchange.method {
                    self.check_root(method, &head.headers)?;
                }
                self.core.authenticate_peer(&secret).await?
            }
            (None, None) => self.core.auth.authenticate(conn, &head.headers, now_s)?,
        };
        self.core.check_not_revoked(&principal)?;
        self.core.auth.note_use(&principal, now_s);
        Ok(Caller {
            principal,
            hop: None,
            identity: conn.identity.clone(),
        })
    }

    /// Returns the caller of a forwarded request, from the caller's own credential. A node's word is not enough.
    async fn forwarded_caller(
        &self,
        claimed: &Arc<Principal>,
        head: &Head,
        now_s: u64,
    ) -> Result<Arc<Principal>, Error> {
        if claimed.proof == Proof::Session
            && let Some(secret) = Secret::from_headers(&head.headers)?
        {
            return self.core.authenticate_session(&secret).await;
        }
        if let Some(secret) = PeerSecret::from_headers(&head.headers)? {
            return self.core.authenticate_peer(&secret).await;
        }
        self.core.auth.verify_forwarded(claimed, &head.headers, now_s)
    }
}
