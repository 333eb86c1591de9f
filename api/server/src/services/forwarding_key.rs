//! `GetForwardingKey`: the key with which a namespace's peers and proxies prove that a forwarded request is theirs.
//!
//! All keys derive from one replicated secret. The leader creates it at the first request, so a mesh of any age gets one.

use aws_lc_rs::{
    hmac,
    signature::{Ed25519KeyPair, KeyPair as _},
};
use proto::v1;
use statemachine::{
    ApplyOutcome, Conditions, CreateMeshSecret, MeshState, Origin,
    record::{MeshSecret, Namespace},
};
use tonic::Response;

use super::{
    Api, ServiceRequest,
    auth::forbid_caching,
    namespaces::{namespace_id, require_namespace},
};
use crate::{Error, call::Call};

impl Api {
    pub(super) async fn forwarding_key(
        &self,
        rpc: ServiceRequest<v1::GetForwardingKeyRequest>,
    ) -> Result<Response<v1::ForwardingKey>, Error> {
        let id = namespace_id("id", &rpc.message.id)?;
        let view = self.core.read_active(rpc.call.deadline).await?;
        let mesh = &view.state().mesh;
        let namespace = require_namespace(mesh, &id)?;
        self.core.check_namespace_access(&rpc.call, namespace)?;

        let secret = self.secret(&rpc.call, mesh).await?;
        let keys = v1::ForwardingKey {
            key: derive(&secret, "forwarding-key", namespace),
            permit_key: permit_signer(&secret, namespace)?.public_key().as_ref().to_vec(),
        };
        Ok(forbid_caching(self.respond_at(mesh.position().revision, keys)))
    }

    /// Returns the mesh's secret, which this creates if `mesh` has none.
    pub(super) async fn secret(&self, call: &Call, mesh: &MeshState) -> Result<MeshSecret, Error> {
        match secret_of(mesh) {
            Some(secret) => Ok(secret),
            None => self.create_secret(call).await,
        }
    }

    /// Proposes a secret, and returns the one that the mesh has then. Another request may have been first.
    async fn create_secret(&self, call: &Call) -> Result<MeshSecret, Error> {
        let mut secret = MeshSecret([0; 32]);
        aws_lc_rs::rand::fill(&mut secret.0).map_err(|_| Error::internal("cannot generate random bytes"))?;

        // All agents of a service may ask at once, and one commit is enough.
        let _turn = self.secret_creation.lock().await;
        if let Some(secret) = secret_of(&self.core.handle.view().state().mesh) {
            return Ok(secret);
        }
        let request = statemachine::Request {
            origin: Origin::system("secret", self.core.handle.node(), self.core.clock.wall_ms()),
            conditions: Conditions::default(),
            command: CreateMeshSecret { secret }.into(),
        };
        let committed = self.core.handle.propose(request, call.deadline).await?;
        if let ApplyOutcome::Refused(rejection) = committed.outcome {
            return Err(rejection.into());
        }

        let view = self.core.read_active(call.deadline).await?;
        secret_of(&view.state().mesh).ok_or_else(|| Error::internal("the mesh has no secret after its creation"))
    }
}

fn secret_of(mesh: &MeshState) -> Option<MeshSecret> {
    mesh.mesh()?.secret
}

/// Returns the key that signs a namespace's permits. The forwarding key would not do, because every reader can fetch it.
pub(super) fn permit_signer(secret: &MeshSecret, namespace: &Namespace) -> Result<Ed25519KeyPair, Error> {
    Ed25519KeyPair::from_seed_unchecked(&derive(secret, "permit-key", namespace))
        .map_err(|_| Error::internal("cannot derive the key for permits"))
}

/// Another service can reuse a deleted namespace's name, so the revision of its creation is part of the key.
fn derive(secret: &MeshSecret, purpose: &str, namespace: &Namespace) -> Vec<u8> {
    let message = format!("{purpose} {} {}", namespace.id, namespace.meta.created.revision);
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &secret.0), message.as_bytes());
    tag.as_ref().to_vec()
}
