//! `ListKeyAgents`, `RestartKey` and `StopKey`: the permits with which a caller asks agents about their keys.
//!
//! The nodes never connect to an agent, and an agent cannot check a caller's token. So the mesh checks the caller's
//! rights, and signs a permit for one action at one agent. docs/services/tenants.md describes its use.

use aws_lc_rs::signature::Ed25519KeyPair;
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use prost::Message as _;
use proto::v1::{self, key_permit::Action};
use statemachine::{
    AWAKE_KEYS, Command, NamespaceId, RestartKey, StopKey,
    record::{Health, Peer, format_hash, parse_hash},
};
use tonic::Response;

use super::{
    Api, ServiceRequest,
    auth::forbid_caching,
    forwarding_key::permit_signer,
    namespaces::{namespace_id, require_namespace},
};
use crate::{Error, mutate::MutationContext, wire::convert};

/// The life of a permit. It allows for an agent whose clock is ahead.
const PERMIT_MS: u64 = 120_000;

/// A checked request to restart or stop a key.
struct KeyOrder {
    action: Action,
    namespace: NamespaceId,
    key_hash: u64,
}

impl KeyOrder {
    fn parse(action: Action, namespace: &str, key_hash: &str) -> Result<Self, Error> {
        Ok(Self {
            action,
            namespace: namespace_id("namespace", namespace)?,
            key_hash: parse_hash(key_hash).ok_or_else(|| Error::invalid("keyHash", "must be 16 hex digits"))?,
        })
    }
}

impl Api {
    pub(super) async fn key_agents(
        &self,
        rpc: ServiceRequest<v1::ListKeyAgentsRequest>,
    ) -> Result<Response<v1::ListKeyAgentsResponse>, Error> {
        let id = namespace_id("namespace", &rpc.message.namespace)?;
        let view = self.core.read_active(rpc.call.deadline).await?;
        let mesh = &view.state().mesh;
        let namespace = require_namespace(mesh, &id)?;
        self.core.check_namespace_access(&rpc.call, namespace)?;

        // An agent serves one of its service's namespaces, and has named that with its request rules.
        let may_have_keys =
            |peer: &&Peer| peer.health != Health::Dead && peer.requests().is_none_or(|own| own.namespace == id);
        let peers = Vec::from_iter(mesh.peers_of(namespace.service_name()).filter(may_have_keys));
        let ids = Vec::from_iter(peers.iter().map(|peer| peer.id.clone()));
        let heartbeats = self.core.presence.heard(&ids);

        let signer = permit_signer(&self.secret(&rpc.call, mesh).await?, namespace)?;
        let permit = v1::KeyPermit {
            action: Action::List.into(),
            expires_at: Some(convert::time(self.core.clock.wall_ms() + PERMIT_MS)),
            ..v1::KeyPermit::default()
        };
        let mut agents = Vec::new();
        for (peer, heartbeat) in peers.into_iter().zip(heartbeats) {
            // A peer that this leader has not heard yet may have keys too.
            if heartbeat.is_none_or(|heard| heard.report.telemetry.contains_key(AWAKE_KEYS)) {
                agents.push(with_permit(peer, &signer, permit.clone()));
                // A service may have thousands of peers, and heartbeats must not wait for all their signatures.
                tokio::task::coop::consume_budget().await;
            }
        }

        let response = self.respond_at(mesh.position().revision, v1::ListKeyAgentsResponse { agents });
        Ok(forbid_caching(response))
    }

    pub(super) async fn permit_restart(
        &self,
        context: MutationContext,
        message: v1::RestartKeyRequest,
    ) -> Result<Response<v1::KeyAgent>, Error> {
        let order = KeyOrder::parse(Action::Restart, &message.namespace, &message.key_hash)?;
        let command = RestartKey {
            namespace: order.namespace.clone(),
            key_hash: order.key_hash,
        };
        self.audit_and_permit(&context, command.into(), order).await
    }

    pub(super) async fn permit_stop(
        &self,
        context: MutationContext,
        message: v1::StopKeyRequest,
    ) -> Result<Response<v1::KeyAgent>, Error> {
        let order = KeyOrder::parse(Action::Stop, &message.namespace, &message.key_hash)?;
        let command = StopKey {
            namespace: order.namespace.clone(),
            key_hash: order.key_hash,
        };
        self.audit_and_permit(&context, command.into(), order).await
    }

    /// The permit derives from the audit record. So a retry gets the same permit, which the agent accepts only once.
    async fn audit_and_permit(
        &self,
        context: &MutationContext,
        command: Command,
        order: KeyOrder,
    ) -> Result<Response<v1::KeyAgent>, Error> {
        let result = self.core.execute(context, command).await?;

        let view = self.core.handle.view();
        let mesh = &view.state().mesh;
        let namespace = require_namespace(mesh, &order.namespace)?;
        let shard = mesh.shard_at(namespace, order.key_hash);
        let owner = shard.and_then(|shard| mesh.peer(shard.owner.as_ref()?));
        let agent = match owner {
            None => v1::KeyAgent::default(),
            Some(owner) if context.is_dry_run() => without_permit(owner),
            Some(owner) => {
                let signer = permit_signer(&self.secret(&context.call, mesh).await?, namespace)?;
                let (revision, wall_ms) = result.committed_at();
                let permit = v1::KeyPermit {
                    action: order.action.into(),
                    key_hash: format_hash(order.key_hash),
                    expires_at: Some(convert::time(wall_ms + PERMIT_MS)),
                    revision: revision.0,
                    ..v1::KeyPermit::default()
                };
                with_permit(owner, &signer, permit)
            }
        };
        Ok(forbid_caching(self.core.respond(&context.call, result, agent)))
    }
}

fn without_permit(peer: &Peer) -> v1::KeyAgent {
    v1::KeyAgent {
        peer: peer.id.to_string(),
        endpoint: peer.spec.endpoints.first().cloned().unwrap_or_default(),
        permit: String::new(),
    }
}

/// Addresses a permit to a peer. Its text is the signature and then the encoded message, in base64.
fn with_permit(peer: &Peer, signer: &Ed25519KeyPair, mut permit: v1::KeyPermit) -> v1::KeyAgent {
    permit.peer = peer.id.to_string();
    let content = permit.encode_to_vec();
    let signature = signer.sign(&content);
    v1::KeyAgent {
        permit: URL_SAFE_NO_PAD.encode([signature.as_ref(), content.as_slice()].concat()),
        ..without_permit(peer)
    }
}
